//! Commands that are run on a proxy for an operator: what only they can tell.

use std::time::Duration;

use axum::body::Body;
use axum::http::{Request, header};
use bytes::BytesMut;
use holdfast_platform::http;
use holdfast_platform::mtls::Role;
use holdfast_proto::ids::InstanceId;
use holdfast_proto::instance::login;
use holdfast_proto::internal;
use holdfast_proto::resp::encode;
use holdfast_proto::resp::reply::{ReplyScanner, Value};
use holdfast_proto::sentinel_client::INSTANCE_HEADER;
use tokio::time::timeout;

use super::answer::Problem;
use super::desk::Desk;

/// A proxy waits for its shards, and for other proxies.
const PATIENCE: Duration = Duration::from_secs(4);

/// The reply to one command, of the first proxy that gives one.
pub(super) async fn run(desk: &Desk, command: &[&str]) -> Result<Value, Problem> {
    let command = command.iter().map(|word| word.as_bytes()).collect();
    Ok(run_all(desk, &[command], internal::REPLIES_BYTES_MAX).await?.remove(0))
}

/// A reply for each command, of `bytes_max` together; they run on one connection.
pub(super) async fn run_all(
    desk: &Desk,
    commands: &[Vec<&[u8]>],
    bytes_max: usize,
) -> Result<Vec<Value>, Problem> {
    let (request, topology) = (encoded(desk, commands).await?, desk.shared.installation());
    let mut last = "no proxy is registered".to_owned();
    for proxy in topology.proxies.iter().filter(|proxy| !proxy.admin_addr.is_empty()) {
        match timeout(PATIENCE, ask(desk, &proxy.admin_addr, &request, commands.len(), bytes_max))
            .await
        {
            Ok(Ok(replies)) => return replies.into_iter().map(unless_error).collect(),
            Ok(Err(error)) => last = format!("proxy {}: {error}", proxy.client_addr),
            Err(_) => last = format!("proxy {} does not answer in time", proxy.client_addr),
        }
    }
    Err(Problem::unavailable(last))
}

async fn encoded(desk: &Desk, commands: &[Vec<&[u8]>]) -> Result<BytesMut, Problem> {
    let mut request = BytesMut::new();
    // A proxy that knows no instances ignores the header. It refuses this, so that `default`'s replies are not passed on.
    if desk.instance != InstanceId::DEFAULT {
        let user = login(desk.confirmed_name().await?, internal::USER);
        encode::command(
            &mut request,
            ["AUTH", &user, &desk.shared.token].map(str::as_bytes).into_iter(),
        );
    }
    for command in commands {
        encode::command(&mut request, command.iter().copied());
    }
    Ok(request)
}

fn unless_error(reply: Value) -> Result<Value, Problem> {
    match reply {
        Value::Error(text) => Err(Problem::bad(String::from_utf8_lossy(&text))),
        reply => Ok(reply),
    }
}

async fn ask(
    desk: &Desk,
    addr: &str,
    command: &BytesMut,
    count: usize,
    bytes_max: usize,
) -> std::io::Result<Vec<Value>> {
    let request = Request::post(internal::COMMANDS)
        .header(header::HOST, addr)
        .header(header::AUTHORIZATION, format!("Bearer {}", desk.shared.token))
        .header(INSTANCE_HEADER, &desk.name)
        .body(Body::from(command.clone().freeze()))
        .map_err(std::io::Error::other)?;
    let stream = desk.shared.mtls.connect(addr, Role::Proxy, PATIENCE).await?;
    let answer = http::ask(stream, request, bytes_max).await?;
    if !answer.status().is_success() {
        return Err(std::io::Error::other(answer.status().to_string()));
    }
    let (mut body, mut scanner) = (BytesMut::from(answer.into_body()), ReplyScanner::default());
    let mut next = || {
        let reply = scanner.decode(&mut body).map_err(std::io::Error::other)?;
        reply.ok_or_else(|| std::io::Error::other("a reply is missing"))
    };
    if desk.instance != InstanceId::DEFAULT && matches!(next()?, Value::Error(_)) {
        return Err(std::io::Error::other(format!("it does not know the instance {}", desk.name)));
    }
    (0..count).map(|_| next()).collect()
}
