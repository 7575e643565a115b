//! The cluster's own user: with it the sentinels and the operator's commands run commands on the proxies, whatever
//! becomes of the passwords of other users. No list shows it, nobody can change it.

use crate::acl;

/// Its name.
pub const USER: &str = "holdfast-internal";

/// Where a proxy's admin port takes commands in its name: `POST`, any number of them in RESP. The body of the answer
/// is their replies, one after the other.
pub const COMMANDS: &str = "/commands";
/// The longest body of such an answer.
pub const REPLIES_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Its password, which also opens the proxies' admin ports. It is made of the cluster's secret, which cannot be told
/// from it.
pub fn token(secret: &[u8]) -> String {
    let mut input = secret.to_vec();
    input.extend_from_slice(b"token of the internal user");
    acl::hash(&input)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_is_not_the_secret() {
        let token = token(&[7; 32]);
        assert!(!token.contains("0707") && token.len() == 64);
    }
}
