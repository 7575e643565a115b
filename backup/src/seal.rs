//! Encryption of objects: AES-256-GCM over segments of 1 MiB.
//!
//! ```text
//! header    "HOLDFAST" "1"   key id (8 bytes)   salt (32 bytes)
//! segments  1 MiB each but for the last, encrypted, with 16 bytes of tag
//! ```
//!
//! Each object has a key of its own, derived from the backup key and the salt, so no nonce is used twice
//! however many objects there are. A segment's nonce is its number and whether it is the last; the object's name
//! and header are authenticated with each. So a segment or an object that was swapped, repeated, left out or cut
//! is noticed.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use std::path::Path;

/// Plain bytes of a segment: large enough that tags cost nothing, small enough to hold some in memory.
const SEGMENT_BYTES: usize = 1024 * 1024;
const TAG_BYTES: usize = 16;
const MAGIC: &[u8; 9] = b"HOLDFAST1";
const KEY_ID_BYTES: usize = 8;
/// Bytes of a salt: random, new for each object.
pub const SALT_BYTES: usize = 32;
const HEADER_BYTES: usize = MAGIC.len() + KEY_ID_BYTES + SALT_BYTES;

/// How [`SealError::WrongKey`] begins. It comes wrapped in errors of readers, some of which keep only its text.
pub const WRONG_KEY: &str = "was encrypted with the backup key";

/// Why an object cannot be opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    #[error("is not an encrypted object of a backup")]
    NotSealed,
    #[error("{WRONG_KEY} {wanted}, which is not among those given ({given})")]
    WrongKey { wanted: String, given: String },
    #[error("is damaged, cut, or not the object that its name says")]
    Damaged,
}

/// A secret of 32 bytes from which the objects' keys are made.
#[derive(Clone, PartialEq, Eq)]
pub struct BackupKey([u8; 32]);

impl BackupKey {
    pub fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Names the key without telling it.
    pub fn id(&self) -> String {
        hex::encode(self.id_bytes())
    }

    fn id_bytes(&self) -> [u8; KEY_ID_BYTES] {
        let hash = digest(&SHA256, &[b"holdfast backup key id".as_slice(), &self.0].concat());
        *hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes")
    }

    fn object_key(&self, salt: &[u8]) -> LessSafeKey {
        let secret = Salt::new(HKDF_SHA256, salt).extract(&self.0);
        let okm = secret.expand(&[b"holdfast backup object"], &AES_256_GCM);
        LessSafeKey::new(UnboundKey::from(okm.expect("32 bytes can be derived")))
    }
}

impl std::fmt::Debug for BackupKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "BackupKey({})", self.id())
    }
}

/// The backup keys of a cluster: the first encrypts, all decrypt.
#[derive(Clone, Debug)]
pub struct KeyRing(Vec<BackupKey>);

impl KeyRing {
    /// Reads keys of 64 hexadecimal digits, one a line; lines with `#` are comments.
    pub fn parse(text: &str) -> Result<Self, String> {
        let lines = text.lines().map(str::trim).enumerate();
        let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
        let key = |(at, line): (usize, &str)| {
            let mut bytes = [0; 32];
            let read = hex::decode_to_slice(line, &mut bytes);
            read.map_err(|_| format!("line {}: a key has 64 hexadecimal digits", at + 1))?;
            Ok(BackupKey(bytes))
        };
        let keys = lines.map(key).collect::<Result<Vec<_>, String>>()?;
        if keys.is_empty() { Err("there is no key in it".to_owned()) } else { Ok(Self(keys)) }
    }

    /// Reads a file of keys.
    pub fn load(path: &Path) -> Result<Self, crate::BackupError> {
        let file = |reason| crate::BackupError::File { path: path.to_owned(), reason };
        let text =
            holdfast_platform::text_file::read(path).map_err(|error| file(error.to_string()))?;
        Self::parse(&text).map_err(file)
    }

    /// The key that encrypts.
    pub fn current(&self) -> &BackupKey {
        &self.0[0]
    }

    /// Whether the key that this names is among them.
    pub fn has(&self, id: &str) -> bool {
        self.0.iter().any(|key| key.id() == id)
    }

    fn find(&self, id: &[u8]) -> Result<&BackupKey, SealError> {
        self.0.iter().find(|key| key.id_bytes() == id).ok_or_else(|| {
            let given = self.0.iter().map(BackupKey::id).collect::<Vec<_>>().join(", ");
            SealError::WrongKey { wanted: hex::encode(id), given }
        })
    }
}

/// What encrypting and decrypting have in common.
struct Segments {
    key: LessSafeKey,
    /// The object's name and header.
    context: Vec<u8>,
    next: u64,
}

impl Segments {
    fn new(key: &BackupKey, name: &str, header: &[u8]) -> Self {
        let salt = &header[HEADER_BYTES - SALT_BYTES..];
        let context = [name.as_bytes(), header].concat();
        Self { key: key.object_key(salt), context, next: 0 }
    }

    fn nonce(&mut self, last: bool) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[3..11].copy_from_slice(&self.next.to_be_bytes());
        nonce[11] = last.into();
        self.next += 1;
        Nonce::assume_unique_for_key(nonce)
    }
}

/// Encrypts one object.
pub struct Sealer {
    segments: Segments,
    /// Not yet encrypted; never more than a segment between two calls.
    plain: Vec<u8>,
}

impl Sealer {
    /// Begins the object `name`; its header goes to `out`. The salt must be random.
    pub fn new(key: &BackupKey, name: &str, salt: &[u8; SALT_BYTES], out: &mut Vec<u8>) -> Self {
        let header = [MAGIC.as_slice(), &key.id_bytes(), salt].concat();
        out.extend_from_slice(&header);
        let segments = Segments::new(key, name, &header);
        Self { segments, plain: Vec::with_capacity(SEGMENT_BYTES) }
    }

    /// Takes more of the content.
    pub fn push(&mut self, mut bytes: &[u8], out: &mut Vec<u8>) {
        while !bytes.is_empty() {
            // A full segment waits until it is known that it is not the last.
            if self.plain.len() == SEGMENT_BYTES {
                self.seal(false, out);
            }
            let taken = bytes.len().min(SEGMENT_BYTES - self.plain.len());
            self.plain.extend_from_slice(&bytes[..taken]);
            bytes = &bytes[taken..];
        }
    }

    /// Ends the object.
    pub fn finish(mut self, out: &mut Vec<u8>) {
        self.seal(true, out);
    }

    fn seal(&mut self, last: bool, out: &mut Vec<u8>) {
        let nonce = self.segments.nonce(last);
        let aad = Aad::from(&self.segments.context);
        let tag = self.segments.key.seal_in_place_separate_tag(nonce, aad, &mut self.plain);
        let tag = tag.expect("a segment is far below the limit of the cipher");
        out.extend_from_slice(&self.plain);
        out.extend_from_slice(tag.as_ref());
        self.plain.clear();
    }
}

/// Decrypts one object.
pub struct Opener {
    keys: KeyRing,
    name: String,
    /// `None` until the header has come.
    segments: Option<Segments>,
    sealed: Vec<u8>,
}

impl Opener {
    pub fn new(keys: KeyRing, name: &str) -> Self {
        Self { keys, name: name.to_owned(), segments: None, sealed: Vec::new() }
    }

    /// Takes more of the object; what it could decrypt goes to `out`.
    pub fn push(&mut self, mut bytes: &[u8], out: &mut Vec<u8>) -> Result<(), SealError> {
        while !bytes.is_empty() {
            let wanted = match self.segments {
                None => HEADER_BYTES,
                Some(_) => SEGMENT_BYTES + TAG_BYTES,
            };
            if self.sealed.len() == wanted {
                self.open(false, out)?;
                continue;
            }
            let taken = bytes.len().min(wanted - self.sealed.len());
            self.sealed.extend_from_slice(&bytes[..taken]);
            bytes = &bytes[taken..];
        }
        Ok(())
    }

    /// Says that nothing more comes.
    pub fn finish(mut self, out: &mut Vec<u8>) -> Result<(), SealError> {
        if self.segments.is_none() && self.sealed.len() == HEADER_BYTES {
            self.open(false, out)?;
        }
        match self.segments {
            None => Err(SealError::NotSealed),
            Some(_) => self.open(true, out),
        }
    }

    fn open(&mut self, last: bool, out: &mut Vec<u8>) -> Result<(), SealError> {
        let Some(segments) = &mut self.segments else {
            let rest = self.sealed.strip_prefix(MAGIC).ok_or(SealError::NotSealed)?;
            let key = self.keys.find(&rest[..KEY_ID_BYTES])?;
            self.segments = Some(Segments::new(key, &self.name, &self.sealed));
            self.sealed.clear();
            return Ok(());
        };
        let nonce = segments.nonce(last);
        let aad = Aad::from(&segments.context);
        let plain = segments.key.open_in_place(nonce, aad, &mut self.sealed);
        out.extend_from_slice(plain.map_err(|_| SealError::Damaged)?);
        self.sealed.clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::assert_matches;

    const SALT: [u8; SALT_BYTES] = [7; SALT_BYTES];

    fn key(byte: u8) -> BackupKey {
        BackupKey::new([byte; 32])
    }

    fn ring(keys: &[u8]) -> KeyRing {
        KeyRing(keys.iter().map(|byte| key(*byte)).collect())
    }

    fn seal(name: &str, plain: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        let mut sealer = Sealer::new(&key(1), name, &SALT, &mut out);
        plain.chunks(300_001).for_each(|chunk| sealer.push(chunk, &mut out));
        sealer.finish(&mut out);
        out
    }

    fn open(keys: &KeyRing, name: &str, sealed: &[u8], step: usize) -> Result<Vec<u8>, SealError> {
        let mut out = Vec::new();
        let mut opener = Opener::new(keys.clone(), name);
        for chunk in sealed.chunks(step) {
            opener.push(chunk, &mut out)?;
        }
        opener.finish(&mut out)?;
        Ok(out)
    }

    #[test]
    fn every_length_around_a_segment_survives() {
        for len in [0, 1, SEGMENT_BYTES - 1, SEGMENT_BYTES, SEGMENT_BYTES + 1, 2 * SEGMENT_BYTES] {
            let plain: Vec<u8> = (0..len).map(|at| (at / 7) as u8).collect();
            let sealed = seal("a", &plain);
            assert!(open(&ring(&[2, 1]), "a", &sealed, 77_777).unwrap() == plain, "{len}");
        }
    }

    #[test]
    fn another_name_key_or_order_is_noticed() {
        let plain = vec![5; 2 * SEGMENT_BYTES + 9];
        let sealed = seal("a", &plain);
        assert_eq!(open(&ring(&[1]), "b", &sealed, 99_999), Err(SealError::Damaged));
        let wrong = open(&ring(&[2]), "a", &sealed, 99_999);
        assert_matches!(wrong, Err(SealError::WrongKey { wanted, .. }) if wanted == key(1).id());
        assert_eq!(open(&ring(&[1]), "a", b"REDIS0011", 5), Err(SealError::NotSealed));
        let segment = SEGMENT_BYTES + TAG_BYTES;
        let (first, second) = (HEADER_BYTES, HEADER_BYTES + segment);
        let mut swapped = sealed.clone();
        swapped[first..].rotate_left(segment);
        assert_eq!(open(&ring(&[1]), "a", &swapped, 99_999), Err(SealError::Damaged));
        // Cut exactly between two segments: only the mark of the last one tells.
        assert_eq!(open(&ring(&[1]), "a", &sealed[..second], 99_999), Err(SealError::Damaged));
        let without_first = [&sealed[..first], &sealed[second..]].concat();
        assert_eq!(open(&ring(&[1]), "a", &without_first, 99_999), Err(SealError::Damaged));
    }

    #[test]
    fn keys_are_read_one_a_line() {
        let (new, old) = ("0a".repeat(32), "0b".repeat(32));
        let ring = KeyRing::parse(&format!("# two keys\n{new}\n\n  {old}\n")).unwrap();
        assert_eq!(ring.current(), &key(10));
        assert!(ring.find(&key(11).id_bytes()).is_ok());
        assert!(KeyRing::parse("0a0b").unwrap_err().contains("line 1"));
        assert!(KeyRing::parse("\n").is_err());
    }

    proptest! {
        #[test]
        fn any_changed_or_missing_byte_is_noticed(at in 0usize..3000, cut in any::<bool>()) {
            let plain = vec![9; 3000 - HEADER_BYTES - TAG_BYTES];
            let mut sealed = seal("a", &plain);
            if cut { sealed.truncate(at) } else { sealed[at] ^= 1 }
            prop_assert!(open(&ring(&[1]), "a", &sealed, 1000).is_err());
        }
    }
}
