//! `put`: sets a key, or with `--json` several keys atomically.

use std::ffi::OsString;
use std::io::{self, IsTerminal, Read, Write};

use bytes::Bytes;
use clap::Args;
use quorate_client::message::{PutResponse, TxnResponse, response_op};
use quorate_client::{Operation, PutOptions, Txn};
use quorate_command::json::{self, JsonError};
use serde::Serialize;

use crate::cli::failure::Failure;
use crate::cli::options::ClientOptions;
use crate::cli::output::json::{Header, Pair};
use crate::cli::output::{Report, Style, Table, line, pair, pairs_table};
use crate::cli::{Session, kv};

const EXAMPLES: &str = "\
Examples:
  quorate put colour blue
  quorate put colour < file           store the exact contents of the file
  quorate put delta -- -x             use -- before an argument that begins with a dash
  quorate put --json '{\"y\": 7, \"name\": \"Ada\"}'
                                      set both keys atomically

With --json, strings are stored without their quotes: name becomes Ada. All other values are
stored as their JSON text: y becomes 7. `--json -` reads the object from standard input.";

/// Set a key, or several keys atomically
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
#[command(override_usage = "quorate put [OPTIONS] <KEY> [VALUE]
       quorate put [OPTIONS] --json <OBJECT>")]
pub(crate) struct Put {
    /// The key
    #[arg(required_unless_present = "json", allow_negative_numbers = true)]
    key: Option<OsString>,

    /// The value; read from standard input if omitted
    #[arg(allow_negative_numbers = true)]
    value: Option<OsString>,

    /// Set all pairs of a JSON object atomically
    #[arg(long, value_name = "OBJECT", conflicts_with_all = ["key", "value", "prev_kv"])]
    json: Option<String>,

    /// Print the previous key-value pair
    #[arg(long)]
    prev_kv: bool,

    #[command(flatten)]
    pub(in crate::cli) options: ClientOptions,
}

impl Put {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        if let Some(json) = self.json {
            return put_all(session, json).await;
        }
        let key = kv::bytes(self.key.unwrap_or_default());
        if key.is_empty() {
            return Err(Failure::new("the key is empty; use a key of at least one byte"));
        }
        let value = match self.value {
            Some(value) => kv::bytes(value),
            None => value_from_stdin()?,
        };
        let options = match self.prev_kv {
            true => PutOptions::new().prev_kv(),
            false => PutOptions::new(),
        };
        let response = session.client.put(key, value, options).await?;
        session.print(&Done { response })
    }
}

/// Reads a non-empty value from standard input.
fn value_from_stdin() -> Result<Bytes, Failure> {
    let value = stdin("the value")?;
    if value.is_empty() {
        let cause = "no value was specified, and standard input is empty";
        let hint = "to store an empty value, run: quorate put KEY ''";
        return Err(Failure::new(format!("{cause}; {hint}")));
    }
    Ok(value.into())
}

/// Reads all of standard input, including a trailing newline.
pub(in crate::cli) fn stdin(what: &str) -> Result<Vec<u8>, Failure> {
    if io::stdin().is_terminal() {
        // The prompt is optional, so a write error is ignored.
        drop(writeln!(io::stderr().lock(), "Type {what}, then press Ctrl-D."));
    }
    let mut bytes = Vec::new();
    io::stdin().lock().read_to_end(&mut bytes).map_err(|error| {
        Failure::new(format!("cannot read {what} from standard input: {error}"))
    })?;
    Ok(bytes)
}

/// Sets all pairs of a JSON object in one transaction.
async fn put_all(session: &Session, json: String) -> Result<(), Failure> {
    let object = if json == "-" { stdin("the object")? } else { json.into_bytes() };
    let pairs = parse(&object)?;
    let puts = pairs.into_iter().map(|(k, v)| Operation::put(k, v, PutOptions::new()));
    let response = session.client.txn(Txn::new().and_then(puts)).await?;
    session.print(&AllDone { response })
}

/// Parses a JSON object into the key-value pairs to store, in order.
fn parse(json: &[u8]) -> Result<Vec<(String, String)>, Failure> {
    let fail = |cause: JsonError| {
        let hint = "use an object, such as '{\"y\": 7, \"name\": \"Ada\"}'";
        Failure::new(format!("--json: {cause}; {hint}"))
    };
    let pairs = json::pairs(json).map_err(fail)?;
    pairs.into_iter().map(|(key, raw)| Ok((key, json::stored(&raw).map_err(fail)?))).collect()
}

/// The result of `put`.
struct Done {
    response: PutResponse,
}

/// etcd's `PutResponse`.
#[derive(Serialize)]
pub(super) struct DoneJson {
    #[serde(skip_serializing_if = "Option::is_none")]
    header: Option<Header>,
    #[serde(skip_serializing_if = "Option::is_none")]
    prev_kv: Option<Pair>,
}

impl DoneJson {
    fn of(response: &PutResponse, style: Style) -> Self {
        Self {
            header: Header::of(response.header.as_ref(), style),
            prev_kv: response.prev_kv.as_ref().map(Pair::of),
        }
    }
}

impl Report for Done {
    type Json = DoneJson;

    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        line(out, b"OK", Style::Plain);
        if let Some(kv) = &self.response.prev_kv {
            pair(out, kv, style);
        }
    }

    fn json(&self, style: Style) -> DoneJson {
        DoneJson::of(&self.response, style)
    }

    fn table(&self, style: Style) -> Option<Table> {
        self.response.prev_kv.as_ref().map(|kv| pairs_table(std::slice::from_ref(kv), style))
    }
}

/// The result of `put --json`.
struct AllDone {
    response: TxnResponse,
}

/// etcd's `TxnResponse`.
#[derive(Serialize)]
pub(super) struct AllDoneJson {
    #[serde(skip_serializing_if = "Option::is_none")]
    header: Option<Header>,
    succeeded: bool,
    responses: Vec<OperationJson>,
}

/// etcd's `ResponseOp`, with the extra wrapper that Go generates for a `oneof`.
#[derive(Serialize)]
struct OperationJson {
    #[serde(rename = "Response")]
    response: OperationKindJson,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum OperationKindJson {
    ResponsePut(DoneJson),
}

impl Report for AllDone {
    type Json = AllDoneJson;

    fn simple(&self, _: Style, out: &mut Vec<u8>) {
        line(out, b"OK", Style::Plain);
    }

    fn json(&self, style: Style) -> AllDoneJson {
        let put = |op: &response_op::Response| match op {
            response_op::Response::ResponsePut(response) => Some(OperationJson {
                response: OperationKindJson::ResponsePut(DoneJson::of(response, style)),
            }),
            response_op::Response::ResponseRange(_)
            | response_op::Response::ResponseDeleteRange(_)
            | response_op::Response::ResponseTxn(_) => None,
        };
        let responses = self.response.responses.iter();
        AllDoneJson {
            header: Header::of(self.response.header.as_ref(), style),
            succeeded: self.response.succeeded,
            responses: responses.filter_map(|op| op.response.as_ref().and_then(put)).collect(),
        }
    }

    fn table(&self, _: Style) -> Option<Table> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_json_is_rejected_with_an_example() {
        let pairs = parse(br#"{"n": 7, "s": "a\nb"}"#).unwrap();
        assert_eq!(pairs, [("n".to_owned(), "7".to_owned()), ("s".to_owned(), "a\nb".to_owned())]);
        let cause = |json: &str| parse(json.as_bytes()).unwrap_err().to_string();
        assert!(cause("{}").contains("has no pairs; use an object, such as"));
        assert!(cause(r#"{"a": "\ud800"}"#).contains("--json: "));
    }
}
