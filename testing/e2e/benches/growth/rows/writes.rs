//! The other ways to write keys: REST, the gateway, an import, and requests that apply only once.

use std::fs::File;
use std::io::{BufWriter, Write};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use quorate_harness::clients::caller::gateway_body;
use quorate_harness::clients::http::Request;
use serde_json::json;

use super::keys::{KEYS, PREFIX, PREFIX_END, VALUE_BYTES};
use crate::lab::{Lab, concurrently, expect_count, rest};
use crate::series::{Row, Series};
use crate::support::{Outcome, key_bytes};
use crate::verdict::Work::Tenfold;

/// The number of keys in one request.
const BATCH_KEYS: u64 = 100;

pub(super) fn series() -> Vec<Series> {
    let through_rest = [
        Row::new("write", Tenfold, write_rest).needed(),
        Row::new("delete the prefix", Tenfold, delete_rest),
    ];
    let gateway = [
        Row::new("write", Tenfold, write_gateway).needed(),
        Row::repeated("read the prefix", Tenfold, read_gateway),
    ];
    let file = [
        Row::new("import", Tenfold, import).needed(),
        Row::repeated("import again", Tenfold, async |lab| lab.run("import keys.json").await),
    ];

    vec![
        Series::new("keys through REST", KEYS, through_rest),
        Series::new("keys through the gateway", KEYS, gateway),
        Series::new("file of keys", KEYS, file),
        Series::new("sessions", 5000, [Row::new("a put in each", Tenfold, put_in_sessions)]),
        Series::new("idempotency keys", 5000, [Row::new("a put with each", Tenfold, put_once)]),
    ]
}

/// Sends all keys in batches. The `body` of a request wraps the comma-separated `item` of each key.
async fn write_batches(
    lab: &Lab,
    line: &str,
    body: impl Fn(&str) -> String,
    item: impl Fn(&str) -> String,
) -> Outcome<()> {
    let caller = lab.caller();
    for batch in 0..lab.size / BATCH_KEYS {
        let numbers = batch * BATCH_KEYS..(batch + 1) * BATCH_KEYS;
        let items = Vec::from_iter(numbers.map(|number| item(&key_bytes(number))));
        rest(&caller, line, &body(&items.join(","))).await?;
    }
    expect_count(lab.count(PREFIX).await?, lab.size)
}

async fn write_rest(lab: &mut Lab) -> Outcome<()> {
    let value = "v".repeat(VALUE_BYTES);
    let pair = |key: &str| format!(r#""{key}":"{value}""#);
    write_batches(lab, "PUT /kv", |pairs| format!("{{{pairs}}}"), pair).await
}

async fn delete_rest(lab: &mut Lab) -> Outcome<()> {
    rest(&lab.caller(), &format!("DELETE /kv?prefix={PREFIX}"), "").await?;
    expect_count(lab.size - lab.count(PREFIX).await?, lab.size)
}

async fn write_gateway(lab: &mut Lab) -> Outcome<()> {
    let value = BASE64_STANDARD.encode("v".repeat(VALUE_BYTES));
    let put = |key: &str| {
        let key = BASE64_STANDARD.encode(key);
        format!(r#"{{"request_put":{{"key":"{key}","value":"{value}"}}}}"#)
    };
    write_batches(lab, "POST /v3/kv/txn", |puts| format!(r#"{{"success":[{puts}]}}"#), put).await
}

async fn read_gateway(lab: &mut Lab) -> Outcome<()> {
    let range = gateway_body("Range", json!({"key": PREFIX, "range_end": PREFIX_END}));
    lab.http(Request::to("localhost", "POST", "/v3/kv/range").body(range)).await.map(drop)
}

async fn import(lab: &mut Lab) -> Outcome<()> {
    let path = lab.directory().join("keys.json");
    let value = "v".repeat(VALUE_BYTES);

    let mut file = BufWriter::new(File::create(path)?);
    for key in 0..lab.size {
        let separator = if key == 0 { '[' } else { ',' };
        writeln!(file, r#"{separator}{{"key":"{}","value":"{value}"}}"#, key_bytes(key))?;
    }
    writeln!(file, "]")?;
    file.flush()?;

    // The start of the member has written the first key.
    lab.run("import keys.json --overwrite").await?;
    expect_count(lab.count(PREFIX).await?, lab.size)
}

async fn put_in_sessions(lab: &mut Lab) -> Outcome<()> {
    put_with_headers(lab, "quorate-request", |number| format!("{:x}-1", number + 1)).await
}

async fn put_once(lab: &mut Lab) -> Outcome<()> {
    put_with_headers(lab, "idempotency-key", key_bytes).await
}

/// Sends puts, each with its own `value` of a header.
async fn put_with_headers(
    lab: &Lab,
    header: &'static str,
    value: impl Fn(u64) -> String,
) -> Outcome<()> {
    let caller = lab.caller();
    let put = async |number| {
        let caller = caller.with(header, &value(number));
        rest(&caller, &format!("PUT /kv/{}", key_bytes(number)), r#"{"value":1}"#).await
    };

    concurrently(lab.size, put).await?;
    expect_count(lab.count(PREFIX).await?, lab.size)
}
