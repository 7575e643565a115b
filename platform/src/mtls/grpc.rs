//! gRPC over [`Mtls`], with roles checked for each method.

use super::arrivals::Arrivals;
use super::{Caller, Mtls, Role, Stream};
use crate::door::{Crowd, Guest, Strangers, internal_strangers_max};
use hyper_util::rt::TokioIo;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response, Uri};
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::{BoxFuture, Service};
use tonic::transport::{Channel, Endpoint, Server};

/// Each frame is written by itself, and with the default of 16 KiB as two records of TLS.
const FRAME_BYTES: u32 = 256 * 1024;
/// On one connection; further ones wait at their sender.
const CALLS_MAX: u32 = 1024;

/// What a port takes at most.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// At a time.
    pub connections: usize,
    /// Of a request; as the service has it.
    pub message_bytes: usize,
}

/// Who may call the method of this name.
pub type Policy = fn(&str) -> &'static [Role];

/// The header in which a sentinel tells a node which one it is.
pub const SENTINEL_HEADER: &str = "holdfast-sentinel";

/// The header in which a sentinel tells which node it means, by its id. Another one refuses, with its own id in the same header.
pub const NODE_HEADER: &str = "holdfast-node";

/// The value of [`SENTINEL_HEADER`]. An address may have any characters, a header may not.
pub fn sentinel_header(id: u64, api_addr: &str) -> String {
    format!("{id} {}", api_addr.as_bytes().escape_ascii())
}

/// Makes channels to processes that have `role`. They connect when first used, within the endpoint's time limit.
pub fn connector(mtls: &Mtls, role: Role) -> impl Fn(Endpoint) -> Channel + Send + Sync + use<> {
    let dialer = Dialer { mtls: mtls.clone(), role };
    move |endpoint| endpoint.max_frame_size(FRAME_BYTES).connect_with_connector_lazy(dialer.clone())
}

/// Serves until it is dropped. Handlers find the [`Caller`] among the extensions of their requests. They check the
/// cluster's `secret` themselves, but see no long message of a caller that has neither that nor a certificate.
pub async fn serve<S>(
    listener: TcpListener,
    mtls: Mtls,
    limits: Limits,
    secret: [u8; 32],
    policy: Policy,
    service: S,
) -> Result<(), tonic::transport::Error>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = !, Future = Answer>,
    S: Clone + Send + Sync + 'static,
{
    let (admitted, incoming) = mpsc::channel(1);
    let arrivals = Arc::new(Arrivals::new(limits.message_bytes, secret));
    let guard = Guard { policy, service, arrivals };
    let server = Server::builder().max_frame_size(FRAME_BYTES).max_concurrent_streams(CALLS_MAX);
    tokio::select! {
        served = server.serve_with_incoming(guard, ReceiverStream::new(incoming)) => served,
        never = admit(listener, mtls, Crowd::new(limits.connections), admitted) => match never {},
    }
}

/// Each handshake has its own task: a silent stranger holds nobody up.
async fn admit(
    listener: TcpListener,
    mtls: Mtls,
    crowd: Arc<Crowd>,
    admitted: mpsc::Sender<io::Result<Guest>>,
) -> ! {
    let strangers = Strangers::new(internal_strangers_max());
    loop {
        let Ok((tcp, _)) = listener.accept().await else {
            // Out of descriptors, mostly.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let (mtls, crowd, admitted) = (mtls.clone(), Arc::clone(&crowd), admitted.clone());
        let stranger = strangers.admit().await;
        tokio::spawn(async move {
            if crate::tcp::prepare_accepted(&tcp).is_ok()
                && let Some(Ok(stream)) = stranger.during(mtls.accept(tcp, &Role::ALL)).await
                // A guest is dismissed only while it is served.
                && let Some(Ok(turn)) = stranger.during(admitted.reserve()).await
            {
                turn.send(Ok(crowd.enter(stream)));
            }
        });
    }
}

type Answer = BoxFuture<Response<Body>, !>;

/// Refuses a call before its message is read.
#[derive(Clone)]
struct Guard<S> {
    policy: Policy,
    service: S,
    arrivals: Arc<Arrivals>,
}

impl<S> Service<Request<Body>> for Guard<S>
where
    S: Service<Request<Body>, Error = !, Future = Answer> + Clone + Send + 'static,
{
    type Response = Response<Body>;
    type Error = !;
    type Future = Answer;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), !>> {
        self.service.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Answer {
        let caller = request.extensions().get().copied().unwrap_or(Caller::Stranger);
        let method = request.uri().path().rsplit('/').next().unwrap_or_default();
        match caller.check((self.policy)(method)) {
            Ok(()) if caller == Caller::Unchecked => {
                let (mut service, arrivals) = (self.service.clone(), Arc::clone(&self.arrivals));
                Box::pin(async move {
                    let (head, body) = request.into_parts();
                    let body = match arrivals.receive(body).await {
                        Ok(body) => body,
                        Err(refusal) => return Ok(refusal.into_http()),
                    };
                    std::future::poll_fn(|cx| service.poll_ready(cx)).await?;
                    service.call(Request::from_parts(head, body)).await
                })
            }
            Ok(()) => self.service.call(request),
            Err(reason) => {
                let refusal = Status::permission_denied(format!("{method}: {reason}"));
                Box::pin(std::future::ready(Ok(refusal.into_http())))
            }
        }
    }
}

#[derive(Clone)]
struct Dialer {
    mtls: Mtls,
    role: Role,
}

impl Service<Uri> for Dialer {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = BoxFuture<Self::Response, io::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Self { mtls, role } = self.clone();
        Box::pin(async move {
            let addr = uri.authority().ok_or(io::ErrorKind::InvalidInput)?;
            mtls.connect(addr.as_str(), role, Duration::MAX).await.map(TokioIo::new)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpStream;

    #[tokio::test]
    async fn who_waits_to_be_served_makes_room_for_others() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let (admitted, _never_served) = mpsc::channel(1);
        tokio::spawn(admit(listener, Mtls::default(), Crowd::new(1024), admitted));
        let mut clients = Vec::new();
        for _ in 0..internal_strangers_max() + 2 {
            clients.push(TcpStream::connect(addr).await.unwrap());
        }
        let closed = tokio::time::timeout(Duration::from_secs(30), clients[1].read_u8());
        assert!(closed.await.expect("it is dismissed").is_err());
    }
}
