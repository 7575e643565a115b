//! Names of keys, which are any bytes, as people read and type them.

use std::borrow::Cow;

use holdfast_proto::resp::for_each_arg;

/// The name itself if it is plain text, else quoted and escaped as `redis-cli` does. No two keys give the same text.
pub fn printable(key: &[u8]) -> Cow<'_, str> {
    match str::from_utf8(key) {
        Ok(text) if !text.starts_with('"') && !text.contains(char::is_control) => text.into(),
        _ => format!("\"{}\"", key.escape_ascii()).into(),
    }
}

/// The key that typed text stands for: the inverse of [`printable`].
pub fn parse(text: &str) -> Vec<u8> {
    let mut key = Vec::new();
    let is_quoted = text.starts_with('"')
        && for_each_arg(text.as_bytes(), 2, |word| key = word.to_vec()) == Some(1);
    if is_quoted { key } else { text.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_names_stay_and_others_are_escaped() {
        assert_eq!(printable("user:größer \\x".as_bytes()), "user:größer \\x");
        assert_eq!(printable(b"blob:\xff"), r#""blob:\xff""#);
        assert_eq!(printable(b"\x1b[2J\n"), r#""\x1b[2J\n""#);
    }

    #[test]
    fn every_printed_name_leads_back_to_its_key() {
        let all: Vec<u8> = (0..=255).collect();
        for key in [&b""[..], b" a b ", b"\xfe", b"\xff", br#""\xff""#, b"\"", b"it's\0", &all] {
            assert_eq!(parse(&printable(key)), key);
        }
        assert_eq!(parse(r#""a" b"#), br#""a" b"#, "not one quoted word");
    }
}
