//! Which scripts keep to the keys that they name.
//!
//! One that does not is undone by its shard and run again as a transaction. That is possible only while its client has
//! sent nothing behind it, so a script goes alone until it has often kept to its keys.

use crate::core::base::Base;
use holdfast_proto::acl::split_caller;
use holdfast_proto::command::{self, Plan};
use holdfast_proto::resp::parse_array;
use holdfast_proto::sha1;
use smallvec::SmallVec;
use std::collections::BTreeMap;

const RUNS_ALONE: u8 = 16;
/// Further ones are taken to keep to their keys: some applications make a new script for each call.
const SCRIPTS_MAX: usize = 4096;

/// By the SHA-1 of a script, or of a function's name: how often it was sent; `None` once it has strayed.
#[derive(Default)]
pub(crate) struct Habits(BTreeMap<[u8; 20], Option<u8>>);

/// How a script is sent. The greatest counts for a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Habit {
    Pipelined,
    Alone,
    Across,
}

impl Habits {
    /// Of a command that is about to be sent, by its name and first argument.
    pub(crate) fn habit_of(&mut self, base: &Base, name: &str, script: &[u8]) -> Habit {
        if !base.upstream.map().has_several_shards() || !base.topology.has_transactions() {
            return Habit::Pipelined;
        }
        let (habits, name) = (&mut self.0, identity(name, script));
        if habits.len() < SCRIPTS_MAX {
            habits.entry(name).or_insert(Some(0));
        }
        match habits.get_mut(&name) {
            Some(None) => Habit::Across,
            Some(Some(runs)) if *runs < RUNS_ALONE => {
                *runs += 1;
                Habit::Alone
            }
            _ => Habit::Pipelined,
        }
    }

    pub(crate) fn strays(&self, script: [u8; 20]) -> bool {
        self.0.get(&script) == Some(&None)
    }

    /// One of these commands has strayed.
    pub(crate) fn note_stray(&mut self, commands: &[bytes::Bytes]) {
        let habits = &mut self.0;
        for command in commands {
            let mut args = SmallVec::new();
            let args = parse_array(command, &mut args).map_or(&[][..], |_| split_caller(&args).1);
            if let [name, script, ..] = args
                && let Some(spec) = command::lookup(name).filter(|spec| spec.plan == Plan::Script)
            {
                if habits.len() >= 2 * SCRIPTS_MAX {
                    habits.clear();
                }
                habits.insert(identity(spec.name, script), None);
            }
        }
    }
}

fn identity(command: &str, script: &[u8]) -> [u8; 20] {
    let named = sha1::from_hex(script).filter(|_| command.starts_with("evalsha"));
    named.unwrap_or_else(|| sha1::digest(script))
}
