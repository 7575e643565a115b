//! An engine as a target uses it: commands in, replies out, and what must hold afterwards.

use holdfast_engine::{BusyScript, CheckpointStep, Engine, EngineConfig, Outcomes, Standalone};
use holdfast_proto::frame::RecordHeader;
use holdfast_proto::resp::encode;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Cluster time at which a run begins.
const TIME_MS: u64 = 1_800_000_000_000;
/// A script is killed after once or twice this time: more would only take longer.
const SCRIPT_TIME: Duration = Duration::from_millis(100);

/// Few databases: a restart walks over the slots of each.
pub fn config() -> EngineConfig {
    EngineConfig { databases: 3, ..EngineConfig::default() }
}

/// The only client of a primary, whose follower applies each entry.
pub struct Client {
    pub primary: Standalone,
    follower: Engine,
    /// Set by the first request that may run a script.
    busy: Option<Arc<BusyScript>>,
}

impl Default for Client {
    fn default() -> Self {
        Self::of(Engine::new(config()), Engine::new(config()))
    }
}

impl Client {
    /// The engines have the same state.
    pub fn of(primary: Engine, follower: Engine) -> Self {
        Self { primary: Standalone::new(primary, TIME_MS), follower, busy: None }
    }

    /// Executes a command; its reply, empty if it blocks.
    pub fn call(&mut self, args: &[&[u8]]) -> Vec<u8> {
        let mut body = Vec::new();
        encode::command(&mut body, args.iter().copied());
        self.call_raw(&body)
    }

    /// Executes a command given as RESP.
    pub fn call_raw(&mut self, body: &[u8]) -> Vec<u8> {
        self.prepare_for(body);
        let reply = self.primary.call(0, body);
        self.replicate();
        reply
    }

    /// Executes any record as a request.
    pub fn send(&mut self, header: RecordHeader, body: &[u8]) {
        self.prepare_for(body);
        self.primary.send(header, body);
        self.replicate();
    }

    /// A checkpoint of the whole state.
    pub fn checkpoint(&mut self) -> Vec<u8> {
        checkpoint(&mut self.primary.engine)
    }

    /// The follower has the primary's state, and so has an engine that loads its checkpoint.
    pub fn check(&mut self) {
        let digest = self.primary.engine.digest();
        assert_eq!(self.follower.digest(), digest, "the follower differs");
        assert_eq!(
            reloaded(&mut self.primary.engine).digest(),
            digest,
            "a restart changes the state"
        );
    }

    fn prepare_for(&mut self, body: &[u8]) {
        let has = |word: &[u8]| body.windows(word.len()).any(|it| it.eq_ignore_ascii_case(word));
        if self.busy.is_none() && (has(b"eval") || has(b"fcall")) {
            let busy = Arc::new(BusyScript::default());
            let watched = Arc::downgrade(&busy);
            std::thread::spawn(move || kill_long_scripts(&watched));
            self.primary.engine.report_scripts_to(Arc::clone(&busy));
            self.busy = Some(busy);
        }
    }

    fn replicate(&mut self) {
        let entry = std::mem::take(&mut self.primary.entry);
        if entry.is_empty() {
            return;
        }
        self.primary.time_ms += 1;
        self.follower.apply_entry(&entry, &mut Outcomes::new()).expect("a primary's entry");
        if self.primary.engine.is_stale() {
            // A script was aborted after it had written.
            (self.primary.engine, self.busy) = (reloaded(&mut self.follower), None);
        }
    }
}

fn checkpoint(engine: &mut Engine) -> Vec<u8> {
    engine.checkpoint_begin();
    let mut bytes = Vec::new();
    while engine.checkpoint_step(1 << 16, &mut bytes) == CheckpointStep::More {}
    bytes
}

fn reloaded(engine: &mut Engine) -> Engine {
    Engine::load(config(), checkpoint(engine).as_slice())
        .unwrap_or_else(|error| panic!("a checkpoint does not load: {error}"))
}

/// As a node's watchdog does, for as long as the engine lives.
fn kill_long_scripts(busy: &Weak<BusyScript>) {
    let mut seen = None;
    while let Some(busy) = busy.upgrade() {
        if let Some(run) = std::mem::replace(&mut seen, busy.run()) {
            busy.time_out(run);
        }
        drop(busy);
        std::thread::sleep(SCRIPT_TIME);
    }
}
