//! Hash slots, as in the [Redis Cluster specification](https://redis.io/docs/reference/cluster-spec/).

use std::fmt;

/// How many hash slots the key space has.
pub const SLOT_COUNT: u16 = 16384;

/// A hash slot: 0 to 16383.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Slot(u16);

impl Slot {
    /// `None` when `value` is not below [`SLOT_COUNT`].
    pub const fn new(value: u16) -> Option<Self> {
        if value < SLOT_COUNT { Some(Self(value)) } else { None }
    }

    /// The slot of a key: CRC16 (XMODEM) of the hash tag if there is one, else of the whole key.
    pub fn of_key(key: &[u8]) -> Self {
        Self(crc16(hash_tag(key)) % SLOT_COUNT)
    }

    /// The slots of keys that are `stem` and an ending without braces. The stem is read once.
    pub fn of_endings(stem: &[u8]) -> impl Fn(&[u8]) -> Self + use<> {
        let tag = hash_tag(stem);
        let (crc, is_tagged) = (crc16(tag), tag.len() < stem.len());
        move |ending| Self(if is_tagged { crc } else { crc16_after(crc, ending) } % SLOT_COUNT)
    }

    /// The slot of all keys that `*` in a pattern may stand for; `None` if they have no tag in common.
    pub fn of_pattern(pattern: &[u8]) -> Option<Self> {
        let fixed = &pattern[..memchr::memchr(b'*', pattern)?];
        let tag = hash_tag(fixed);
        (tag.len() < fixed.len()).then(|| Self::of_key(fixed))
    }

    pub const fn get(self) -> u16 {
        self.0
    }

    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

impl fmt::Debug for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "slot {}", self.0)
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The part of a key that is hashed: what stands between the first `{` and the next `}`, if that
/// is not empty; otherwise the whole key.
pub fn hash_tag(key: &[u8]) -> &[u8] {
    // Most keys are short and have no brace. Checking that inline is faster than calling `memchr`.
    if key.len() <= 64 && !has_brace(key) {
        return key;
    }
    let Some(open) = memchr::memchr(b'{', key) else { return key };
    match memchr::memchr(b'}', &key[open + 1..]) {
        Some(len) if len > 0 => &key[open + 1..open + 1 + len],
        _ => key,
    }
}

/// Looks at eight bytes at a time: subtracting one from each borrows from the top bit of those that are zero.
#[inline]
fn has_brace(key: &[u8]) -> bool {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    let Some(last) = key.last_chunk::<8>() else { return key.contains(&b'{') };
    key.as_chunks::<8>().0.iter().chain([last]).any(|word| {
        let others = u64::from_le_bytes(*word) ^ (ONES * u64::from(b'{'));
        others.wrapping_sub(ONES) & !others & (ONES << 7) != 0
    })
}

fn crc16(bytes: &[u8]) -> u16 {
    crc16_after(0, bytes)
}

/// XMODEM, eight bytes at a time: byte by byte, each look-up waits for the last, and every key pays that in a proxy and in a node.
#[inline]
fn crc16_after(crc: u16, bytes: &[u8]) -> u16 {
    /// At `[n][byte]`: the CRC of that byte with `n` zeros behind it.
    static TABLES: [[u16; 256]; 8] = {
        let (mut tables, mut at) = ([[0; 256]; 8], 0);
        while at < 8 * 256 {
            let (zeros, byte) = (at / 256, at % 256);
            let (mut crc, mut bits) = ((byte as u16) << 8, 8 * (zeros + 1));
            while bits > 0 {
                (crc, bits) = ((crc << 1) ^ ((crc >> 15) * 0x1021), bits - 1);
            }
            (tables[zeros][byte], at) = (crc, at + 1);
        }
        tables
    };
    let of = |zeros: usize, byte: u8| TABLES[zeros][usize::from(byte)];
    let (words, rest) = bytes.as_chunks::<8>();
    let crc = words.iter().fold(crc, |crc: u16, &[a, b, c, d, e, f, g, h]| {
        let [high, low] = crc.to_be_bytes();
        of(5, c)
            ^ of(4, d)
            ^ of(3, e)
            ^ of(2, f)
            ^ of(1, g)
            ^ of(0, h)
            ^ of(7, a ^ high)
            ^ of(6, b ^ low)
    });
    let (words, rest) = rest.as_chunks::<4>();
    let crc = words.iter().fold(crc, |crc: u16, &[a, b, c, d]| {
        let [high, low] = crc.to_be_bytes();
        of(3, a ^ high) ^ of(2, b ^ low) ^ of(1, c) ^ of(0, d)
    });
    rest.iter().fold(crc, |crc, byte| (crc << 8) ^ of(0, byte ^ crc.to_be_bytes()[0]))
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn the_checksum_is_xmodem(bytes: Vec<u8>) {
            assert_eq!(crc16(&bytes), ::crc16::State::<::crc16::XMODEM>::calculate(&bytes));
        }
    }

    #[test]
    fn slots_are_those_of_redis() {
        // CLUSTER KEYSLOT of a stock Redis.
        for (key, slot) in [
            (&b"foo"[..], 12182),
            (b"", 0),
            (b"123456789", 12739),
            (b"{user1000}.following", 3443),
            (b"{user1000}.followers", 3443),
        ] {
            assert_eq!(Slot::of_key(key).get(), slot, "{key:?}");
        }
    }

    #[test]
    fn keys_of_a_pattern_share_a_slot_if_their_tag_is_fixed() {
        let slot = Some(Slot::of_key(b"a"));
        assert_eq!(Slot::of_pattern(b"x{a}*->{b}"), slot);
        for pattern in [&b"*"[..], b"a*", b"{a*}", b"*{a}", b"{}*"] {
            assert_eq!(Slot::of_pattern(pattern), None, "{pattern:?}");
        }
    }

    #[test]
    fn hash_tags() {
        assert_eq!(hash_tag(b"foo{}{bar}"), b"foo{}{bar}");
        assert_eq!(hash_tag(b"foo{{bar}}zap"), b"{bar");
        assert_eq!(hash_tag(b"foo{bar}{zap}"), b"bar");
        assert_eq!(hash_tag(b"foo{bar"), b"foo{bar");
        for (before, after) in (0..70).flat_map(|before| (0..20).map(move |after| (before, after)))
        {
            let key = [&vec![b'z'; before][..], b"{t}", &vec![0xfb; after]].concat();
            assert_eq!(hash_tag(&key), b"t", "{before} {after}");
        }
    }
}
