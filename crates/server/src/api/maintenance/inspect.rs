//! The reads that show what the cluster stores and who uses it (`docs/operating/usage.md`).
//!
//! **Invariants:** a response covers only keys that its caller may read. Its size, and the memory
//! to build it, do not depend on the number of keys.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use bytes::Bytes;
use prost::Message;
use quorate_auth::Access;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::v1::{
    Child, Claim, ListRequest, ListResponse, Lock, LocksRequest, LocksResponse, PrefixUsage,
    SlowWatcher, TimesRequest, TimesResponse, TopRequest, TopResponse, UsageRequest, UsageResponse,
};
use quorate_state::time::Selection;
use quorate_store::{KeySummary, Lag, View};
use tokio::time::Instant;

use crate::common::{Error, prefix_range};
use crate::member::LocalMember;
use crate::member::auth::Caller;

const ROWS_MAX: usize = 1000;
const ROWS_DEFAULT: usize = 20;
const NAME_BYTES_MAX: usize = 1024;
const CLAIMS_MAX: usize = 10;
const CLAIM_VALUE_BYTES_MAX: usize = 100;
const REVISIONS_MAX: usize = 10_000;

/// The size of the names at which a page of children ends.
const PAGE_BYTES: usize = 256 << 10;

/// The memory of a row without its name, and that of the largest response.
const ROW_BYTES: usize = 128;
const RESPONSE_BYTES_MAX: usize = ROWS_MAX * (NAME_BYTES_MAX + 2 * CLAIMS_MAX * ROW_BYTES);

/// A key and a range end, in which a zero byte means no end.
type Range = (Bytes, Bytes);

/// Lists one level of the tree of keys.
pub(crate) async fn list(
    member: &LocalMember,
    request: ListRequest,
) -> Result<ListResponse, Error> {
    let limit = rows(request.limit, ROWS_MAX)?;
    let prefix = request.prefix.clone();
    read(member, &prefix, move |view, ranges| children(view, ranges, &request, limit)).await
}

fn children(
    view: &View,
    ranges: &[Range],
    ListRequest { prefix, after, .. }: &ListRequest,
    limit: usize,
) -> Result<ListResponse, quorate_store::Error> {
    let following = |name: &Bytes| match name.ends_with(b"/") && prefix.len().max(1) < name.len() {
        true => prefix_range(name).1,
        false => [&name[..], &[0]].concat().into(),
    };
    let (mut page, mut bytes) =
        (ListResponse { revision: view.revision(), ..Default::default() }, 0);
    for (start, end) in ranges {
        let mut key =
            if after.is_empty() { start.clone() } else { following(after).max(start.clone()) };
        while let Some(pair) = view.first(&key, end) {
            let mut child = Child::default();
            if let Some(level) = level_end(&pair.key, prefix.len(), 1) {
                child.name = Bytes::copy_from_slice(&pair.key[..level]);
                let (key, range_end) = (pair.key, lower_end(following(&child.name), end.clone()));
                let count = RangeRequest { key, range_end, count_only: true, ..Default::default() };
                child.keys = view.range(&count)?.count.unsigned_abs();
            } else {
                (child.value_bytes, child.lease) = (pair.value.len() as u64, pair.lease);
                child.name = Bytes::copy_from_slice(&pair.key);
            }
            (key, bytes) = (following(&child.name), bytes + child.name.len());
            let is_full = page.children.len() == limit || PAGE_BYTES < bytes;
            match page.children.last_mut() {
                // Several of the caller's ranges can lie within one child.
                Some(last) if last.name == child.name => last.keys += child.keys,
                Some(_) if is_full => return Ok(ListResponse { more: true, ..page }),
                Some(_) | None => page.children.push(child),
            }
        }
    }
    Ok(page)
}

/// Sums the keys and their bytes for each prefix.
pub(crate) async fn usage(
    member: &LocalMember,
    request: UsageRequest,
) -> Result<UsageResponse, Error> {
    let (limit, skipped) = (rows(request.limit, ROWS_DEFAULT)?, request.prefix.len());
    let (depth, prefix) =
        (request.depth.max(1) as usize, request.prefix.slice(..skipped.min(NAME_BYTES_MAX)));
    let sum = move |view: &View, ranges: &[Range]| {
        let mut largest = Largest { limit, ..Largest::default() };
        for (key, range_end) in ranges {
            view.summarize(key, range_end, |it| {
                let end = level_end(it.key, skipped, depth).unwrap_or(it.key.len());
                largest.add(&it.key[..end], &it);
            });
        }
        Ok(largest.finish(view.revision(), prefix))
    };
    read(member, &request.prefix, sum).await
}

/// The keys, live bytes and history bytes of a prefix.
type Sums = [u64; 3];

/// A collector of the largest groups among adjacent keys.
#[derive(Default)]
struct Largest {
    limit: usize,
    /// The finished groups, with the next one to drop on top.
    rows: BinaryHeap<(Reverse<u64>, Vec<u8>, Sums)>,
    name: Vec<u8>,
    sums: Sums,
    total: Sums,
}

impl Largest {
    fn add(&mut self, name: &[u8], key: &KeySummary<'_>) {
        if name != self.name {
            self.end_group();
            self.name.clear();
            self.name.extend_from_slice(name);
        }
        self.sums[0] += u64::from(key.value.is_some());
        self.sums[1] += key.value.map_or(0, |value| key.key.len() + value.len()) as u64;
        self.sums[2] += key.history_bytes as u64;
    }

    fn end_group(&mut self) {
        let sums @ [keys, live, history] = std::mem::take(&mut self.sums);
        self.total = [self.total[0] + keys, self.total[1] + live, self.total[2] + history];
        let smallest = self.rows.peek().filter(|_| self.rows.len() == self.limit);
        if smallest.map_or(0, |(Reverse(bytes), ..)| *bytes) < live + history {
            let name = self.name.iter().take(NAME_BYTES_MAX).copied().collect();
            self.rows.push((Reverse(live + history), name, sums));
            if self.limit < self.rows.len() {
                self.rows.pop();
            }
        }
    }

    fn finish(mut self, revision: i64, prefix: Bytes) -> UsageResponse {
        self.end_group();
        let row = |prefix, [keys, live_bytes, history_bytes]: Sums| PrefixUsage {
            prefix,
            keys,
            live_bytes,
            history_bytes,
        };
        let rows = self.rows.into_sorted_vec().into_iter();
        let rows = rows.map(|(_, name, sums)| row(name.into(), sums)).collect();
        UsageResponse { revision, rows, total: Some(row(prefix, self.total)) }
    }
}

/// Lists the locks and the elections. A claim is a key that ends with the id of its own lease.
pub(crate) async fn locks(
    member: &LocalMember,
    request: LocksRequest,
) -> Result<LocksResponse, Error> {
    let collect = |view: &View, ranges: &[Range]| {
        let (mut locks, mut more) = (BTreeMap::<Bytes, Lock>::new(), false);
        let mut add = |KeySummary { key, value, lease, create_revision, .. }: KeySummary<'_>| {
            let Some(value) = value.filter(|_| lease != 0) else { return };
            let name = key.strip_suffix(&quorate_state::locks::key(b"", lease)[..]);
            let Some(name) = name.filter(|name| name.len() <= NAME_BYTES_MAX) else { return };
            let name = Bytes::copy_from_slice(name);
            let lock = locks.entry(name.clone()).or_insert(Lock { name, ..Lock::default() });
            let value = value.iter().take(CLAIM_VALUE_BYTES_MAX).copied().collect();
            lock.waiters += u64::from(!lock.claims.is_empty());
            let position = lock.claims.partition_point(|claim| claim.token < create_revision);
            lock.claims.insert(position, Claim { lease, token: create_revision, value });
            lock.claims.truncate(CLAIMS_MAX);
            more |= ROWS_MAX < locks.len() && locks.pop_last().is_some();
        };
        ranges.iter().for_each(|(key, range_end)| view.summarize(key, range_end, &mut add));
        Ok(LocksResponse { revision: view.revision(), locks: locks.into_values().collect(), more })
    };
    read(member, &request.prefix, collect).await
}

/// Returns the recent load on this member.
pub(crate) async fn top(member: &LocalMember, _: TopRequest) -> Result<TopResponse, Error> {
    member.catch_up().await?;
    member.authorize_read(Access::AnyUser).await?;
    let (period, [mut prefixes, mut clients, mut users]) = member.load.report(Instant::now());
    prefixes.retain(|row| {
        let (key, range_end) = prefix_range(&row.name);
        member.is_allowed(Access::Read(&key, &range_end))
    });
    let is_root = member.is_allowed(Access::Admin);
    let mut lags = if is_root { member.reader.watch_lags() } else { Vec::new() };
    lags.sort_by_key(|lag| Reverse(lag.revisions));
    let watcher = |Lag { client, key, revisions }| SlowWatcher {
        client: (*client).to_owned(),
        key: key.into(),
        lag: revisions,
    };
    prefixes.truncate(ROWS_DEFAULT);
    for rows in [&mut clients, &mut users] {
        rows.truncate(if is_root { ROWS_DEFAULT } else { 0 });
    }
    let watchers = lags.into_iter().take(ROWS_DEFAULT).map(watcher).collect();
    let period_ms = u64::try_from(period.as_millis()).unwrap_or(u64::MAX);
    Ok(TopResponse { period_ms, prefixes, clients, users, watchers })
}

/// Converts between revisions and times.
pub(crate) async fn times(
    member: &LocalMember,
    request: TimesRequest,
) -> Result<TimesResponse, Error> {
    if REVISIONS_MAX < request.revisions.len() {
        return Err(invalid(format!("request at most {REVISIONS_MAX} revisions at once")));
    }
    member.await_read(None, false).await?;
    member.authorize_read(Access::AnyUser).await?;
    let now = member.clock.now().unwrap_or_default();
    let convert = member.node.stale_read(move |machine| {
        let (times, status) = (machine.state.times(), machine.state.store().status());
        let time_of = |it: &i64| times.time_of(*it).filter(|_| *it <= status.revision);
        let selection = match request.unix_ms {
            0 => Selection::Unknown,
            unix_ms => times.revision_at(unix_ms / 1000, status.revision),
        };
        let (revision, candidates) = match selection {
            Selection::Exact(revision) if status.compacted <= revision => (revision, Vec::new()),
            Selection::Ambiguous { lowest, highest } if status.compacted <= highest => {
                (0, vec![lowest, highest])
            }
            Selection::Exact(_) | Selection::Ambiguous { .. } | Selection::Unknown => {
                (0, Vec::new())
            }
        };
        let unix_ms =
            request.revisions.iter().map(|it| time_of(it).unwrap_or(0).saturating_mul(1000));
        TimesResponse {
            unix_ms: unix_ms.collect(),
            revision,
            candidates,
            now_unix_ms: u64::try_from(now.as_millis()).unwrap_or(0),
            compact_revision: status.compacted.max(0),
        }
    });
    Ok(member.in_time(convert).await??)
}

/// Runs a linearizable read on the parts of a prefix that the caller may read.
async fn read<T: Message + 'static>(
    member: &LocalMember,
    prefix: &[u8],
    read: impl FnOnce(&View, &[Range]) -> Result<T, quorate_store::Error> + Send + 'static,
) -> Result<T, Error> {
    member.await_read(None, false).await?;
    member.authorize_read(Access::AnyUser).await?;
    let (start, end) = prefix_range(prefix);
    let mut ranges = vec![(start.clone(), end.clone())];
    if !member.is_allowed(Access::Read(&start, &end)) {
        let readable = member.auth.view().readable(&Caller::current().user().unwrap_or_default());
        let clip =
            |(key, range_end): Range| (key.max(start.clone()), lower_end(range_end, end.clone()));
        ranges =
            readable.into_iter().map(clip).filter(|(key, end)| key < end || *end == "\0").collect();
    }
    let (reader, delivery) = (member.reader.clone(), member.delivery());
    delivery.reserve(RESPONSE_BYTES_MAX).await;
    let (result, ranges) = (member.run_long(move || {
        let view = reader.view();
        ((!view.status().is_discarded).then(|| read(&view, &ranges)), ranges)
    }))
    .await?;
    // The data may be newer than the permissions that selected the ranges.
    for (key, range_end) in &ranges {
        member.authorize_read(Access::Read(key, range_end)).await?;
    }
    let response = result.ok_or(Error::TimedOut)??;
    delivery.shrink_to(ROW_BYTES * ROWS_MAX + 2 * response.encoded_len());
    Ok(response)
}

fn lower_end(one: Bytes, other: Bytes) -> Bytes {
    std::cmp::min_by_key(one, other, |end| (*end == "\0", end.clone()))
}

/// Returns the end of the `depth`th level after the first `skipped` bytes. A `/` at the start of a
/// key ends no level.
fn level_end(key: &[u8], skipped: usize, depth: usize) -> Option<usize> {
    let mut end = skipped.max(1);
    for _ in 0..depth {
        end += key.get(end..)?.iter().position(|byte| *byte == b'/')? + 1;
    }
    Some(end)
}

fn rows(limit: u32, default: usize) -> Result<usize, Error> {
    match limit as usize {
        0 => Ok(default),
        limit @ ..=ROWS_MAX => Ok(limit),
        limit => Err(invalid(format!("the limit {limit} is too high; use at most {ROWS_MAX}"))),
    }
}

fn invalid(text: String) -> Error {
    Error::Invalid(format!("quorate: {text}"))
}
