//! A line taken apart into words.
//!
//! Words are apart by white space. Single quotes keep everything between them as it is. Double
//! quotes do so but for `\"`, `\\`, `\n`, `\r` and `\t`. Quotes may begin in the middle of a word,
//! as in a shell, and an empty pair of them is an empty word.

use std::iter::Peekable;
use std::str::Chars;

use crate::parse::ParseError;

/// Splits a line into words.
pub(crate) fn words(line: &str) -> Result<Vec<String>, ParseError> {
    let mut left = line.chars().peekable();
    let mut words = Vec::new();
    loop {
        while left.next_if(|c| c.is_whitespace()).is_some() {}
        if left.peek().is_none() {
            return Ok(words);
        }
        words.push(word(&mut left)?);
    }
}

/// Reads the next word.
fn word(left: &mut Peekable<Chars<'_>>) -> Result<String, ParseError> {
    let mut word = String::new();
    while let Some(c) = left.next_if(|c| !c.is_whitespace()) {
        match c {
            '\'' => literal(left, &mut word)?,
            '"' => quoted(left, &mut word)?,
            _ => word.push(c),
        }
    }
    Ok(word)
}

fn literal(left: &mut Peekable<Chars<'_>>, word: &mut String) -> Result<(), ParseError> {
    for c in left.by_ref() {
        if c == '\'' {
            return Ok(());
        }
        word.push(c);
    }
    Err(ParseError::Unclosed { quote: '\'' })
}

fn quoted(left: &mut Peekable<Chars<'_>>, word: &mut String) -> Result<(), ParseError> {
    let unclosed = ParseError::Unclosed { quote: '"' };
    while let Some(c) = left.next() {
        match c {
            '"' => return Ok(()),
            '\\' => word.push(match left.next() {
                Some(c @ ('"' | '\\')) => c,
                Some('n') => '\n',
                Some('r') => '\r',
                Some('t') => '\t',
                Some(found) => return Err(ParseError::Escape { found }),
                None => return Err(unclosed),
            }),
            _ => word.push(c),
        }
    }
    Err(unclosed)
}
