//! One object on its way into the store, compressed and encrypted, or back.
//!
//! Compression and encryption run on a thread for blocking work; a few pieces wait between it and the network,
//! so a slow store slows the reading down and nothing piles up.

use crate::error::BackupError;
use crate::seal::{KeyRing, Opener, SALT_BYTES, Sealer};
use crate::store::Store;
use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use holdfast_platform::random;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::mpsc;

/// Pieces between the thread and the network, about a segment each.
const PIECES: usize = 4;

/// Compressed between two chances for others to run: Zstandard's block, half a millisecond of work.
const STEP_BYTES: u64 = 128 * 1024;
/// Where every core is wanted, a backup gets a tenth of one.
const NICE: i32 = 10;

/// What is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// Has time, and gives way to clients.
    Checkpoint,
    /// Must keep up with the writes, to whose cost it adds.
    Log,
    /// The same as it comes out of a [`log_encoder`].
    CompressedLog,
}

impl Content {
    /// Zstandard's fastest ordinary level shrinks a checkpoint to a third. Those below only look for repetitions, of
    /// which a log is full.
    fn compression(self) -> i32 {
        match self {
            Self::Checkpoint => 1,
            Self::Log | Self::CompressedLog => -3,
        }
    }
}

/// For a log that must be read to its end before its name is known: only its compressed form is held meanwhile.
pub fn log_encoder() -> io::Result<zstd::Encoder<'static, Vec<u8>>> {
    zstd::Encoder::new(Vec::new(), Content::Log.compression())
}

/// What became of an upload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// Of the object.
    pub bytes: u64,
    /// Of a checkpoint's object, in hexadecimal digits; else empty.
    pub sha256: String,
}

/// Stores what `source` reads, about `len` bytes, as `name`. `done` counts the bytes read. Nothing is left in
/// the store if that fails.
pub async fn upload(
    store: &Store,
    keys: &KeyRing,
    name: &str,
    content: Content,
    len: u64,
    source: impl Read + Send + 'static,
    done: Arc<AtomicU64>,
) -> Result<Stored, BackupError> {
    let mut upload = store.upload(name, len).await?;
    let (pieces, mut sealed) = mpsc::channel(PIECES);
    let (keys, object) = (keys.clone(), name.to_owned());
    let sealing = tokio::task::spawn_blocking(move || {
        let seal = || seal_all(&keys, &object, content, Counted { source, done }, pieces);
        if content == Content::Checkpoint { with_low_priority(seal) } else { seal() }
    });
    let mut refused = None;
    while let Some(piece) = sealed.recv().await {
        if let Err(failure) = upload.write(piece).await {
            refused = Some(store.error(name, failure));
            break;
        }
    }
    // A thread that still has something to say hears that nobody listens.
    drop(sealed);
    let sealing = sealing.await.unwrap_or_else(|panic| Err(io::Error::other(panic)));
    let sealed = match refused {
        None => sealing.map_err(BackupError::Source),
        Some(refused) => Err(refused),
    };
    match sealed {
        Ok(stored) => match upload.finish().await {
            Ok(()) => Ok(stored),
            Err(failure) => Err(store.error(name, failure)),
        },
        Err(error) => {
            upload.abort().await;
            Err(error)
        }
    }
}

/// On a thread of its own: a priority cannot be raised again.
fn with_low_priority<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    std::thread::scope(|scope| {
        let thread =
            std::thread::Builder::new().name("backup".to_owned()).spawn_scoped(scope, || {
                // On Linux it is the thread's. Only speed depends on it.
                let _ = rustix::process::nice(NICE);
                work()
            });
        thread?.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Counts what is read.
struct Counted<R> {
    source: R,
    done: Arc<AtomicU64>,
}

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let len = self.source.read(out)?;
        self.done.fetch_add(len as u64, Ordering::Relaxed);
        Ok(len)
    }
}

fn seal_all(
    keys: &KeyRing,
    name: &str,
    content: Content,
    mut source: impl Read,
    pieces: mpsc::Sender<Bytes>,
) -> io::Result<Stored> {
    let mut sealed = Vec::new();
    let sealer = Sealer::new(keys.current(), name, &random::bytes::<SALT_BYTES>(), &mut sealed);
    let hash = (content == Content::Checkpoint).then(|| Context::new(&SHA256));
    let mut sender = SealingSender { sealer, sealed, pieces, hash, bytes: 0 };
    if content == Content::CompressedLog {
        io::copy(&mut source, &mut sender)?;
        return sender.finish();
    }
    let mut encoder = zstd::Encoder::new(sender, content.compression())?;
    while io::copy(&mut (&mut source).take(STEP_BYTES), &mut encoder)? > 0 {
        if content == Content::Checkpoint {
            std::thread::yield_now();
        }
    }
    encoder.finish()?.finish()
}

/// Encrypts what is written and sends it on.
struct SealingSender {
    sealer: Sealer,
    sealed: Vec<u8>,
    pieces: mpsc::Sender<Bytes>,
    hash: Option<Context>,
    bytes: u64,
}

impl SealingSender {
    fn send(&mut self) -> io::Result<()> {
        if self.sealed.is_empty() {
            return Ok(());
        }
        let piece = Bytes::from(std::mem::take(&mut self.sealed));
        self.hash.iter_mut().for_each(|hash| hash.update(&piece));
        self.bytes += piece.len() as u64;
        self.pieces.blocking_send(piece).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn finish(mut self) -> io::Result<Stored> {
        let sealer = self.sealer;
        sealer.finish(&mut self.sealed);
        let piece = Bytes::from(self.sealed);
        self.hash.iter_mut().for_each(|hash| hash.update(&piece));
        let stored = Stored {
            bytes: self.bytes + piece.len() as u64,
            sha256: self.hash.map_or_default(|hash| hex::encode(hash.finish())),
        };
        self.pieces.blocking_send(piece).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(stored)
    }
}

impl Write for SealingSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.sealer.push(bytes, &mut self.sealed);
        self.send()?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The content of an object, decrypted and uncompressed. To be read on a thread for blocking work: it waits
/// for the store, whose pieces a task on the current runtime fetches.
pub async fn open(
    store: &Store,
    keys: &KeyRing,
    name: &str,
) -> Result<impl Read + Send + use<>, BackupError> {
    let mut object = store.read(name).await?;
    let (sender, pieces) = mpsc::channel(PIECES);
    let (store, task_name) = (store.clone(), name.to_owned());
    tokio::spawn(async move {
        while let Some(piece) = object.next().await {
            let piece = piece.map_err(|failure| store.error(&task_name, failure));
            let failed = piece.is_err();
            // A reader that went away wants no more.
            if sender.send(piece).await.is_err() || failed {
                return;
            }
        }
    });
    let opener = Some(Opener::new(keys.clone(), name));
    let opened = OpenedObject { name: name.to_owned(), opener, pieces, plain: Vec::new(), at: 0 };
    zstd::Decoder::new(opened).map_err(BackupError::Source)
}

/// Reads an object to its end, at low priority, which authenticates every byte of it.
pub(crate) async fn read_through(
    store: &Store,
    keys: &KeyRing,
    name: &str,
) -> Result<(), BackupError> {
    let mut object = open(store, keys, name).await?;
    let read = move || with_low_priority(|| io::copy(&mut object, &mut io::sink()));
    let read = tokio::task::spawn_blocking(read).await;
    read.unwrap_or_else(|panic| Err(io::Error::other(panic))).map(drop).map_err(BackupError::Source)
}

/// Decrypts an object piece by piece.
struct OpenedObject {
    name: String,
    /// `None` at the end.
    opener: Option<Opener>,
    pieces: mpsc::Receiver<Result<Bytes, BackupError>>,
    plain: Vec<u8>,
    at: usize,
}

impl OpenedObject {
    /// Decrypts until there is something to read, or the end.
    fn fill(&mut self) -> Result<(), BackupError> {
        self.plain.clear();
        self.at = 0;
        while self.plain.is_empty()
            && let Some(mut opener) = self.opener.take()
        {
            let opened = match self.pieces.blocking_recv() {
                Some(piece) => {
                    let opened = opener.push(&piece?, &mut self.plain);
                    self.opener = Some(opener);
                    opened
                }
                None => opener.finish(&mut self.plain),
            };
            opened.map_err(|error| BackupError::Seal { name: self.name.clone(), error })?;
        }
        Ok(())
    }
}

impl Read for OpenedObject {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.at == self.plain.len() {
            self.fill().map_err(io::Error::other)?;
        }
        let rest = &self.plain[self.at..];
        let len = rest.len().min(out.len());
        out[..len].copy_from_slice(&rest[..len]);
        self.at += len;
        Ok(len)
    }
}
