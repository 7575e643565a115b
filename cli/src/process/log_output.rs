//! What a process says about itself goes to standard error, by a thread of its own.
//!
//! Behind that is a file on a disk that fills up, or a collector that stalls, and it is often the same one for all
//! processes of a cluster. Neither may end or hold up whoever has something to say: lines are dropped instead.
//! (`tracing-appender` cannot wait for a line, and the last one before a process ends itself matters most.)

use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// Some thousands of lines.
const WAITING_BYTES_MAX: usize = 1 << 20;
/// For the output to take an error, after which the process may end.
const PATIENCE: Duration = Duration::from_millis(500);

#[derive(Clone, Default)]
pub(crate) struct LogOutput(Arc<Shared>);

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    changed: Condvar,
}

#[derive(Default)]
struct Queue {
    lines: Vec<Vec<u8>>,
    /// Of all that are not done.
    bytes: usize,
    taken: u64,
    /// Written, or refused by the output.
    done: u64,
    /// Since that was last said.
    dropped: u64,
    /// It was waited for in vain; nobody does so again until it has caught up.
    stalls: bool,
}

impl LogOutput {
    /// Starts the thread, which lives as long as the process.
    pub(crate) fn start(output: impl Write + Send + 'static) -> io::Result<Self> {
        let (this, thread) = (Self::default(), std::thread::Builder::new());
        let writer = this.clone();
        thread.name("log-output".into()).spawn(move || writer.run(output))?;
        Ok(this)
    }

    /// Waits, though not for long, until all that was said so far is written.
    pub(crate) fn drain(&self) {
        let queue = self.queue();
        let taken = queue.taken;
        let waits = |queue: &mut Queue| queue.done < taken && !queue.stalls;
        let waited = self.0.changed.wait_timeout_while(queue, PATIENCE, waits);
        let (mut queue, result) = waited.unwrap_or_else(PoisonError::into_inner);
        queue.stalls |= result.timed_out();
    }

    fn take(&self, line: &[u8]) {
        let mut queue = self.queue();
        if queue.bytes >= WAITING_BYTES_MAX {
            queue.dropped += 1;
            return;
        }
        queue.lines.push(line.to_vec());
        queue.bytes += line.len();
        queue.taken += 1;
        self.0.changed.notify_all();
    }

    fn run(&self, mut output: impl Write) {
        loop {
            let waited = self.0.changed.wait_while(self.queue(), |queue| queue.lines.is_empty());
            let lines = std::mem::take(&mut waited.unwrap_or_else(PoisonError::into_inner).lines);
            // One by one, so that those of processes which share a pipe do not mix.
            let refused = lines.iter().filter(|line| output.write_all(line).is_err()).count();
            let mut queue = self.queue();
            queue.bytes -= lines.iter().map(Vec::len).sum::<usize>();
            queue.done += lines.len() as u64;
            queue.dropped += refused as u64;
            let has_caught_up = queue.lines.is_empty();
            queue.stalls &= !has_caught_up;
            self.0.changed.notify_all();
            if has_caught_up && refused == 0 && queue.dropped > 0 {
                let lines = std::mem::take(&mut queue.dropped);
                drop(queue);
                tracing::warn!(lines, "lines are missing above: standard error did not take them");
            }
        }
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.0.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Takes one line, whole.
pub(crate) struct Line<'a> {
    output: &'a LogOutput,
    is_error: bool,
}

impl Write for Line<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.output.take(line);
        if self.is_error {
            self.output.drain();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for LogOutput {
    type Writer = Line<'a>;

    fn make_writer(&'a self) -> Line<'a> {
        Line { output: self, is_error: false }
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> Line<'a> {
        Line { output: self, is_error: *event.level() == Level::ERROR }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader};

    #[test]
    fn a_reader_that_stalls_holds_nobody_up_and_is_told_what_it_has_missed() {
        const LINES: usize = 5000;
        let (reader, writer) = io::pipe().unwrap();
        let output = LogOutput::start(writer).unwrap();
        tracing_subscriber::fmt().with_ansi(false).with_writer(output.clone()).init();
        for _ in 0..LINES {
            tracing::error!("{:1000}", "said");
        }
        assert!(output.queue().bytes < WAITING_BYTES_MAX + 2000);
        let lines = BufReader::new(reader).lines().map(Result::unwrap);
        let (heard, note) = lines.enumerate().find(|(_, line)| line.contains("missing")).unwrap();
        assert!(note.ends_with(&format!("lines={}", LINES - heard)), "{heard}: {note}");
    }
}
