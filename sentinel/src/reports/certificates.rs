//! What `status` says of TLS between the processes, and of the proxies' certificates.

use holdfast_proto::v1::CertificateStatus;
use serde_json::{Value, json};

const DAY_S: u64 = 24 * 3600;
/// As the alert `HoldfastCertificateExpires`.
const WARNING_S: u64 = 14 * DAY_S;

/// One line: the modes, and the next expiry.
pub fn summary(all: &[CertificateStatus]) -> String {
    let Some(first) = all.iter().filter(|of| of.tls.is_some()).min_by_key(|of| of.left_s) else {
        return "off".to_owned();
    };
    let modes = ["require", "accept", "off"].into_iter().filter_map(|wanted| {
        let count = all.iter().filter(|of| mode(of) == wanted).count();
        (count > 0).then(|| format!("{wanted} ({count} of {} processes)", all.len()))
    });
    format!(
        "{}; the first certificate {}",
        modes.collect::<Vec<_>>().join(", "),
        expiry(first.left_s)
    )
}

/// A sentence for each certificate that needs renewing.
pub(super) fn findings(all: &[CertificateStatus]) -> impl Iterator<Item = String> {
    let ending = all.iter().filter(|of| of.tls.is_some() && of.left_s < WARNING_S);
    let internal = ending
        .map(|of| format!("the internal certificate of {} {}", of.process, expiry(of.left_s)));
    internal.chain(all.iter().filter_map(|of| {
        let left_s = of.clients_left_s.filter(|left_s| *left_s < WARNING_S)?;
        Some(format!(
            "the certificate that {} shows to clients {}: replace it, or run `holdfast certificates renew`",
            of.process,
            expiry(left_s)
        ))
    }))
}

pub(super) fn json(of: &CertificateStatus) -> Value {
    let expires_ms = of.tls.map(|tls| tls.expiry_s.saturating_mul(1000));
    json!({ "process": of.process, "mode": mode(of), "expires_ms": expires_ms })
}

fn mode(of: &CertificateStatus) -> &'static str {
    of.tls.map_or("off", |tls| if tls.required { "require" } else { "accept" })
}

fn expiry(left_s: u64) -> String {
    match left_s {
        0 => "has expired".to_owned(),
        left if left < 2 * DAY_S => format!("expires in {} hours", left / 3600),
        left => format!("expires in {} days", left / DAY_S),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_certificate_for_clients_is_announced() {
        let proxy = |days| CertificateStatus {
            process: "proxy p".to_owned(),
            clients_left_s: Some(days * DAY_S),
            ..CertificateStatus::default()
        };
        let found: Vec<_> =
            findings(&[proxy(700), proxy(10), CertificateStatus::default()]).collect();
        assert!(found.len() == 1 && found[0].contains("clients expires in 10 days"), "{found:?}");
    }
}
