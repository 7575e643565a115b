//! The port for Prometheus, probes and the other processes of the cluster ([`serve`]): HTTP/1.1, one request to a
//! connection; and that for operators and their browsers ([`serve_operators`]).

use crate::door::{Strangers, internal_strangers_max};
use crate::intake::{Intake, Paced};
use crate::mtls::{Caller, Mtls, Stream};
use crate::tls::TlsSettings;
use axum::body::{Body, Bytes, to_bytes};
use axum::http::{Request, Response, StatusCode, header};
use axum::routing::get;
use axum::{Extension, Router};
use hyper::{client, server};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// From the connection to the end of the answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Of a browser's connection that asks for nothing.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Longest head of a request.
const HEAD_BYTES_MAX: usize = 8 * 1024;

/// What every process answers: `/metrics` in Prometheus' text format, `/live` and `/ready`. `waits_for` says
/// what a process that is not ready waits for; empty: nothing in particular.
pub fn pages<M>(
    metrics: impl Fn() -> M + Clone + Send + Sync + 'static,
    waits_for: impl Fn() -> Option<String> + Clone + Send + Sync + 'static,
) -> Router
where
    M: Future<Output = String> + Send + 'static,
{
    // Anybody may ask, and a proxy needs megabytes to make its page.
    let turn = Arc::new(tokio::sync::Mutex::new(()));
    let metrics = async move || {
        let _turn = turn.lock().await;
        ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], metrics().await)
    };
    let ready = async move || match waits_for() {
        None => (StatusCode::OK, "ready\n".to_owned()),
        Some(reason) if reason.is_empty() => {
            (StatusCode::SERVICE_UNAVAILABLE, "not ready\n".to_owned())
        }
        Some(reason) => {
            (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: it waits for {reason}\n"))
        }
    };
    Router::new()
        .route("/metrics", get(metrics))
        .route("/live", get("live\n"))
        .route("/ready", get(ready))
        .fallback((StatusCode::NOT_FOUND, "see /metrics, /live, /ready\n"))
}

/// Answers requests without bodies until the process ends.
pub async fn serve(listener: TcpListener, pages: Router) {
    serve_requests(listener, pages, None).await;
}

/// The same for a port with pages that only processes of the cluster may use. Those pages check the
/// [`Caller`] among the extensions of the request; the others need no certificate.
pub async fn serve_members(listener: TcpListener, pages: Router, mtls: Mtls) {
    serve_requests(listener, pages, Some(mtls)).await;
}

/// Only members may send more than a head.
async fn serve_requests(listener: TcpListener, pages: Router, members: Option<Mtls>) {
    let (has_members, mtls) = (members.is_some(), members.unwrap_or_default());
    let (strangers, intake) = (Strangers::new(internal_strangers_max()), Intake::new());
    let mut http = server::conn::http1::Builder::new();
    http.keep_alive(false).max_buf_size(HEAD_BYTES_MAX);
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        crate::tcp::limit_unsent(&stream, true);
        let (http, pages, mtls, intake) =
            (http.clone(), pages.clone(), mtls.clone(), intake.clone());
        let stranger = strangers.admit().await;
        let answered = async move {
            let stream = stranger.during(mtls.identify(stream)).await?.ok()?;
            let caller = stream.caller();
            let pages = TowerToHyperService::new(pages.layer(Extension(caller)));
            let may_be_member = has_members && caller != Caller::Stranger;
            let (read, write) = tokio::io::split(intake.pace(stream));
            // With room to spare: the end of the input would end the answer too.
            let read = read.take(if may_be_member { u64::MAX } else { HEAD_BYTES_MAX as u64 + 1 });
            let served = http.serve_connection(TokioIo::new(tokio::io::join(read, write)), pages);
            if matches!(caller, Caller::Certified(_)) {
                drop(stranger);
                return Some(served.await);
            }
            stranger.during(served).await
        };
        tokio::spawn(async move {
            // Who goes away before the answer is none of our business.
            let _ = timeout(REQUEST_TIMEOUT, answered).await;
        });
    }
}

/// Answers operators, their programs and browsers until the process ends: with TLS if there are settings for it,
/// and on connections that stay open for a while. The peer's `SocketAddr` is among the extensions of each request.
pub async fn serve_operators(listener: TcpListener, pages: Router, tls: Option<TlsSettings>) {
    let (strangers, intake) = (Strangers::new(internal_strangers_max()), Intake::new());
    let mut http = server::conn::http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT).max_buf_size(HEAD_BYTES_MAX);
    loop {
        let Ok((stream, peer)) = listener.accept().await else {
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        // Answers are short, and somebody waits for them.
        let _ = stream.set_nodelay(true);
        crate::tcp::limit_unsent(&stream, true);
        let (http, pages) =
            (http.clone(), TowerToHyperService::new(pages.clone().layer(Extension(peer))));
        let (tls, stranger) = (tls.as_ref().map(TlsSettings::current), strangers.admit().await);
        let intake = intake.clone();
        tokio::spawn(async move {
            let answered = async {
                let Some(tls) = tls else {
                    let _ = http.serve_connection(TokioIo::new(intake.pace(stream)), pages).await;
                    return;
                };
                if let Ok(Ok(stream)) = timeout(REQUEST_TIMEOUT, secure(stream, tls, intake)).await
                {
                    let _ = http.serve_connection(TokioIo::new(stream), pages).await;
                }
            };
            stranger.during(answered).await;
        });
    }
}

/// The handshake. Whoever speaks HTTP without it is told so: browsers try that first.
async fn secure(
    mut stream: TcpStream,
    tls: Arc<rustls::ServerConfig>,
    intake: Intake,
) -> io::Result<TlsStream<Paced<TcpStream>>> {
    const HANDSHAKE_RECORD: u8 = 0x16;
    let mut first = [0];
    if stream.peek(&mut first).await? == 1 && first[0] != HANDSHAKE_RECORD {
        let text = "HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-type: text/plain\r\n\r\n\
                    This port speaks TLS: begin the address with https://\n";
        stream.write_all(text.as_bytes()).await?;
        return Err(io::ErrorKind::InvalidInput.into());
    }
    crate::handshakes::in_turn(TlsAcceptor::from(tls).accept(intake.pace(stream))).await
}

/// Asks `addr` for a page of at most `len_max` bytes; the caller sets a time limit.
///
/// # Errors
/// As [`ask`].
pub async fn read(addr: &str, path: &str, len_max: usize) -> io::Result<Response<Bytes>> {
    let request = Request::get(path).body(Body::empty()).map_err(io::Error::other)?;
    ask(crate::lookup::connect(addr).await?.into(), request, len_max).await
}

/// Sends a request and reads an answer of at most `len_max` bytes; the caller sets a time limit.
///
/// # Errors
/// If nobody answers, or at greater length.
pub async fn ask(
    stream: Stream,
    request: Request<Body>,
    len_max: usize,
) -> io::Result<Response<Bytes>> {
    let stream = TokioIo::new(stream);
    let (mut sender, connection) =
        client::conn::http1::handshake(stream).await.map_err(io::Error::other)?;
    // Ends with the answer.
    tokio::spawn(connection);
    let answer = sender.send_request(request).await.map_err(io::Error::other)?;
    let (head, body) = answer.into_parts();
    let body = to_bytes(Body::new(body), len_max).await.map_err(io::Error::other)?;
    Ok(Response::from_parts(head, body))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering};

    async fn start(ready: &Arc<AtomicBool>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let ready = Arc::clone(ready);
        let waits_for = move || (!ready.load(Ordering::Relaxed)).then(|| "a test".to_owned());
        tokio::spawn(serve(listener, pages(async || "up 1\n".to_owned(), waits_for)));
        addr
    }

    #[tokio::test]
    async fn metrics_are_made_for_one_after_the_other() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (addr, is_busy) = (listener.local_addr().unwrap(), Arc::new(AtomicBool::new(false)));
        let metrics = move || {
            let is_busy = Arc::clone(&is_busy);
            async move {
                let was_busy = is_busy.swap(true, Ordering::Relaxed);
                // Room for another one to begin.
                sleep(Duration::from_millis(20)).await;
                is_busy.store(false, Ordering::Relaxed);
                was_busy.to_string()
            }
        };
        tokio::spawn(serve(listener, pages(metrics, || None)));
        let scrape = async || read(&addr.to_string(), "/metrics", 100).await.unwrap().into_body();
        assert_eq!(tokio::join!(scrape(), scrape()), ("false".into(), "false".into()));
    }

    #[tokio::test]
    async fn every_process_has_the_same_pages() {
        let ready = Arc::new(AtomicBool::new(false));
        let addr = start(&ready).await;
        let get = async |path: &str| {
            let answer = read(&addr, path, 100).await.unwrap();
            (answer.status().as_u16(), String::from_utf8(answer.into_body().into()).unwrap())
        };
        assert_eq!(get("/metrics").await, (200, "up 1\n".to_owned()));
        assert_eq!(get("/live").await.0, 200);
        assert_eq!(get("/ready").await, (503, "not ready: it waits for a test\n".to_owned()));
        ready.store(true, Ordering::Relaxed);
        assert_eq!(get("/ready").await.0, 200);
        assert_eq!(get("/").await.0, 404);
    }

    #[tokio::test]
    async fn only_a_port_for_members_takes_long_bodies() {
        for has_members in [false, true] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let echo = Router::new().fallback(async |body: Bytes| body);
            tokio::spawn(serve_requests(listener, echo, has_members.then(Mtls::default)));
            let request = Request::post("/").body(vec![0; 100_000].into()).unwrap();
            let answer = ask(stream.into(), request, usize::MAX).await;
            assert_eq!(answer.is_ok_and(|it| it.body().len() == 100_000), has_members);
        }
    }

    #[tokio::test]
    async fn the_kernel_holds_little_for_who_never_reads() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(16 << 10).unwrap();
        let mut stream = socket.connect(listener.local_addr().unwrap()).await.unwrap();
        let (answer, mut answers) = tokio::sync::mpsc::unbounded_channel();
        let page = Router::new().fallback(async move || {
            answer.send(()).unwrap();
            vec![0_u8; 16 << 10]
        });
        tokio::spawn(serve_operators(listener, page, None));
        stream.write_all(&b"GET / HTTP/1.1\r\n\r\n".repeat(200)).await.unwrap();
        let mut answered = 0;
        // Only silence tells that it has stopped; on a slow day it counts fewer.
        while timeout(Duration::from_millis(300), answers.recv()).await.is_ok() {
            answered += 1;
        }
        assert!(answered < 30, "{answered} pages");
    }

    #[tokio::test]
    async fn endless_heads_and_answers_end() {
        let addr = start(&Arc::default()).await;
        let mut stream = TcpStream::connect(&addr).await.unwrap();
        stream.write_all(b"GET / HTTP/1.1\r\nx: ").await.unwrap();
        let mut answer = Vec::new();
        // The server may have closed before it has all.
        let _ = stream.write_all(&[b'x'; 1 << 20]).await;
        let _ = stream.read_to_end(&mut answer).await;
        assert!(!answer.starts_with(b"HTTP/1.1 200"), "{}", String::from_utf8_lossy(&answer));
        assert!(read(&addr, "/metrics", 3).await.is_err());
    }
}
