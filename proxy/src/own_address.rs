//! Where other proxies and the sentinels reach this one's admin port.

use holdfast_proto::sentinel_client::SentinelClient;
use std::io::ErrorKind;
use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};
use std::time::Duration;
use tokio::sync::watch;

/// One of them may be wrong for good.
const OTHER_NAMES_WITHIN: Duration = Duration::from_secs(30);
const LOOK_UP_AGAIN_AFTER: Duration = Duration::from_millis(250);
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The sentinels know one of these, unless they have retired the proxy meanwhile.
const FORMER_MAX: usize = 16;

/// A container that is connected anew, or a new lease, changes it under a running process.
pub(crate) struct OwnAddress {
    pub(crate) present: SocketAddr,
    pub(crate) former: Vec<SocketAddr>,
}

impl OwnAddress {
    /// Looks for another one while the machine has lost the last, at first `addr`, or has a former one again: the
    /// last may be only the loopback's.
    pub(crate) fn follow(
        bound: SocketAddr,
        addr: SocketAddr,
        sentinels: SentinelClient,
    ) -> watch::Receiver<Self> {
        let (tell, told) = watch::channel(Self { present: addr, former: Vec::new() });
        tokio::spawn(async move {
            while bound.ip().is_unspecified() && !tell.is_closed() {
                // Nothing else tells of it.
                tokio::time::sleep(CHECK_INTERVAL).await;
                // For want of a socket, `bound` itself is found.
                if tell.borrow().is_in_doubt()
                    && let Ok(found) = await_reachable(bound, &sentinels.addrs()).await
                    && !found.ip().is_unspecified()
                {
                    tell.send_if_modified(|own| own.change_to(found));
                }
            }
        });
        told
    }

    fn is_in_doubt(&self) -> bool {
        is_lost(self.present)
            || self.former.iter().any(|it| !it.ip().is_loopback() && !is_lost(*it))
    }

    fn change_to(&mut self, found: SocketAddr) -> bool {
        let last = std::mem::replace(&mut self.present, found);
        if last != found {
            tracing::warn!(former = %last, admin = %found, "this machine has another address");
            self.former.retain(|it| *it != found);
            self.former.truncate(FORMER_MAX - 1);
            self.former.insert(0, last);
        }
        last != found
    }
}

fn is_lost(addr: SocketAddr) -> bool {
    UdpSocket::bind((addr.ip(), 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

/// It is told to the other proxies for as long as the machine has it, so it is not guessed.
pub(crate) async fn await_reachable(
    bound: SocketAddr,
    sentinels: &[String],
) -> anyhow::Result<SocketAddr> {
    let (began, mut has_warned) = (tokio::time::Instant::now(), false);
    loop {
        let (sentinels, is_late) = (sentinels.to_vec(), began.elapsed() > OTHER_NAMES_WITHIN);
        let found = tokio::task::spawn_blocking(move || reachable(bound, &sentinels, is_late));
        if let Some(addr) = found.await? {
            return Ok(addr);
        }
        if !std::mem::replace(&mut has_warned, true) {
            tracing::warn!(
                "waiting until the names of the sentinels resolve, and a route leads there"
            );
        }
        tokio::time::sleep(LOOK_UP_AGAIN_AFTER).await;
    }
}

/// An address under which other machines of the cluster reach `bound`: if that is every address of this one, the
/// one that it has towards a sentinel, best on another machine. `None`: no way to any is known now; unless
/// `is_late`, also if only the loopback is and a name does not resolve.
fn reachable(bound: SocketAddr, sentinels: &[String], is_late: bool) -> Option<SocketAddr> {
    // A sandbox may allow no such sockets as are used below.
    if !bound.ip().is_unspecified() || UdpSocket::bind("0.0.0.0:0").is_err() {
        return Some(bound);
    }
    let towards = |sentinel: SocketAddr| {
        let any = if sentinel.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        // Nothing is sent: the system only looks for the way.
        let socket = UdpSocket::bind(any).ok()?;
        socket.connect(sentinel).ok()?;
        socket.local_addr().ok()
    };
    let found: Vec<_> = sentinels.iter().filter_map(|name| name.to_socket_addrs().ok()).collect();
    let is_final = is_late || found.len() == sentinels.len();
    let own = found.into_iter().flatten().filter_map(towards).map(|addr| addr.ip());
    // Nothing of IPv6 reaches 0.0.0.0.
    let own = own.min_by_key(|own| (bound.is_ipv4() && own.is_ipv6(), own.is_loopback()))?;
    (is_final || !own.is_loopback()).then(|| SocketAddr::new(own, bound.port()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_admin_port_on_every_address_is_announced_by_one() {
        let sentinels = ["no-such-host.invalid:1".to_owned(), "127.0.0.1:7".to_owned()];
        let announced =
            |bound: &str| reachable(bound.parse().unwrap(), &sentinels, true).unwrap().to_string();
        assert_eq!(announced("10.1.2.3:9"), "10.1.2.3:9");
        assert_eq!(announced("0.0.0.0:9"), "127.0.0.1:9");
        assert_eq!(announced("[::]:9"), "127.0.0.1:9");
        let any = "0.0.0.0:9".parse().unwrap();
        assert_eq!(reachable(any, &sentinels[..1], true), None);
        assert_eq!(reachable(any, &sentinels, false), None);
        let of_both_kinds = ["[::1]:7".to_owned(), "127.0.0.1:7".to_owned()];
        assert!(reachable(any, &of_both_kinds, false).unwrap().is_ipv4());
    }

    #[tokio::test]
    async fn an_address_that_the_machine_has_lost_is_replaced() {
        let [any, lost] = ["0.0.0.0:9", "203.0.113.7:9"].map(|addr| addr.parse().unwrap());
        let mut own = OwnAddress::follow(any, lost, SentinelClient::new("", "", ["127.0.0.1:7"]));
        tokio::time::timeout(30 * CHECK_INTERVAL, own.changed()).await.unwrap().unwrap();
        let own = own.borrow();
        assert_eq!(
            (own.present.to_string().as_str(), &own.former[..]),
            ("127.0.0.1:9", &[lost][..])
        );
    }
}
