//! What proxies ask each other, through the admin port:
//!
//! - `POST /cluster/command` with a command in RESP: commands about clients concern those of all
//!   proxies. The body of the answer is, for each worker there, the length of its reply (32 bits,
//!   little endian) and the reply.
//! - `POST /cluster/command/ID`: the same about the instance with this id. It has a path of its own because a proxy that
//!   knows no instances must not take it for one about `default`.
//! - `POST /cluster/version` with a number: answered when all workers there have the cluster's
//!   metadata of at least this version.
//!
//! A token made of the cluster's secret opens it ([`holdfast_proto::internal`]). A proxy that does not answer soon is left out: it
//! is most likely gone, and its clients with it.

use crate::core::SILENCE;
use axum::http::{Request, StatusCode, header::AUTHORIZATION};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use holdfast_platform::http;
use holdfast_platform::mtls::{Mtls, Role};
use holdfast_proto::ids::InstanceId;
use holdfast_proto::v1;
use std::time::Duration;

pub(crate) const COMMAND: &str = "/cluster/command";
pub(crate) const VERSION: &str = "/cluster/version";
/// How long another proxy is waited for.
pub(crate) const PATIENCE: Duration = Duration::from_secs(1);
/// The longest answer that is read: CLIENT LIST of some hundred thousand clients.
const ANSWER_BYTES_MAX: usize = 128 * 1024 * 1024;
/// The longest command that is taken.
pub(crate) const COMMAND_BYTES_MAX: usize = 1024 * 1024;

/// Proves to other proxies that this one is of the cluster.
#[derive(Clone)]
pub(crate) struct Proof {
    pub(crate) token: String,
    pub(crate) mtls: Mtls,
}

/// Where commands about an instance go.
pub(crate) fn command_path(instance: InstanceId) -> String {
    match instance {
        InstanceId::DEFAULT => COMMAND.to_owned(),
        InstanceId(id) => format!("{COMMAND}/{id}"),
    }
}

/// The answers of the workers of all other proxies, and [`SILENCE`] for each that gives none in time.
pub(crate) async fn ask(
    path: &str,
    topology: &v1::Topology,
    own: &str,
    proof: &Proof,
    request: Bytes,
) -> Vec<Bytes> {
    let mut asked: Vec<&str> = Vec::new();
    let mut calls = tokio::task::JoinSet::new();
    for proxy in &topology.proxies {
        let addr = proxy.admin_addr.as_str();
        // A proxy that was restarted may be in the list twice.
        if addr.is_empty() || addr == own || asked.contains(&addr) {
            continue;
        }
        asked.push(addr);
        let (addr, proof, request) = (addr.to_owned(), proof.clone(), request.clone());
        let path = path.to_owned();
        calls.spawn(async move {
            tokio::time::timeout(PATIENCE, call(&path, &addr, &proof, request)).await
        });
    }
    let mut answers = Vec::new();
    while let Some(done) = calls.join_next().await {
        match done {
            Ok(Ok(Ok(body))) => answers.extend(split(body)),
            Ok(Ok(Err(error))) if !may_live(&error) => {
                tracing::debug!(%error, "another proxy does not answer")
            }
            _ => answers.push(SILENCE),
        }
    }
    answers
}

/// Whether a proxy may be there in spite of this: strangers can make it drop connections.
fn may_live(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{
        BrokenPipe, ConnectionAborted, ConnectionReset, TimedOut, UnexpectedEof,
    };
    let is_dropped =
        matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof);
    error.kind() == TimedOut || is_dropped
}

async fn call(path: &str, addr: &str, proof: &Proof, request: Bytes) -> std::io::Result<Bytes> {
    let request = Request::post(path)
        .header(AUTHORIZATION, format!("Bearer {}", proof.token))
        .body(request.into())
        .map_err(std::io::Error::other)?;
    let stream = proof.mtls.connect(addr, Role::Proxy, PATIENCE).await?;
    let answer = http::ask(stream, request, ANSWER_BYTES_MAX).await;
    let answer = answer
        .map_err(|error| std::io::Error::new(std::io::ErrorKind::ConnectionAborted, error))?;
    match answer.status() {
        StatusCode::OK => Ok(answer.into_body()),
        status => Err(std::io::Error::other(status.to_string())),
    }
}

/// The body of an answer.
pub(crate) fn join(replies: &[Bytes]) -> Bytes {
    let mut body = BytesMut::new();
    for reply in replies {
        body.put_u32_le(reply.len() as u32);
        body.put_slice(reply);
    }
    body.freeze()
}

fn split(mut body: Bytes) -> Vec<Bytes> {
    let mut replies = Vec::new();
    while body.len() >= 4 {
        let len = body.get_u32_le() as usize;
        if len > body.len() {
            break;
        }
        replies.push(body.split_to(len));
    }
    replies
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_proxy_that_drops_a_connection_is_not_taken_for_gone() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let admin_addr = listener.local_addr().unwrap().to_string();
        let proxies = vec![v1::ProxyInfo { admin_addr, ..Default::default() }];
        let topology = v1::Topology { proxies, ..Default::default() };
        let proof = Proof { token: String::new(), mtls: Mtls::default() };
        let asked = || ask(COMMAND, &topology, "here", &proof, Bytes::new());
        let (answers, ()) = tokio::join!(asked(), async { drop(listener.accept().await) });
        assert_eq!(answers, [SILENCE]);
        drop(listener);
        assert!(asked().await.is_empty());
    }

    #[test]
    fn answers_survive_the_way() {
        let replies = [Bytes::from_static(b"+OK\r\n"), Bytes::new(), Bytes::from_static(b":1\r\n")];
        assert_eq!(split(join(&replies)), replies);
        assert!(split(Bytes::from_static(b"\xff\xff\xff\xffx")).is_empty());
    }
}
