//! CRC-64 with the Jones polynomial, as in RDB files: reflected, no initial value, no final xor.

use crc_fast::{CrcAlgorithm, Digest};

/// The checksum of `bytes` continuing from `crc` (0 to start).
#[must_use]
pub fn update(crc: u64, bytes: &[u8]) -> u64 {
    // For a short payload a digest costs more than the checksum.
    if crc == 0 {
        return crc_fast::checksum(CrcAlgorithm::Crc64Redis, bytes);
    }
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc64Redis, crc);
    digest.update(bytes);
    digest.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_value_and_any_split() {
        // From Redis's own crc64 test.
        let text = b"123456789";
        assert_eq!(update(0, text), 0xe9c6_d914_c4b8_d9ca);
        let long: Vec<u8> = (0..1000u32).map(|i| (i * 7) as u8).collect();
        let whole = update(0, &long);
        for split in 0..long.len() {
            assert_eq!(update(update(0, &long[..split]), &long[split..]), whole);
        }
    }
}
