//! Keys: their listings, their history, and the commands for many of them.

use bytes::Bytes;
use quorate_client::{CompactOptions, DeleteOptions, Operation, PutOptions, RangeOptions, Txn};
use quorate_harness::clients::caller::gateway_body;
use quorate_harness::clients::http::Request;
use quorate_proto::etcdserverpb::HashKvRequest;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::v1::ListRequest;
use quorate_proto::v1::inspect_client::InspectClient;
use serde_json::json;

use super::watches;
use crate::lab::{Lab, concurrently, expect_count};
use crate::series::{Row, Series};
use crate::support::fill::Fill;
use crate::support::{Outcome, below, key_bytes, noise};
use crate::verdict::Work::{Exempt, Same, Tenfold};

/// The prefix of all keys, and the end of its range.
pub(super) const PREFIX: &str = "k";
pub(super) const PREFIX_END: &str = "l";

/// The usual number of keys.
pub(super) const KEYS: u64 = 100_000;
pub(super) const VALUE_BYTES: usize = 64;
const PAGE_KEYS: i64 = 1000;

pub(super) fn series() -> Vec<Series> {
    let keys = [
        Row::new("write", Tenfold, write).needed(),
        Row::repeated("a get, a count and a deep page", Same, count_and_page),
        Row::repeated("a deep page, gateway", Same, gateway_page),
        Row::repeated("a get and a deep page, REST", Same, rest_page),
        Row::repeated("a listing of the console", Same, console_listing),
        Row::page("/metrics", Same),
        Row::page("/cluster", Same),
        Row::command("status", Same),
        Row::repeated("all pages", Tenfold, async |lab| grpc_pages(lab, 0).await),
        Row::repeated("all pages, REST", Tenfold, async |lab| rest_pages(lab, 0).await),
        Row::repeated("a watcher replays all", Tenfold, watches::replay_grpc),
        Row::repeated("a watcher replays all, gateway", Tenfold, watches::replay_gateway),
        Row::repeated("a watcher replays all, REST", Tenfold, watches::replay_rest),
        Row::repeated("hash", Tenfold, hash),
        Row::command("get k --prefix", Tenfold),
        Row::command("get k --prefix -w json", Tenfold),
        Row::command("get k --prefix --sort-by value --limit 10", Tenfold),
        Row::command("export", Tenfold),
        Row::command("du", Tenfold),
        // Each page of gRPC has the exact number of the remaining keys at the old revision.
        Row::new("all pages after changes", Exempt, grpc_pages_after_changes),
        Row::new("all pages after changes, REST", Tenfold, rest_pages_after_changes),
        Row::new("write a second version", Tenfold, write).needed(),
        Row::new("compact", Tenfold, compact),
        Row::new("delete the prefix", Tenfold, delete).needed(),
        Row::new("revert the deletion", Tenfold, revert).needed(),
        Row::command_once("del k --prefix --prev-kv -w json"),
    ];
    let versions = [
        Row::new("write", Tenfold, write_versions).needed(),
        Row::repeated("a get of an old one", Same, get_old_version),
        Row::command("history k", Tenfold),
    ];

    vec![Series::new("keys", KEYS, keys), Series::new("versions of one key", 10_000, versions)]
}

pub(super) async fn write(lab: &mut Lab) -> Outcome<()> {
    Fill::ascending(lab.size).with_value_bytes(VALUE_BYTES).run(&lab.cluster, &[0]).await
}

async fn write_versions(lab: &mut Lab) -> Outcome<()> {
    let put = async |_| Ok(lab.client.put(PREFIX, noise(VALUE_BYTES), PutOptions::new()).await?);
    concurrently(lab.size, put).await.map(drop)
}

async fn get_old_version(lab: &mut Lab) -> Outcome<()> {
    let revision = below(lab.size.try_into()?) + 1;
    lab.client.get(PREFIX, RangeOptions::new().revision(revision.try_into()?)).await?;
    Ok(())
}

pub(super) async fn revision(lab: &Lab) -> Outcome<i64> {
    let response = lab.client.get(PREFIX, RangeOptions::new()).await?;
    Ok(response.header.unwrap_or_default().revision)
}

/// Returns a random key of the first half, after which a whole page follows.
fn deep_key(lab: &Lab) -> Outcome<String> {
    Ok(key_bytes(below(usize::try_from(lab.size / 2)?) as u64))
}

async fn count_and_page(lab: &mut Lab) -> Outcome<()> {
    lab.client.get(deep_key(lab)?, RangeOptions::new()).await?;
    expect_count(lab.count(PREFIX).await?, lab.size)?;

    let options = RangeOptions::new().until(PREFIX_END).limit(PAGE_KEYS);
    lab.client.get(deep_key(lab)?, options).await?;
    Ok(())
}

async fn gateway_page(lab: &mut Lab) -> Outcome<()> {
    let range = json!({"key": deep_key(lab)?, "range_end": PREFIX_END, "limit": PAGE_KEYS});
    let request = Request::to("localhost", "POST", "/v3/kv/range");
    lab.http(request.body(gateway_body("Range", range))).await.map(drop)
}

async fn rest_page(lab: &mut Lab) -> Outcome<()> {
    lab.get(&format!("/kv/{}?encoding=base64", deep_key(lab)?)).await?;
    lab.get(&format!("/kv?prefix={PREFIX}&after={}", deep_key(lab)?)).await.map(drop)
}

async fn console_listing(lab: &mut Lab) -> Outcome<()> {
    let request = ListRequest { prefix: Bytes::new(), after: deep_key(lab)?.into(), limit: 100 };
    InspectClient::new(lab.member().channel()).list(request).await?;
    Ok(())
}

/// Lists all keys at a revision, of which 0 is the current one.
async fn grpc_pages(lab: &Lab, revision: i64) -> Outcome<()> {
    let mut from = Bytes::from(PREFIX);
    let mut keys = 0;

    loop {
        let options = RangeOptions::new().until(PREFIX_END).limit(PAGE_KEYS).revision(revision);
        let page = lab.client.get(from, options).await?;
        keys += page.kvs.len() as u64;

        let Some(last) = page.kvs.last().filter(|_| page.more) else { break };
        from = [&last.key[..], b"\0"].concat().into();
    }
    expect_count(keys, lab.size)
}

/// Lists all keys like [`grpc_pages`].
async fn rest_pages(lab: &Lab, revision: i64) -> Outcome<()> {
    let listing = format!("/kv?prefix={PREFIX}&limit={PAGE_KEYS}");
    let mut path =
        if revision == 0 { listing.clone() } else { format!("{listing}&revision={revision}") };

    let mut pages = 1;
    loop {
        // A parser would need far more time than the member.
        let page = lab.get(&path).await?;
        let Some((_, rest)) = page.split_once(r#""next":""#) else { break };
        let (token, _) = rest.split_once('"').ok_or("the token of a page has no end")?;

        path = format!("{listing}&page={token}");
        pages += 1;
    }
    expect_count(pages * PAGE_KEYS.unsigned_abs(), lab.size)
}

async fn grpc_pages_after_changes(lab: &mut Lab) -> Outcome<()> {
    let revision = change_some_keys(lab).await?;
    lab.repeat(async |lab| grpc_pages(lab, revision).await).await
}

async fn rest_pages_after_changes(lab: &mut Lab) -> Outcome<()> {
    let revision = change_some_keys(lab).await?;
    lab.repeat(async |lab| rest_pages(lab, revision).await).await
}

/// Changes one key in 100 as a preparation, and returns the revision before that.
async fn change_some_keys(lab: &mut Lab) -> Outcome<i64> {
    let before = revision(lab).await?;

    let put = |key| Operation::put(key_bytes(key), noise(VALUE_BYTES), PutOptions::new());
    let changed = Vec::from_iter((0..lab.size).step_by(100));
    for keys in changed.chunks(100) {
        lab.client.txn(Txn::new().and_then(keys.iter().copied().map(put))).await?;
    }

    lab.begin().await?;
    Ok(before)
}

async fn hash(lab: &mut Lab) -> Outcome<()> {
    // The member could answer a repetition from its last result.
    lab.client.put(key_bytes(0), noise(VALUE_BYTES), PutOptions::new()).await?;
    MaintenanceClient::new(lab.member().channel()).hash_kv(HashKvRequest::default()).await?;
    Ok(())
}

async fn compact(lab: &mut Lab) -> Outcome<()> {
    lab.client.compact(revision(lab).await?, CompactOptions::new().physical()).await?;
    Ok(())
}

async fn delete(lab: &mut Lab) -> Outcome<()> {
    let response = lab.client.delete(PREFIX, DeleteOptions::new().prefix()).await?;
    expect_count(response.deleted.try_into()?, lab.size)
}

async fn revert(lab: &mut Lab) -> Outcome<()> {
    let before = revision(lab).await? - 1;
    lab.run(&format!("revert {PREFIX} --prefix --to {before} --yes --no-backup")).await?;
    expect_count(lab.count(PREFIX).await?, lab.size)
}
