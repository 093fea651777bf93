//! The encoding of commands, replies and states.
//!
//! Values are encoded as MessagePack, with the names of their fields and variants. A later version
//! can therefore add variants, reorder them, and add named fields with a default. It must omit such
//! a field while that has its default, or an older version stops at it.
//!
//! A value begins with [`MARK`] and a [`Blobs`] code. `write.rs` describes the rest. Until an
//! upgrade from 0.5 is finalized, members write the formats of `v0_5.rs` instead.
//!
//! **Invariant.** An unknown variant, a trailing byte or a visible unknown field stops a member,
//! because its state would otherwise diverge. serde hides the fields behind `flatten`, `tag` and
//! `untagged`.
//!
//! **Invariant.** A value is stored only after it was decoded once, and the copy had the same
//! [`Fingerprint`].

pub(super) mod byte_lists;
mod read;
#[cfg(test)]
mod tests;
mod v0_5;
mod write;

use std::borrow::Borrow;
use std::cell::Cell;

use serde::Serialize;
use serde::de::{DeserializeOwned, Error as _};

use super::fingerprint::Fingerprint;
use crate::version::Release;

/// The reason why a value cannot be encoded or decoded.
pub(super) type Error = serde::de::value::Error;

/// The byte that MessagePack never uses, so that no value of 0.5 begins with it.
pub(super) const MARK: u8 = 0xc1;

const TRAILING_BYTES: &str = "unknown bytes follow the value";

/// The format in which a member writes. It reads all formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    V0_5,
    V0_6,
}

thread_local! {
    static SNAPSHOT_FORMAT: Cell<Format> = const { Cell::new(Format::V0_6) };
}

impl Format {
    /// Returns the format that all members of a cluster at this release can read.
    pub(super) fn of(release: Release) -> Self {
        if release < Release::V0_6 { Self::V0_5 } else { Self::V0_6 }
    }

    /// Returns the format for a snapshot that this thread captures now.
    pub(super) fn of_snapshots() -> Self {
        SNAPSHOT_FORMAT.get()
    }

    /// Lets `work` capture its snapshots in this format. An argument could not do that, because a
    /// program's own `Snapshot` may call that of a serde type.
    pub(super) fn for_snapshots_in<T>(self, work: impl FnOnce() -> T) -> T {
        let outer = SNAPSHOT_FORMAT.replace(self);
        let result = work();
        SNAPSHOT_FORMAT.set(outer);
        result
    }
}

/// The form in which a blob, such as `Bytes`, reaches a type that accepts any value. serde buffers
/// the content of `untagged`, `tag` and `flatten` in such a type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Blobs {
    /// The blob stays in one piece, which is fast.
    Whole = 1,
    /// The blob is a list of numbers, as in JSON. A `String` accepts a whole blob, so only this
    /// form keeps the two apart in an `untagged` enum.
    Listed = 2,
}

/// The treatment of a field that the type does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UnknownFields {
    Rejected,
    /// This is serde's default.
    Ignored,
}

/// Appends a command or a reply to `out`. Fails unless it is decoded again as it was.
pub(super) fn encode<T: Serialize + DeserializeOwned>(
    value: &T,
    format: Format,
    out: &mut Vec<u8>,
) -> Result<(), Error> {
    match format {
        Format::V0_5 => v0_5::encode::<T>(value, out),
        Format::V0_6 => encode_v0_6::<T>(value, out),
    }
}

/// Encodes a state. Fails unless it is decoded again as it was.
pub(super) fn encode_state<T: Serialize + DeserializeOwned>(
    state: T,
    format: Format,
) -> Result<Vec<u8>, Error> {
    let mut out = Vec::new();
    match format {
        Format::V0_5 => v0_5::encode_state(state, &mut out)?,
        Format::V0_6 => encode_v0_6::<T>(state, &mut out)?,
    }
    Ok(out)
}

fn encode_v0_6<T: Serialize + DeserializeOwned>(
    value: impl Borrow<T>,
    out: &mut Vec<u8>,
) -> Result<(), Error> {
    // The fingerprint comes first, because it refuses a nesting that would overflow the stack.
    let original = Fingerprint::of(value.borrow())?;

    let start = out.len();
    out.extend_from_slice(&[MARK, Blobs::Whole as u8]);
    write::write(value.borrow(), out)?;

    // Drop the value before decoding it again. It may be a copy of the whole state, and the memory
    // may not suffice for a third one.
    drop(value);
    let check = |bytes: &[u8]| compare(original, &decode::<T>(bytes, UnknownFields::Rejected)?);
    let Err(error) = check(&out[start..]) else { return Ok(()) };

    out[start + 1] = Blobs::Listed as u8;
    check(&out[start..]).map_err(|_| error)
}

/// Fails unless a decoded value has the fingerprint of its original.
fn compare(original: Fingerprint, copy: &impl Serialize) -> Result<(), Error> {
    if Fingerprint::of(copy)? == original {
        return Ok(());
    }

    Err(Error::custom(
        "it would come back as another value. Look for an `untagged` enum in which an earlier \
         variant accepts the value of a later one, or for an omitted field whose default is not \
         the omitted value",
    ))
}

/// Decodes a command or a reply in any format.
pub(super) fn decode<T: DeserializeOwned>(
    bytes: &[u8],
    unknown_fields: UnknownFields,
) -> Result<T, Error> {
    match split_header(bytes) {
        Some((blobs, value)) => read::read(value, blobs, unknown_fields),
        None => v0_5::decode(bytes, unknown_fields),
    }
}

/// Decodes a state in any format.
pub(super) fn decode_state<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    match split_header(bytes) {
        Some((blobs, value)) => read::read(value, blobs, UnknownFields::Rejected),
        None => v0_5::decode_state(bytes),
    }
}

/// Separates the header of 0.6 from its value. Returns `None` for an earlier format.
fn split_header(bytes: &[u8]) -> Option<(Blobs, &[u8])> {
    let [MARK, code, value @ ..] = bytes else { return None };
    let blobs = [Blobs::Whole, Blobs::Listed].into_iter().find(|blobs| *blobs as u8 == *code)?;
    Some((blobs, value))
}
