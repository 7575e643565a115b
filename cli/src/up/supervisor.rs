//! Runs the cluster's processes and starts each again when it dies.

use crate::output::show;
use anyhow::Context;
use holdfast_platform::socket::FOLDER_VARIABLE;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// Longer output makes way at a start: a process may be refused again and again for good, and it shares the data's disk.
const LOG_BYTES_MAX: u64 = 16 << 20;
/// Pause before a process that died is started again; doubles with each death in quick succession.
const RESTART_PAUSE_MIN: Duration = Duration::from_millis(100);
/// Short enough that a shard whose processes end twice (a record that kills them) serves within ten seconds.
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(2);
/// A process that lived this long died of something new: the pause starts small again.
const LIVED_LONG: Duration = Duration::from_secs(10);
/// How long a process may take to finish after SIGTERM.
const STOP_GRACE: Duration = Duration::from_secs(10);

/// One process of the cluster.
pub(crate) struct Process {
    pub(crate) name: String,
    pub(crate) role: &'static str,
    config: PathBuf,
    log: PathBuf,
    sockets: Option<PathBuf>,
    state: State,
    pause: Duration,
    pub(crate) restarts: u32,
    /// It is not started again meanwhile.
    pub(crate) is_suspended: bool,
}

enum State {
    Running { child: Child, since: Instant },
    Waiting { until: Instant },
}

/// What the supervisor tells the person watching.
pub(crate) struct Death {
    pub(crate) name: String,
    pub(crate) status: ExitStatus,
    /// The last lines of its log, when it died soon after its start.
    pub(crate) last_words: Option<String>,
}

impl Process {
    /// Starts `holdfast ROLE --config CONFIG`, its output appended to `log`.
    pub(crate) fn start(
        name: &str,
        role: &'static str,
        config: &Path,
        log: &Path,
        sockets: Option<&Path>,
    ) -> anyhow::Result<Self> {
        let mut process = Self {
            name: name.to_owned(),
            role,
            config: config.to_owned(),
            log: log.to_owned(),
            sockets: sockets.map(Path::to_owned),
            state: State::Waiting { until: Instant::now() },
            pause: RESTART_PAUSE_MIN,
            restarts: 0,
            is_suspended: false,
        };
        process.spawn()?;
        Ok(process)
    }

    fn spawn(&mut self) -> anyhow::Result<()> {
        let program = program()?;
        let log = self.open_log().inspect_err(|error| {
            show(format_args!(
                "holdfast: {} runs without {}: {error}\n",
                self.name,
                self.log.display()
            ));
        });
        let output =
            || log.iter().flat_map(File::try_clone).next().map_or_else(Stdio::null, Stdio::from);
        let run = |file: &Path| {
            Command::new(file)
                .arg0(program)
                .arg(self.role)
                .arg("--config")
                .arg(&self.config)
                .arg("--end-with-parent")
                .envs(self.sockets.iter().map(|folder| (FOLDER_VARIABLE, folder)))
                .stdin(Stdio::null())
                .stdout(output())
                .stderr(output())
                .spawn()
        };
        let child = run(program).or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                return Err(error);
            }
            let (name, program) = (&self.name, program.display());
            show(format_args!(
                "holdfast: {program} is gone; {name} runs the build of `up` itself\n"
            ));
            run(Path::new("/proc/self/exe"))
        });
        let child = child.with_context(|| format!("start {}", self.name))?;
        self.state = State::Running { child, since: Instant::now() };
        Ok(())
    }

    fn open_log(&self) -> io::Result<File> {
        if self.log.metadata().is_ok_and(|log| log.len() > LOG_BYTES_MAX) {
            // Or it goes on in the same one.
            let _ = std::fs::rename(&self.log, self.log.with_extension("log.1"));
        }
        // Mostly it is there. Not the folders above it: their disk may be gone.
        let _ = self.log.parent().map(|logs| DirBuilder::new().mode(0o700).create(logs));
        OpenOptions::new().create(true).append(true).mode(0o600).open(&self.log)
    }

    pub(crate) fn pid(&self) -> Option<u32> {
        match &self.state {
            State::Running { child, .. } => Some(child.id()),
            State::Waiting { .. } => None,
        }
    }

    /// As far as [`Self::supervise`] has noticed.
    pub(crate) fn is_running(&self) -> bool {
        matches!(self.state, State::Running { .. })
    }

    /// Whether it is down, or was only just started again.
    pub(crate) fn has_died_lately(&self) -> bool {
        match self.state {
            State::Running { since, .. } => self.restarts > 0 && since.elapsed() < LIVED_LONG,
            State::Waiting { .. } => true,
        }
    }

    /// Notices a death and starts the process again once its pause is over.
    pub(crate) fn supervise(&mut self, now: Instant) -> anyhow::Result<Option<Death>> {
        match &mut self.state {
            State::Running { child, since } => {
                let Some(status) = child.try_wait()? else { return Ok(None) };
                let lived = now.saturating_duration_since(*since);
                if lived >= LIVED_LONG {
                    self.pause = RESTART_PAUSE_MIN;
                }
                self.state = State::Waiting { until: now + self.pause };
                self.pause = (self.pause * 2).min(RESTART_PAUSE_MAX);
                let last_words = (lived < Duration::from_secs(3)).then(|| last_lines(&self.log));
                Ok(Some(Death { name: self.name.clone(), status, last_words }))
            }
            State::Waiting { until } if now >= *until && !self.is_suspended => {
                self.restarts += 1;
                // The program may not run while it is replaced; that must not end the other processes.
                if let Err(error) = self.spawn() {
                    show(format_args!("holdfast: {error:#}\n"));
                    self.state = State::Waiting { until: now + RESTART_PAUSE_MAX };
                }
                Ok(None)
            }
            State::Waiting { .. } => Ok(None),
        }
    }

    /// Asks the process to finish.
    pub(crate) fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// Waits for the end; past the grace period the process is killed.
    pub(crate) fn wait(&mut self) {
        let deadline = Instant::now() + STOP_GRACE;
        while let State::Running { child, .. } = &mut self.state {
            match child.try_wait() {
                Ok(None) if Instant::now() < deadline => {
                    // Nothing better to wait on than the child itself, briefly.
                    std::thread::sleep(Duration::from_millis(10));
                }
                Ok(None) => {
                    let _ = child.kill();
                    let _ = child.wait();
                    return;
                }
                Ok(Some(_)) | Err(_) => return,
            }
        }
    }

    fn signal(&self, signal: Signal) {
        if let Some(pid) = self.pid().and_then(|pid| Pid::from_raw(pid as i32)) {
            // It may have died meanwhile; then there is nothing to do.
            let _ = kill_process(pid, signal);
        }
    }
}

fn last_lines(log: &Path) -> String {
    let read_tail = || {
        let (mut file, mut tail) = (File::open(log)?, Vec::new());
        file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(2048)))?;
        file.take(2048).read_to_end(&mut tail).map(|_| tail)
    };
    let tail = read_tail().unwrap_or_default();
    let text = String::from_utf8_lossy(&tail);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(3)..].join("\n")
}

/// This program, as it was called at the start: a new build replaces the file, or a link on the way to it. The system
/// only knows the old file.
fn program() -> anyhow::Result<&'static Path> {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    if let Some(program) = PROGRAM.get() {
        return Ok(program);
    }
    let file = std::env::current_exe().context("find this program")?;
    let name = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    let search = std::env::var_os("PATH").unwrap_or_default();
    let places = match name.components().count() {
        1 => std::env::split_paths(&search).map(|folder| folder.join(&name)).collect(),
        _ => vec![name],
    };
    let mut places = places.iter().flat_map(std::path::absolute);
    let called = places.find(|place| place.canonicalize().is_ok_and(|it| it == file));
    Ok(PROGRAM.get_or_init(|| called.unwrap_or(file)))
}
