//! What a check has found.

use crate::output::{harmless, say};
use anyhow::bail;

#[derive(Default, serde::Serialize)]
pub(in crate::import) struct Findings {
    /// What would stop the import, each with its cure.
    obstacles: Vec<String>,
    /// What will be different here.
    notes: Vec<String>,
}

impl Findings {
    pub(in crate::import) fn obstacle(&mut self, text: String) {
        add(&mut self.obstacles, text);
    }

    pub(in crate::import) fn note(&mut self, text: String) {
        add(&mut self.notes, text);
    }

    /// An error is an obstacle.
    pub(in crate::import) fn pass<T>(&mut self, outcome: anyhow::Result<T>) -> Option<T> {
        outcome.map_err(|error| self.obstacle(format!("{error:#}"))).ok()
    }

    /// Something that has no counterpart here. `skips`: `--skip-unsupported` is given.
    pub(in crate::import) fn unsupported(&mut self, what: &str, skips: bool) {
        match skips {
            true => self.note(format!("left out, as it cannot be represented here: {what}")),
            false => self.obstacle(format!(
                "cannot be represented here (--skip-unsupported leaves it out): {what}"
            )),
        }
    }

    /// The end of `--check`. False if there are obstacles.
    pub(in crate::import) fn report(&self, json: bool) -> anyhow::Result<bool> {
        if json {
            say!("{}", serde_json::to_string(self)?);
        } else {
            self.notes.iter().for_each(|note| say!("note: {note}"));
            self.obstacles.iter().for_each(|obstacle| say!("obstacle: {obstacle}"));
            if self.obstacles.is_empty() {
                say!("nothing stands in the way of this import");
            }
        }
        Ok(self.obstacles.is_empty())
    }

    /// Before an import: fails with all obstacles, or else prints the notes.
    pub(in crate::import) fn admit(&self) -> anyhow::Result<()> {
        if !self.obstacles.is_empty() {
            bail!("nothing was imported:\n- {}", self.obstacles.join("\n- "));
        }
        self.notes.iter().for_each(|note| eprintln!("holdfast: {}", harmless(note)));
        Ok(())
    }
}

/// The primaries of a cluster mostly have the same to say.
fn add(list: &mut Vec<String>, text: String) {
    if !list.contains(&text) {
        list.push(text);
    }
}
