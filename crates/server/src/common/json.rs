//! The parts of JSON that the gateway and REST share. Both encode large responses in pieces.

use base64::Engine;

/// The number of bytes that are encoded at a time. An escape enlarges a byte six times, so a piece
/// exceeds its size by at most 2,304 bytes. A multiple of 3 needs no padding in base64.
pub(crate) const STEP_BYTES: usize = 384;

/// The number of bytes whose escapes are summed in one `u8`. The sum is at most five times as much.
const SUM_BYTES: usize = 32;

/// Appends a part of a string's content, with the escapes of `serde_json`. The part may begin or
/// end inside a character.
pub(crate) fn push_escaped(json: &mut Vec<u8>, mut text: &[u8]) {
    const BACKSPACE: u8 = 0x08;
    const FORM_FEED: u8 = 0x0c;
    const HEX: &[u8; 16] = b"0123456789abcdef";

    // JSON requires an escape only for control characters, the quote and the backslash.
    while let Some(end) = text.iter().position(|byte| matches!(byte, ..b' ' | b'"' | b'\\')) {
        json.extend_from_slice(&text[..end]);

        match text[end] {
            byte @ (b'"' | b'\\') => json.extend_from_slice(&[b'\\', byte]),
            BACKSPACE => json.extend_from_slice(b"\\b"),
            FORM_FEED => json.extend_from_slice(b"\\f"),
            b'\n' => json.extend_from_slice(b"\\n"),
            b'\r' => json.extend_from_slice(b"\\r"),
            b'\t' => json.extend_from_slice(b"\\t"),
            byte => {
                let high = HEX[usize::from(byte >> 4)];
                let low = HEX[usize::from(byte & 0x0f)];
                json.extend_from_slice(&[b'\\', b'u', b'0', b'0', high, low]);
            }
        }

        text = &text[end + 1..];
    }

    json.extend_from_slice(text);
}

/// Returns the number of bytes that [`push_escaped`] appends.
pub(crate) fn escaped_len(text: &[u8]) -> usize {
    // Without branches and with sums of one byte, the compiler vectorises the loop.
    let sum = |chunk: &[u8]| {
        let extra = chunk.iter().copied().map(extra_bytes).fold(0, u8::wrapping_add);
        usize::from(extra)
    };

    let (chunks, rest) = text.as_chunks::<SUM_BYTES>();
    let extra: usize = chunks.iter().map(|chunk| sum(chunk)).sum();
    text.len() + extra + sum(rest)
}

/// Returns the bytes that an escape adds to `byte`: 1 as in `\n`, 5 as in `\u0000`, or else 0.
///
/// The operators do not short-circuit, so that [`escaped_len`] has no branches.
#[inline]
fn extra_bytes(byte: u8) -> u8 {
    // These are `\b`, `\t`, `\n`, `\f` and `\r`.
    let has_letter = (0x08..=0x0d).contains(&byte) & (byte != 0x0b);
    let is_short = has_letter | (byte == b'"') | (byte == b'\\');
    let is_long = (byte < b' ') & !is_short;

    u8::from(is_short) | (5 * u8::from(is_long))
}

/// Appends at most [`STEP_BYTES`] bytes in base64.
pub(crate) fn push_base64(json: &mut Vec<u8>, engine: &impl Engine, bytes: &[u8]) {
    let mut text = [0; STEP_BYTES / 3 * 4];
    let length = engine.encode_slice(bytes, &mut text).expect("the input is at most one step");
    json.extend_from_slice(&text[..length]);
}

/// Returns a body without the byte order mark with which some editors begin a file (RFC 8259 §8.1).
pub(crate) fn without_byte_order_mark(body: &[u8]) -> &[u8] {
    body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_escaped_length_is_that_of_json() {
        for (byte, count) in (0..128_u8).flat_map(|byte| [(byte, 1), (byte, 70)]) {
            let text = char::from(byte).to_string().repeat(count);
            let quoted = serde_json::to_string(&text).unwrap();
            assert_eq!(escaped_len(text.as_bytes()), quoted.len() - 2, "{byte}");
        }
        assert_eq!(escaped_len("é€".as_bytes()), 5);
    }
}
