//! Leases.

use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use quorate_client::{LeaseOptions, Operation, PutOptions, Txn};
use quorate_proto::etcdserverpb::LeaseKeepAliveRequest;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;

use crate::lab::{Lab, concurrently, expect_count, rest, until};
use crate::series::{Row, Series};
use crate::support::{Outcome, below, key_bytes};
use crate::verdict::Work::{Same, Tenfold};

/// A time to live that outlasts the benchmark.
pub(super) const LONG_TTL: Duration = Duration::from_secs(3600);
/// The shortest time to live. A lease must last until its key is written.
const SHORT_TTL: Duration = Duration::from_secs(5);
/// The number of keys that one transaction writes.
const BATCH_KEYS: u64 = 100;

pub(super) fn series() -> Vec<Series> {
    let leases = [
        Row::new("grant", Tenfold, grant_all).needed(),
        Row::repeated("renew all", Tenfold, renew_all),
        Row::new("renew one, REST", Same, renew_one),
        Row::command("lease ttl 1", Same),
        Row::command("lease list", Tenfold),
        Row::page("/lease", Tenfold),
        Row::page("/metrics", Same),
    ];
    let keys = [
        Row::new("write", Tenfold, attach).needed(),
        Row::command("lease ttl 1 --keys", Tenfold),
        Row::command_once("lease revoke 1"),
    ];

    vec![
        Series::new("leases", 10_000, leases),
        Series::new("leases with a key each", 10_000, [Row::new("expire", Tenfold, expire)]),
        Series::new("keys of one lease", 100_000, keys),
    ]
}

pub(super) async fn grant(lab: &Lab, ttl: Duration) -> Outcome<i64> {
    Ok(lab.client.lease_grant(ttl.as_secs().try_into()?, LeaseOptions::new()).await?.id)
}

async fn grant_with_id(lab: &Lab, id: u64) -> Outcome<()> {
    lab.client
        .lease_grant(LONG_TTL.as_secs().try_into()?, LeaseOptions::new().id(id.try_into()?))
        .await?;
    Ok(())
}

/// Grants the leases with the ids from 1 on.
async fn grant_all(lab: &mut Lab) -> Outcome<()> {
    concurrently(lab.size, async |number| grant_with_id(lab, number + 1).await).await.map(drop)
}

async fn renew_all(lab: &mut Lab) -> Outcome<()> {
    let requests = stream::iter(1..=lab.size.try_into()?).map(|id| LeaseKeepAliveRequest { id });
    let mut client = LeaseClient::new(lab.member().channel());
    let mut responses = client.lease_keep_alive(requests).await?.into_inner();

    let mut renewed = 0;
    while let Some(response) = responses.message().await? {
        renewed += u64::from(0 < response.ttl);
    }
    expect_count(renewed, lab.size)
}

async fn renew_one(lab: &mut Lab) -> Outcome<()> {
    let caller = lab.caller();
    lab.repeat(async |lab| {
        let id = below(lab.size.try_into()?) + 1;
        rest(&caller, &format!("POST /lease/{id:x}/keep-alive"), "").await.map(drop)
    })
    .await
}

/// Lets leases with a key each expire within a second.
async fn expire(lab: &mut Lab) -> Outcome<()> {
    // The leases must outlast the grants of all others, whose duration depends on the host.
    let begun = Instant::now();
    concurrently(lab.size / 10, async |_| grant(lab, LONG_TTL).await).await?;
    let end = Instant::now() + 15 * begun.elapsed() + SHORT_TTL;

    for _ in 0..lab.size / BATCH_KEYS {
        let ttl = end.saturating_duration_since(Instant::now()).max(SHORT_TTL);
        let leases = concurrently(BATCH_KEYS, async |_| grant(lab, ttl).await).await?;

        let put = |id| Operation::put(format!("leased/{id}"), "", PutOptions::new().lease(id));
        lab.client.txn(Txn::new().and_then(leases.into_iter().map(put))).await?;
    }

    lab.begin().await?;
    until(async || Ok(lab.count("leased/").await? == 0)).await
}

async fn attach(lab: &mut Lab) -> Outcome<()> {
    grant_with_id(lab, 1).await?;

    let put = |key| Operation::put(key_bytes(key), "", PutOptions::new().lease(1));
    for batch in 0..lab.size / BATCH_KEYS {
        let keys = batch * BATCH_KEYS..(batch + 1) * BATCH_KEYS;
        lab.client.txn(Txn::new().and_then(keys.map(put))).await?;
    }
    Ok(())
}
