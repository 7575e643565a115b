//! What commands print. Whoever reads may stop reading (`holdfast status | head -1`): that ends the
//! command, and is no error.

use comfy_table::Table;
use comfy_table::presets::NOTHING;
use std::fmt::{Arguments, Write as _};
use std::io::{ErrorKind, Write};

/// Prints a line on standard output, as `println!` does.
macro_rules! say {
    ($($text:tt)*) => { $crate::output::line(format_args!($($text)*)) };
}
pub(crate) use say;

pub(crate) fn line(text: Arguments<'_>) {
    let mut out = std::io::stdout().lock();
    if let Err(error) = writeln!(out, "{}", harmless(&text.to_string())).and_then(|()| out.flush())
    {
        let gone = error.kind() == ErrorKind::BrokenPipe;
        if !gone {
            eprintln!("holdfast: write the output: {error}");
        }
        std::process::exit(i32::from(!gone));
    }
}

/// Clients choose the names of keys and users, and must not command an operator's terminal with them. The escapes are those of
/// JSON, which so stays what it is.
pub(crate) fn harmless(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() && !['\n', '\t'].contains(&character) {
            let _ = write!(shown, "\\u{:04x}", u32::from(character));
        } else {
            shown.push(character);
        }
    }
    shown
}

/// Unlike `eprint!` it bears a closed terminal and a full disk: the end of `up` is that of the cluster.
pub(crate) fn show(text: Arguments<'_>) {
    let _ = std::io::stderr().write_fmt(text);
}

/// Columns without lines: quiet to read, easy to cut.
pub(crate) fn table<const N: usize>(header: [&str; N]) -> Table {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header(header);
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_do_not_command_the_terminal() {
        assert_eq!(harmless("\x1b[2J\u{9b}\r ä\t\n"), "\\u001b[2J\\u009b\\u000d ä\t\n");
    }
}
