//! Fetching a checkpoint from the leader, for a replica that is too far behind its log.

use crate::shared::NodeShared;
use crate::storage::checkpoint_files::Writer;
use anyhow::Context;
use holdfast_platform::mtls::{Role, grpc};
use holdfast_proto::ids::{LogIndex, Term};
use holdfast_proto::v1;
use holdfast_proto::v1::checkpoint_source_client::CheckpointSourceClient;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tonic::transport::Endpoint;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Without a chunk for this long the source is given up.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);

/// The same once another node leads. That has a checkpoint too, and may commit nothing until this replica has one.
const DEPOSED_TIMEOUT: Duration = Duration::from_secs(1);

/// What one holds: the window of its connection, and a chunk in hand.
pub(crate) const BUFFER_BYTES: u64 = 4 << 20;

/// How many this process has begun.
static PULLS: AtomicU64 = AtomicU64::new(0);

/// Pulls the checkpoint at `index` into `folder`; durable and checked when this returns.
pub(crate) async fn pull(
    source: &str,
    node: &NodeShared,
    shard: u32,
    folder: &Path,
    index: LogIndex,
    term: Term,
    is_deposed: impl Fn() -> bool,
) -> anyhow::Result<()> {
    let endpoint = Endpoint::from_shared(format!("http://{source}"))?;
    let channel =
        grpc::connector(&node.mtls, Role::Node)(endpoint.connect_timeout(CONNECT_TIMEOUT));
    let request = v1::PullRequest {
        secret: node.secret.to_vec().into(),
        shard,
        index: index.0,
        term: term.0,
    };
    let mut source = CheckpointSourceClient::new(channel);
    let chunks = in_time(source.pull(request), &is_deposed).await;
    let mut chunks = chunks.context("the source does not answer")??.into_inner();
    // One for a replica that was closed meanwhile may still be going on.
    let name = format!("pulled-{}", PULLS.fetch_add(1, Ordering::Relaxed));
    let mut writer = Writer::create(folder, &name)?;
    let mut total = None;
    loop {
        let chunk = in_time(chunks.message(), &is_deposed).await;
        let Some(chunk) = chunk.context("the source sends nothing")?? else { break };
        anyhow::ensure!(chunk.offset == writer.len_bytes(), "a chunk is missing");
        anyhow::ensure!(crc32fast::hash(&chunk.data) == chunk.crc32, "a chunk is damaged");
        if total.is_none() {
            writer.expect(*total.insert(chunk.total_len))?;
        }
        tokio::task::block_in_place(|| writer.write(&chunk.data))?;
    }
    anyhow::ensure!(total == Some(writer.len_bytes()), "the checkpoint is cut");
    // Syncing takes its time, and other orders share this runtime.
    tokio::task::spawn_blocking(move || writer.finish(index)).await??;
    Ok(())
}

async fn in_time<T>(answer: impl Future<Output = T>, is_deposed: impl Fn() -> bool) -> Option<T> {
    let (mut answer, mut waited) = (std::pin::pin!(answer), Duration::ZERO);
    loop {
        if let Ok(answer) = tokio::time::timeout(DEPOSED_TIMEOUT, &mut answer).await {
            return Some(answer);
        }
        waited += DEPOSED_TIMEOUT;
        if waited >= CHUNK_TIMEOUT || is_deposed() {
            return None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_silent_source_is_waited_for_only_while_it_leads() {
        let looks = AtomicU64::new(0);
        let is_deposed = || looks.fetch_add(1, Ordering::Relaxed) > 0;
        assert_eq!(in_time(std::future::pending::<()>(), is_deposed).await, None);
        assert_eq!(looks.into_inner(), 2);
    }
}
