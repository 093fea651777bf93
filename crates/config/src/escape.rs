//! The escaping of text for a terminal.
//!
//! Errors, reports, stored data and log lines contain text from files, servers, peers and other
//! users, which must never control a terminal. So the functions that print such text escape all of
//! it, and the code that builds it need not.

use std::borrow::Cow;

/// Escapes all control characters, so that the text is one line. A line feed becomes `\n`.
#[must_use]
pub fn line(text: &str) -> Cow<'_, str> {
    replace(text, is_control, |control| control.escape_default().to_string())
}

/// Escapes all control characters except line feeds and tabs.
#[must_use]
pub fn lines(text: &str) -> Cow<'_, str> {
    let is_unsafe = |character| is_control(character) && !matches!(character, '\n' | '\t');
    replace(text, is_unsafe, |control| control.escape_default().to_string())
}

/// Escapes the control characters in compact JSON, without changing its meaning. JSON must escape
/// only some of ASCII, but a terminal obeys more.
#[must_use]
pub fn json(text: &str) -> Cow<'_, str> {
    replace(text, is_control, |control| format!("\\u{:04x}", u32::from(control)))
}

/// Returns whether a character controls a terminal, or changes the direction of its text.
fn is_control(character: char) -> bool {
    let changes_direction = matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    character.is_control() || changes_direction
}

/// Replaces each character that `is_unsafe` with its `escape`.
fn replace(
    text: &str,
    is_unsafe: impl Fn(char) -> bool,
    escape: impl Fn(char) -> String,
) -> Cow<'_, str> {
    if !text.contains(&is_unsafe) {
        return Cow::Borrowed(text);
    }

    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_unsafe(character) {
            escaped.push_str(&escape(character));
        } else {
            escaped.push(character);
        }
    }
    Cow::Owned(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: &str = "ä\u{1b}[2J\u{9b}\u{202e}\r\n\t";

    #[test]
    fn no_character_controls_the_terminal() {
        assert_eq!(line(HOSTILE), r"ä\u{1b}[2J\u{9b}\u{202e}\r\n\t");
        assert_eq!(lines(HOSTILE), concat!(r"ä\u{1b}[2J\u{9b}\u{202e}\r", "\n\t"));
    }

    #[test]
    fn escaped_json_keeps_its_meaning() {
        let encoded = serde_json::to_string(HOSTILE).unwrap();
        let escaped = json(&encoded);
        assert!(!escaped.contains(is_control), "{escaped:?}");
        assert_eq!(serde_json::from_str::<String>(&escaped).unwrap(), HOSTILE);
    }
}
