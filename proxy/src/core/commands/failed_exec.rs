//! A transaction that was to change the state of its connection, and failed in a way that a single Redis does not.
//!
//! After a null or `EXECABORT` clients know that nothing has changed. After `CLUSTERDOWN`, `OUTCOMEUNKNOWN` and their kin,
//! some go on as if the queued `SELECT`, `HELLO` or `AUTH` had run, and some as if it had not. Either guess would run
//! commands in the wrong database or as the wrong user. So the connection is closed behind the error, and what was
//! pipelined behind `EXEC` is not executed. Client libraries set their state up anew when they reconnect.

use crate::core::base::Base;
use crate::core::index::ClientIndex;
use holdfast_proto::command;
use holdfast_proto::resp::RawRequest;

/// Whether a command other than SELECT changes how the connection's later commands are executed or answered.
pub(super) fn changes_connection(request: &RawRequest) -> bool {
    command::resolve(request.arg(0), request.iter().nth(1)).is_ok_and(|spec| match spec.name {
        "hello" => request.len() > 1,
        "auth" | "client|caching" | "client|no-evict" | "client|no-touch" | "client|reply"
        | "client|setinfo" | "client|setname" | "client|tracking" => true,
        name => name.ends_with("subscribe"),
    })
}

/// Closes the connection once the failed EXEC, and all before it, is answered.
pub(super) fn close_after_failed_exec(base: &mut Base, index: ClientIndex) {
    let Some(client) = base.clients.get_mut(index) else { return };
    client.close_when_answered();
    client.closing |= client.outstanding() == 0;
    base.clients.mark(index);
}
