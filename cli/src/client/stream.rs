//! A client connection, TLS or plain, authenticated and on its database.

use super::{ClientTls, Uri};
use anyhow::{Context, bail};
use holdfast_proto::resp::encode;
use holdfast_proto::text;
use rustls::pki_types::{CertificateDer, ServerName};
use std::pin::Pin;
use std::task::Poll;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;

/// TLS or plain TCP.
pub enum ClientStream {
    Plain(TcpStream),
    Tls(Box<tokio_rustls::client::TlsStream<TcpStream>>),
}

/// Connects, authenticates with the URI's credentials and selects its database.
pub async fn connect(uri: &Uri, tls: Option<&ClientTls>) -> anyhow::Result<ClientStream> {
    connect_after(&[], uri, tls).await
}

/// The same with `header` ahead of everything else.
pub(super) async fn connect_after(
    header: &[u8],
    uri: &Uri,
    tls: Option<&ClientTls>,
) -> anyhow::Result<ClientStream> {
    let mut tcp = TcpStream::connect((uri.host.as_str(), uri.port)).await.context("connect")?;
    tcp.set_nodelay(true)?;
    holdfast_platform::tcp::prepare_client(&tcp)?;
    tcp.write_all(header).await?;
    let mut stream = match tls {
        None => ClientStream::Plain(tcp),
        Some(tls) => {
            let name = tls.server_name.as_ref().unwrap_or(&uri.host);
            let name = ServerName::try_from(name.clone()).context("host name")?;
            let stream = tls.connector().connect(name, tcp).await.context("TLS handshake")?;
            ClientStream::Tls(Box::new(stream))
        }
    };
    if let Some(password) = &uri.password {
        let user = uri.user.as_deref().unwrap_or("default");
        call(&mut stream, &["AUTH", user, password]).await?;
    }
    if uri.database != 0 {
        call(&mut stream, &["SELECT", &uri.database.to_string()]).await?;
    }
    Ok(stream)
}

/// Waits for any answer to a command without effect. It is longer than `PING`, since a proxy that expects the PROXY protocol
/// waits for 16 bytes.
pub(super) async fn probe(stream: &mut ClientStream) -> anyhow::Result<()> {
    exchange(stream, &["SELECT", "0"]).await.map(drop)
}

async fn call(stream: &mut ClientStream, words: &[&str]) -> anyhow::Result<()> {
    if let Some(error) = exchange(stream, words).await?.strip_prefix('-') {
        bail!("{}: {error}", words[0]);
    }
    Ok(())
}

/// Sends one command whose answer is a single line, and returns that line.
async fn exchange(stream: &mut ClientStream, words: &[&str]) -> anyhow::Result<String> {
    let words_sent: Vec<_> = words.iter().map(|word| text::bytes(word)).collect();
    let mut request = Vec::new();
    encode::command(&mut request, words_sent.iter().map(AsRef::as_ref));
    stream.write_all(&request).await?;
    stream.flush().await?;
    let mut line = Vec::new();
    while !line.ends_with(b"\r\n") {
        line.push(stream.read_u8().await?);
    }
    Ok(String::from_utf8_lossy(&line).trim_end().to_owned())
}

impl ClientStream {
    /// The server's; `None` without TLS.
    pub fn certificate(&self) -> Option<&CertificateDer<'static>> {
        match self {
            Self::Plain(_) => None,
            Self::Tls(stream) => stream.get_ref().1.peer_certificates()?.first(),
        }
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
        buf: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Tls(stream) => Pin::new(stream).poll_write(cx, buf),
        }
    }

    fn poll_flush(
        self: Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> Poll<std::io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(
        self: Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> Poll<std::io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_is_probed_while_it_waits() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let uri = Uri::parse(&format!("redis://{}", listener.local_addr().unwrap())).unwrap();
        let ClientStream::Plain(tcp) = connect(&uri, None).await.unwrap() else { panic!() };
        assert!(rustix::net::sockopt::socket_keepalive(&tcp).unwrap());
    }
}
