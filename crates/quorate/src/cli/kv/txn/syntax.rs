//! etcdctl's syntax for the conditions and the operations of a transaction.

use clap::{Args, Parser};
use quorate_client::{
    Condition, DeleteOptions, IncrementOptions, Operand, Operation, PutOptions, RangeOptions,
    Relation, Txn,
};
use quorate_command::{Token, quoted, words};

use crate::cli::argument;
use crate::cli::failure::Failure;
use crate::cli::kv::delete::{EVERYTHING_NEEDS_FLAG, RANGE_NEEDS_FLAG};

/// The settings on which the meaning of the text depends.
#[derive(Clone, Copy)]
pub(super) struct Dialect {
    /// True under the name `etcdctl`, where all values are compared as bytes.
    pub(super) is_etcdctl: bool,
    /// True if the cluster can compare counters.
    pub(super) has_counters: bool,
    /// The time to live of the puts that name no expiry of their own.
    pub(super) ttl: Option<i64>,
}

impl Dialect {
    /// Returns the options of a put that has named a `lease`, or 0.
    pub(super) fn put_options(self, lease: i64) -> PutOptions {
        match self.ttl {
            Some(ttl) if lease == 0 => PutOptions::new().ttl(ttl),
            Some(_) | None => PutOptions::new().lease(lease),
        }
    }
}

/// Parses the three lists of a transaction: the conditions, and the operations of both branches.
pub(super) fn parse(input: &str, dialect: Dialect) -> Result<Txn, Failure> {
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
            0 => txn.when([condition(line, dialect).map_err(invalid)?]),
            1 => txn.and_then([operation(line, dialect).map_err(invalid)?]),
            2 => txn.or_else([operation(line, dialect).map_err(invalid)?]),
            3.. => {
                let cause = "a transaction has only three lists; remove an empty line";
                return Err(invalid(cause.to_owned()));
            }
        };
    }

    Ok(txn)
}

/// Parses a condition of the form `FIELD(KEY) RELATION VALUE`.
pub(super) fn condition(text: &str, dialect: Dialect) -> Result<Condition, String> {
    let malformed = "the condition is malformed; use a form such as mod(KEY) > 0, with spaces \
                     around the comparison, and quote a key or a value that contains spaces";

    let (field, rest) = text.trim_ascii_start().split_once('(').ok_or(malformed)?;
    let token = condition_key(rest)?.ok_or(malformed)?;

    let words = words(token.rest).map_err(|error| error.to_string())?;
    let [relation, value] = words.as_slice() else { return Err(malformed.to_owned()) };

    // A quoted number ends with its quote, and not with its digits.
    let is_unquoted = token.rest.trim_ascii_end().ends_with(value.as_str());
    let has_number = matches!(field, "value" | "val") && is_unquoted && is_number(value);
    if has_number && let Some(compare) = counter_comparison(relation, value, dialect) {
        let number = value.parse().map_err(|_| {
            format!("'{value}' is not a signed 64-bit integer; to compare it as text, quote it")
        })?;
        return Ok(compare(token.text, number));
    }

    let relation = parse_relation(relation)?;
    let operand = parse_operand(field, value)?;
    Ok(Condition::new(token.text, relation, operand))
}

/// Returns whether a word is written as a number, even if no counter can hold it.
fn is_number(word: &str) -> bool {
    word.parse::<f64>().is_ok() && word.contains(|character: char| character.is_ascii_digit())
}

/// Returns the constructor of a condition with a number, unless that compares bytes.
fn counter_comparison(
    relation: &str,
    number: &str,
    dialect: Dialect,
) -> Option<fn(String, i64) -> Condition> {
    if dialect.is_etcdctl {
        return None;
    }

    match relation {
        // The bytes of an integer have the right order relative to "0", so these two keep working
        // until an upgrade is finalized.
        "<" | ">" if number == "0" && !dialect.has_counters => None,
        "<" => Some(Condition::less_than),
        ">" => Some(Condition::greater_than),
        "<=" => Some(Condition::at_most),
        ">=" => Some(Condition::at_least),
        _ => None,
    }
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
        "<=" | ">=" => Err(format!(
            "'{text}' compares only a counter with a number without quotes, as in value(stock) \
             {text} 1, and not under the name etcdctl; use =, !=, < or >"
        )),
        other => Err(format!("'{other}' is not a comparison; use =, !=, <, >, <= or >=")),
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
        #[arg(long, value_parser = argument::parse_ttl, conflicts_with = "lease")]
        ttl: Option<i64>,
    },
    #[command(allow_negative_numbers = true)]
    Increment {
        key: String,
        #[arg(default_value_t = 1)]
        by: i64,
        #[arg(long, value_parser = argument::parse_ttl)]
        ttl: Option<i64>,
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

/// Parses a `put`, an `increment`, a `get` or a `del` with its arguments.
pub(super) fn operation(text: &str, dialect: Dialect) -> Result<Operation, String> {
    let malformed = "the operation is malformed; use put KEY VALUE [--lease ID | --ttl TTL], \
                     increment KEY [BY] [--ttl TTL], get KEY [END | --prefix] or \
                     del KEY [END --range | --prefix], and quote arguments that contain spaces";

    let words = words(text).map_err(|error| error.to_string())?;
    let syntax = Syntax::try_parse_from(words).map_err(|_| malformed)?;

    // An empty end selects a single key.
    match syntax {
        Syntax::Put { key, value, lease, ttl } => {
            let dialect = Dialect { ttl: ttl.or(dialect.ttl), ..dialect };
            Ok(Operation::put(key, value, dialect.put_options(lease)))
        }
        Syntax::Increment { key, by, ttl } => {
            Ok(Operation::increment(key, by, IncrementOptions::new().ttl(ttl.unwrap_or(0))))
        }
        Syntax::Get(Keys { key, end, prefix }) => {
            let options = RangeOptions::new().until(end.unwrap_or_default());
            Ok(Operation::get(key, if prefix { options.prefix() } else { options }))
        }
        Syntax::Del { keys: Keys { key, end, prefix }, range, yes } => {
            if end.is_some() && !range && !dialect.is_etcdctl {
                return Err(RANGE_NEEDS_FLAG.to_owned());
            }
            if prefix && key.is_empty() && !yes && !dialect.is_etcdctl {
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

    const OWN: Dialect = Dialect { is_etcdctl: false, has_counters: true, ttl: None };

    #[test]
    fn etcdctl_input_is_accepted() {
        let input =
            "mod(\"a (b)\") > \"7\"\nval(k) = ''\n\nput k -5 --lease ff\n\ndel k --prefix\n\n";
        let expected = Txn::new()
            .when([Condition::new("a (b)", Relation::Greater, Operand::ModRevision(7))])
            .when([Condition::value_is("k", "")])
            .and_then([Operation::put("k", "-5", PutOptions::new().lease(255))])
            .or_else([Operation::delete("k", DeleteOptions::new().prefix())]);

        assert_eq!(parse(input, OWN).unwrap(), expected);
    }

    #[test]
    fn a_quote_inside_a_word_is_text() {
        let expected = Condition::value_is("it's(a)", r#"{"a":"b"}"#);
        assert_eq!(condition(r#" value(it's(a)) = {"a":"b"}"#, OWN), Ok(expected));

        let expected = Operation::put("it's", r#"{"a":"b"}"#, PutOptions::new());
        assert_eq!(operation(r#"put it's {"a":"b"}"#, OWN), Ok(expected));
    }

    #[test]
    fn only_an_order_with_an_unquoted_number_compares_a_counter() {
        let etcdctl = Dialect { is_etcdctl: true, ..OWN };
        let older = Dialect { has_counters: false, ..OWN };
        let bytes = |relation, text: &'static str| {
            Condition::new("a", relation, Operand::Value(text.into()))
        };

        for (text, dialect, expected) in [
            ("value(a) > 30", OWN, Condition::greater_than("a", 30)),
            ("val(a) < -30 ", OWN, Condition::less_than("a", -30)),
            ("value(a) >= 0", OWN, Condition::at_least("a", 0)),
            ("value(a) <= 30", OWN, Condition::at_most("a", 30)),
            ("value(a) > 0", OWN, Condition::greater_than("a", 0)),
            ("value(a) > 30", older, Condition::greater_than("a", 30)),
            ("value(a) > 0", older, bytes(Relation::Greater, "0")),
            ("value(a) > 30", etcdctl, bytes(Relation::Greater, "30")),
            ("value(a) > \"30\"", OWN, bytes(Relation::Greater, "30")),
            ("value(a) < '1.5'", OWN, bytes(Relation::Less, "1.5")),
            ("value(a) < 2027-01-09", OWN, bytes(Relation::Less, "2027-01-09")),
            ("value(a) < inf", OWN, bytes(Relation::Less, "inf")),
            ("value(a) = 30", OWN, bytes(Relation::Equal, "30")),
            ("value(a) != 1.5", OWN, bytes(Relation::NotEqual, "1.5")),
        ] {
            assert_eq!(condition(text, dialect), Ok(expected), "{text}");
        }
    }

    #[test]
    fn the_common_ttl_reaches_only_the_puts_without_an_expiry() {
        let put = |options| Operation::put("a", "1", options);

        for (text, expected) in [
            ("put a 1", put(PutOptions::new().ttl(60))),
            ("put a 1 --ttl 5s", put(PutOptions::new().ttl(5))),
            ("put a 1 --lease ff", put(PutOptions::new().lease(255))),
            ("increment a", Operation::increment("a", 1, IncrementOptions::new())),
            (
                "increment a -2 --ttl 1m",
                Operation::increment("a", -2, IncrementOptions::new().ttl(60)),
            ),
        ] {
            assert_eq!(operation(text, Dialect { ttl: Some(60), ..OWN }), Ok(expected), "{text}");
        }
    }

    #[test]
    fn an_error_names_its_line() {
        for (input, cause) in [
            ("put a 1", "line 1: the condition is malformed"),
            ("mod(a) => 1", "line 1: '=>' is not a comparison"),
            ("mod(a) >= 1", "line 1: '>=' compares only a counter"),
            ("value(a) <= '1'", "line 1: '<=' compares only a counter"),
            ("value(a) < 1.5", "line 1: '1.5' is not a signed 64-bit integer"),
            ("value(a) > 9223372036854775808", "line 1: '9223372036854775808' is not a signed"),
            ("\nincrement a 1.5", "line 2: the operation is malformed"),
            ("\nput a 1 --ttl 5 --lease ff", "line 2: the operation is malformed"),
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
            let text = parse(input, OWN).unwrap_err().to_string();
            assert!(text.starts_with(cause), "{text}");
        }
    }
}
