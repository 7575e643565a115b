//! Entries of the slow log.

use holdfast_proto::resp::reply::Value as Reply;
use serde_json::{Value, json};

/// One entry of SLOWLOG GET. Without `whole` only the command's name is told, and how many arguments it had.
pub fn slow(entry: &Reply, whole: bool) -> Option<Value> {
    let [id, time_s, duration_us, arguments, more @ ..] = entry.as_array()? else { return None };
    let text = |value: &Reply| {
        let bytes = value.as_bytes().unwrap_or_default();
        str::from_utf8(bytes).map_or_else(|_| super::keys::printable(bytes).into(), String::from)
    };
    let arguments: Vec<String> = arguments.as_array()?.iter().map(text).collect();
    let shown = if whole { &arguments[..] } else { &arguments[..arguments.len().min(1)] };
    Some(json!({
        "id": id.as_integer()?,
        "time_ms": time_s.as_integer()? * 1000,
        "duration_us": duration_us.as_integer()?,
        "command": shown,
        "arguments": arguments.len().saturating_sub(1),
        "client": more.first().map(text).filter(|_| whole),
        "client_name": more.get(1).map(text).filter(|_| whole),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::resp::reply::parse;

    #[test]
    fn arguments_are_for_those_who_may_see_data() {
        let raw = "*6\r\n:7\r\n:100\r\n:12345\r\n*2\r\n$3\r\nGET\r\n$6\r\nsecret\r\n$3\r\nc:1\r\n$0\r\n\r\n";
        let entry = parse(&raw.as_bytes().to_vec().into()).unwrap();
        let whole = slow(&entry, true).unwrap();
        assert_eq!(whole["command"], json!(["GET", "secret"]));
        assert_eq!((&whole["time_ms"], &whole["client"]), (&json!(100_000), &json!("c:1")));
        let part = slow(&entry, false).unwrap();
        assert!(!part.to_string().contains("secret") && part["arguments"] == json!(1), "{part}");
        assert!(slow(&Reply::Null, true).is_none());
    }
}
