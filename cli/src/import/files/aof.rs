//! Replays append-only files in an engine of this process, which then writes an RDB file.
//!
//! A server lets nothing expire while it loads them: a later command may prolong the key. So here too keys expire [`LATER_MS`] later.

use super::input::{Format, Input, temporary_file};
use super::{Found, read_rdb};
use crate::import::expiry::LATER_MS;
use crate::import::route::{is_of_foreign_type, prepare};
use crate::import::scratch::Scratch;
use crate::import::stream::{Command, StreamReader};
use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use holdfast_engine::rdb::{FileItem, Unsupported};
use holdfast_platform::clock;
use holdfast_proto::parameters::DATABASES_MAX;
use indicatif::ProgressBar;
use std::io::{self, Read, Write as _};
use std::path::Path;

const READ_BYTES: usize = 256 << 10;

/// `found` is told what the replay leaves out.
pub(super) fn replay(
    name: String,
    inputs: &[Input],
    work_dir: &Path,
    found: &mut Found,
) -> anyhow::Result<Input> {
    let bar = crate::progress::bytes("replaying", inputs.iter().map(|input| input.len).sum());
    let mut replay = Replay { engine: Scratch::new(DATABASES_MAX as u16, clock::wall_ms()), found };
    for (number, input) in (1..).zip(inputs) {
        replay.file(input, number == inputs.len(), &bar).with_context(|| input.name.clone())?;
    }
    bar.finish_and_clear();
    let mut file = temporary_file(work_dir)?;
    replay.engine.save(|bytes| file.write_all(bytes)).context("write into --work-dir")?;
    Input::derived(name, inputs, file)
}

struct Replay<'a> {
    engine: Scratch,
    found: &'a mut Found,
}

impl Replay<'_> {
    fn file(&mut self, input: &Input, is_last: bool, bar: &ProgressBar) -> anyhow::Result<()> {
        let (format, content) = input.read(bar)?;
        let cut_bytes = match format {
            Format::Commands => self.commands(content)?,
            Format::Rdb => {
                let reader = read_rdb(content, |item| self.restore(item))?;
                self.found.modules.extend(reader.modules.iter().cloned());
                self.commands(reader.into_rest()).context("behind its RDB part")?
            }
        };
        if cut_bytes > 0 {
            ensure!(is_last, "it ends within a command or transaction, and later files follow");
            self.found.remarks.push(format!(
                "{} ends within a command or transaction, as after a crash: its last {cut_bytes} bytes are left out",
                input.name
            ));
        }
        Ok(())
    }

    fn restore(&mut self, item: FileItem) -> anyhow::Result<()> {
        let word = Bytes::from_static;
        match item {
            FileItem::Key(mut key) => {
                key.prolong(LATER_MS);
                let (name, expires) =
                    (key.name().to_vec(), key.expires_ms.unwrap_or(0).to_string());
                let words = [
                    word(b"RESTORE"),
                    name.into(),
                    expires.into(),
                    key.dump().into(),
                    word(b"ABSTTL"),
                ];
                self.engine.call(key.database, &words).with_context(|| format!("{key:?}"))?;
            }
            FileItem::Library(code) => {
                self.engine.call(0, &[word(b"FUNCTION"), word(b"LOAD"), code.into()])?;
            }
            FileItem::Unsupported(unsupported) => self.found.note(&unsupported),
        }
        Ok(())
    }

    /// Returns how many bytes at the end are not a whole command or transaction.
    fn commands(&mut self, mut content: impl Read) -> anyhow::Result<u64> {
        let (mut stream, mut buffer) = (StreamReader::new(0, 0), vec![0; READ_BYTES]);
        let (mut read, mut done) = (0, 0);
        loop {
            let len = match content.read(&mut buffer) {
                Ok(0) => return Ok(read - stream.offset_at_rest().unwrap_or(done)),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                len => len.with_context(|| format!("at byte {read}"))?,
            };
            read += len as u64;
            stream.push(&buffer[..len]);
            let damaged = |done, error| {
                anyhow!("after byte {done}: {error}; `redis-check-aof` can repair it")
            };
            while let Some(unit) = stream.next_unit().map_err(|error| damaged(done, error))? {
                for (database, command) in unit.commands {
                    self.execute(database, command)
                        .with_context(|| format!("after byte {done}"))?;
                }
                done = unit.end;
            }
        }
    }

    fn execute(&mut self, database: u32, mut command: Command) -> anyhow::Result<()> {
        let name = String::from_utf8_lossy(&command[0]).to_uppercase();
        let key = command.get(1).cloned().unwrap_or_default();
        if is_of_foreign_type(&name) {
            let what = format!("written with {name}");
            self.found.note(&Unsupported { database, key: key.to_vec(), what });
        } else if prepare(&name.to_lowercase(), &mut command) {
            let context =
                || format!("{name} {:?} in database {database}", String::from_utf8_lossy(&key));
            self.engine.call(database, &command).with_context(context)?;
        }
        Ok(())
    }
}
