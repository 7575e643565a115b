//! Text files that people write or copy: configuration, passwords, keys, certificates.
//!
//! Editors and shells on Windows add a byte order mark, end lines with CRLF, or save UTF-16. All of these read as the
//! plain UTF-8 file would.

use std::io;
use std::path::Path;

/// The file's text, with `\n` as the line ending. The error does not name the file.
pub fn read(path: &Path) -> io::Result<String> {
    decode(&std::fs::read(path)?)
}

/// As [`read`], for bytes from elsewhere, such as a command's output.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    match normalize(bytes)? {
        (text, false) => Ok(text),
        (_, true) => Err(invalid("the text is not valid UTF-8: save it as UTF-8")),
    }
}

/// As [`read`], but the comments between PEM sections may be in any encoding.
pub fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    normalize(&std::fs::read(path)?).map(|(text, _)| text.into_bytes())
}

/// The text, and whether malformed bytes were replaced in it.
fn normalize(bytes: &[u8]) -> io::Result<(String, bool)> {
    // A byte order mark overrides the encoding, and is removed.
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if text.contains('\0') {
        return Err(invalid(
            "the text has NUL bytes, as UTF-16 without a byte order mark or a binary file does: save it as UTF-8 text",
        ));
    }
    // Concatenated files (certificate chains, key rings) have a mark where each part began.
    Ok((text.replace("\r\n", "\n").replace("\n\u{feff}", "\n"), is_malformed))
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// `text` as Notepad and PowerShell save it.
    pub(crate) fn as_saved_on_windows(text: &str) -> [Vec<u8>; 4] {
        let crlf = text.replace('\n', "\r\n");
        let marked = format!("\u{feff}{crlf}");
        let little = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        [crlf.into_bytes(), marked.into_bytes(), little, big]
    }

    #[test]
    fn marks_line_endings_and_utf16_give_the_same_text() {
        for bytes in as_saved_on_windows("pässword\nnext\n") {
            assert_eq!(decode(&bytes).unwrap(), "pässword\nnext\n");
        }
        assert_eq!(decode("\u{feff}a\r\n\u{feff}b\r\n".as_bytes()).unwrap(), "a\nb\n");
    }

    #[test]
    fn an_unknown_encoding_is_named_and_not_guessed() {
        assert!(decode(b"p\0w\0").unwrap_err().to_string().contains("UTF-16"));
        assert!(decode(b"p\xe4ss").unwrap_err().to_string().contains("UTF-8"));
    }
}
