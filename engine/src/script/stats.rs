//! `FUNCTION STATS`, which another thread answers while a function keeps the engine busy.

use super::library::Libraries;
use holdfast_proto::resp::encode;
use std::time::Duration;

/// Every call is copied in case it takes long, so only this much of it: arguments, and their bytes together.
const ARGS_MAX: usize = 128;
const BYTES_MAX: usize = 8 << 10;

#[derive(Debug, Default)]
pub(super) struct FunctionStats {
    libraries: usize,
    functions: usize,
    /// The arguments of the call, one after the other, and their lengths.
    command: Vec<u8>,
    lens: Vec<usize>,
}

impl FunctionStats {
    pub(super) fn update(&mut self, libraries: &Libraries, args: &[&[u8]]) {
        (self.libraries, self.functions) = (libraries.len(), libraries.function_count());
        self.command.clear();
        self.lens.clear();
        for arg in args.iter().take(ARGS_MAX) {
            let len = arg.len().min(BYTES_MAX - self.command.len());
            self.command.extend_from_slice(&arg[..len]);
            self.lens.push(len);
        }
    }

    fn args(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        let mut rest = &self.command[..];
        self.lens.iter().map(move |&len| rest.split_off(..len).unwrap_or_default())
    }

    /// `running`: for how long the call has run; `None` if none does.
    pub(super) fn encode(&self, running: Option<Duration>, resp3: bool, out: &mut Vec<u8>) {
        encode::map(out, 2, resp3);
        encode::bulk(out, b"running_script");
        if let Some((duration, name)) = running.zip(self.args().nth(1)) {
            encode::map(out, 3, resp3);
            encode::bulk(out, b"name");
            encode::bulk(out, name);
            encode::bulk(out, b"command");
            encode::command(out, self.args());
            encode::bulk(out, b"duration_ms");
            encode::integer(out, duration.as_millis() as i64);
        } else {
            encode::null(out, resp3);
        }
        encode::bulk(out, b"engines");
        encode::map(out, 1, resp3);
        encode::bulk(out, b"LUA");
        encode::map(out, 2, resp3);
        encode::bulk(out, b"libraries_count");
        encode::integer(out, self.libraries as i64);
        encode::bulk(out, b"functions_count");
        encode::integer(out, self.functions as i64);
    }
}
