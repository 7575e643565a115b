//! Sends a checkpoint to a replica that is too far behind the log (`host/pull.rs`).

use super::control::Handlers;
use crate::storage::checkpoint_files::{self, CheckedReader};
use holdfast_proto::ids::{LogIndex, ShardId};
use holdfast_proto::v1;
use holdfast_proto::v1::checkpoint_source_server::CheckpointSource;
use rustix::io::Errno;
use std::io::{self, Read as _};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// Bytes per message.
const CHUNK_BYTES: usize = 256 * 1024;
/// Chunks read ahead of the receiver.
const CHUNKS_AHEAD: usize = 2;

type Chunk = Result<v1::PullChunk, Status>;

#[tonic::async_trait]
impl CheckpointSource for Handlers {
    type PullStream = ReceiverStream<Chunk>;

    async fn pull(
        &self,
        request: Request<v1::PullRequest>,
    ) -> Result<Response<Self::PullStream>, Status> {
        let request = request.into_inner();
        self.check(&request.secret)?;
        let (folder, index) = (self.data.shard_dir(request.shard), LogIndex(request.index));
        let handle = self.node.shards.get(ShardId(request.shard));
        let files =
            checkpoint_files::list(&folder).map_err(|it| Status::internal(it.to_string()))?;
        let Some(file) = files.into_iter().find(|file| file.index == index) else {
            // Unless a newer one has taken its place, it would be offered again and again.
            let recorder = handle.filter(|it| it.shared.checkpoints.recorded() == index);
            recorder.inspect(|it| it.report_damaged(index));
            return Err(Status::not_found(format!("no checkpoint at {index}")));
        };
        let report_damaged = move || handle.iter().for_each(|it| it.report_damaged(index));
        let reader = CheckedReader::open(&folder, &file).map_err(|error| {
            // Others pass, such as a want of descriptors.
            if matches!(Errno::from_io_error(&error), Some(Errno::IO | Errno::ACCESS)) {
                report_damaged();
            }
            Status::internal(error.to_string())
        })?;
        let (chunks, receiver) = mpsc::channel(CHUNKS_AHEAD);
        tokio::task::spawn_blocking(move || {
            if let Err(error) = send(reader, file.len_bytes, &chunks) {
                // Whoever pulls must not take it for a whole one.
                let damaged = Status::data_loss(format!("the checkpoint is damaged: {error}"));
                let _ = chunks.blocking_send(Err(damaged));
                report_damaged();
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}

/// An error: the bytes on this disk are not those that were written, or cannot be read.
fn send(mut file: CheckedReader, len_bytes: u64, chunks: &mpsc::Sender<Chunk>) -> io::Result<()> {
    let mut offset = 0;
    loop {
        let mut data = Vec::with_capacity(CHUNK_BYTES);
        let len = (&mut file).take(CHUNK_BYTES as u64).read_to_end(&mut data)?;
        let (crc32, total_len) = (crc32fast::hash(&data), if offset == 0 { len_bytes } else { 0 });
        let chunk = v1::PullChunk { offset, data: data.into(), total_len, crc32 };
        // A receiver that went away pulls again when it wants.
        if len == 0 || chunks.blocking_send(Ok(chunk)).is_err() {
            return Ok(());
        }
        offset += len as u64;
    }
}
