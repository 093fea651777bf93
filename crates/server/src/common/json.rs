//! The parts of JSON that the gateway and REST share. Both encode large responses in pieces.

use base64::Engine;

/// The number of bytes that are encoded at a time. An escape enlarges a byte six times, so a piece
/// exceeds its size by at most 2,304 bytes. A multiple of 3 needs no padding in base64.
pub(crate) const STEP_BYTES: usize = 384;

/// Appends a part of a string's content, with the escapes of `serde_json`. The part may begin or
/// end inside a character.
pub(crate) fn push_escaped(json: &mut Vec<u8>, mut text: &[u8]) {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    while let Some(end) = text.iter().position(|byte| matches!(byte, ..b' ' | b'"' | b'\\')) {
        json.extend_from_slice(&text[..end]);
        match text[end] {
            byte @ (b'"' | b'\\') => json.extend_from_slice(&[b'\\', byte]),
            0x08 => json.extend_from_slice(b"\\b"),
            0x0c => json.extend_from_slice(b"\\f"),
            b'\n' => json.extend_from_slice(b"\\n"),
            b'\r' => json.extend_from_slice(b"\\r"),
            b'\t' => json.extend_from_slice(b"\\t"),
            byte => {
                let (high, low) = (HEX[usize::from(byte >> 4)], HEX[usize::from(byte & 15)]);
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
    let extra = |&byte: &u8| {
        let is_short = ((0x08..=0x0d).contains(&byte) & (byte != 0x0b)) | (byte == b'"');
        let is_short = is_short | (byte == b'\\');
        u8::from(is_short) | (5 * u8::from((byte < b' ') & !is_short))
    };
    let sum = |chunk: &[u8]| usize::from(chunk.iter().map(extra).fold(0, u8::wrapping_add));
    let (chunks, rest) = text.as_chunks::<32>();
    text.len() + chunks.iter().map(|chunk| sum(chunk)).sum::<usize>() + sum(rest)
}

/// Appends at most [`STEP_BYTES`] bytes in base64.
pub(crate) fn push_base64(json: &mut Vec<u8>, engine: &impl Engine, bytes: &[u8]) {
    let mut text = [0; STEP_BYTES / 3 * 4];
    let length = engine.encode_slice(bytes, &mut text).expect("the input is at most one step");
    json.extend_from_slice(&text[..length]);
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
