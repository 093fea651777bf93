//! The output of a transaction.

use quorate_client::QueueTxnResponse;
use quorate_client::message::TxnResponse;
use quorate_client::message::response_op::Response;
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

use crate::cli::kv::get::Found;
use crate::cli::output::json;
use crate::cli::output::{Report, Style, text};

/// Returns the results of the operations that have run.
fn results(response: &TxnResponse) -> impl Iterator<Item = &Response> {
    response.responses.iter().filter_map(|operation| operation.response.as_ref())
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
                Response::ResponseIncrement(sum) => text(out, sum.value),
                Response::ResponseTxn(txn) => txn.simple(style, out),
            }
        }
    }

    fn json(&self, style: Style) -> impl Serialize {
        json::Response::new(self.header, style, Fields::of(self, style))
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
        let fields = Fields { ids: Some(&self.first_ids), ..Fields::of(&self.txn, style) };
        json::Response::new(self.txn.header, style, fields)
    }
}

/// The fields of etcd's `TxnResponse`, and the ids of the sent messages.
#[derive(Serialize)]
struct Fields<'a> {
    succeeded: bool,
    responses: Vec<Operation<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ids: Option<&'a [u64]>,
}

impl<'a> Fields<'a> {
    fn of(txn: &'a TxnResponse, style: Style) -> Self {
        let operation = |result| Operation { response: Variant { result, style } };
        let responses = results(txn).map(operation).collect();
        Self { succeeded: txn.succeeded, responses, ids: None }
    }
}

/// etcd's `ResponseOp`, with the extra wrapper that Go generates for a `oneof`.
#[derive(Serialize)]
struct Operation<'a> {
    #[serde(rename = "Response")]
    response: Variant<'a>,
}

/// The result of an increment.
#[derive(Serialize)]
struct Sum {
    value: i64,
}

/// The result of an operation, in a field that names its kind.
struct Variant<'a> {
    result: &'a Response,
    style: Style,
}

impl Serialize for Variant<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { result, style } = *self;

        let mut map = serializer.serialize_map(Some(1))?;
        match result {
            Response::ResponsePut(put) => map.serialize_entry("response_put", &put.json(style))?,
            Response::ResponseRange(range) => {
                map.serialize_entry("response_range", &Found::pairs(range).json(style))?;
            }
            Response::ResponseDeleteRange(delete) => {
                map.serialize_entry("response_delete_range", &delete.json(style))?;
            }
            Response::ResponseIncrement(sum) => {
                map.serialize_entry("response_increment", &Sum { value: sum.value })?;
            }
            Response::ResponseTxn(txn) => map.serialize_entry("response_txn", &txn.json(style))?,
        }
        map.end()
    }
}
