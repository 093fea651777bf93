//! The explanation of a JSON body that cannot be parsed, in the terms of JSON and of the shell.
//!
//! serde describes a mistake with the types of Rust, such as `struct PutBody` or `u64`, and offers
//! its description only as text. This module rewords that text. The test
//! `no_mistake_is_explained_in_the_terms_of_rust` notices if serde changes it.

use std::fmt;

use serde::Deserializer;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde_json::error::Category;

/// The byte order marks of UTF-16, in which Windows PowerShell saves its files.
const UTF16_MARKS: [&[u8]; 2] = [b"\xff\xfe", b"\xfe\xff"];

/// The quotes of Python and of word processors, which JSON does not know.
const WRONG_QUOTES: [&str; 5] = ["'", "“", "”", "‘", "’"];

/// Explains the `error` with which the parser has rejected `json`.
pub(super) fn explain(json: &[u8], error: &serde_json::Error) -> String {
    let text = error.to_string();
    let place = format!(" at line {} column {}", error.line(), error.column());
    let reason = text.strip_suffix(&place).unwrap_or(&text);
    let offset = offset_of(json, error);

    // The parser also reports a syntax error if one of several names is expected, and is no string.
    let is_json = serde_json::from_slice::<IgnoredAny>(json).is_ok();
    if is_json && reason == "expected value" {
        return in_field(&json[..offset], "expected a string");
    }

    // The parser stops at the first value, so it would take `1.json` for a misplaced number.
    if !is_json && let Some(mistake) = other_format(json.trim_ascii()) {
        return mistake.to_owned();
    }

    match error.classify() {
        // The place is omitted, because `json` may be only a part of the body.
        Category::Data => wrong_content(&json[..offset], reason),
        Category::Eof => "the body ends too early, so a quote or a bracket is not closed, or the \
                          shell has split the body at a space"
            .to_owned(),
        Category::Syntax | Category::Io => {
            let rest = &json[offset.saturating_sub(1)..];
            let advice = syntax_advice(reason, rest).map(|advice| format!(": {advice}"));
            format!("{text}{}", advice.unwrap_or_default())
        }
    }
}

/// Returns the number of bytes that the parser had read when it failed.
fn offset_of(json: &[u8], error: &serde_json::Error) -> usize {
    let lines = json.split_inclusive(|byte| *byte == b'\n');
    let earlier_bytes: usize = lines.take(error.line().saturating_sub(1)).map(<[u8]>::len).sum();

    json.len().min(earlier_bytes + error.column())
}

/// Describes a body that does not even begin like a JSON object or array.
fn other_format(body: &[u8]) -> Option<&'static str> {
    if body.starts_with(b"{") || body.starts_with(b"[") {
        return None;
    }

    Some(if body.is_empty() {
        "the body is empty (curl takes it with -d)"
    } else if UTF16_MARKS.iter().any(|mark| body.starts_with(mark)) {
        "the body is in UTF-16, so save its file as UTF-8"
    } else if body.starts_with(b"'") {
        "the body begins with a single quote, which shells such as cmd.exe do not remove (curl \
         reads a file with -d @FILE)"
    } else if is_form(body) {
        "the body is a form, not a JSON object"
    } else if body.ends_with(b".json") {
        "the body is the name of a file (curl reads a file with -d @FILE)"
    } else {
        "the body is plain text, not a JSON object"
    })
}

/// Returns true if a body begins with `name=`, or with the boundary that `curl -F` sends.
fn is_form(body: &[u8]) -> bool {
    let after_name = body.iter().find(|byte| !byte.is_ascii_alphanumeric() && **byte != b'_');
    after_name == Some(&b'=') || body.starts_with(b"--")
}

/// Returns the rule that a syntax error breaks. `rest` begins with the unexpected character.
fn syntax_advice(reason: &str, rest: &[u8]) -> Option<&'static str> {
    if WRONG_QUOTES.iter().any(|quote| rest.starts_with(quote.as_bytes())) {
        return Some("JSON has only straight double quotes");
    }

    match reason {
        "key must be a string" => {
            Some("a name needs double quotes, which a shell keeps only inside single quotes")
        }
        "expected value" | "expected ident" => {
            Some("text needs double quotes, and true, false and null are in lower case")
        }
        _ => None,
    }
}

/// Rewords the `reason` for which a route rejects a field. `read` is the JSON up to that field.
fn wrong_content(read: &[u8], reason: &str) -> String {
    if let Some(choices) = reason.strip_prefix("unknown variant ") {
        return in_field(read, &format!("unknown value {choices}"));
    }

    // A string may itself contain the separator, so only the last one is serde's.
    let mismatch = reason.strip_prefix("invalid type: ").or(reason.strip_prefix("invalid value: "));
    let Some((found, expected)) = mismatch.and_then(|text| text.rsplit_once(", expected ")) else {
        return reason.to_owned();
    };

    in_field(read, &format!("expected {}, got {}", expected_type(expected), found_value(found)))
}

/// Translates the type that serde has expected.
fn expected_type(expected: &str) -> &str {
    match expected {
        "u32" => "an integer from 0 to 4294967295",
        "u64" | "usize" => "an integer from 0 to 18446744073709551615",
        "i64" => "a signed 64-bit integer",
        "a boolean" => "true or false",
        "a sequence" => "an array",
        "a map" | "a JSON object" => "an object",
        _ if expected.starts_with("struct ") => "an object",
        _ => expected,
    }
}

/// Translates the value that serde has found. It omits a string, which may be long or secret.
fn found_value(found: &str) -> &str {
    match found {
        "sequence" => "an array",
        "map" => "an object",
        _ if found.starts_with("string ") => "a string",
        // A number or a boolean has the form "integer `5`".
        _ => found.split('`').nth(1).unwrap_or(found),
    }
}

/// Prefixes a `problem` with the field in which `read`, the start of an object, ends.
fn in_field(read: &[u8], problem: &str) -> String {
    // The object is cut short, so the parser fails. By then, the visitor has seen the name.
    let mut name = None;
    let mut parser = serde_json::Deserializer::from_slice(read);
    parser.deserialize_map(LastName(&mut name)).ok();

    match name {
        Some(name) => format!("in the field `{name}`: {problem}"),
        None => problem.to_owned(),
    }
}

/// A visitor that records the last name of an object, and skips the values.
struct LastName<'n>(&'n mut Option<String>);

impl<'de> Visitor<'de> for LastName<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(name) = map.next_key()? {
            *self.0 = Some(name);
            map.next_value::<IgnoredAny>()?;
        }
        Ok(())
    }
}
