//! Accepts the workers' connections, and serves each by two tasks on one thread: the node's reader, and a writer.

use crate::output::{Link, LinkTable, empty};
use crate::tables::LinkTables;
use anyhow::Context;
use bytes::{Bytes, BytesMut};
use holdfast_platform::clock;
use holdfast_platform::config_file::same_secret;
use holdfast_platform::door::{Stranger, Strangers, internal_strangers_max};
use holdfast_platform::faults::{self, Point};
use holdfast_platform::mtls::{Mtls, ReadHalf, Role, Stream, WriteHalf};
use holdfast_platform::socket::{Acceptor, Socket};
use holdfast_platform::tcp::Patience;
use holdfast_proto::frame::{
    LINK_VERSION, LINK_VERSION_MIN, RequestRef, Response, whole_frames_len,
};
use holdfast_proto::ids::{InstanceId, NodeId, WorkerId};
use holdfast_proto::topology::Founding;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc::UnboundedSender;

/// Reading from a link is to pause while this much waits to be written to it: back-pressure reaches the clients through the
/// proxy.
pub const QUEUED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// A link that needs longer for more than [`QUEUED_BYTES_MAX`] of messages is given up, and they with it: all answers wait behind
/// them, and their subscribers may have left long ago. Redis disconnects a subscriber who is behind by half as much.
const MESSAGES_WITHIN: Duration = Duration::from_secs(5);
/// One a second, from 2 s of silence on: the link is made anew within the default hold deadline of 10 s.
const SILENT_LOOKS_MAX: u32 = 6;
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// The node as a hello has to name it, and its links.
pub struct Server {
    pub cluster_id: [u8; 16],
    pub secret: [u8; 32],
    pub node: NodeId,
    pub mtls: Mtls,
    pub links: Arc<LinkTables>,
}

/// A connection whose hello was in order.
pub struct Greeted {
    stream: Stream,
    /// What came behind the hello.
    buffer: BytesMut,
    pub hello: Hello,
}

/// Who greets, and what it understands.
#[derive(Clone, Copy)]
pub struct Hello {
    pub worker: WorkerId,
    version: u16,
    nested_calls: bool,
    tracked_keys: bool,
    pub founding: Founding,
    pub instance: InstanceId,
}

/// Accepts connections until the process stops, and passes them on to the threads that [serve](Greeted::serve) them.
pub async fn accept(server: Server, listener: Acceptor, threads: Vec<UnboundedSender<Greeted>>) {
    let strangers = Strangers::new(internal_strangers_max());
    let (server, threads) = (Rc::new(server), Rc::new(threads));
    loop {
        match listener.accept().await {
            Ok(socket) => {
                let (server, threads) = (Rc::clone(&server), Rc::clone(&threads));
                let stranger = strangers.admit().await;
                tokio::task::spawn_local(async move {
                    match greet(&server, socket, stranger).await {
                        Ok(greeted) => pass_on(greeted, &threads),
                        Err(error) => tracing::debug!(error = format!("{error:#}"), "link refused"),
                    }
                });
            }
            Err(error) => {
                // Out of descriptors, mostly: give the process a moment to close some.
                tracing::warn!(%error, "accepting a link failed");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// A worker's links all go to one thread: so its new one takes the place of the old one in one step.
fn pass_on(greeted: Greeted, threads: &[UnboundedSender<Greeted>]) {
    // A thread ends only when the node stops.
    let _ = threads[greeted.hello.worker.0 as usize % threads.len()].send(greeted);
}

async fn greet(server: &Server, socket: Socket, stranger: Stranger) -> anyhow::Result<Greeted> {
    let stream = stranger.during(server.mtls.accept(socket, &[Role::Proxy]));
    let stream = tokio::time::timeout(HELLO_TIMEOUT, stream).await.context("no hello in time")?;
    let mut stream = stream.context("others came while it was silent")??;
    holdfast_platform::tcp::prepare_internal(&stream)?;
    let mut buffer = BytesMut::new();
    let hello = stranger.during(read_hello(server, &mut stream, &mut buffer));
    let hello = tokio::time::timeout(HELLO_TIMEOUT, hello).await.context("no hello in time")?;
    drop(stranger);
    match hello.context("others came while it was silent")? {
        Ok(hello) => Ok(Greeted { stream, buffer, hello }),
        Err(error) => {
            let mut refusal = BytesMut::new();
            let reason = Bytes::from(error.to_string());
            Response::HelloRefused { reason }.encode(&mut refusal);
            stream.send(&refusal).await?;
            Err(error)
        }
    }
}

impl Greeted {
    /// Writes what comes for `link` and lets `read` read, beginning with the bytes behind the hello. Returns when either has ended,
    /// or the worker has fallen silent. To be called within a `LocalSet`.
    pub async fn serve(
        self,
        links: &Arc<LinkTable>,
        link: &Arc<Link>,
        read: impl AsyncFnOnce(ReadHalf, BytesMut) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let worker = self.hello.worker;
        let (read_half, write) = self.stream.move_to_current_runtime()?.into_split();
        tracing::debug!(%worker, "link opened");
        let write = Arc::new(write);
        let writing = write_link(Arc::clone(links), Arc::clone(link), Arc::clone(&write));
        let writer = tokio::task::spawn_local(writing);
        tokio::select! {
            result = read(read_half, self.buffer) => result,
            _ = writer => Ok(()),
            () = silence(link, &write) => {
                tracing::warn!(%worker, "a link on which nothing comes any more is given up");
                Ok(())
            }
        }
    }
}

/// Opens the link of a worker in the table of its instance, and answers its hello.
pub fn welcome(node: NodeId, links: &LinkTables, hello: Hello) -> (Arc<LinkTable>, Arc<Link>) {
    let table = links.of(hello.instance);
    let link = table.open(hello.worker);
    if hello.version > LINK_VERSION_MIN {
        link.want_slow();
    }
    if hello.nested_calls {
        link.want_nested_calls();
    }
    if hello.tracked_keys {
        link.want_tracked_keys();
    }
    link.push_response(&Response::HelloOk { node });
    link.push_response(&Response::Follows { version: links.followed_version() });
    (table, link)
}

/// Returns when a link has long brought nothing. Its worker may not notice: to that, messages on the way back are signs of life.
/// Until then a worker that is heard may take its time to read: messages are lost with the link.
async fn silence(link: &Link, write: &WriteHalf) {
    // Counted, not timed, so that a pause of this process is one look.
    let (mut looks, mut patience) = (0, Patience::default());
    while looks < SILENT_LOOKS_MAX {
        tokio::time::sleep(clock::until_next(Duration::from_secs(1))).await;
        let now = clock::monotonic();
        looks = if link.has_fallen_silent(now) { looks + 1 } else { 0 };
        let wanted = if !link.is_alive(now) {
            Patience::Short
        } else if link.backlog() > QUEUED_BYTES_MAX {
            // It is not read from, and only counts as heard.
            Patience::Long
        } else {
            Patience::Endless
        };
        patience.change(wanted, write.tcp());
    }
}

async fn read_hello(
    server: &Server,
    read: &mut Stream,
    buffer: &mut BytesMut,
) -> anyhow::Result<Hello> {
    while buffer.first_chunk::<4>().is_none_or(|len| {
        // A hello is 80 bytes; anything long is another protocol.
        let len = u32::from_le_bytes(*len) as usize;
        len < 256 && buffer.len() < 4 + len
    }) {
        anyhow::ensure!(read.read_buf(buffer).await? > 0, "closed before the hello");
    }
    take_hello(server, buffer)
}

/// Checks the first frame, which is whole, and takes it off.
pub fn take_hello(server: &Server, buffer: &mut BytesMut) -> anyhow::Result<Hello> {
    let whole = whole_frames_len(&buffer[..buffer.len().min(260)])?;
    anyhow::ensure!(whole > 0, "the first frame is not a hello");
    let (request, len) = RequestRef::decode(buffer)?;
    let RequestRef::Hello {
        version,
        cluster_id,
        secret,
        worker,
        founding,
        node: meant,
        nested_calls,
        tracked_keys,
        instance,
    } = request
    else {
        anyhow::bail!("the first frame is not a hello");
    };
    anyhow::ensure!(
        (LINK_VERSION_MIN..=LINK_VERSION).contains(&version),
        "link version {version} is not {LINK_VERSION}"
    );
    anyhow::ensure!(*cluster_id == server.cluster_id, "another cluster");
    anyhow::ensure!(same_secret(secret, &server.secret), "wrong secret");
    // It would take the place of the worker's real link to this node.
    let is_meant = [NodeId(0), server.node].contains(&meant);
    anyhow::ensure!(is_meant, "this is node {:#}", server.node);
    check_founding(&server.links, founding)?;
    let _ = buffer.split_to(len);
    Ok(Hello { worker, version, nested_calls, tracked_keys, founding, instance })
}

/// Nodes, shards and slots epochs of two foundings have the same numbers: the worker would go by the slots and users of another cluster.
pub fn check_founding(links: &LinkTables, workers: Founding) -> anyhow::Result<()> {
    let is_foreign = workers.differs_from(links.founding());
    anyhow::ensure!(!is_foreign, "another bootstrap of the cluster");
    Ok(())
}

async fn write_link(links: Arc<LinkTable>, link: Arc<Link>, write: Arc<WriteHalf>) {
    /// What the writers of all links keep to use again.
    const SPARE_BYTES: usize = 16 << 20;
    let mut spare = Vec::new();
    let writing = async {
        while let Some(mut parcel) = link.take(spare, &write).await {
            let unasked_bytes = parcel.unasked_bytes();
            let sending = link.send(&mut parcel, &write);
            let sent = if unasked_bytes <= QUEUED_BYTES_MAX {
                sending.await
            } else {
                tokio::time::timeout(MESSAGES_WITHIN, sending).await.unwrap_or_else(|late| {
                    tracing::warn!(
                        unasked_bytes,
                        "a link is too slow for its messages: they are dropped"
                    );
                    Err(late.into())
                })
            };
            if sent.is_err() {
                return;
            }
            faults::reach(Point::AfterReply);
            spare = parcel.frames;
            empty(&mut spare, SPARE_BYTES / links.count_on_node().max(1));
        }
    };
    tokio::select! {
        biased;
        () = writing => {}
        () = link.end() => {}
    }
}
