//! The formats that `import` reads. Only one pair is in memory at a time.

use std::io::Read;

use bytes::Bytes;

use super::document;
use super::foreign::Container;
use super::pair::{self, Pair, describe};
use super::puts::{Findings, Puts, Strings};
use crate::cli::input::Lines;
use crate::cli::kv::bulk::change::Change;

/// The way in which a file is turned into keys.
#[derive(Clone)]
pub(super) struct Layout {
    pub(super) format: Format,
    /// The text before each key.
    pub(super) prefix: Bytes,
    pub(super) strings: Option<Strings>,
}

#[derive(Clone, Copy)]
pub(super) enum Format {
    /// One object, the array of `export`, or the listing of `get -w json`.
    Document,
    /// One pair on each line.
    Lines,
}

/// Passes the put of each pair to `visit`, in the order of the file. An error describes the first
/// problem of the file, or is that of `visit`. Either way, it names its place.
pub(super) fn read(
    file: impl Read + Send,
    layout: &Layout,
    mut visit: impl FnMut(Change) -> Result<(), String>,
) -> Result<Findings, String> {
    let mut puts = Puts::new(&layout.prefix, layout.strings, &mut visit);
    match layout.format {
        Format::Document => document::read(file, &mut puts)?,
        Format::Lines => read_lines(file, &mut puts)?,
    }

    puts.finish()
}

fn read_lines(file: impl Read + Send, puts: &mut Puts<'_>) -> Result<(), String> {
    let mut lines = Lines::new(file, pair::TEXT_BYTES_MAX);
    loop {
        let added = match lines.next_line() {
            Ok(None) => return Ok(()),
            Ok(Some(line)) if line.trim_ascii().is_empty() => Ok(()),
            Ok(Some(line)) => add_line(&line, puts),
            Err(error) => Err(error.to_string()),
        };
        added.map_err(|cause| format!("line {}: {cause}", lines.number()))?;
    }
}

fn add_line(line: &[u8], puts: &mut Puts<'_>) -> Result<(), String> {
    let shape = format_args!("each line must be an object such as {}", pair::EXAMPLE);
    if !line.trim_ascii_start().starts_with(b"{") {
        return Err(format!("{shape}; for an export, omit --lines"));
    }

    let pair: Pair = serde_json::from_slice(line).map_err(|error| {
        format!("{}; {shape}", describe(&error).replace(" at line 1 column ", " at column "))
    })?;
    pair.check_fields(Container::Lines)?;
    puts.add("the pair", pair.decode())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: &str = r#""header": {"cluster_id": 1, "revision": 9}"#;

    /// The pair `a=7`, as etcd lists it.
    const LISTED: &str =
        r#"{"key": "YQ==", "create_revision": 2, "mod_revision": 2, "value": "Nw=="}"#;

    /// Returns the puts of a text as `KEY=VALUE`, separated by spaces.
    fn puts(format: Format, strings: Option<Strings>, text: &str) -> Result<String, String> {
        let mut puts = Vec::new();
        let layout = Layout { format, prefix: Bytes::new(), strings };

        read(text.as_bytes(), &layout, |change| {
            let Change::Put { key, value, .. } = change else { panic!("a file deletes nothing") };
            puts.push([key, value].map(|bytes| String::from_utf8(bytes.into()).unwrap()).join("="));
            Ok(())
        })?;
        Ok(puts.join(" "))
    }

    fn document(text: &str) -> Result<String, String> {
        puts(Format::Document, None, text)
    }

    #[test]
    fn only_a_string_that_contains_json_needs_a_choice() {
        for (value, text, is_ambiguous) in [
            (r#""blue""#, "blue", false),
            (r#""""#, "", false),
            (r#""007""#, "007", false),
            (r#""a\r\nb""#, "a\r\nb", false),
            ("1.50", "1.50", false),
            ("null", "null", false),
            (r#"{"a": "7"}"#, r#"{"a": "7"}"#, false),
            (r#""3.10""#, "3.10", true),
            (r#""true""#, "true", true),
            (r#""[1]\n""#, "[1]\n", true),
            (r#""\"a\"""#, r#""a""#, true),
        ] {
            let pair = format!(r#"{{"key": "k", "value": {value}}}"#);
            let object = format!(r#"{{"k": {value}}}"#);
            let as_text = Ok(format!("k={text}"));
            assert_eq!(document(&format!("[{pair}]")), as_text);

            for (format, file) in [(Format::Document, &object), (Format::Lines, &pair)] {
                let unchosen = puts(format, None, file);
                let as_json = puts(format, Some(Strings::Json), file);
                assert_eq!(puts(format, Some(Strings::Text), file), as_text);

                if is_ambiguous {
                    assert!(unchosen.unwrap_err().contains("--strings text"), "{file}");
                    assert_eq!(as_json, Ok(format!("k={value}")));
                } else {
                    assert_eq!([&unchosen, &as_json], [&as_text; 2]);
                }
            }
        }
    }

    #[test]
    fn exact_values_are_never_quoted() {
        let listing = format!(r#"{{{HEADER}, "kvs": [{LISTED}]}}"#);

        for text in [r#"[{"key": "a", "value": "7"}]"#, &listing] {
            assert_eq!(puts(Format::Document, Some(Strings::Text), text).unwrap(), "a=7");

            let error = puts(Format::Document, Some(Strings::Json), text).unwrap_err();
            assert!(error.contains("omit --strings"), "{error}");
        }
    }

    #[test]
    fn a_listing_is_read_as_its_keys() {
        let kvs = format!(r#""kvs": [{LISTED}, {{"key": "Yg==", "mod_revision": "3"}}]"#);

        for text in [
            format!(r#"{{{HEADER}, {kvs}, "count": 2}}"#),
            format!(r#"{{"count": "2", {HEADER}, {kvs}, "more": false}}"#),
            format!(r#"{{"header": {{"revision": "9"}}, {kvs}, "point": {{}}}}"#),
        ] {
            assert_eq!(document(&text).unwrap(), "a=7 b=", "{text}");
        }
    }

    #[test]
    fn a_listing_that_lacks_data_is_refused() {
        for (fields, reason) in [
            (format!(r#", "kvs": [{LISTED}], "more": true"#), "--limit"),
            (r#", "kvs": [{"key": "YQ=="}, {"key": "Yg==", "value": ""}]"#.into(), "--keys-only"),
            (r#", "count": 2"#.into(), "--count-only"),
            (String::new(), "no key with a value"),
            (r#", "deleted": 1"#.into(), "another command than get"),
            (r#", "kvs": [{"key": "a/b/c", "value": "Nw=="}]"#.into(), "pair 1 has an invalid key"),
        ] {
            let error = document(&format!("{{{HEADER}{fields}}}")).unwrap_err();
            assert!(error.contains(reason), "{fields}: {error}");
        }
    }

    #[test]
    fn settings_that_resemble_a_listing_are_settings() {
        for (text, expected) in [
            (r#"{"count": 2}"#, "count=2"),
            (r#"{"count": 2, "header": "Hi", "more": true}"#, "count=2 header=Hi more=true"),
            (
                r#"{"header": {"revision":1,"a":1}, "kvs": []}"#,
                r#"header={"revision":1,"a":1} kvs=[]"#,
            ),
            (r#"{"header": [1]}"#, "header=[1]"),
            (r#"{"action": "stop", "node": "n1"}"#, "action=stop node=n1"),
            (r#"{"pairs": [{"key":"a","value":1}]}"#, r#"pairs=[{"key":"a","value":1}]"#),
        ] {
            assert_eq!(document(text).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn the_advice_fits_the_format_of_the_file() {
        let consul = r#"{"key": "a", "flags": 0, "value": "Nw=="}"#;

        for (format, text, advice) in [
            (Format::Document, format!("[{consul}]"), "jq 'map({key, value_base64: .value})'"),
            (Format::Lines, consul.into(), "jq -c '{key, value_base64: .value}'"),
            (Format::Lines, format!(r#"{{{HEADER}, "kvs": [{LISTED}]}}"#), "omit --lines"),
            (Format::Document, r#"{"key": "a", "value": "7"}"#.into(), "need --lines"),
            (Format::Document, r#"[{"name": "a", "value": "7"}]"#.into(), "field `name`"),
            (Format::Document, r#"[["a", "7"]]"#.into(), "jq 'map("),
        ] {
            let error = puts(format, None, &text).unwrap_err();
            assert!(error.contains(advice), "{text}: {error}");
        }
    }
}
