//! A rotation says until when the old password works. No password from before an earlier rotation may outlast that.

use holdfast_proto::v1;
use holdfast_proto::v1::access_change::Step;

use super::access::{OLD, is_valid};
use super::{Command, LogRecord, Metadata};

impl Metadata {
    /// What the leader proposes before a rotation: it deletes the user's earlier passwords, or brings their end forward. Nothing
    /// for any other change, or for a rotation that would be refused. These steps go first because the new password is shown
    /// only once, so nothing may fail after the rotation itself.
    pub fn steps_before(&self, change: &v1::AccessChange) -> Vec<Step> {
        let spec = self.topology().and_then(|topology| topology.spec.as_ref());
        let (Some(Step::Rotate(rotation)), Some(spec)) = (&change.step, spec) else {
            return Vec::new();
        };
        let command = Command::ChangeAccess(change.clone());
        let is_refused = self.check_users(&command).is_err()
            || self
                .clone()
                .apply(&LogRecord { command: Some(command), ..Default::default() })
                .is_err();
        if is_refused {
            return Vec::new();
        }
        let (access, end_ms) = (self.access(), rotation.keep_until_ms);
        let mut free_names = (1u32..)
            .map(|number| format!("{OLD}{end_ms}-{number}"))
            .filter(|name| access.credentials().iter().all(|known| known.name != *name));
        let mut steps = Vec::new();
        for earlier in
            access.former().filter(|it| it.user == rotation.user && it.expires_ms > end_ms)
        {
            // A password works while any credential has it, so its clients notice no gap.
            if end_ms != 0 && is_valid(spec, earlier) {
                let name = free_names.next().unwrap_or_default();
                let shorter = v1::Credential { name, expires_ms: end_ms, ..earlier.clone() };
                steps.push(Step::CreateCredential(shorter));
            }
            steps.push(Step::DeleteCredential(earlier.name.clone()));
        }
        steps
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::access::tests::{DAY_MS, change, cluster, credential, gets_in, rotation};

    /// As the leader does it.
    fn rotate(state: &mut Metadata, time_ms: u64, password: &str, keep_until_ms: u64) -> bool {
        let step = rotation(password, keep_until_ms);
        for before in state.steps_before(&v1::AccessChange { step: Some(step.clone()) }) {
            change(state, time_ms, before).unwrap();
        }
        change(state, time_ms, step).is_ok()
    }

    fn working<const N: usize>(state: &Metadata, passwords: [&str; N]) -> [bool; N] {
        passwords.map(|password| gets_in(state, "default", password))
    }

    #[test]
    fn a_rotation_at_once_ends_all_earlier_passwords_but_named_ones() {
        let mut state = cluster("first");
        change(&mut state, 1, credential("old-shop", "named", 9 * DAY_MS)).unwrap();
        assert!(rotate(&mut state, 1, "second", 7 * DAY_MS));
        assert!(!rotate(&mut state, 2, "", 0));
        assert_eq!(working(&state, ["first"]), [true], "a refused rotation changes nothing");
        assert!(rotate(&mut state, 3, "third", 0));
        assert_eq!(
            working(&state, ["first", "second", "third", "named"]),
            [false, false, true, true]
        );
    }

    #[test]
    fn no_earlier_password_outlasts_the_one_before_the_last_rotation() {
        let mut state = cluster("first");
        assert!(rotate(&mut state, 1, "second", 7 * DAY_MS));
        assert!(rotate(&mut state, 2, "third", DAY_MS));
        assert_eq!(working(&state, ["first", "second", "third"]), [true; 3]);
        change(&mut state, DAY_MS, Step::ExpireMs(DAY_MS)).unwrap();
        assert_eq!(working(&state, ["first", "second", "third"]), [false, false, true]);
    }
}
