use super::*;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, date_time_ymd};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

type Authority = CertifiedIssuer<'static, KeyPair>;

fn authority() -> Authority {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

fn certificate(authority: &Authority, name: &str, until_year: i32) -> String {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.not_after = date_time_ymd(until_year, 1, 1);
    let key = KeyPair::generate().unwrap();
    key.serialize_pem() + &params.signed_by(&key, authority).unwrap().pem()
}

struct Process {
    mtls: Mtls,
    folder: tempfile::TempDir,
}

impl Process {
    /// The first of `trusted` signs.
    fn new(role: Role, mode: Mode, trusted: &[&Authority]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (cert_file, ca_file) = (folder.path().join("own"), folder.path().join("ca"));
        std::fs::write(&cert_file, certificate(trusted[0], &role.dns_name(), 3000)).unwrap();
        std::fs::write(&ca_file, trusted.iter().map(|ca| ca.pem()).collect::<String>()).unwrap();
        let config = MtlsConfig { mode, cert_file, key_file: None, ca_file };
        Self { mtls: Mtls::load(Some(&config), role).unwrap(), folder }
    }

    fn replace(&self, file: &str, text: &str) -> anyhow::Result<()> {
        std::fs::write(self.folder.path().join(file), text).unwrap();
        self.mtls.0.as_ref().unwrap().reload()
    }
}

/// Both ends of a link: `from` wants a node, `to` wants a proxy and hangs up on all but a hello.
async fn link(from: &Process, to: &Process) -> io::Result<(Stream, Stream)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let addr = listener.local_addr()?.to_string();
    let accept = async {
        loop {
            let mut stream = to.mtls.accept(listener.accept().await?.0, &[Role::Proxy]).await?;
            if stream.read_u8().await? == b'h' {
                return io::Result::Ok(stream);
            }
        }
    };
    let dial = async {
        let stream = from.mtls.connect(&addr, Role::Node, Duration::MAX).await?;
        stream.send(b"h").await.map(|()| stream)
    };
    tokio::try_join!(dial, accept)
}

async fn secure_link() -> (Stream, Stream) {
    let ca = authority();
    let [proxy, node] = [Role::Proxy, Role::Node].map(|r| Process::new(r, Mode::Require, &[&ca]));
    link(&proxy, &node).await.unwrap()
}

#[tokio::test]
async fn neighbouring_modes_work_together() {
    use Mode::{Accept, Off, Require};
    let ca = authority();
    for from in [Off, Accept, Require] {
        for to in [Off, Accept, Require] {
            let wanted = match (from, to) {
                (Off, Require) | (Require, Off) => None,
                (Off, _) | (_, Off) => Some(Caller::Unchecked),
                _ => Some(Caller::Certified(Role::Proxy)),
            };
            let proxy = Process::new(Role::Proxy, from, &[&ca]);
            let linked = link(&proxy, &Process::new(Role::Node, to, &[&ca])).await;
            assert_eq!(linked.ok().map(|ends| ends.1.caller()), wanted, "{from:?} to {to:?}");
        }
    }
}

#[tokio::test]
async fn both_ends_check_role_and_authority() {
    let (ca, foreign) = (authority(), authority());
    for mode in [Mode::Accept, Mode::Require] {
        let [proxy, node] = [Role::Proxy, Role::Node].map(|role| Process::new(role, mode, &[&ca]));
        let stranger = |role| Process::new(role, mode, &[&foreign, &ca]);
        assert!(link(&proxy, &node).await.is_ok());
        assert!(link(&proxy, &proxy).await.is_err(), "a proxy poses as a node");
        assert!(link(&node, &node).await.is_err(), "a node poses as a proxy");
        assert!(link(&stranger(Role::Proxy), &node).await.is_err());
        assert!(link(&proxy, &stranger(Role::Node)).await.is_err());
    }
}

/// A process judges its own as it does its peers'.
#[test]
fn a_long_chain_of_certificates_is_not_searched() {
    let authority = authority();
    let own = certificate(&authority, &Role::Node.dns_name(), 3000);
    let check = |more| {
        let chain = (own.clone() + &authority.pem().repeat(more)).into_bytes();
        Pem { key: chain.clone(), chain, authorities: authority.pem().into() }.check(Role::Node)
    };
    check(4).unwrap();
    let error = check(5).unwrap_err().to_string();
    assert!(error.starts_with("over 4 certificates"), "{error}");
    assert!(check(50).unwrap_err().to_string().contains("over 12288 bytes"));
}

#[test]
fn a_bad_certificate_does_not_take_the_place_of_a_good_one() {
    let (ca, name) = (authority(), Role::Node.dns_name());
    let node = Process::new(Role::Node, Mode::Require, &[&ca]);
    let before = node.mtls.expiry_s();
    let good = certificate(&ca, &name, 3001);
    for (bad, reason) in [
        (certificate(&ca, &name, 2020), "expired"),
        (certificate(&authority(), &name, 3001), "no authority"),
        (certificate(&ca, &Role::Proxy.dns_name(), 3001), "for the role proxy"),
        (certificate(&ca, "*.holdfast.internal", 3001), "exactly one role"),
        (KeyPair::generate().unwrap().serialize_pem() + &good, "KeyMismatch"),
        (good[..good.len() - 100].to_owned(), "cert-file"),
    ] {
        let error = format!("{:#}", node.replace("own", &bad).unwrap_err());
        assert!(error.contains(reason), "{error}");
        assert_eq!(node.mtls.expiry_s(), before);
    }
    node.replace("own", &good).unwrap();
    assert!(node.mtls.expiry_s() > before);
}

#[tokio::test]
async fn connections_end_with_their_authority_and_others_stay() {
    let (old, new) = (authority(), authority());
    let node = Process::new(Role::Node, Mode::Require, &[&new, &old]);
    let thief = Process::new(Role::Proxy, Mode::Require, &[&old, &new]);
    let proxy = Process::new(Role::Proxy, Mode::Require, &[&new]);
    let links = [(link(&thief, &node).await, None), (link(&proxy, &node).await, Some(7))];
    node.replace("ca", &new.pem()).unwrap();
    for (ends, heard) in links {
        let (from, mut to) = ends.unwrap();
        from.send(&[7]).await.unwrap();
        assert_eq!(to.read_u8().await.ok(), heard);
    }
    assert!(link(&thief, &node).await.is_err());
}

/// More than sockets hold.
fn flood() -> Vec<u8> {
    (0..251).collect::<Vec<u8>>().repeat(128 * 1024)
}

#[tokio::test]
async fn a_write_that_meets_a_full_socket_is_neither_lost_nor_doubled() {
    let ((from, mut to), bytes) = (secure_link().await, flood());
    let (_read, write) = from.into_split();
    let mut rest = &bytes[..];
    while let Ok(written) = write.try_write(&rest[..10_007]) {
        rest = &rest[written..];
    }
    let mut got = Vec::new();
    tokio::try_join!(async move { write.send(rest).await }, to.read_to_end(&mut got)).unwrap();
    assert!(got == bytes);
}

#[tokio::test]
async fn a_shutdown_flushes() {
    let ((mut from, mut to), bytes) = (secure_link().await, flood());
    let write = async {
        from.write_all(&bytes).await?;
        from.shutdown().await
    };
    let mut got = Vec::new();
    tokio::try_join!(write, to.read_to_end(&mut got)).unwrap();
    assert!(got == bytes);
}

#[tokio::test]
async fn a_forged_record_ends_the_connection() {
    let (from, mut to) = secure_link().await;
    from.tcp().unwrap().try_write(&[&[0x17, 3, 3, 0, 32][..], &[0; 32]].concat()).unwrap();
    assert!(to.read_u8().await.is_err());
}

#[tokio::test]
async fn a_connection_keeps_nobody_from_listening_on_its_port() {
    // Several, since a connection may share its port with those of other programs.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let mut connections = Vec::new();
    for _ in 0..20 {
        connections.push(dial(&addr, Duration::MAX).await.unwrap());
    }
    assert!(
        connections.iter().any(|it| std::net::TcpListener::bind(it.local_addr().unwrap()).is_ok())
    );
}

#[tokio::test]
async fn a_long_hello_is_not_waited_for_and_a_long_first_message_is() {
    let ca = authority();
    let [proxy, node] = [Role::Proxy, Role::Node].map(|r| Process::new(r, Mode::Require, &[&ca]));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let accept = async || node.mtls.accept(listener.accept().await?.0, &[Role::Proxy]).await;

    // The first two records of a hello of 60,000 bytes.
    let mut record = [&[0x16, 3, 1, 0x40, 0, 1, 0, 0xea, 0x60][..], &[0; 0x4000 - 4]].concat();
    record.extend_from_within(..);
    let mut stranger = TcpStream::connect(&addr).await.unwrap();
    let (_, refused) = tokio::join!(stranger.write_all(&record), accept());
    assert_eq!(refused.err().map(|error| error.kind()), Some(io::ErrorKind::FileTooLarge));

    drop(TcpStream::connect(&addr).await.unwrap());
    assert_eq!(accept().await.err().map(|error| error.kind()), Some(io::ErrorKind::UnexpectedEof));

    // It is in the socket before the end of the handshake is read.
    let sent = flood();
    let (sent, mut received) = (&sent[..100_000], vec![0; 100_000]);
    let dial = async {
        let stream = proxy.mtls.connect(&addr, Role::Node, Duration::MAX).await?;
        stream.send(sent).await.map(|()| stream)
    };
    tokio::try_join!(dial, async { accept().await?.read_exact(&mut received).await }).unwrap();
    assert!(received == sent);
}
