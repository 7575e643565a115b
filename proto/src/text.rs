//! Bytes of clients as text, without loss.
//!
//! To Redis names, patterns, passwords and quoted arguments are any bytes; metadata, rules and error texts here are
//! text. A byte that is no part of valid UTF-8 stands in it as a character of its own, of a range that Unicode
//! leaves to private use, and becomes that byte again on its way to a client.

use std::borrow::Cow;

/// Stands for byte 0; only bytes from 0x80 on ever need it.
const STAND_IN: u32 = 0x10_F700;
/// All of them begin with this byte in UTF-8.
const FIRST_BYTE: u8 = 0xF4;
const QUOTED_BYTES_MAX: usize = 16 << 10;

/// The text for these bytes.
pub fn of(bytes: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = std::str::from_utf8(bytes)
        && !text.chars().any(|c| byte_of(c).is_some())
    {
        return Cow::Borrowed(text);
    }
    let mut text = String::with_capacity(bytes.len() * 2);
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match byte_of(c) {
                None => text.push(c),
                // Somebody uses these characters: their bytes are kept one by one.
                Some(_) => text.extend(c.encode_utf8(&mut [0; 4]).bytes().map(stand_in)),
            }
        }
        text.extend(chunk.invalid().iter().copied().map(stand_in));
    }
    Cow::Owned(text)
}

/// The same for what an error quotes: only the beginning of a long word, whose text may take four times its bytes.
pub fn quoted(bytes: &[u8]) -> Cow<'_, str> {
    of(&bytes[..bytes.len().min(QUOTED_BYTES_MAX)])
}

/// The bytes that a text was made of.
pub fn bytes(text: &str) -> Cow<'_, [u8]> {
    if memchr::memchr(FIRST_BYTE, text.as_bytes()).is_none() {
        return Cow::Borrowed(text.as_bytes());
    }
    let mut bytes = Vec::with_capacity(text.len());
    for c in text.chars() {
        match byte_of(c) {
            Some(byte) => bytes.push(byte),
            None => bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    Cow::Owned(bytes)
}

fn stand_in(byte: u8) -> char {
    char::from_u32(STAND_IN + u32::from(byte)).expect("the range has no gaps")
}

fn byte_of(c: char) -> Option<u8> {
    let byte = u32::from(c).checked_sub(STAND_IN)?;
    u8::try_from(byte).ok().filter(|byte| !byte.is_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    #[test]
    fn any_bytes_come_back() {
        let private = stand_in(0xE4).to_string();
        let cases: &[&[u8]] = &[
            b"",
            b"plain",
            "größer 漢 \u{10FFFF}".as_bytes(),
            b"\xff",
            b"p\xe4ss",
            b"\xf4\x8f\x9f",
            private.as_bytes(),
            &[private.as_bytes(), b"\x80a"].concat(),
            &(0..=255).collect::<Vec<u8>>(),
        ];
        for &case in cases {
            assert_eq!(bytes(&of(case)), case, "{case:?}");
        }
    }

    #[test]
    fn ordinary_text_is_not_copied() {
        assert_matches!(of("größer".as_bytes()), Cow::Borrowed("größer"));
        assert_matches!(bytes("größer"), Cow::Borrowed(_));
    }
}
