//! What only files of newer servers, or of modules, have: read over, so that the rest of the file can be used.

use super::decode::{Decoder, Source};
use super::{Error, VERSION_VALKEY, is_known};

/// Whose numbers a file uses: from type 22 on Redis and Valkey mean different things.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    Redis,
    Valkey,
}

/// Whose file begins with these bytes, and which version it has.
pub(super) fn dialect(magic: &[u8]) -> Result<(Dialect, u16), Error> {
    const NO_FILE: Error = Error::Corrupt("it does not begin as an RDB file");
    let redis = magic.strip_prefix(b"REDIS").map(|digits| (Dialect::Redis, digits));
    let valkey = || magic.strip_prefix(b"VALKEY").map(|digits| (Dialect::Valkey, digits));
    let (dialect, digits) = redis.or_else(valkey).ok_or(NO_FILE)?;
    let version = std::str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
    let version: u16 = version.ok_or(NO_FILE)?;
    if is_known(version) && (version >= VERSION_VALKEY) == (dialect == Dialect::Valkey) {
        Ok((dialect, version))
    } else {
        Err(Error::Version(version.into()))
    }
}

/// Reads over a value of a module, which says itself what it consists of. Returns the module's name.
pub(super) fn skip_module<S: Source>(input: &mut Decoder<S>) -> Result<String, Error> {
    let name = module_name(input.length()?);
    skip_parts(input)?;
    Ok(name)
}

/// Reads over what modules noted beside a key (Redis 8.6): for each a name of four bytes, then a value.
pub(super) fn skip_key_metadata<S: Source>(input: &mut Decoder<S>) -> Result<(), Error> {
    for _ in 0..input.length()? {
        input.source.array::<4>()?;
        skip_parts(input)?;
    }
    Ok(())
}

/// Reads over an array of Redis 8.8: perhaps where the next element goes, then each one with its index and form.
pub(super) fn skip_array<S: Source>(input: &mut Decoder<S>) -> Result<(), Error> {
    let count = input.length()?;
    if input.length()? == 1 {
        input.length()?;
    }
    for _ in 0..count {
        match (input.length()?, input.length()?) {
            (_, 0 | 3) => drop(input.skip_string()?),
            (_, 1 | 2) => drop(input.source.array::<8>()?),
            _ => return Err(Error::Corrupt("element of an array")),
        }
    }
    Ok(())
}

fn skip_parts<S: Source>(input: &mut Decoder<S>) -> Result<(), Error> {
    loop {
        match input.length()? {
            0 => return Ok(()),
            1 | 2 => drop(input.length()?),
            3 => drop(input.source.array::<4>()?),
            4 => drop(input.source.array::<8>()?),
            5 => drop(input.string()?),
            _ => return Err(Error::Corrupt("value of a module")),
        }
    }
}

/// A module's id begins with nine letters of six bits; ten bits of version follow.
fn module_name(id: u64) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    (0..9).rev().map(|at| char::from(LETTERS[(id >> (10 + 6 * at)) as usize & 63])).collect()
}
