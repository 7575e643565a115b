//! Frames for one link, among which stand long messages that it shares with others.

use crate::unasked::{Charge, Ledger, Unasked};
use holdfast_memory::pool::Reservation;
use std::io;
use std::sync::Arc;

/// Shorter parts are put together for writing.
const STAGED_BYTES: usize = 64 << 10;

/// Shorter parcels are not worth a reservation.
const RESERVED_BYTES_MIN: usize = 32 << 10;

/// The frame of a message for several links.
#[derive(Clone)]
pub(crate) struct SharedMessage(Arc<(Vec<u8>, Charge)>);

impl SharedMessage {
    /// What it takes in each link.
    pub(crate) const PLACE_BYTES: usize = size_of::<(usize, Self)>();

    pub(crate) fn new(ledger: &Arc<Ledger>, frame: Vec<u8>) -> Self {
        let charge = Charge::of_shared(ledger, frame.capacity() + size_of::<(Vec<u8>, Charge)>());
        Self(Arc::new((frame, charge)))
    }

    fn frame(&self) -> &[u8] {
        &self.0.0
    }
}

/// Whole frames that are written together.
#[derive(Default)]
pub(crate) struct Parcel {
    /// Without the shared ones. What stands before the last of those must keep its length.
    pub(crate) frames: Vec<u8>,
    /// Each with its place in `frames`.
    shared: Vec<(usize, SharedMessage)>,
    shared_bytes: usize,
    pub(crate) unasked: Charge,
    /// For what of `frames` was asked for.
    reservation: Option<Reservation>,
}

impl Parcel {
    pub(crate) fn of(frames: Vec<u8>) -> Self {
        Self { frames, ..Self::default() }
    }

    /// What its link has to write.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.frames.len() + self.shared_bytes
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn unasked_bytes(&self) -> usize {
        self.unasked.bytes().to_send
    }

    pub(crate) fn share(&mut self, ledger: &Arc<Ledger>, message: &SharedMessage) {
        let to_send = message.frame().len();
        self.shared.push((self.frames.len(), message.clone()));
        self.shared_bytes += to_send;
        self.unasked.add(ledger, Unasked { to_send, held: SharedMessage::PLACE_BYTES });
    }

    /// It is about to wait, for a commit or in a link.
    #[inline]
    pub(crate) fn reserve(&mut self, ledger: &Ledger) {
        if self.frames.len() >= RESERVED_BYTES_MIN {
            let reservation = self.reservation.get_or_insert_with(|| ledger.account.reserve(0));
            reservation.resize(self.frames.len().saturating_sub(self.unasked.bytes().held) as u64);
        }
    }

    /// Takes all of `other`, which keeps a buffer.
    pub(crate) fn append(&mut self, ledger: &Arc<Ledger>, other: &mut Self) {
        let before = self.frames.len();
        if before == 0 {
            std::mem::swap(&mut self.frames, &mut other.frames);
        } else {
            self.frames.extend_from_slice(&other.frames);
            other.frames.clear();
        }
        let shared = std::mem::take(&mut other.shared);
        self.shared.extend(shared.into_iter().map(|(at, message)| (before + at, message)));
        self.shared_bytes += std::mem::take(&mut other.shared_bytes);
        self.unasked.add(ledger, std::mem::take(&mut other.unasked).bytes());
    }

    /// Leaves only the buffer, empty.
    #[inline]
    pub(crate) fn clear(&mut self) {
        self.frames.clear();
        (self.shared, self.shared_bytes, self.unasked) = Default::default();
    }

    /// Copies the shared messages into `frames`.
    #[inline]
    pub(crate) fn unshare(&mut self) {
        if self.shared.is_empty() {
            return;
        }
        let (mut all, mut from) = (Vec::with_capacity(self.len()), 0);
        for (at, message) in std::mem::take(&mut self.shared) {
            all.extend_from_slice(&self.frames[std::mem::replace(&mut from, at)..at]);
            all.extend_from_slice(message.frame());
        }
        all.extend_from_slice(&self.frames[from..]);
        (self.frames, self.shared_bytes) = (all, 0);
    }

    /// Gives everything to `write`, with how much that is unasked has not been given before. Each shared message is let go
    /// at once.
    pub(crate) async fn send(
        &mut self,
        mut write: impl AsyncFnMut(&[u8], usize) -> io::Result<()>,
    ) -> io::Result<()> {
        let (mut staged, mut from) = (Vec::new(), 0);
        for (at, message) in std::mem::take(&mut self.shared) {
            for part in [&self.frames[std::mem::replace(&mut from, at)..at], message.frame()] {
                if !staged.is_empty() && staged.len() + part.len() > STAGED_BYTES {
                    write(&staged, self.unasked_bytes()).await?;
                    staged.clear();
                }
                if part.len() >= STAGED_BYTES {
                    write(part, self.unasked_bytes()).await?;
                } else {
                    staged.extend_from_slice(part);
                }
            }
            self.unasked.note_sent(message.frame().len());
        }
        let mut rest = &self.frames[from..];
        if !staged.is_empty() {
            if rest.len() < STAGED_BYTES {
                staged.extend_from_slice(std::mem::take(&mut rest));
            }
            write(&staged, self.unasked_bytes()).await?;
        }
        write(rest, self.unasked_bytes()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn shared_messages_keep_their_places_and_go_as_they_are_written() {
        let ledger = Arc::default();
        // Each of three parts in four lengths, shared or not, and handed on at once or later.
        for round in 0..1_usize << 12 {
            let (mut all, mut gathered) = (Parcel::default(), Parcel::default());
            let mut expected = Vec::new();
            for number in 0..3 {
                let bits = round >> (4 * number);
                let part = vec![number; [1, 300, 40_000, 70_000][bits & 3]];
                expected.extend_from_slice(&part);
                if bits & 4 == 0 {
                    gathered.frames.extend_from_slice(&part);
                } else {
                    gathered.share(&ledger, &SharedMessage::new(&ledger, part));
                }
                if bits & 8 == 0 {
                    all.append(&ledger, &mut gathered);
                }
            }
            all.append(&ledger, &mut gathered);
            assert!(gathered.is_empty() && all.len() == expected.len());
            if round % 5 == 0 {
                all.unshare();
            }
            let mut written = Vec::new();
            let write = async |part: &[u8], _| {
                written.extend_from_slice(part);
                Ok(())
            };
            all.send(write).await.unwrap();
            assert!(written == expected && ledger.sum().held < 1000, "{round}");
            drop(all);
            assert_eq!(ledger.sum(), Unasked::default());
        }
    }
}
