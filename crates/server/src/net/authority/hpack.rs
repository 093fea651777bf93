//! The subset of HPACK (RFC 7541) needed to remove `:authority` from a header block.
//!
//! The client and the server's `h2` decoder each keep a dynamic table of recent fields, indexed by
//! distance from the newest one. A field that the filter removes may enter the client's table, but
//! never enters the table of `h2`. The client's indexes for older fields are then too high by one,
//! and [`Table`] corrects them.
//!
//! **Invariant:** `h2` adds the same fields as the client in the same order, except for the removed
//! ones. Its table therefore fills more slowly, and never evicts a field that the client's table
//! still holds. So the filter need not track field sizes or evictions.

use http::uri::Authority;

/// An encoded field with the invalid table index 0. The filter sends it to make `h2` close the
/// connection.
pub(crate) const INVALID: [u8; 1] = [0x80];

/// The name of the field that is removed.
const NAME: &[u8] = b":authority";
/// The index of [`NAME`] in the static table, where its value is empty.
const NAME_INDEX: usize = 1;
/// The index of the newest field in the dynamic table. Indexes 1 to 61 belong to the static table.
const NEWEST: usize = 62;
/// The capacity of the dynamic table: `h2` allows 4096 bytes, and a field needs at least 32.
const FIELDS_MAX: usize = 4096 / 32;

/// The error for a malformed header block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed;

/// A model of the client's dynamic table. Each mask has one bit per field, and the lowest bit
/// stands for the newest field.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Table {
    /// The fields that the filter removed, so that `h2` never received them.
    removed: u128,
    /// The fields named `:authority`.
    named: u128,
}

/// The change to one field of a block.
#[derive(Clone, Copy, Debug)]
enum Edit {
    Keep,
    Remove,
    /// Replaces the index. Holds the offset at which the old index ends, and the new index.
    Renumber(usize, usize),
}

impl Table {
    /// Removes each `:authority` that `h2` would reject from a header block. Returns `None` if the
    /// block needs no change.
    pub(crate) fn filter(&mut self, block: &[u8]) -> Result<Option<Vec<u8>>, Malformed> {
        let mut reader = Reader { block, at: 0 };
        let mut changed: Option<Vec<u8>> = None;
        while let Some(&first) = block.get(reader.at) {
            let start = reader.at;
            // The high bits of the first byte select the field's representation, and the low bits
            // begin its index (RFC 7541, 6).
            let (index_bits, edit) = match first {
                0x80.. => (7, self.indexed(&mut reader)?),
                0x40..=0x7f => (6, self.literal(&mut reader, 6)?),
                0x20..=0x3f => {
                    reader.number(5)?;
                    (5, Edit::Keep)
                }
                0..=0x1f => (4, self.literal(&mut reader, 4)?),
            };
            let field = &block[start..reader.at];
            match edit {
                Edit::Keep => {
                    if let Some(changed) = &mut changed {
                        changed.extend_from_slice(field);
                    }
                }
                Edit::Remove => {
                    changed.get_or_insert_with(|| block[..start].to_vec());
                }
                Edit::Renumber(end, index) => {
                    let changed = changed.get_or_insert_with(|| block[..start].to_vec());
                    write_number(changed, first, index_bits, index);
                    changed.extend_from_slice(&block[end..reader.at]);
                }
            }
        }
        Ok(changed)
    }

    /// Reads a field that is in the table.
    fn indexed(&self, reader: &mut Reader<'_>) -> Result<Edit, Malformed> {
        let index = reader.number(7)?;
        if index == NAME_INDEX || self.has(self.removed, index)? {
            return Ok(Edit::Remove);
        }
        self.renumber(index, reader.at)
    }

    /// Reads a literal field. `index_bits` is 6 for a literal with incremental indexing, which the
    /// client also adds to its dynamic table.
    fn literal(&mut self, reader: &mut Reader<'_>, index_bits: u32) -> Result<Edit, Malformed> {
        let index = reader.number(index_bits)?;
        let after_index = reader.at;
        let is_authority = match index {
            0 => reader.text()?.is_name(),
            _ => index == NAME_INDEX || self.has(self.named, index)?,
        };
        let value = reader.text()?;
        let edit = if is_authority && !value.is_authority() {
            Edit::Remove
        } else if self.has(self.removed, index)? {
            Edit::Renumber(after_index, NAME_INDEX)
        } else {
            self.renumber(index, after_index)?
        };
        if index_bits == 6 {
            self.removed = self.removed << 1 | u128::from(matches!(edit, Edit::Remove));
            self.named = self.named << 1 | u128::from(is_authority);
        }
        Ok(edit)
    }

    /// Returns true if `index` refers to a dynamic table entry that is in the set `bits`.
    fn has(&self, bits: u128, index: usize) -> Result<bool, Malformed> {
        match index.checked_sub(NEWEST) {
            None => Ok(false),
            Some(position) if position < FIELDS_MAX => Ok(bits >> position & 1 == 1),
            Some(_) => Err(Malformed),
        }
    }

    /// Converts an index in the client's table to an index in the table of `h2`, by subtracting the
    /// number of newer removed fields.
    fn renumber(&self, index: usize, end: usize) -> Result<Edit, Malformed> {
        let Some(position) = index.checked_sub(NEWEST) else { return Ok(Edit::Keep) };
        if position >= FIELDS_MAX {
            return Err(Malformed);
        }
        let newer = self.removed & ((1 << position) - 1);
        match newer.count_ones() {
            0 => Ok(Edit::Keep),
            missing => Ok(Edit::Renumber(end, index - missing as usize)),
        }
    }
}

/// A cursor over a header block.
#[derive(Debug)]
struct Reader<'b> {
    block: &'b [u8],
    at: usize,
}

/// A string literal, which may be Huffman-coded.
#[derive(Clone, Copy, Debug)]
struct Text<'b> {
    bytes: &'b [u8],
    is_coded: bool,
}

impl<'b> Reader<'b> {
    /// Reads an integer with a prefix of `bits` bits (RFC 7541, 5.1). Accepts at most five bytes,
    /// like `h2`.
    fn number(&mut self, bits: u32) -> Result<usize, Malformed> {
        let mask = (1 << bits) - 1;
        let mut number = usize::from(self.byte()? & mask);
        if number < usize::from(mask) {
            return Ok(number);
        }
        for position in 0..4 {
            let byte = self.byte()?;
            number += usize::from(byte & 0x7f) << (7 * position);
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err(Malformed)
    }

    fn byte(&mut self) -> Result<u8, Malformed> {
        let byte = *self.block.get(self.at).ok_or(Malformed)?;
        self.at += 1;
        Ok(byte)
    }

    fn text(&mut self) -> Result<Text<'b>, Malformed> {
        let is_coded = self.block.get(self.at).is_some_and(|first| first & 0x80 != 0);
        let length = self.number(7)?;
        let bytes = self.block[self.at..].get(..length).ok_or(Malformed)?;
        self.at += length;
        Ok(Text { bytes, is_coded })
    }
}

impl Text<'_> {
    /// Returns true if the string is `:authority`.
    fn is_name(self) -> bool {
        match self.is_coded {
            false => self.bytes == NAME,
            true => {
                self.bytes.len() == NAME_CODED_LEN && decode(self.bytes).as_deref() == Some(NAME)
            }
        }
    }

    /// Returns true if the string is a valid authority. `h2` uses the same parser.
    fn is_authority(self) -> bool {
        match self.is_coded {
            false => Authority::try_from(self.bytes).is_ok(),
            true => decode(self.bytes).is_some_and(|text| Authority::try_from(&text[..]).is_ok()),
        }
    }
}

/// Writes an integer with a prefix of `bits` bits, keeping the higher bits of `first`.
fn write_number(out: &mut Vec<u8>, first: u8, bits: u32, mut number: usize) {
    let mask = (1_u8 << bits) - 1;
    let low = |number: usize| number.to_le_bytes()[0];
    if number < usize::from(mask) {
        out.push(first & !mask | low(number));
        return;
    }
    out.push(first | mask);
    number -= usize::from(mask);
    while number >= 0x80 {
        out.push(low(number) | 0x80);
        number >>= 7;
    }
    out.push(low(number));
}

/// The Huffman-coded length of [`NAME`].
const NAME_CODED_LEN: usize = 8;

/// HPACK's canonical Huffman code (RFC 7541, appendix B). Each entry has a code length in bits and
/// the symbols of that length, sorted by code. Longer codes are omitted, because their symbols
/// cannot appear in an authority.
const CODE: [(u32, &[u8]); 10] = [
    (5, b"012aceiost"),
    (6, b" %-./3456789=A_bdfghlmnpru"),
    (7, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, b"&*,;XZ"),
    (10, b"!\"()?"),
    (11, b"'+|"),
    (12, b"#>"),
    (13, b"\0$@[]~"),
    (14, b"^}"),
    (15, b"<`{"),
];

/// Decodes a Huffman-coded string. Returns `None` if it has a symbol that is not in [`CODE`].
fn decode(coded: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::with_capacity(coded.len() * 8 / 5);
    let bits = coded.iter().flat_map(|byte| (0..8).rev().map(move |position| byte >> position & 1));
    let (mut code, mut length) = (0, 0);
    for bit in bits {
        code = code << 1 | usize::from(bit);
        length += 1;
        if let Some(symbol) = symbol(code, length)? {
            text.push(symbol);
            (code, length) = (0, 0);
        }
    }
    // The padding in the last byte must be all ones.
    (length < 8 && code == (1 << length) - 1).then_some(text)
}

/// Returns the symbol with this code, or `Some(None)` if the code is incomplete.
fn symbol(code: usize, length: u32) -> Option<Option<u8>> {
    let (mut first, mut before) = (0, 0);
    for (bits, symbols) in CODE {
        if length < bits {
            return Some(None);
        }
        first <<= bits - before;
        let position = code.checked_sub(first).filter(|_| length == bits);
        if let Some(symbol) = position.and_then(|position| symbols.get(position)) {
            return Some(Some(*symbol));
        }
        first += symbols.len();
        before = bits;
    }
    None
}

/// Huffman-encodes a string. Returns `None` if it has a symbol that is not in [`CODE`].
#[cfg(test)]
pub(crate) fn encode(text: &str) -> Option<Vec<u8>> {
    let mut bits = Vec::new();
    for wanted in text.bytes() {
        let (mut first, mut before, mut found) = (0, 0, None);
        for (length, symbols) in CODE {
            first <<= length - before;
            let position = symbols.iter().position(|symbol| *symbol == wanted);
            found = found.or(position.map(|position| (first + position, length)));
            (first, before) = (first + symbols.len(), length);
        }
        let (code, length) = found?;
        bits.extend((0..length).rev().map(|position| code >> position & 1 == 1));
    }
    bits.resize(bits.len().next_multiple_of(8), true);
    let byte = |bits: &[bool]| bits.iter().fold(0, |byte, bit| byte << 1 | u8::from(*bit));
    Some(bits.chunks(8).map(byte).collect())
}
