//! One connection that sends a command and waits for its reply.

use super::stream::{ClientStream, connect};
use super::{ClientTls, Uri};
use bytes::BytesMut;
use holdfast_proto::resp::encode;
use holdfast_proto::resp::reply::{ReplyError, ReplyScanner, Value};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Why a call has no reply.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The connection broke: whether the command was executed is unknown.
    #[error("connection lost: {0}")]
    Lost(#[from] std::io::Error),
    #[error("the server closed the connection")]
    Closed,
    #[error("not RESP: {0}")]
    NotResp(#[from] ReplyError),
}

/// A connection with its buffers.
pub struct Connection {
    stream: ClientStream,
    input: BytesMut,
    output: Vec<u8>,
    scanner: ReplyScanner,
}

impl Connection {
    /// Connects, authenticates and selects the URI's database.
    pub async fn open(uri: &Uri, tls: Option<&ClientTls>) -> anyhow::Result<Self> {
        connect(uri, tls).await.map(Self::over)
    }

    pub(super) fn over(stream: ClientStream) -> Self {
        Self {
            stream,
            input: BytesMut::new(),
            output: Vec::new(),
            scanner: ReplyScanner::default(),
        }
    }

    /// Sends one command and waits for its reply.
    pub async fn call<A: AsRef<[u8]>>(&mut self, words: &[A]) -> Result<Value, CallError> {
        self.push(words);
        self.flush().await?;
        self.reply().await
    }

    /// Queues one command.
    pub fn push<A: AsRef<[u8]>>(&mut self, words: &[A]) {
        encode::command(&mut self.output, words.iter().map(AsRef::as_ref));
    }

    /// What is queued, for a command that is too long to be gathered first.
    pub fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    /// Sends what is queued.
    pub async fn flush(&mut self) -> Result<(), CallError> {
        self.stream.write_all(&self.output).await?;
        self.output.clear();
        self.stream.flush().await?;
        Ok(())
    }

    /// Waits for the next reply.
    pub async fn reply(&mut self) -> Result<Value, CallError> {
        loop {
            if let Some(value) = self.scanner.decode(&mut self.input)? {
                return Ok(value);
            }
            if self.stream.read_buf(&mut self.input).await? == 0 {
                return Err(CallError::Closed);
            }
        }
    }
}
