//! The output of a transaction.

use quorate_client::QueueTxnResponse;
use quorate_client::message::TxnResponse;
use quorate_client::message::response_op::Response;
use serde::Serialize;

use crate::cli::kv::get::Found;
use crate::cli::output::json::Object;
use crate::cli::output::{Report, Style, text};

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
