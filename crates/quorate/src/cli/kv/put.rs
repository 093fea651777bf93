//! `put`: sets a key, or with `--pairs` several keys atomically.

use std::ffi::{OsStr, OsString};
use std::io::{self, IsTerminal};
use std::path::Path;

use bytes::Bytes;
use clap::Args;
use quorate_client::message::{PutResponse, TxnResponse};
use quorate_client::{Operation, PutOptions, Txn};
use quorate_command::json::{self, JsonError};
use serde::Serialize;

use crate::cli::argument;
use crate::cli::failure::Failure;
use crate::cli::input::{self, REQUEST_BYTES_MAX};
use crate::cli::output::json::Object;
use crate::cli::output::{self, Report, Style, Table, pair, pairs_table, text};
use crate::cli::session::Session;

const EXAMPLES: &str = "\
Examples:
  quorate put colour blue
  quorate put colour < file           store the exact contents of the file
  quorate put session abc --ttl 30s   delete the key after 30 seconds
  quorate put session xyz --keep-ttl  change the value, but not the time at which it expires
  quorate put delta -- -x             use -- before an argument that begins with a dash
  quorate put --pairs '{\"y\": 7, \"name\": \"Ada\"}'
                                      set both keys atomically

With --pairs, strings are stored without their quotes: name becomes Ada. All other values are
stored as their JSON text: y becomes 7. A string that contains valid JSON keeps its quotes.
`--pairs -` reads the object from standard input.";

const ASSIGNMENT_ADVICE: &str = "to set KEY=VALUE, run: quorate put KEY VALUE";

/// Set a key, or several keys atomically
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
#[command(override_usage = "quorate put [OPTIONS] <KEY> [VALUE]
       quorate put [OPTIONS] --pairs <OBJECT>")]
pub(crate) struct Put {
    /// The key
    #[arg(required_unless_present = "pairs", allow_negative_numbers = true)]
    key: Option<OsString>,

    /// The value; read from standard input if omitted, or if it is -
    #[arg(allow_negative_numbers = true)]
    value: Option<OsString>,

    /// Set all pairs of a JSON object atomically
    #[arg(long, value_name = "OBJECT", conflicts_with_all = ["key", "value", "prev_kv"])]
    pairs: Option<String>,

    /// Print the previous key-value pair
    #[arg(long)]
    prev_kv: bool,

    /// Delete the key when this lease ends; the id is hexadecimal
    #[arg(long, value_name = "ID", value_parser = argument::parse_lease_id)]
    lease: Option<i64>,

    /// Delete the key after this time to live, in seconds or with a unit
    #[arg(long, value_parser = argument::parse_ttl, conflicts_with = "lease")]
    ttl: Option<i64>,

    /// Keep the key's expiry; if the key is missing, store nothing and fail
    #[arg(long, visible_alias = "ignore-lease", conflicts_with_all = ["lease", "ttl"])]
    keep_ttl: bool,
}

impl Put {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        if let Some(json) = &self.pairs {
            return self.put_all(session, json).await;
        }

        let key = argument::bytes(self.key.clone().unwrap_or_default());
        if key.is_empty() {
            return Err(Failure::new("the key is empty; use a key of at least one byte"));
        }
        let value = match self.value.clone() {
            Some(value) if argument::names_input(&value) && !session.is_etcdctl => {
                let advice = "to store a dash, run: quorate put KEY -- -";
                read_value(session, &key).map_err(|failure| failure.with_advice(advice))?
            }
            Some(value) => {
                warn_of_other_syntax(session, &key, &value);
                argument::bytes(value)
            }
            None => read_value(session, &key)?,
        };

        let mut options = self.lease_options();
        if self.prev_kv {
            options = options.prev_kv();
        }

        let response = session.client.put(key, value, options).await?;
        session.print(&response)
    }

    /// Sets all pairs of a JSON object in one transaction.
    async fn put_all(&self, session: &Session, json: &str) -> Result<(), Failure> {
        let object = if json == "-" { input::text("the object")? } else { json.into() };
        let pairs = parse(object.as_bytes())?;

        let options = self.lease_options();
        let puts =
            pairs.into_iter().map(|(key, value)| Operation::put(key, value, options.clone()));

        let response = session.client.txn(Txn::new().and_then(puts)).await?;
        session.print(&AllDone { response })
    }

    /// Returns the options that decide when a key expires.
    fn lease_options(&self) -> PutOptions {
        if self.keep_ttl {
            return PutOptions::new().keep_ttl();
        }

        match self.ttl {
            Some(ttl) => PutOptions::new().ttl(ttl),
            None => PutOptions::new().lease(self.lease.unwrap_or(0)),
        }
    }
}

/// Reads the value from standard input, although the user may have meant it as a part of the key.
fn read_value(session: &Session, key: &[u8]) -> Result<Bytes, Failure> {
    let advice = if key.starts_with(b"{") {
        Some("to set the pairs of a JSON object, write --pairs before it")
    } else {
        is_assignment(key).then_some(ASSIGNMENT_ADVICE)
    };

    // On a terminal, no error would follow, because the command waits for the value.
    if let Some(advice) = advice
        && io::stdin().is_terminal()
    {
        session.warn(advice);
    }

    let value = input::not_empty("value", "put KEY", REQUEST_BYTES_MAX);
    value.map_err(|failure| match advice {
        Some(advice) => failure.with_advice(advice),
        None => failure,
    })
}

/// Warns of arguments that are stored as they are, but have a meaning in other tools.
fn warn_of_other_syntax(session: &Session, key: &[u8], value: &OsStr) {
    if is_assignment(key) && is_assignment(value.as_encoded_bytes()) {
        session.warn(&format!("this sets one key, whose name contains =; {ASSIGNMENT_ADVICE}"));
    }

    // To curl, `@FILE` means the contents of the file.
    let file = value.to_str().and_then(|value| value.strip_prefix('@'));
    if file.is_some_and(|file| Path::new(file).is_file()) {
        session.warn("this stores the file's name; for its contents, run: quorate put KEY < FILE");
    }
}

/// Returns whether an argument has the form `NAME=VALUE`. The padding of base64 does not count.
fn is_assignment(argument: &[u8]) -> bool {
    argument.contains(&b'=') && !argument.ends_with(b"=")
}

/// Parses a JSON object into the key-value pairs to store, in order.
fn parse(json: &[u8]) -> Result<Vec<(String, String)>, Failure> {
    let invalid = |cause: JsonError| {
        let hint = "use an object, such as '{\"y\": 7, \"name\": \"Ada\"}', or --pairs - < FILE";
        Failure::new(format!("--pairs: {cause}; {hint}"))
    };

    let mut pairs = Vec::new();
    for (key, raw) in json::pairs(json).map_err(invalid)? {
        let value = json::stored(&raw).map_err(invalid)?;
        pairs.push((key, value));
    }

    Ok(pairs)
}

impl Report for PutResponse {
    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        text(out, "OK");
        if let Some(previous) = &self.prev_kv {
            pair(out, previous, style);
        }
    }

    fn json(&self, style: Style) -> impl Serialize {
        let previous = self.prev_kv.as_ref().map(output::json::pair);
        Object::response(self.header, style).optional("prev_kv", previous)
    }

    fn table(&self, style: Style) -> Option<Table> {
        let previous = self.prev_kv.as_ref()?;
        Some(pairs_table(std::slice::from_ref(previous), style))
    }
}

/// The result of `put --pairs`.
struct AllDone {
    response: TxnResponse,
}

impl Report for AllDone {
    fn simple(&self, _: Style, out: &mut Vec<u8>) {
        text(out, "OK");
    }

    fn json(&self, style: Style) -> impl Serialize {
        self.response.json(style)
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
        assert!(cause(r#"{"a": "\ud800"}"#).contains("--pairs: "));
    }
}
