//! etcdctl's syntax for the conditions and the operations of a transaction.

use clap::{Args, Parser};
use quorate_client::{
    Condition, DeleteOptions, Operand, Operation, PutOptions, RangeOptions, Relation, Txn,
};
use quorate_command::{Token, quoted, words};

use crate::cli::argument;
use crate::cli::failure::Failure;
use crate::cli::kv::delete::{EVERYTHING_NEEDS_FLAG, RANGE_NEEDS_FLAG};

/// Parses the three lists of a transaction: the conditions, and the operations of both branches.
pub(super) fn parse(input: &str, is_etcdctl: bool) -> Result<Txn, Failure> {
    let mut txn = Txn::new();
    // Each empty line ends a list, so their count selects the list to which a line belongs.
    let mut ended_lists = 0_usize;
    for (index, line) in input.lines().enumerate() {
        if line.trim().is_empty() {
            ended_lists += 1;
            continue;
        }

        let invalid = |cause: String| Failure::new(format!("line {}: {cause}", index + 1));
        txn = match ended_lists {
            0 => txn.when([condition(line).map_err(invalid)?]),
            1 => txn.and_then([operation(line, is_etcdctl).map_err(invalid)?]),
            2 => txn.or_else([operation(line, is_etcdctl).map_err(invalid)?]),
            3.. => {
                let cause = "a transaction has only three lists; remove an empty line";
                return Err(invalid(cause.to_owned()));
            }
        };
    }

    Ok(txn)
}

/// Parses a condition of the form `FIELD(KEY) RELATION VALUE`.
pub(super) fn condition(text: &str) -> Result<Condition, String> {
    let malformed = "the condition is malformed; use a form such as mod(KEY) > 0, with spaces \
                     around the comparison, and quote a key or a value that contains spaces";

    let (field, rest) = text.trim_ascii_start().split_once('(').ok_or(malformed)?;
    let token = condition_key(rest)?.ok_or(malformed)?;

    let words = words(token.rest).map_err(|error| error.to_string())?;
    let [relation, value] = words.as_slice() else { return Err(malformed.to_owned()) };

    let relation = parse_relation(relation)?;
    let operand = parse_operand(field, value)?;
    Ok(Condition::new(token.text, relation, operand))
}

/// Reads the key of a condition and its closing parenthesis. Returns `None` if that is missing.
fn condition_key(text: &str) -> Result<Option<Token<'_>>, String> {
    if let Some(token) = quoted(text).map_err(|error| error.to_string())? {
        return Ok(token.rest.strip_prefix(')').map(|rest| Token { text: token.text, rest }));
    }

    // The key may contain parentheses, so only the last one of its word ends it.
    let word = text.split_ascii_whitespace().next().filter(|word| text.starts_with(word));
    let key = word.and_then(|word| word.strip_suffix(')'));
    Ok(key.map(|key| Token { text: key.to_owned(), rest: &text[key.len() + 1..] }))
}

fn parse_relation(text: &str) -> Result<Relation, String> {
    match text {
        "=" => Ok(Relation::Equal),
        "!=" => Ok(Relation::NotEqual),
        "<" => Ok(Relation::Less),
        ">" => Ok(Relation::Greater),
        other => Err(format!("'{other}' is not a comparison; use =, !=, < or >")),
    }
}

/// Parses the value with which a condition compares a field. The short names are etcdctl's.
fn parse_operand(field: &str, value: &str) -> Result<Operand, String> {
    let number = || value.parse().map_err(|_| format!("{field} needs an integer, not '{value}'"));

    match field {
        "value" | "val" => Ok(Operand::Value(value.to_owned().into())),
        "version" | "ver" => Ok(Operand::Version(number()?)),
        "create" | "c" => Ok(Operand::CreateRevision(number()?)),
        "mod" | "m" => Ok(Operand::ModRevision(number()?)),
        "lease" => Ok(Operand::Lease(argument::parse_lease_id(value)?)),
        other => Err(format!("'{other}' is unknown; use value, version, create, mod or lease")),
    }
}

/// The syntax of an operation.
#[derive(Parser)]
#[command(no_binary_name = true)]
enum Syntax {
    #[command(allow_negative_numbers = true)]
    Put {
        key: String,
        value: String,
        #[arg(long, default_value = "0", value_parser = argument::parse_lease_id)]
        lease: i64,
    },
    Get(Keys),
    Del {
        #[command(flatten)]
        keys: Keys,
        #[arg(long)]
        range: bool,
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Args)]
#[command(allow_negative_numbers = true)]
struct Keys {
    key: String,
    end: Option<String>,
    #[arg(long, conflicts_with = "end")]
    prefix: bool,
}

/// Parses a `put`, a `get` or a `del` with its arguments.
pub(super) fn operation(text: &str, is_etcdctl: bool) -> Result<Operation, String> {
    let malformed = "the operation is malformed; use put KEY VALUE [--lease ID], \
                     get KEY [END | --prefix] or del KEY [END --range | --prefix], and quote \
                     arguments that contain spaces";

    let words = words(text).map_err(|error| error.to_string())?;
    let syntax = Syntax::try_parse_from(words).map_err(|_| malformed)?;

    // An empty end selects a single key.
    match syntax {
        Syntax::Put { key, value, lease } => {
            Ok(Operation::put(key, value, PutOptions::new().lease(lease)))
        }
        Syntax::Get(Keys { key, end, prefix }) => {
            let options = RangeOptions::new().until(end.unwrap_or_default());
            Ok(Operation::get(key, if prefix { options.prefix() } else { options }))
        }
        Syntax::Del { keys: Keys { key, end, prefix }, range, yes } => {
            if end.is_some() && !range && !is_etcdctl {
                return Err(RANGE_NEEDS_FLAG.to_owned());
            }
            if prefix && key.is_empty() && !yes && !is_etcdctl {
                return Err(EVERYTHING_NEEDS_FLAG.to_owned());
            }

            let options = DeleteOptions::new().until(end.unwrap_or_default());
            Ok(Operation::delete(key, if prefix { options.prefix() } else { options }))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcdctl_input_is_accepted() {
        let input =
            "mod(\"a (b)\") > \"7\"\nval(k) = ''\n\nput k -5 --lease ff\n\ndel k --prefix\n\n";
        let expected = Txn::new()
            .when([Condition::new("a (b)", Relation::Greater, Operand::ModRevision(7))])
            .when([Condition::value_is("k", "")])
            .and_then([Operation::put("k", "-5", PutOptions::new().lease(255))])
            .or_else([Operation::delete("k", DeleteOptions::new().prefix())]);

        assert_eq!(parse(input, false).unwrap(), expected);
    }

    #[test]
    fn a_quote_inside_a_word_is_text() {
        let expected = Condition::value_is("it's(a)", r#"{"a":"b"}"#);
        assert_eq!(condition(r#" value(it's(a)) = {"a":"b"}"#), Ok(expected));

        let expected = Operation::put("it's", r#"{"a":"b"}"#, PutOptions::new());
        assert_eq!(operation(r#"put it's {"a":"b"}"#, false), Ok(expected));
    }

    #[test]
    fn an_error_names_its_line() {
        for (input, cause) in [
            ("put a 1", "line 1: the condition is malformed"),
            ("mod(a) >= 1", "line 1: '>=' is not a comparison"),
            ("mod(a) > x", "line 1: mod needs an integer"),
            ("size(a) > 1", "line 1: 'size' is unknown"),
            ("mod('a'b) > 1", "line 1: the condition is malformed"),
            ("mod(a b) > 1", "line 1: the condition is malformed"),
            ("val(a) = 'b'c", "line 1: 'c' follows a closing quote"),
            ("\nput a b c", "line 2: the operation is malformed"),
            ("\ndel a b", "line 2: two keys select all keys between them"),
            ("\ndel '' --prefix", "line 2: the key is empty"),
            ("\nput a", "line 2: the operation is malformed"),
            ("\n\n\nget a", "line 4: a transaction has only three lists"),
        ] {
            let text = parse(input, false).unwrap_err().to_string();
            assert!(text.starts_with(cause), "{text}");
        }
    }
}
