//! The parser of the command language.
//!
//! A line consists of [words](crate::words()). `SET` and `APPEND` take the rest of their line as
//! one argument if it is valid JSON, so that JSON needs no quotes.

use std::str::FromStr;

use bytes::Bytes;

use crate::json;
use crate::verb::Verb;
use crate::words::Words;

/// The largest number of arguments that a command takes.
const ARGUMENTS_MAX: usize = 2;

/// The request that sets a key with an expiry.
const EXPIRY: &str =
    "for a key that expires, use 'quorate put KEY VALUE --ttl 30s' or PUT /kv/KEY?ttl=30";

/// The options of `SET` in Redis, each with the request that has its effect.
const SET_OPTIONS: [(&str, &str); 7] = [
    ("EX", EXPIRY),
    ("PX", EXPIRY),
    ("EXAT", EXPIRY),
    ("PXAT", EXPIRY),
    ("KEEPTTL", "use 'quorate put KEY VALUE --keep-ttl' or PUT /kv/KEY?keep_ttl=true"),
    ("NX", "to set only a missing key, use PUT /kv/KEY with the header 'If-None-Match: *'"),
    ("XX", "to set only an existing key, use PUT /kv/KEY with the header 'If-Match: *'"),
];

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
    /// `INCR KEY [BY]`
    Incr {
        /// The key to add to.
        key: String,
        /// The number to add, which is 1 by default.
        by: i64,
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
        /// The JSON text of the message to append.
        message: Bytes,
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
        "{verb} takes {arity}, got {given}. Usage: {usage} (quote arguments that contain spaces), \
         as in: {example}",
        arity = verb.arity(),
        usage = verb.usage(),
        example = verb.example()
    )]
    Arguments {
        /// The command.
        verb: Verb,
        /// The number of arguments found.
        given: usize,
    },
    /// `SET` has one of the options that it takes in Redis.
    #[error("SET has no option {option}; {advice}")]
    SetOption {
        /// The option, in upper case.
        option: &'static str,
        /// The request that has the option's effect.
        advice: &'static str,
    },
    /// A key or a topic is empty.
    #[error("the {what} is empty. Usage: {usage}", usage = verb.usage())]
    EmptyName {
        /// The command.
        verb: Verb,
        /// The kind of argument: `"key"` or `"topic"`.
        what: &'static str,
    },
    /// The number of `INCR` is invalid.
    #[error(
        "{word:?} is not a 64-bit integer, such as 5 or -1. Usage: {usage}",
        usage = Verb::Incr.usage()
    )]
    Number {
        /// The invalid argument.
        word: String,
    },
    /// A closing quote is missing.
    #[error("a quoted string is not closed; end it with {quote}")]
    Unclosed {
        /// The missing quote character.
        quote: char,
    },
    /// A quoted word continues after its closing quote.
    #[error(
        "{found:?} follows a closing quote; put a space before it, or quote the whole argument"
    )]
    AfterQuote {
        /// The character after the quote.
        found: char,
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
        let mut words = Words::new(line);
        let word = words.next().ok_or(ParseError::Empty)??;
        let verb = Verb::named(&word).ok_or(ParseError::Unknown { word })?;
        let Arguments { words: arguments, given, ends_with_document } =
            Arguments::read(verb, words)?;

        let wrong = ParseError::Arguments { verb, given };
        let name = |what, name: String| match name.is_empty() {
            true => Err(ParseError::EmptyName { verb, what }),
            false => Ok(name),
        };

        Ok(match verb {
            Verb::Set => {
                check_no_option(&arguments)?;
                let [key, value] = arguments.try_into().map_err(|_| wrong)?;
                Self::Set { key: name("key", key)?, value }
            }
            Verb::Get => Self::Get { key: name("key", one(arguments, wrong)?)? },
            Verb::Del => Self::Del { key: name("key", one(arguments, wrong)?)? },
            Verb::Incr if arguments.len() == 1 => {
                Self::Incr { key: name("key", one(arguments, wrong)?)?, by: 1 }
            }
            Verb::Incr => {
                let [key, word] = arguments.try_into().map_err(|_| wrong)?;
                Self::Incr { key: name("key", key)?, by: number(word)? }
            }
            Verb::Create => Self::Create { topic: name("topic", one(arguments, wrong)?)? },
            Verb::Append => {
                let [topic, text] = arguments.try_into().map_err(|_| wrong)?;
                let message =
                    if ends_with_document { text.into() } else { json::message_of_text(&text) };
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

/// Rejects an option after the value of `SET`. The usual advice, to quote the surplus words, would
/// store the option as a part of the value.
fn check_no_option(arguments: &[String]) -> Result<(), ParseError> {
    let Some(surplus) = arguments.get(ARGUMENTS_MAX) else { return Ok(()) };

    let known = SET_OPTIONS.into_iter().find(|(option, _)| option.eq_ignore_ascii_case(surplus));
    known.map_or(Ok(()), |(option, advice)| Err(ParseError::SetOption { option, advice }))
}

fn one(arguments: Vec<String>, wrong: ParseError) -> Result<String, ParseError> {
    let [word] = arguments.try_into().map_err(|_| wrong)?;
    Ok(word)
}

fn number(word: String) -> Result<i64, ParseError> {
    let parsed = word.parse().ok();
    parsed.ok_or(ParseError::Number { word })
}

/// The arguments of a command.
struct Arguments {
    /// The first arguments. They include a surplus one, if there is any.
    words: Vec<String>,
    /// The number of all arguments.
    given: usize,
    /// True if the last argument is a JSON object or array without quotes around it.
    ends_with_document: bool,
}

impl Arguments {
    fn read(verb: Verb, mut line: Words<'_>) -> Result<Self, ParseError> {
        let mut words = Vec::from_iter(line.next().transpose()?);

        let rest = line.rest();
        let takes_value = matches!(verb, Verb::Set | Verb::Append);
        if takes_value && let Some(value) = json::text_of_argument(rest) {
            words.push(value);
            let ends_with_document = rest.starts_with(['{', '[']);
            return Ok(Self { given: words.len(), words, ends_with_document });
        }

        // Short words need many times their size, so surplus ones are only counted.
        for word in line.by_ref().take(ARGUMENTS_MAX) {
            words.push(word?);
        }
        let given = line.try_fold(words.len(), |count, word| word.map(|_| count + 1))?;

        Ok(Self { words, given, ends_with_document: false })
    }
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
        let append = Command::Append { topic: "jobs".into(), message: "\"first one\"".into() };
        assert_eq!("APPEND jobs 'first one'".parse(), Ok(append));
        assert_eq!("put x 1".parse(), set("x", "1"));
        assert_eq!("help".parse(), Ok(Command::Help { about: None }));
        assert_eq!("HELP set".parse(), Ok(Command::Help { about: Some(Verb::Set) }));
    }

    #[test]
    fn an_increment_adds_one_unless_it_has_a_number() {
        for (line, by) in [
            ("INCR n", 1),
            ("incr n 5", 5),
            ("increment n -5", -5),
            ("INCR n -9223372036854775808", i64::MIN),
        ] {
            assert_eq!(line.parse(), Ok(Command::Incr { key: "n".into(), by }), "{line}");
        }
    }

    #[test]
    fn quotes_keep_spaces_and_each_other() {
        assert_eq!("SET greeting 'hello world'".parse(), set("greeting", "hello world"));
        assert_eq!(r#"SET o '{"a": "b\n"}'"#.parse(), set("o", r#"{"a": "b\n"}"#));
        assert_eq!(r#"SET o "it's \"so\"\\\n\t\r""#.parse(), set("o", "it's \"so\"\\\n\t\r"));
        assert_eq!("SET e ''".parse(), set("e", ""));
        assert_eq!("SET ключ 'значение'".parse(), set("ключ", "значение"));
    }

    #[test]
    fn text_without_a_leading_quote_is_stored_as_it_was_typed() {
        for value in [
            "O'Brien",
            r#"5"x3""#,
            r"\x",
            r#"{"a":"b"}"#,
            r#"{"y": 7,  "it's": [1, "a b"]}"#,
            "[1, 2]",
            "1.10",
            "山田\u{3000}太郎\u{a0}",
        ] {
            assert_eq!(format!("SET k'  {value} \r").parse(), set("k'", value));
        }
    }

    #[test]
    fn a_json_string_is_stored_without_its_quotes() {
        assert_eq!(r#"SET k "two words""#.parse(), set("k", "two words"));
        assert_eq!(r#"SET k "caf\u00e9""#.parse(), set("k", "café"));
    }

    #[test]
    fn only_an_unquoted_object_or_array_is_sent_as_json() {
        for (typed, message) in [
            (r#"{"y": 7}"#, r#"{"y": 7}"#),
            ("[1, 2]", "[1, 2]"),
            ("'[1, 2]'", r#""[1, 2]""#),
            ("[1,", r#""[1,""#),
            ("7", r#""7""#),
        ] {
            let expected = Command::Append { topic: "t".into(), message: message.into() };
            assert_eq!(format!("APPEND t {typed}").parse(), Ok(expected));
        }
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
            ("SET x {\"y\": 7} z", "got 4"),
            ("SET c 1234 EX 8", "SET has no option EX; for a key that expires, use"),
            ("set c 1234 nx", "SET has no option NX; to set only a missing key"),
            ("CREATE TOPIC jobs", "as in: CREATE jobs"),
            ("GET [1, 2]", "got 2"),
            ("SET x 'a'b", "'b' follows a closing quote"),
            ("SET x \"a\"\"b\"", "follows a closing quote"),
            ("GET", "takes 1 argument, got 0. Usage: GET KEY"),
            ("INCR", "INCR takes 1 or 2 arguments, got 0. Usage: INCR KEY [BY]"),
            ("INCR n 1 2", "got 3. Usage: INCR KEY [BY]"),
            ("INCR ''", "the key is empty. Usage: INCR KEY [BY]"),
            ("INCR n 1.5", "\"1.5\" is not a 64-bit integer, such as 5 or -1. Usage: INCR"),
            ("INCR n 9223372036854775808", "is not a 64-bit integer"),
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

    #[test]
    fn each_example_is_a_valid_line_of_its_command() {
        for verb in Verb::ALL {
            assert!(verb.example().starts_with(verb.name()), "{verb}");
            assert!(verb.example().parse::<Command>().is_ok(), "{verb}");
        }
    }

    proptest! {
        #[test]
        fn quoted_arguments_round_trip(key in "[^']+", value in "[^']*") {
            prop_assert_eq!(format!("set '{key}' '{value}'").parse(), set(&key, &value));
        }

        #[test]
        fn unquoted_text_is_exact_or_refused(value in r#"[a{\[]([a'"\\{}:, ]*[a'"}\]])?"#) {
            let parsed = format!("SET k {value}").parse();
            prop_assert!(parsed.is_err() || parsed == set("k", &value), "{parsed:?}");
        }

        #[test]
        fn any_text_is_a_command_or_an_error(line: String) {
            drop(line.parse::<Command>());
        }
    }
}
