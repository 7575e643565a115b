//! What `status` says of TLS between the processes.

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
    format!("{}; the first certificate {}", modes.collect::<Vec<_>>().join(", "), expiry(first))
}

/// A sentence for each certificate that needs renewing.
pub(super) fn findings(all: &[CertificateStatus]) -> impl Iterator<Item = String> {
    let ending = all.iter().filter(|of| of.tls.is_some() && of.left_s < WARNING_S);
    ending.map(|of| format!("the internal certificate of {} {}", of.process, expiry(of)))
}

pub(super) fn json(of: &CertificateStatus) -> Value {
    let expires_ms = of.tls.map(|tls| tls.expiry_s.saturating_mul(1000));
    json!({ "process": of.process, "mode": mode(of), "expires_ms": expires_ms })
}

fn mode(of: &CertificateStatus) -> &'static str {
    of.tls.map_or("off", |tls| if tls.required { "require" } else { "accept" })
}

fn expiry(of: &CertificateStatus) -> String {
    match of.left_s {
        0 => "has expired".to_owned(),
        left if left < 2 * DAY_S => format!("expires in {} hours", left / 3600),
        left => format!("expires in {} days", left / DAY_S),
    }
}
