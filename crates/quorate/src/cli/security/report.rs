//! The options and the output that `user`, `role` and `auth` have in common.

use clap::Args;
use quorate_client::message::ResponseHeader;
use serde::Serialize;
use serde_json::{Map, Value, json};

use crate::cli::options::ClientOptions;
use crate::cli::output::json::Header;
use crate::cli::output::{Report, Style, Table, line};

pub(super) const EXIT_CODES: &str = "\
Exit codes:
  0  the command succeeded
  1  the request failed or was denied
  2  the arguments are invalid";

#[derive(Args, Debug)]
#[command(mut_args = |argument| argument.global(true))]
pub(in crate::cli) struct GroupOptions {
    /// Print JSON, like --write-out json
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    options: ClientOptions,
}

impl GroupOptions {
    pub(in crate::cli) fn client(&self) -> ClientOptions {
        if self.json { self.options.clone().with_json() } else { self.options.clone() }
    }
}

/// A response of the Auth service.
pub(super) struct Outcome {
    header: Option<ResponseHeader>,
    lines: Vec<String>,
    fields: Map<String, Value>,
}

impl Outcome {
    pub(super) fn new(header: Option<ResponseHeader>, lines: impl Into<Vec<String>>) -> Self {
        Self { header, lines: lines.into(), fields: Map::new() }
    }

    /// Adds the fields of an object to the JSON output.
    pub(super) fn with(mut self, object: Value) -> Self {
        self.fields.extend(without_defaults(object));
        self
    }
}

/// Returns the fields of an object that etcdctl would print.
pub(super) fn without_defaults(object: Value) -> Map<String, Value> {
    let Value::Object(mut fields) = object else { unreachable!("the callers pass objects") };
    fields.retain(|_, value| ![json!(0), json!(""), json!([]), json!(false)].contains(value));
    fields
}

#[derive(Serialize)]
pub(super) struct OutcomeJson {
    #[serde(skip_serializing_if = "Option::is_none")]
    header: Option<Header>,
    #[serde(flatten)]
    fields: Map<String, Value>,
}

impl Report for Outcome {
    type Json = OutcomeJson;

    fn simple(&self, _: Style, out: &mut Vec<u8>) {
        for text in &self.lines {
            line(out, text.as_bytes(), Style::Plain);
        }
    }

    fn json(&self, style: Style) -> OutcomeJson {
        OutcomeJson { header: Header::of(self.header.as_ref(), style), fields: self.fields.clone() }
    }

    fn table(&self, _: Style) -> Option<Table> {
        None
    }
}
