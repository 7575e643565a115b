//! Bounds on what a command holds for a moment beside the data, such as the operands of a union.

use crate::commands::error::CommandError;
use crate::memory::growth::OUT_OF_MEMORY;
use crate::store::Keys;
use crate::types::packed::Item;

/// Bytes that a command may still hold. It is refused before it takes more, even if it would store or answer little.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scratch(usize);

impl Scratch {
    pub(crate) const ANY: Self = Self(usize::MAX);
    /// An element in a vector of its own, or in a table.
    const ELEMENT_BYTES: usize = 64;

    /// A write goes by the memory limit, which a follower does not have; a read by what its node has left.
    pub(crate) fn of(keys: &mut Keys<'_>) -> Self {
        const WRITE_BYTES_MIN: usize = 16 << 20;
        match keys.clock().apply {
            true => Self(keys.space().growth.tolerance().max(WRITE_BYTES_MIN)),
            false => keys.space().read_scratch,
        }
    }

    pub(crate) fn of_bytes(bytes: usize) -> Self {
        Self(bytes)
    }

    /// How many elements a scan may gather, and put into its reply.
    pub(crate) fn elements_max(self) -> usize {
        (self.0 / Self::ELEMENT_BYTES).max(1)
    }

    pub(crate) fn bear_bytes(self, bytes: usize) -> Result<(), CommandError> {
        Self(self.0.saturating_sub(bytes)).check()
    }

    /// Counts an element; false once they are too many.
    #[inline]
    pub(crate) fn take(&mut self, element: Item<'_>) -> bool {
        self.0 = self.0.saturating_sub(Self::ELEMENT_BYTES + element.text_len());
        self.0 > 0
    }

    pub(crate) fn check(self) -> Result<(), CommandError> {
        if self.0 > 0 { Ok(()) } else { Err(CommandError::Text(OUT_OF_MEMORY)) }
    }

    /// Before these are all copied.
    pub(crate) fn bear<'a>(
        mut self,
        mut elements: impl Iterator<Item = Item<'a>>,
    ) -> Result<(), CommandError> {
        _ = self.0 == usize::MAX || elements.all(|element| self.take(element));
        self.check()
    }
}

/// The [`Scratch`] of random picks: for a large part all elements are copied, and distinct ones are held twice.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PickScratch(Scratch);

impl PickScratch {
    pub(crate) fn of(keys: &mut Keys<'_>) -> Self {
        Self(Scratch::of(keys))
    }

    /// Before so many are picked of `len` elements.
    pub(crate) fn bear<'a>(
        self,
        (count, are_distinct): (usize, bool),
        len: usize,
        elements: impl Iterator<Item = Item<'a>>,
    ) -> Result<(), CommandError> {
        if count > (len / 3).max(16) {
            return self.0.bear(elements);
        }
        self.0.bear_bytes(usize::from(are_distinct) * count * 2 * Scratch::ELEMENT_BYTES)?;
        if count * 3 > len { self.0.bear(elements) } else { Ok(()) }
    }

    /// Once distinct picks of so many bytes are drawn.
    pub(crate) fn bear_drawn(self, bytes: usize) -> Result<(), CommandError> {
        self.0.bear_bytes(2 * bytes)
    }
}
