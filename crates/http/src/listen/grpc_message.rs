//! The escaping of the header `grpc-message`, which carries the text of an error.
//!
//! gRPC requires an escape only for `%` and for bytes outside printable ASCII, and etcd escapes no
//! others. tonic also escapes spaces and some punctuation. Some clients compare the header without
//! decoding it, so they would not recognise an expired token.

use http::{HeaderMap, HeaderValue};
use tonic::Status;

/// The length of an escape, such as `%20`.
const ESCAPE_BYTES: usize = 3;

/// Removes the escapes that etcd does not write, if the headers or trailers have a message.
pub(super) fn unescape(headers: &mut HeaderMap) {
    let Some(value) = headers.get_mut(Status::GRPC_MESSAGE) else { return };
    let Ok(escaped) = value.to_str() else { return };
    let message = without_optional_escapes(escaped);

    // HTTP/2 forbids a space at either end of a value.
    if message.trim() != message {
        return;
    }

    if let Ok(unescaped) = HeaderValue::try_from(message) {
        *value = unescaped;
    }
}

fn without_optional_escapes(escaped: &str) -> String {
    let mut message = String::with_capacity(escaped.len());
    let mut rest = escaped;

    while let Some(first) = rest.chars().next() {
        if let Some(character) = optional_escape(rest) {
            message.push(character);
            rest = &rest[ESCAPE_BYTES..];
        } else {
            message.push(first);
            rest = &rest[first.len_utf8()..];
        }
    }

    message
}

/// Returns the character whose escape begins `text`, unless gRPC requires that escape.
fn optional_escape(text: &str) -> Option<char> {
    let digits = text.get(..ESCAPE_BYTES)?.strip_prefix('%')?;
    let character = char::from(u8::from_str_radix(digits, 16).ok()?);

    let is_optional = matches!(character, ' '..='~') && character != '%';
    is_optional.then_some(character)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the header for an error text, and checks that a client still decodes that text.
    fn header_of(text: &str) -> HeaderValue {
        let mut headers = HeaderMap::new();
        Status::unknown(text).add_header(&mut headers).unwrap();
        unescape(&mut headers);

        assert_eq!(Status::from_header_map(&headers).unwrap().message(), text);
        headers[Status::GRPC_MESSAGE].clone()
    }

    #[test]
    fn printable_characters_are_sent_as_they_are() {
        for text in ["etcdserver: invalid auth token", r#""leader" field must be provided"#] {
            assert_eq!(header_of(text), text);
        }
    }

    #[test]
    fn necessary_escapes_remain() {
        assert_eq!(header_of("a %20 ä\n"), "a %2520 %C3%A4%0A");
        assert_eq!(header_of("a b "), "a%20b%20");
    }
}
