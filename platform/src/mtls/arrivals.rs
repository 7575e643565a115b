//! Calls without a certificate prove themselves by a secret within their message, so that has to be read first. Only so
//! many may be on their way, and not for long.

use crate::config_file::same_secret;
use crate::door::Strangers;
use std::time::Duration;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::tokio_stream::StreamExt;

/// Nearly all messages are shorter.
const SHORT_BYTES_MAX: usize = 128 * 1024;
const SHORT_ONES_MAX: usize = 1024;
const LONG_ONES_MAX: usize = 8;
const TIME_MAX: Duration = Duration::from_secs(30);
/// A flag and the length.
const PREFIX_BYTES: usize = 5;
/// Its tag is 3 at most, but a field before it may be repeated.
const FIELDS_BEFORE_SECRET_MAX: usize = 64 * 1024;

/// Messages that have begun to come. When there are too many, the oldest is given up.
pub(super) struct Arrivals {
    short: Strangers,
    long: Strangers,
    bytes_max: usize,
    secret: [u8; 32],
}

impl Arrivals {
    pub(super) fn new(message_bytes_max: usize, secret: [u8; 32]) -> Self {
        let (short, long) = (Strangers::new(SHORT_ONES_MAX), Strangers::new(LONG_ONES_MAX));
        Self { short, long, bytes_max: PREFIX_BYTES + message_bytes_max, secret }
    }

    /// The same body, once all of it is here.
    pub(super) async fn receive(&self, body: Body) -> Result<Body, Status> {
        let mut pieces = axum::body::Body::new(body).into_data_stream();
        let mut whole = Vec::new();
        let read = async {
            for (places, bytes_max) in
                [(&self.short, SHORT_BYTES_MAX), (&self.long, self.bytes_max)]
            {
                let up_to_the_limit = async {
                    while whole.len() <= bytes_max {
                        let Some(piece) = pieces.next().await else { return Ok(true) };
                        whole
                            .extend_from_slice(&piece.map_err(|it| Status::from_error(it.into()))?);
                    }
                    Ok::<_, Status>(false)
                };
                let has_ended = places.enter().during(up_to_the_limit).await;
                if has_ended
                    .ok_or_else(|| Status::unavailable("too many calls are on their way"))??
                {
                    return Ok(());
                }
            }
            Err(Status::out_of_range("the message is too long"))
        };
        let read = tokio::time::timeout(TIME_MAX, read).await;
        read.map_err(|_| Status::deadline_exceeded("the message does not come to an end"))??;
        // Decoded, a message can take a hundred times its length.
        if whole.len() > SHORT_BYTES_MAX
            && !first_fields(&whole[PREFIX_BYTES..]).any(|field| same_secret(field, &self.secret))
        {
            return Err(Status::unauthenticated("wrong cluster secret"));
        }
        Ok(Body::new(axum::body::Body::from(whole)))
    }
}

/// The contents of the fields that a protobuf message begins with. The secret is one of them in all that can be long.
fn first_fields(mut message: &[u8]) -> impl Iterator<Item = &[u8]> {
    const WITH_LENGTH: u64 = 2;
    let next = move || {
        let has_length = varint(&mut message)? & 7 == WITH_LENGTH;
        let number = usize::try_from(varint(&mut message)?).ok()?;
        message.split_off(..if has_length { number } else { 0 })
    };
    std::iter::from_fn(next).take(FIELDS_BEFORE_SECRET_MAX + 1)
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let last = bytes.iter().take(10).position(|byte| *byte < 0x80)?;
    let digits = bytes.split_off(..=last)?;
    Some(digits.iter().rev().fold(0, |number, byte| number << 7 | u64::from(byte & 0x7f)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use tonic::Code;
    use tonic::codegen::tokio_stream::{once, pending};

    const SECRET: [u8; 32] = [9; 32];

    fn whole(len: usize) -> Body {
        // A number, the secret, and more.
        let mut message = [&[0; PREFIX_BYTES][..], &[0x08, 0x81, 0x01, 0x12, 32], &SECRET].concat();
        message.resize(len, 7);
        Body::new(axum::body::Body::from(message))
    }

    #[tokio::test]
    async fn a_long_message_without_the_secret_is_not_passed_on() {
        let refusal = Arrivals::new(1 << 20, [8; 32]).receive(whole(1 << 19)).await.unwrap_err();
        assert_eq!(refusal.code(), Code::Unauthenticated);
    }

    #[tokio::test]
    async fn messages_that_never_end_make_room_for_others() {
        let arrivals = Arc::new(Arrivals::new(1 << 20, SECRET));
        let begin = || {
            let pieces = once(Ok::<_, std::io::Error>(vec![0; 1 << 19])).chain(pending());
            let (arrivals, body) = (Arc::clone(&arrivals), axum::body::Body::from_stream(pieces));
            tokio::spawn(async move { arrivals.receive(Body::new(body)).await.map(drop) })
        };
        let mut calls: Vec<_> = (0..=LONG_ONES_MAX).map(|_| begin()).collect();
        assert_eq!(calls.remove(0).await.unwrap().unwrap_err().code(), Code::Unavailable);
        for len in [0, 100, 1 << 20] {
            let body = axum::body::Body::new(arrivals.receive(whole(len)).await.unwrap());
            assert_eq!(axum::body::to_bytes(body, usize::MAX).await.unwrap().len(), len);
        }
        assert_eq!(arrivals.receive(whole(2 << 20)).await.unwrap_err().code(), Code::OutOfRange);
    }
}
