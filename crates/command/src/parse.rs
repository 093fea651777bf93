//! The parser of the command language.
//!
//! Whitespace separates words. Single quotes preserve their content literally. Double quotes also
//! recognize the escapes `\"`, `\\`, `\n`, `\r` and `\t`. As in a shell, quotes may begin in the
//! middle of a word, and an empty pair of quotes is an empty word.

use std::iter::{Peekable, from_fn};
use std::str::{Chars, FromStr};

use crate::verb::Verb;

/// The largest number of arguments that a command takes.
const ARGUMENTS_MAX: usize = 2;

/// A parsed command. Keys and topic names are never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// `SET KEY VALUE`
    Set {
        /// The key to set.
        key: String,
        /// The value to store.
        value: String,
    },
    /// `GET KEY`
    Get {
        /// The key to read.
        key: String,
    },
    /// `DEL KEY`
    Del {
        /// The key to delete.
        key: String,
    },
    /// `CREATE TOPIC`
    Create {
        /// The topic to create.
        topic: String,
    },
    /// `APPEND TOPIC MESSAGE`
    Append {
        /// The topic to append to.
        topic: String,
        /// The message to append.
        message: String,
    },
    /// `POP TOPIC`
    Pop {
        /// The topic to consume from.
        topic: String,
    },
    /// `HELP [COMMAND]`
    Help {
        /// The command to describe, or `None` for all commands.
        about: Option<Verb>,
    },
}

/// A syntax error in a command line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// The line is blank.
    #[error("the line has no command; type HELP for a list")]
    Empty,
    /// The command name is unknown.
    #[error("unknown command {word:?}; type HELP for a list")]
    Unknown {
        /// The unknown name.
        word: String,
    },
    /// The number of arguments is wrong.
    #[error(
        "{verb} takes {arity}, got {given}. Usage: {usage} (quote arguments that contain spaces)",
        arity = verb.arity(),
        usage = verb.usage()
    )]
    Arguments {
        /// The command.
        verb: Verb,
        /// The number of arguments found.
        given: usize,
    },
    /// A key or a topic is empty.
    #[error("the {what} is empty. Usage: {usage}", usage = verb.usage())]
    EmptyName {
        /// The command.
        verb: Verb,
        /// The kind of argument: `"key"` or `"topic"`.
        what: &'static str,
    },
    /// A closing quote is missing.
    #[error("a quoted string is not closed; end it with {quote}")]
    Unclosed {
        /// The missing quote character.
        quote: char,
    },
    /// A double-quoted string contains an unknown escape sequence.
    #[error(
        "\\{found} is not a valid escape; in double quotes use \\\" \\\\ \\n \\r or \\t, or use \
         single quotes"
    )]
    Escape {
        /// The character after the backslash.
        found: char,
    },
}

impl FromStr for Command {
    type Err = ParseError;

    fn from_str(line: &str) -> Result<Self, ParseError> {
        let mut words = split(line);
        let word = words.next().ok_or(ParseError::Empty)??;
        // Short words need many times their size, so surplus ones are only counted.
        let arguments: Vec<_> = words.by_ref().take(ARGUMENTS_MAX + 1).collect::<Result<_, _>>()?;
        let given = words.try_fold(arguments.len(), |count, word| word.map(|_| count + 1))?;

        let verb = Verb::named(&word).ok_or(ParseError::Unknown { word })?;
        let wrong = ParseError::Arguments { verb, given };
        let name = |what, name: String| match name.is_empty() {
            true => Err(ParseError::EmptyName { verb, what }),
            false => Ok(name),
        };

        Ok(match verb {
            Verb::Set => {
                let [key, value] = arguments.try_into().map_err(|_| wrong)?;
                Self::Set { key: name("key", key)?, value }
            }
            Verb::Get => Self::Get { key: name("key", one(arguments, wrong)?)? },
            Verb::Del => Self::Del { key: name("key", one(arguments, wrong)?)? },
            Verb::Create => Self::Create { topic: name("topic", one(arguments, wrong)?)? },
            Verb::Append => {
                let [topic, message] = arguments.try_into().map_err(|_| wrong)?;
                Self::Append { topic: name("topic", topic)?, message }
            }
            Verb::Pop => Self::Pop { topic: name("topic", one(arguments, wrong)?)? },
            Verb::Help if arguments.is_empty() => Self::Help { about: None },
            Verb::Help => {
                let word = one(arguments, wrong)?;
                let about = Verb::named(&word).ok_or(ParseError::Unknown { word })?;
                Self::Help { about: Some(about) }
            }
        })
    }
}

fn one(arguments: Vec<String>, wrong: ParseError) -> Result<String, ParseError> {
    let [word] = arguments.try_into().map_err(|_| wrong)?;
    Ok(word)
}

/// Splits a line into words.
///
/// # Errors
///
/// [`ParseError::Unclosed`] or [`ParseError::Escape`] if a quoted string is invalid.
pub fn words(line: &str) -> Result<Vec<String>, ParseError> {
    split(line).collect()
}

fn split(line: &str) -> impl Iterator<Item = Result<String, ParseError>> {
    let mut left = line.chars().peekable();
    from_fn(move || {
        while left.next_if(|c| c.is_whitespace()).is_some() {}
        left.peek().is_some().then(|| word(&mut left))
    })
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn set(key: &str, value: &str) -> Result<Command, ParseError> {
        Ok(Command::Set { key: key.into(), value: value.into() })
    }

    #[test]
    fn only_verbs_ignore_case() {
        assert_eq!("SET x 1".parse(), set("x", "1"));
        assert_eq!("  set\tX   One ".parse(), set("X", "One"));
        assert_eq!("Get x".parse(), Ok(Command::Get { key: "x".into() }));
        assert_eq!("DEL x".parse(), Ok(Command::Del { key: "x".into() }));
        assert_eq!("create jobs".parse(), Ok(Command::Create { topic: "jobs".into() }));
        assert_eq!("pop jobs".parse(), Ok(Command::Pop { topic: "jobs".into() }));
        let append = Command::Append { topic: "jobs".into(), message: "first one".into() };
        assert_eq!("APPEND jobs 'first one'".parse(), Ok(append));
        assert_eq!("put x 1".parse(), set("x", "1"));
        assert_eq!("help".parse(), Ok(Command::Help { about: None }));
        assert_eq!("HELP set".parse(), Ok(Command::Help { about: Some(Verb::Set) }));
    }

    #[test]
    fn quotes_keep_spaces_and_each_other() {
        assert_eq!("SET greeting 'hello world'".parse(), set("greeting", "hello world"));
        assert_eq!(r#"SET o '{"a": "b\n"}'"#.parse(), set("o", r#"{"a": "b\n"}"#));
        assert_eq!(r#"SET o "it's \"so\"\\\n\t\r""#.parse(), set("o", "it's \"so\"\\\n\t\r"));
        assert_eq!("SET e ''".parse(), set("e", ""));
        assert_eq!(r#"SET a' 'b"c d"e \x"#.parse(), set("a bc de", r"\x"));
        assert_eq!("SET ключ 'значение'".parse(), set("ключ", "значение"));
    }

    #[test]
    fn errors_explain_the_correct_syntax() {
        let error = |line: &str| line.parse::<Command>().unwrap_err().to_string();
        for (line, expected) in [
            ("", "the line has no command"),
            (" \t ", "the line has no command"),
            ("FLY me", "unknown command \"FLY\"; type HELP"),
            ("help fly", "unknown command \"fly\""),
            ("SET x", "SET takes 2 arguments, got 1. Usage: SET KEY VALUE"),
            ("SET x hello world", "got 3. Usage: SET KEY VALUE (quote arguments"),
            ("GET", "takes 1 argument, got 0. Usage: GET KEY"),
            ("POP a b", "got 2. Usage: POP TOPIC"),
            ("HELP set get", "got 2. Usage: HELP [COMMAND]"),
            ("GET ''", "the key is empty. Usage: GET KEY"),
            ("APPEND '' m", "the topic is empty. Usage: APPEND TOPIC MESSAGE"),
            ("SET x 'a", "not closed; end it with '"),
            ("SET x \"a", "not closed; end it with \""),
            ("SET x \"a\\", "not closed; end it with \""),
            (r#"SET x "\x""#, r"\x is not a valid escape; in double quotes use"),
        ] {
            let message = error(line);
            assert!(message.contains(expected), "{line:?}: {message}");
        }
    }

    proptest! {
        #[test]
        fn quoted_arguments_round_trip(key in "[^']+", value in "[^']*") {
            prop_assert_eq!(format!("set '{key}' '{value}'").parse(), set(&key, &value));
        }

        #[test]
        fn any_text_is_a_command_or_an_error(line: String) {
            drop(line.parse::<Command>());
        }
    }
}
