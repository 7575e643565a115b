//! Answers of another kind of server, to which an address has led for a while.

use tonic::{Code, Status};

/// Whether this may be such an answer: the server does not know the method, or speaks no gRPC. Its connection is not to be used again,
/// since it outlives the mistake. An earlier build that lacks the method says the same, which costs only that connection.
pub fn may_have_said(status: &Status) -> bool {
    // The library tells the second only by its words.
    status.code() == Code::Unimplemented
        || status.message().starts_with("grpc-status header missing")
}

/// Whether a refusal is one that only who has understood the request gives. After any other the connection is made anew: a server of
/// another cluster, or one that answers everything, says such things too.
pub fn is_ruled_out_by(status: &Status) -> bool {
    use Code::*;
    matches!(
        status.code(),
        InvalidArgument
            | NotFound
            | AlreadyExists
            | ResourceExhausted
            | FailedPrecondition
            | Aborted
            | OutOfRange
    )
}

/// What [`may_have_said`] with words: such a server may give none.
pub fn explain(addr: &str, status: &Status) -> Status {
    let said = Some(status.message()).filter(|it| !it.is_empty()).unwrap_or("no such method");
    Status::unimplemented(format!(
        "{addr} is another kind of server, or of an earlier build: {said}"
    ))
}
