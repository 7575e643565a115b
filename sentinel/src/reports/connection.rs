//! How clients connect.

use holdfast_proto::acl::User;
use holdfast_proto::instance;
use holdfast_proto::v1::{ClusterSpec, Topology};

/// Stands for a password of which only the hash is known.
pub const UNKNOWN_PASSWORD: &str = "PASSWORD";

/// For a user of an instance who needs none: without a password, clients do not send the name that chooses the instance.
const ANY_PASSWORD: &str = "nopass";

/// The name and password with which a user of the topology's own instance logs in. An empty password: none is needed.
pub fn login<'a>(topology: &Topology, user: &str, password: &'a str) -> (String, &'a str) {
    let name = instance::login(topology.own_name(), user);
    let password = if password.is_empty() && name != user { ANY_PASSWORD } else { password };
    (name, password)
}

/// The URI of each proxy for a user of the topology's own instance. An empty password: none is needed.
pub fn uris(topology: &Topology, user: &str, password: Option<&str>) -> Vec<String> {
    let (user, password) = login(topology, user, password.unwrap_or(UNKNOWN_PASSWORD));
    let credentials = match password {
        "" => String::new(),
        _ => format!("{}:{}@", percent_encode(&user), percent_encode(password)),
    };
    let mut uris: Vec<String> = Vec::new();
    for proxy in &topology.proxies {
        let scheme = if proxy.tls { "rediss" } else { "redis" };
        let uri = format!("{scheme}://{credentials}{}", proxy.client_addr);
        // One that started again may be there twice for a while.
        if !uris.contains(&uri) {
            uris.push(uri);
        }
    }
    uris
}

/// The password of the user `default`, unless a client has set it: then only its hash is known.
pub fn known_password(spec: &ClusterSpec) -> Option<&str> {
    let accepts = |password: &str| match spec.users.get("default") {
        Some(rules) => User::parse(rules)
            .is_ok_and(|user| user.accepts(&holdfast_proto::text::bytes(password))),
        None => spec.password == password,
    };
    [spec.password.as_str(), ""].into_iter().find(|password| accepts(password))
}

/// Everything but letters, digits and `-._~` as `%XX`.
pub fn percent_encode(text: &str) -> String {
    let plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-._~".contains(byte);
    holdfast_proto::text::bytes(text).iter().fold(String::new(), |mut out, &byte| {
        match plain(&byte) {
            true => out.push(char::from(byte)),
            false => out.push_str(&format!("%{byte:02X}")),
        }
        out
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::v1::ProxyInfo;

    #[test]
    fn a_uri_has_the_password_if_it_is_known() {
        let proxy = |port, tls| ProxyInfo {
            client_addr: format!("db:{port}"),
            tls,
            ..ProxyInfo::default()
        };
        let proxies = vec![proxy(1, true), proxy(2, false), proxy(1, true)];
        let topology = Topology { proxies, ..Topology::default() };
        let known = uris(&topology, "app", Some("p@ss"));
        assert_eq!(known, ["rediss://app:p%40ss@db:1", "redis://app:p%40ss@db:2"]);
        assert_eq!(uris(&topology, "default", Some(""))[0], "rediss://db:1");
        assert_eq!(uris(&topology, "default", None)[0], "rediss://default:PASSWORD@db:1");

        let mut spec = ClusterSpec { password: "first".to_owned(), ..ClusterSpec::default() };
        assert_eq!(known_password(&spec), Some("first"));
        spec.users.insert("default".to_owned(), User::with_password("other").describe());
        assert_eq!(known_password(&spec), None);
    }
}
