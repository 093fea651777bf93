//! `txn`: runs a transaction that is written in etcdctl's syntax.

use clap::{Args, Parser};
use quorate_client::message::TxnResponse;
use quorate_client::message::response_op::Response;
use quorate_client::{
    Condition, DeleteOptions, Operand, Operation, PutOptions, QueueTxn, QueueTxnResponse,
    RangeOptions, Relation,
};
use quorate_command::words;
use serde::Serialize;

use super::get::Found;
use super::put;
use crate::cli::Session;
use crate::cli::coordination::lease;
use crate::cli::failure::Failure;
use crate::cli::output::json::Object;
use crate::cli::output::{Report, Style, text};
use crate::cli::queue::txn_error::Reporter;

const EXAMPLES: &str = "\
Examples:
  quorate txn --if 'value(colour) = blue' --then 'put colour red' --else 'get colour'
  quorate txn --check --if 'create(owner) = 0' --then 'put owner me' && echo created
  printf 'mod(\"a\") > \"0\"\\n\\ndel a\\n\\nput a 1\\n' | quorate txn
  quorate txn --then 'put result 42' --ack jobs 7 --send mails 'it is done'

Conditions: value(KEY), version(KEY), create(KEY), mod(KEY) or lease(KEY), then =, !=, < or >,
then a value. Quote keys and values that contain spaces.
Operations: put KEY VALUE [--lease ID], get KEY [END | --prefix], del KEY [END | --prefix].

Without --if, --then, --else, --ack and --send, the three lists are read from standard input, as
with etcdctl. Each item is a line, and an empty line ends a list.

--ack and --send take effect only if all conditions hold. If a delivery is no longer valid, nothing
changes, and the exit status is 1. Under `take --exec`, an error of the last transaction with the
job's --ack fails that job, even if its program exits with 0.

The output is SUCCESS or FAILURE, followed by the results. Without --check, both exit with 0.";

/// The exit code of `--check` for a false condition.
const CONDITION_FALSE: u8 = 3;

/// Run several operations atomically, depending on conditions
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Txn {
    /// A condition; may be repeated
    #[arg(long = "if", value_name = "CONDITION", value_parser = condition)]
    conditions: Vec<Condition>,

    /// An operation that runs if all conditions hold; may be repeated
    #[arg(long = "then", value_name = "OPERATION", value_parser = operation)]
    success: Vec<Operation>,

    /// An operation that runs otherwise; may be repeated
    #[arg(long = "else", value_name = "OPERATION", value_parser = operation)]
    failure: Vec<Operation>,

    /// Also acknowledge a delivery of `take`; may be repeated
    #[arg(long, num_args = 2, value_names = ["TOPIC", "DELIVERY"])]
    ack: Vec<String>,

    /// Also send a message to a topic; may be repeated
    #[arg(long, num_args = 2, value_names = ["TOPIC", "MESSAGE"], allow_negative_numbers = true)]
    send: Vec<String>,

    /// Exit with status 3 if a condition does not hold
    #[arg(long)]
    check: bool,
}

impl Txn {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let txn = quorate_client::Txn::new()
            .when(self.conditions)
            .and_then(self.success)
            .or_else(self.failure);

        let has_succeeded = if self.ack.is_empty() && self.send.is_empty() {
            let response = session.client.txn(or_from_input(txn)?).await?;
            session.print(&response)?;
            response.succeeded
        } else {
            let txn = with_topics(txn, &self.ack, &self.send)?;
            let reporter = Reporter::begin(self.ack.as_chunks().0);
            let result = session.client.transact(txn).await;
            if let Some(reporter) = reporter {
                reporter.finish(result.as_ref().err());
            }

            let response = result?;
            session.print(&response)?;
            response.txn.succeeded
        };

        if self.check && !has_succeeded {
            return Err(Failure::silent(CONDITION_FALSE));
        }
        Ok(())
    }
}

/// Returns the transaction of the flags. Without flags, it reads standard input, as etcdctl does.
fn or_from_input(txn: quorate_client::Txn) -> Result<quorate_client::Txn, Failure> {
    let empty = quorate_client::Txn::new();
    if txn != empty {
        return Ok(txn);
    }

    let txn = parse(&put::stdin("the transaction")?)?;
    if txn == empty {
        return Err(Failure::new("the transaction is empty; see 'quorate txn --help'"));
    }
    Ok(txn)
}

/// Adds the values of `--ack` and `--send`, which are pairs that begin with a topic.
fn with_topics(
    txn: quorate_client::Txn,
    acks: &[String],
    sends: &[String],
) -> Result<QueueTxn, Failure> {
    let mut txn = QueueTxn::new(txn);

    for [topic, delivery] in acks.as_chunks::<2>().0 {
        let number = delivery.parse::<u64>().map_err(|_| {
            Failure::usage(format!("'{delivery}' is not a number; use --ack TOPIC DELIVERY"))
        })?;
        txn = txn.ack(topic, [number]);
    }
    for [topic, message] in sends.as_chunks::<2>().0 {
        txn = txn.append(topic, [message.clone()]);
    }

    Ok(txn)
}

/// Parses the three lists of a transaction: the conditions, and the operations of both branches.
fn parse(input: &[u8]) -> Result<quorate_client::Txn, Failure> {
    let input = str::from_utf8(input)
        .map_err(|error| Failure::new(format!("the transaction must be UTF-8: {error}")))?;

    let mut txn = quorate_client::Txn::new();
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
            1 => txn.and_then([operation(line).map_err(invalid)?]),
            2 => txn.or_else([operation(line).map_err(invalid)?]),
            3.. => {
                let cause = "a transaction has only three lists; remove an empty line";
                return Err(invalid(cause.to_owned()));
            }
        };
    }

    Ok(txn)
}

/// Parses a condition of the form `FIELD(KEY) RELATION VALUE`.
fn condition(text: &str) -> Result<Condition, String> {
    let malformed = "the condition is malformed; use a form such as mod(KEY) > 0, with spaces";

    let words = words(text).map_err(|error| error.to_string())?;
    let [subject, relation, value] = words.as_slice() else { return Err(malformed.to_owned()) };

    // The key may contain parentheses, so only the outermost ones delimit it.
    let subject = subject.strip_suffix(')').ok_or(malformed)?;
    let (field, key) = subject.split_once('(').ok_or(malformed)?;

    let relation = parse_relation(relation)?;
    let operand = parse_operand(field, value)?;
    Ok(Condition::new(key.to_owned(), relation, operand))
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
        "lease" => Ok(Operand::Lease(lease::parse_id(value)?)),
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
        #[arg(long, default_value = "0", value_parser = lease::parse_id)]
        lease: i64,
    },
    Get(Keys),
    Del(Keys),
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
fn operation(text: &str) -> Result<Operation, String> {
    let malformed = "the operation is malformed; use put KEY VALUE [--lease ID], \
                     get KEY [END | --prefix] or del KEY [END | --prefix]";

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
        Syntax::Del(Keys { key, end, prefix }) => {
            let options = DeleteOptions::new().until(end.unwrap_or_default());
            Ok(Operation::delete(key, if prefix { options.prefix() } else { options }))
        }
    }
}

/// Returns the results of the operations that have run.
fn results(response: &TxnResponse) -> impl Iterator<Item = Response> {
    response.responses.iter().filter_map(|operation| operation.response.clone())
}

impl Report for TxnResponse {
    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        text(out, if self.succeeded { "SUCCESS" } else { "FAILURE" });

        for result in results(self) {
            out.push(b'\n');
            match result {
                Response::ResponsePut(put) => put.simple(style, out),
                Response::ResponseRange(range) => Found::pairs(range).simple(style, out),
                Response::ResponseDeleteRange(delete) => delete.simple(style, out),
                Response::ResponseTxn(txn) => txn.simple(style, out),
            }
        }
    }

    fn json(&self, style: Style) -> impl Serialize {
        txn_json(self, style)
    }
}

impl Report for QueueTxnResponse {
    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        self.txn.simple(style, out);

        for id in &self.first_ids {
            out.push(b'\n');
            text(out, id);
        }
    }

    fn json(&self, style: Style) -> impl Serialize {
        txn_json(&self.txn, style).field("ids", &self.first_ids)
    }
}

fn txn_json(txn: &TxnResponse, style: Style) -> Object {
    let responses: Vec<_> = results(txn).map(|result| operation_json(result, style)).collect();

    Object::response(txn.header, style)
        .field("succeeded", txn.succeeded)
        .field("responses", responses)
}

/// Returns etcd's `ResponseOp`, with the extra wrapper that Go generates for a `oneof`.
fn operation_json(result: Response, style: Style) -> Object {
    let empty = Object::new();
    let variant = match result {
        Response::ResponsePut(put) => empty.field("response_put", put.json(style)),
        Response::ResponseRange(range) => {
            empty.field("response_range", Found::pairs(range).json(style))
        }
        Response::ResponseDeleteRange(delete) => {
            empty.field("response_delete_range", delete.json(style))
        }
        Response::ResponseTxn(txn) => empty.field("response_txn", txn.json(style)),
    };

    Object::new().field("Response", variant)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcdctl_input_is_accepted() {
        let input =
            b"mod(\"a (b)\") > \"7\"\nval(k) = ''\n\nput k -5 --lease ff\n\ndel k --prefix\n\n";
        let expected = quorate_client::Txn::new()
            .when([Condition::new("a (b)", Relation::Greater, Operand::ModRevision(7))])
            .when([Condition::value_is("k", "")])
            .and_then([Operation::put("k", "-5", PutOptions::new().lease(255))])
            .or_else([Operation::delete("k", DeleteOptions::new().prefix())]);

        assert_eq!(parse(input).unwrap(), expected);
    }

    #[test]
    fn an_error_names_its_line() {
        for (input, cause) in [
            ("put a 1", "line 1: the condition is malformed"),
            ("mod(a) >= 1", "line 1: '>=' is not a comparison"),
            ("mod(a) > x", "line 1: mod needs an integer"),
            ("size(a) > 1", "line 1: 'size' is unknown"),
            ("\nput a", "line 2: the operation is malformed"),
            ("\n\n\nget a", "line 4: a transaction has only three lists"),
        ] {
            let text = parse(input.as_bytes()).unwrap_err().to_string();
            assert!(text.starts_with(cause), "{text}");
        }
    }
}
