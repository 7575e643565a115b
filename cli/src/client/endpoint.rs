//! An address at which a proxy listens, behind a load balancer or not.

use super::stream::{ClientStream, connect_after, probe};
use super::{ClientTls, Connection, Uri};
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};

/// A PROXY protocol header of version 2 with the command LOCAL and no addresses: the proxy goes by those of the connection.
const LOCAL_HEADER: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";

/// Connects with or without a PROXY protocol header. No file can say which is right: a proxy that demands the header gets it
/// from its load balancer at one address, and not at another. Either mistake has the connection closed, so the other way is tried then.
pub(crate) struct Endpoint {
    pub(crate) uri: Uri,
    tls: Option<ClientTls>,
    /// How the last connection was made.
    sends_header: AtomicBool,
}

/// The TLS handshake has failed for a certificate, the server's or ours: trying again does not help.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct CertificateRefused(String);

impl Endpoint {
    pub(crate) fn new(uri: Uri, tls: Option<ClientTls>) -> Self {
        Self { tls: tls.filter(|_| uri.tls), uri, sends_header: AtomicBool::new(false) }
    }

    pub(crate) async fn open(&self) -> anyhow::Result<Connection> {
        self.stream().await.map(Connection::over)
    }

    /// For a server that is no proxy: it is sent nothing but what the URI asks for.
    pub(crate) async fn open_plainly(&self) -> anyhow::Result<Connection> {
        Connection::open(&self.uri, self.tls.as_ref()).await
    }

    /// As [`connect`](super::connect). The server has answered on it.
    pub(crate) async fn stream(&self) -> anyhow::Result<ClientStream> {
        let sends_header = self.sends_header.load(Ordering::Relaxed);
        let first = match self.attempt(sends_header).await {
            Err(error) if may_be_for_the_header(&error) => error,
            ended => return ended,
        };
        match self.attempt(!sends_header).await {
            Err(error) if may_be_for_the_header(&error) => Err(first),
            ended => {
                self.sends_header.store(!sends_header, Ordering::Relaxed);
                ended
            }
        }
    }

    async fn attempt(&self, sends_header: bool) -> anyhow::Result<ClientStream> {
        let header = if sends_header { LOCAL_HEADER } else { &[] };
        let connected = async {
            let mut stream = connect_after(header, &self.uri, self.tls.as_ref()).await?;
            // In TLS 1.3 a client learns that its certificate is refused only when it reads.
            if self.uri.password.is_none() && self.uri.database == 0 {
                probe(&mut stream).await?;
            }
            Ok(stream)
        };
        connected.await.map_err(name_certificate_refusal)
    }
}

fn may_be_for_the_header(error: &anyhow::Error) -> bool {
    use ErrorKind::{BrokenPipe, ConnectionReset, InvalidData, UnexpectedEof};
    let kind = error.downcast_ref().map(io::Error::kind);
    matches!(kind, Some(UnexpectedEof | ConnectionReset | BrokenPipe | InvalidData))
}

fn name_certificate_refusal(error: anyhow::Error) -> anyhow::Error {
    certificate_refusal(&error).map_or(error, Into::into)
}

fn certificate_refusal(error: &anyhow::Error) -> Option<CertificateRefused> {
    use rustls::AlertDescription as Alert;
    let cause: &rustls::Error = error.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref()?;
    let text = match cause {
        rustls::Error::InvalidCertificate(_) => {
            format!("the server's certificate is not accepted: {cause}")
        }
        rustls::Error::AlertReceived(
            Alert::CertificateRequired
            | Alert::BadCertificate
            | Alert::UnknownCA
            | Alert::CertificateExpired
            | Alert::CertificateUnknown
            | Alert::UnsupportedCertificate
            | Alert::DecryptError,
        ) => format!(
            "it demands a client certificate and has got none that it accepts ({cause}): give one with --client-cert and --client-key"
        ),
        _ => return None,
    };
    Some(CertificateRefused(text))
}
