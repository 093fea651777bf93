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

/// The number of bits with which the length of a string begins (RFC 7541, 5.2).
const LENGTH_BITS: u32 = 7;

/// The flag in the first byte of a Huffman-coded string.
const HUFFMAN_FLAG: u8 = 0x80;

/// The number of value bits in each byte that follows an integer's prefix (RFC 7541, 5.1).
const EXTENSION_BITS: usize = 7;

/// The flag in such a byte that announces a further one.
const CONTINUATION_FLAG: u8 = 0x80;

/// The maximum number of bytes after an integer's prefix. `h2` has the same limit.
const EXTENSION_BYTES_MAX: usize = 4;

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

/// The encoding of a field (RFC 7541, 6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Representation {
    /// A reference to a field in the table.
    Indexed,
    /// A literal that the client also adds to its dynamic table.
    LiteralWithIndexing,
    /// A new size for the dynamic table, which is not a field.
    SizeUpdate,
    /// A literal that does not enter the table.
    LiteralWithoutIndexing,
}

impl Representation {
    /// Returns the representation that the high bits of a field's first byte select.
    fn of(first_byte: u8) -> Self {
        match first_byte {
            0x80.. => Self::Indexed,
            0x40..=0x7f => Self::LiteralWithIndexing,
            0x20..=0x3f => Self::SizeUpdate,
            0..=0x1f => Self::LiteralWithoutIndexing,
        }
    }

    /// Returns the number of low bits in the first byte, with which the index or the size begins.
    fn prefix_bits(self) -> u32 {
        match self {
            Self::Indexed => 7,
            Self::LiteralWithIndexing => 6,
            Self::SizeUpdate => 5,
            Self::LiteralWithoutIndexing => 4,
        }
    }
}

/// The change to one field of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Edit {
    Keep,
    Remove,
    /// The replacement of the field's index by this one.
    Renumber(usize),
}

impl Table {
    /// Removes each `:authority` that `h2` would reject from a header block. Returns `None` if the
    /// block needs no change.
    pub(crate) fn filter(&mut self, block: &[u8]) -> Result<Option<Vec<u8>>, Malformed> {
        let mut reader = Reader { block, offset: 0 };

        // Most blocks need no change, so the copy begins only at the first edit.
        let mut changed: Option<Vec<u8>> = None;

        while let Some(first_byte) = reader.peek() {
            let start = reader.offset;
            let representation = Representation::of(first_byte);
            let index = reader.number(representation.prefix_bits())?;
            let after_index = reader.offset;
            let edit = self.read_field(&mut reader, representation, index)?;
            let end = reader.offset;

            if edit == Edit::Keep && changed.is_none() {
                continue;
            }

            let out = changed.get_or_insert_with(|| block[..start].to_vec());
            match edit {
                Edit::Keep => out.extend_from_slice(&block[start..end]),
                Edit::Remove => {}
                Edit::Renumber(new_index) => {
                    write_number(out, first_byte, representation.prefix_bits(), new_index);
                    out.extend_from_slice(&block[after_index..end]);
                }
            }
        }

        Ok(changed)
    }

    /// Reads the part of a field after its `index`, and returns the change that the field needs.
    fn read_field(
        &mut self,
        reader: &mut Reader<'_>,
        representation: Representation,
        index: usize,
    ) -> Result<Edit, Malformed> {
        match representation {
            Representation::Indexed => self.edit_indexed(index),
            Representation::SizeUpdate => Ok(Edit::Keep),
            Representation::LiteralWithoutIndexing => Ok(self.read_literal(reader, index)?.edit),
            Representation::LiteralWithIndexing => {
                let literal = self.read_literal(reader, index)?;
                self.push(literal);
                Ok(literal.edit)
            }
        }
    }

    /// Returns the change to a field that is in the table.
    fn edit_indexed(&self, index: usize) -> Result<Edit, Malformed> {
        // The static `:authority` has an empty value, which `h2` rejects.
        if index == NAME_INDEX || contains(self.removed, index)? {
            return Ok(Edit::Remove);
        }
        self.renumber(index)
    }

    /// Reads a literal field. Its name has this `index`, or precedes the value if the index is 0.
    fn read_literal(&self, reader: &mut Reader<'_>, index: usize) -> Result<Literal, Malformed> {
        let is_authority = match index {
            0 => reader.text()?.is_name(),
            NAME_INDEX => true,
            _ => contains(self.named, index)?,
        };
        let value = reader.text()?;

        let edit = if is_authority && !value.is_authority() {
            Edit::Remove
        } else if contains(self.removed, index)? {
            // The name refers to a field that `h2` never received. The static table also has it.
            Edit::Renumber(NAME_INDEX)
        } else {
            self.renumber(index)?
        };
        Ok(Literal { is_authority, edit })
    }

    /// Records that the client has added `literal` to its table, as the newest field.
    fn push(&mut self, literal: Literal) {
        self.removed = (self.removed << 1) | u128::from(literal.edit == Edit::Remove);
        self.named = (self.named << 1) | u128::from(literal.is_authority);
    }

    /// Converts an index in the client's table to an index in the table of `h2`, by subtracting the
    /// number of newer removed fields.
    fn renumber(&self, index: usize) -> Result<Edit, Malformed> {
        let Some(position) = dynamic_position(index)? else { return Ok(Edit::Keep) };

        let newer_fields: u128 = (1 << position) - 1;
        match (self.removed & newer_fields).count_ones() {
            0 => Ok(Edit::Keep),
            missing => Ok(Edit::Renumber(index - missing as usize)),
        }
    }
}

/// The properties of a literal field that the filter needs.
#[derive(Clone, Copy, Debug)]
struct Literal {
    /// True if the field is named `:authority`.
    is_authority: bool,
    edit: Edit,
}

/// Returns true if `index` refers to a field of the dynamic table whose bit is set in `mask`.
fn contains(mask: u128, index: usize) -> Result<bool, Malformed> {
    let Some(position) = dynamic_position(index)? else { return Ok(false) };
    Ok((mask >> position) & 1 == 1)
}

/// Returns the distance of `index` from the newest field, or `None` if it is a static index. Fails
/// if no dynamic table can be that long.
fn dynamic_position(index: usize) -> Result<Option<usize>, Malformed> {
    let Some(position) = index.checked_sub(NEWEST) else { return Ok(None) };
    if position >= FIELDS_MAX {
        return Err(Malformed);
    }
    Ok(Some(position))
}

/// A cursor over a header block.
#[derive(Debug)]
struct Reader<'b> {
    block: &'b [u8],
    /// The offset of the next unread byte.
    offset: usize,
}

impl<'b> Reader<'b> {
    /// Returns the next byte without consuming it, or `None` at the end of the block.
    fn peek(&self) -> Option<u8> {
        self.block.get(self.offset).copied()
    }

    fn byte(&mut self) -> Result<u8, Malformed> {
        let byte = self.peek().ok_or(Malformed)?;
        self.offset += 1;
        Ok(byte)
    }

    /// Reads an integer with a prefix of `bits` bits (RFC 7541, 5.1).
    fn number(&mut self, bits: u32) -> Result<usize, Malformed> {
        // Only a prefix of all ones is followed by further bytes.
        let mask = (1_u8 << bits) - 1;
        let mut number = usize::from(self.byte()? & mask);
        if number < usize::from(mask) {
            return Ok(number);
        }

        for position in 0..EXTENSION_BYTES_MAX {
            let byte = self.byte()?;
            number += usize::from(byte & !CONTINUATION_FLAG) << (EXTENSION_BITS * position);
            if byte & CONTINUATION_FLAG == 0 {
                return Ok(number);
            }
        }
        Err(Malformed)
    }

    /// Reads a string literal without decoding it (RFC 7541, 5.2).
    fn text(&mut self) -> Result<Text<'b>, Malformed> {
        let is_coded = self.peek().is_some_and(|first| first & HUFFMAN_FLAG != 0);
        let length = self.number(LENGTH_BITS)?;

        let bytes = self.block[self.offset..].get(..length).ok_or(Malformed)?;
        self.offset += length;
        Ok(Text { bytes, is_coded })
    }
}

/// A string literal, which may be Huffman-coded.
#[derive(Clone, Copy, Debug)]
struct Text<'b> {
    bytes: &'b [u8],
    is_coded: bool,
}

impl Text<'_> {
    /// Returns true if the string is `:authority`.
    fn is_name(self) -> bool {
        if !self.is_coded {
            return self.bytes == NAME;
        }

        // The length rules out most other names without decoding them.
        self.bytes.len() == NAME_CODED_LEN && decode(self.bytes).as_deref() == Some(NAME)
    }

    /// Returns true if the string is a valid authority. `h2` uses the same parser.
    fn is_authority(self) -> bool {
        if !self.is_coded {
            return Authority::try_from(self.bytes).is_ok();
        }

        let Some(text) = decode(self.bytes) else { return false };
        Authority::try_from(&text[..]).is_ok()
    }
}

/// Writes an integer with a prefix of `bits` bits, keeping the higher bits of `first_byte`.
fn write_number(out: &mut Vec<u8>, first_byte: u8, bits: u32, number: usize) {
    let mask = (1_u8 << bits) - 1;
    if number < usize::from(mask) {
        out.push((first_byte & !mask) | low_byte(number));
        return;
    }

    // A prefix of all ones announces the rest, which follows with its low bits first.
    out.push(first_byte | mask);
    let mut rest = number - usize::from(mask);
    while rest >= usize::from(CONTINUATION_FLAG) {
        out.push(low_byte(rest) | CONTINUATION_FLAG);
        rest >>= EXTENSION_BITS;
    }
    out.push(low_byte(rest));
}

fn low_byte(number: usize) -> u8 {
    number.to_le_bytes()[0]
}

/// The Huffman-coded length of [`NAME`].
const NAME_CODED_LEN: usize = 8;

/// The length of the shortest code, in bits.
const CODE_BITS_MIN: usize = 5;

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
    let mut text = Vec::with_capacity(coded.len() * 8 / CODE_BITS_MIN);

    // The bits since the last symbol, and their number.
    let mut code: usize = 0;
    let mut length: u32 = 0;

    for &byte in coded {
        for position in (0..u8::BITS).rev() {
            let bit = (byte >> position) & 1;
            code = (code << 1) | usize::from(bit);
            length += 1;

            match look_up(code, length) {
                Lookup::Symbol(symbol) => {
                    text.push(symbol);
                    code = 0;
                    length = 0;
                }
                Lookup::Incomplete => {}
                Lookup::Unknown => return None,
            }
        }
    }

    // The remaining bits are the padding of the last byte, which must be all ones.
    let is_padding = length < u8::BITS && code == (1 << length) - 1;
    is_padding.then_some(text)
}

/// The meaning of a sequence of bits in the Huffman code.
enum Lookup {
    Symbol(u8),
    /// The beginning of a longer code.
    Incomplete,
    /// The beginning of a code that [`CODE`] omits.
    Unknown,
}

/// Looks up the `length` bits of `code`.
fn look_up(code: usize, length: u32) -> Lookup {
    // In a canonical code, the codes of one length are consecutive. The first of them is the
    // successor of the last shorter code, extended with zeros.
    let mut first_code = 0;
    let mut previous_bits = 0;

    for (bits, symbols) in CODE {
        if length < bits {
            return Lookup::Incomplete;
        }

        first_code <<= bits - previous_bits;
        if length == bits
            && let Some(position) = code.checked_sub(first_code)
            && let Some(&symbol) = symbols.get(position)
        {
            return Lookup::Symbol(symbol);
        }

        first_code += symbols.len();
        previous_bits = bits;
    }
    Lookup::Unknown
}

/// Huffman-encodes a string. Returns `None` if it has a symbol that is not in [`CODE`].
#[cfg(test)]
pub(crate) fn encode(text: &str) -> Option<Vec<u8>> {
    let mut bits = Vec::new();
    for symbol in text.bytes() {
        bits.extend(bits_of(symbol)?);
    }
    bits.resize(bits.len().next_multiple_of(8), true);

    let byte = |bits: &[bool]| bits.iter().fold(0, |byte, bit| byte << 1 | u8::from(*bit));
    Some(bits.chunks(8).map(byte).collect())
}

/// Returns the code of a symbol, with its highest bit first.
#[cfg(test)]
fn bits_of(wanted: u8) -> Option<Vec<bool>> {
    let mut first_code: usize = 0;
    let mut previous_bits = 0;

    for (bits, symbols) in CODE {
        first_code <<= bits - previous_bits;
        if let Some(position) = symbols.iter().position(|symbol| *symbol == wanted) {
            let code = first_code + position;
            return Some((0..bits).rev().map(|shift| (code >> shift) & 1 == 1).collect());
        }

        first_code += symbols.len();
        previous_bits = bits;
    }
    None
}
