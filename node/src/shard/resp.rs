//! Arguments of the commands that the executor looks at itself.

use holdfast_proto::acl::split_caller;
use holdfast_proto::resp::parse_array;
use smallvec::SmallVec;

/// The arguments of a RESP array, as the client sent them; none if it is not one.
pub(crate) fn args_of(body: &[u8]) -> SmallVec<&[u8], 8> {
    let mut args = SmallVec::new();
    if parse_array(body, &mut args).is_err() {
        args.clear();
    }
    let (_, command) = split_caller(&args);
    let added = args.len() - command.len();
    args.drain(..added);
    args
}
