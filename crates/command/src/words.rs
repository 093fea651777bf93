//! The words of a line.
//!
//! ASCII whitespace separates words. A quote is special only at the start of a word, so `O'Brien`
//! and `{"a":"b"}` stay as they were typed. Single quotes preserve their content literally. Double
//! quotes also recognize the escapes `\"`, `\\`, `\n`, `\r` and `\t`. An empty pair of quotes is an
//! empty word.

use std::str::Chars;

use crate::parse::ParseError;

const QUOTES: [char; 2] = ['\'', '"'];

/// Splits a line into words.
///
/// # Errors
///
/// [`ParseError::Unclosed`], [`ParseError::Escape`] or [`ParseError::AfterQuote`] if a quoted word
/// is invalid.
pub fn words(line: &str) -> Result<Vec<String>, ParseError> {
    Words::new(line).collect()
}

/// The words of a line that have not been read yet. It ends after its first error.
pub(crate) struct Words<'a> {
    rest: &'a str,
}

impl<'a> Words<'a> {
    pub(crate) fn new(line: &'a str) -> Self {
        Self { rest: line.trim_ascii() }
    }

    /// Returns the unread text, without the whitespace around it.
    pub(crate) fn rest(&self) -> &'a str {
        self.rest
    }
}

impl Iterator for Words<'_> {
    type Item = Result<String, ParseError>;

    fn next(&mut self) -> Option<Self::Item> {
        let text = std::mem::take(&mut self.rest);
        if text.is_empty() {
            return None;
        }

        let Token { text: word, rest } = match word(text) {
            Ok(token) => token,
            Err(error) => return Some(Err(error)),
        };
        self.rest = rest.trim_ascii_start();
        Some(Ok(word))
    }
}

/// A piece of a line without its quotes, and the text that follows it.
#[derive(Debug, PartialEq, Eq)]
pub struct Token<'a> {
    /// The content of the piece.
    pub text: String,
    /// The rest of the line.
    pub rest: &'a str,
}

/// Reads the word at the start of `text`.
fn word(text: &str) -> Result<Token<'_>, ParseError> {
    let Some(token) = quoted(text)? else {
        let (word, rest) = text.split_at(text.find(is_separator).unwrap_or(text.len()));
        return Ok(Token { text: word.to_owned(), rest });
    };

    // The author of `"a"b` may or may not have meant the quotes as text, so we store neither.
    match token.rest.chars().next() {
        Some(found) if !is_separator(found) => Err(ParseError::AfterQuote { found }),
        Some(_) | None => Ok(token),
    }
}

fn is_separator(letter: char) -> bool {
    letter.is_ascii_whitespace()
}

/// Reads the quoted string at the start of `text`. Returns `None` if `text` begins with no quote.
///
/// # Errors
///
/// [`ParseError::Unclosed`] or [`ParseError::Escape`] if the string is invalid.
pub fn quoted(text: &str) -> Result<Option<Token<'_>>, ParseError> {
    let mut letters = text.chars();
    let Some(quote) = letters.next().filter(|first| QUOTES.contains(first)) else {
        return Ok(None);
    };

    let mut content = String::new();
    while let Some(letter) = letters.next() {
        if letter == quote {
            return Ok(Some(Token { text: content, rest: letters.as_str() }));
        }

        let is_escape = letter == '\\' && quote == '"';
        content.push(if is_escape { escaped(&mut letters)? } else { letter });
    }

    Err(ParseError::Unclosed { quote })
}

/// Reads the character after a backslash, and returns the one that the escape stands for.
fn escaped(letters: &mut Chars<'_>) -> Result<char, ParseError> {
    match letters.next() {
        Some(letter @ ('"' | '\\')) => Ok(letter),
        Some('n') => Ok('\n'),
        Some('r') => Ok('\r'),
        Some('t') => Ok('\t'),
        Some(found) => Err(ParseError::Escape { found }),
        None => Err(ParseError::Unclosed { quote: '"' }),
    }
}
