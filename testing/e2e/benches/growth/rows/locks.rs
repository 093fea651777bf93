//! The waiters for one lock. The lock service waits in the member, and the clients of the library
//! wait with their own reads and watchers.

use quorate_client::Lock;
use quorate_harness::Member;
use quorate_proto::v3lockpb::lock_client::LockClient;
use quorate_proto::v3lockpb::{LockRequest, UnlockRequest};
use tokio::task::JoinSet;

use super::leases::{LONG_TTL, grant};
use crate::lab::{Lab, concurrently, until};
use crate::series::{Row, Series};
use crate::support::Outcome;
use crate::verdict::Work::{Same, Tenfold};

/// The name of the lock, and the prefix of its claims.
const NAME: &str = "busy";
const PREFIX: &str = "busy/";

pub(super) fn series() -> Vec<Series> {
    let service = [
        Row::new("queue", Tenfold, queue_at_service).needed(),
        Row::page("/lock/busy", Same),
        Row::command("locks", Tenfold),
        Row::new("get the lock in turn", Tenfold, take_turns),
    ];
    let library = [
        Row::new("queue", Tenfold, queue_with_library).needed(),
        Row::new("get the lock in turn", Tenfold, take_turns),
    ];

    vec![
        Series::new("waiters at the lock service", 1000, service),
        Series::new("waiters with the library", 1000, library),
    ]
}

/// The calls that wait for the lock. Each releases it as soon as it has it.
struct Waiters {
    /// The lease that holds the lock.
    holder: i64,
    calls: JoinSet<Outcome<()>>,
}

impl Waiters {
    /// Acquires the lock, so that all calls must wait.
    async fn new(lab: &Lab) -> Outcome<Self> {
        let holder = grant(lab, LONG_TTL).await?;
        LockClient::new(lab.member().channel()).lock(request(holder)).await?;
        Ok(Self { holder, calls: JoinSet::new() })
    }

    /// Waits until all calls are in the queue, and keeps them for the later rows.
    async fn keep(self, lab: &mut Lab) -> Outcome<()> {
        until(async || Ok(lab.size < lab.count(PREFIX).await?)).await?;
        lab.keep(self);
        Ok(())
    }
}

fn request(lease: i64) -> LockRequest {
    LockRequest { name: NAME.into(), lease }
}

async fn queue_at_service(lab: &mut Lab) -> Outcome<()> {
    let mut waiters = Waiters::new(lab).await?;
    let leases = concurrently(lab.size, async |_| grant(lab, LONG_TTL).await).await?;
    lab.begin().await?;

    for (lease, channel) in leases.into_iter().zip(lab.connections(Member::channel)?) {
        waiters.calls.spawn(async move {
            let mut client = LockClient::new(channel);
            let key = client.lock(request(lease)).await?.into_inner().key;
            client.unlock(UnlockRequest { key }).await?;
            Ok(())
        });
    }
    waiters.keep(lab).await
}

async fn queue_with_library(lab: &mut Lab) -> Outcome<()> {
    let mut waiters = Waiters::new(lab).await?;

    // The renewals and the probes would otherwise grow with both the waiters and the duration.
    for client in lab.connections(|member| member.client(LONG_TTL))? {
        let lock = Lock::new(&client, NAME).ttl(LONG_TTL.as_secs().try_into()?);
        waiters.calls.spawn(async move { Ok(lock.acquire().await?.release().await?) });
    }
    waiters.keep(lab).await
}

async fn take_turns(lab: &mut Lab) -> Outcome<()> {
    let Waiters { holder, mut calls } = lab.take_kept()?;

    lab.client.lease_revoke(holder).await?;
    while let Some(call) = calls.join_next().await {
        call??;
    }
    Ok(())
}
