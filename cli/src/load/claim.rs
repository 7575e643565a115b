//! Whose turn it is to fill a cluster. A process that was suspended (Ctrl-Z, a laptop's lid) may wake when another
//! one has done its work and clients use the cluster.

use super::{FENCE, Target};
use holdfast_platform::clock;
use std::time::Duration;
use tokio::sync::Mutex;

/// For how long an answer is believed; far less than whoever takes over waits.
const BELIEVED_FOR: Duration = Duration::from_secs(1);

/// A command, and its answer for as long as it is this process's turn.
pub(crate) struct Claim {
    question: Vec<String>,
    answer: String,
    /// When it was last asked with that answer, by a clock that goes on while the machine sleeps.
    confirmed: Mutex<Duration>,
}

/// The answer is another one.
#[derive(Debug, thiserror::Error)]
#[error("another process has taken over, or the cluster was flushed or has lost writes")]
pub(crate) struct Lost;

impl Claim {
    /// One that was made just now.
    pub(crate) fn new(question: &[&str], answer: String) -> Self {
        let question = question.iter().map(|word| (*word).to_owned()).collect();
        Self { question, answer, confirmed: Mutex::new(clock::monotonic()) }
    }

    /// Whether it is kept in this key.
    pub(crate) fn is_in(&self, key: &[u8]) -> bool {
        self.question.get(1).is_some_and(|own| own.as_bytes() == key)
    }

    pub(crate) fn answer(&self) -> &str {
        &self.answer
    }

    /// When it was last known to hold.
    pub(crate) async fn confirmed(&self) -> Duration {
        *self.confirmed.lock().await
    }

    /// Since then.
    pub(crate) async fn age(&self) -> Duration {
        let confirmed = self.confirmed().await;
        clock::monotonic().saturating_sub(confirmed)
    }

    /// Fails with [`Lost`] unless it held a moment ago.
    pub(crate) async fn check(&self, target: &Target) -> anyhow::Result<()> {
        // The first answer may be from before a suspension.
        for _ in 0..2 {
            if self.age().await >= BELIEVED_FOR {
                self.ask(target).await?;
            }
        }
        Ok(())
    }

    /// The same, however lately it was confirmed.
    pub(crate) async fn check_now(&self, target: &Target) -> anyhow::Result<()> {
        self.ask(target).await?;
        self.check(target).await
    }

    async fn ask(&self, target: &Target) -> anyhow::Result<()> {
        let mut confirmed = self.confirmed.lock().await;
        let asked = clock::monotonic();
        let answer = match target.call(&self.question).await {
            Err(error) if super::fill::is_of_wrong_type(&error) => anyhow::bail!(Lost),
            answer => answer?,
        };
        anyhow::ensure!(answer.as_bytes() == Some(self.answer.as_bytes()), Lost);
        *confirmed = asked;
        Ok(())
    }
}

/// For work before there is a claim: it does not go on after this process has stood still.
pub(crate) async fn unless_suspended<T>(
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let mut work = std::pin::pin!(work);
    loop {
        let begun = clock::monotonic();
        let done = tokio::time::timeout(BELIEVED_FOR, &mut work).await;
        anyhow::ensure!(
            clock::monotonic() < begun + FENCE,
            "this command was suspended, and has removed nothing: give it again if it is still wanted"
        );
        if let Ok(result) = done {
            return result;
        }
    }
}

/// Also says whether this process stood still meanwhile, for long enough that another one may have done its work.
pub(crate) async fn noting_suspension<T>(work: impl Future<Output = T>) -> (T, bool) {
    let (mut work, mut suspended) = (std::pin::pin!(work), false);
    loop {
        let begun = clock::monotonic();
        let done = tokio::time::timeout(BELIEVED_FOR, &mut work).await;
        suspended |= clock::monotonic() >= begun + FENCE;
        if let Ok(result) = done {
            return (result, suspended);
        }
    }
}

/// A name that no other process has.
pub(crate) fn new_owner() -> String {
    hex::encode(holdfast_platform::random::bytes::<8>())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::client::Uri;
    use bytes::BytesMut;
    use holdfast_proto::resp::reply::decode;
    use std::sync::Arc;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    /// A server that answers everything with another owner's name, and a target whose claim is from before that.
    pub(crate) struct TakenOver {
        pub(crate) target: Arc<Target>,
        names: Arc<std::sync::Mutex<Vec<String>>>,
    }

    impl TakenOver {
        pub(crate) async fn start() -> Self {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let uri = Uri::parse(&format!("redis://{}", listener.local_addr().unwrap())).unwrap();
            let cluster = Self { target: Arc::new(Target::one(uri, None)), names: Arc::default() };
            let claim = cluster.target.claim(Claim::new(&["GET", "owner"], "me".to_owned()));
            *claim.confirmed.lock().await = clock::monotonic().saturating_sub(BELIEVED_FOR);
            let names = Arc::clone(&cluster.names);
            tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    tokio::spawn(serve(stream, Arc::clone(&names)));
                }
            });
            cluster
        }

        pub(crate) fn assert_only_asked(&self) {
            assert_eq!(*self.names.lock().unwrap(), ["GET"]);
        }
    }

    async fn serve(mut stream: TcpStream, names: Arc<std::sync::Mutex<Vec<String>>>) {
        let mut input = BytesMut::new();
        while stream.read_buf(&mut input).await.is_ok_and(|read| read > 0) {
            while let Some(command) = decode(&mut input).unwrap() {
                let name = command.as_array().unwrap()[0].as_bytes().unwrap();
                names.lock().unwrap().push(String::from_utf8_lossy(name).into_owned());
                stream.write_all(b"+other\r\n").await.unwrap();
            }
        }
    }

    #[tokio::test]
    async fn nothing_is_written_once_another_process_has_taken_over() {
        let cluster = TakenOver::start().await;
        let written = cluster.target.write(&["FUNCTION", "FLUSH"]).await;
        assert!(written.is_err_and(|error| error.is::<Lost>()));
        cluster.assert_only_asked();
    }
}
