//! The user for whom a script runs, whose ACL rules apply to its commands.

use super::busy::BusyScript;
use holdfast_proto::acl::{self, Denied};
use holdfast_proto::command::CommandSpec;

pub(super) struct Caller {
    name: String,
    permissions: Box<[u8]>,
    user: acl::User,
}

impl Caller {
    pub(super) fn new(caller: acl::Caller<'_>) -> Self {
        // Rules that this build does not understand allow nothing.
        let user = std::str::from_utf8(caller.permissions)
            .ok()
            .and_then(|rules| acl::User::parse(rules).ok())
            .unwrap_or_default();
        let name = String::from_utf8_lossy(caller.name).into_owned();
        Self { name, permissions: caller.permissions.into(), user }
    }

    pub(super) fn is(&self, caller: acl::Caller<'_>) -> bool {
        *self.permissions == *caller.permissions && self.name.as_bytes() == caller.name
    }

    /// Matching the user's patterns ends, with a denial, when the script is killed.
    pub(super) fn check(
        &self,
        spec: &CommandSpec,
        args: &[&[u8]],
        busy: Option<&BusyScript>,
    ) -> Result<(), Denied> {
        self.user.check_paying(spec, args, &mut |_| !busy.is_some_and(BusyScript::is_killed))
    }

    /// The error for what [`Self::check`] has denied.
    pub(super) fn refusal(&self, denied: Denied, spec: &CommandSpec) -> String {
        format!("ERR ACL failure in script: {}", denied.text(&self.name, spec))
    }

    pub(super) fn check_sort(
        &self,
        spec: &CommandSpec,
        args: &[&[u8]],
    ) -> Result<(), &'static str> {
        self.user.check_sort(spec, args)
    }
}
