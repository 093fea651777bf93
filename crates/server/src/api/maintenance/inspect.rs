//! The reads that show what the cluster stores and who uses it (`docs/operating/sizing.md#usage`).
//!
//! **Invariants:** a response covers only keys and topics that its caller may read. Its size, and
//! the memory to build it, do not depend on the number of keys.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quorate_auth::Access;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::v1::{
    Child, Claim, ListRequest, ListResponse, Lock, LocksRequest, LocksResponse, PrefixUsage,
    QuotaUsage, SlowWatcher, TimesRequest, TimesResponse, TopRequest, TopResponse, Topic,
    TopicUsage, UsageRequest, UsageResponse,
};
use quorate_state::ServerState;
use quorate_state::space::Resource;
use quorate_state::time::Selection;
use quorate_store::{FirstKey, KeySummary, Lag, Reader, View};
use tokio::task::coop::consume_budget;
use tokio::time::Instant;

use crate::common::{Error, KeyRange, NO_END, prefix_range};
use crate::member::{Call, LocalMember};
use crate::requests::load::LoadReport;

/// The peer call that requests a member's load. No protobuf message begins with a zero byte.
pub(crate) const LOAD_CALL: Bytes = Bytes::from_static(b"\0load");

const ROWS_MAX: usize = 1000;
const ROWS_DEFAULT: usize = 20;
const NAME_BYTES_MAX: usize = 1024;

/// The number of claims that are listed for each lock.
const CLAIMS_MAX: usize = 10;
const CLAIM_VALUE_BYTES_MAX: usize = 100;

/// The number of revisions whose times one call may request.
const REVISIONS_MAX: usize = 10_000;

/// The number of revisions above which their conversion needs a turn.
const REVISIONS_WITHOUT_TURN_MAX: usize = 64;

/// The size of the names at which a page of children ends.
const PAGE_BYTES: usize = 256 << 10;

/// The number of levels between a prefix and its children.
const CHILD_DEPTH: usize = 1;

/// The memory of a row without its name.
const ROW_BYTES: usize = 128;

/// The memory of the largest response.
const RESPONSE_BYTES_MAX: usize = ROWS_MAX * (NAME_BYTES_MAX + 2 * CLAIMS_MAX * ROW_BYTES);

const MILLIS_PER_SECOND: u64 = 1000;

/// Lists one level of the tree of keys.
pub(crate) async fn list(call: &Call, request: ListRequest) -> Result<ListResponse, Error> {
    let limit = row_limit(request.limit, ROWS_MAX)?;
    let prefix = request.prefix.clone();
    read(call, &prefix, move |view, ranges| children(view, ranges, &request, limit)).await
}

/// Returns one page with at most `limit` children of the requested prefix. The page covers only
/// the keys in `ranges`, and begins after the child `request.after`.
fn children(
    view: &View,
    ranges: &[KeyRange],
    request: &ListRequest,
    limit: usize,
) -> Result<ListResponse, quorate_store::Error> {
    let prefix_len = request.prefix.len();
    let mut page = ListResponse { revision: view.revision(), ..Default::default() };
    let mut name_bytes = 0;

    for range in ranges {
        let mut next_key = if request.after.is_empty() {
            range.start.clone()
        } else {
            key_after_child(&request.after, prefix_len).max(range.start.clone())
        };

        // Each step skips all keys of one child.
        while let Some(pair) = view.first(&next_key, &range.end) {
            let child = child_at(view, pair, prefix_len, &range.end)?;
            next_key = key_after_child(&child.name, prefix_len);
            name_bytes += child.name.len();

            let is_full = page.children.len() == limit || name_bytes > PAGE_BYTES;
            match page.children.last_mut() {
                // Several of the caller's ranges can lie within one child.
                Some(last) if last.name == child.name => last.keys += child.keys,
                // The first child is listed whatever its size, so that each page makes progress.
                Some(_) if is_full => return Ok(ListResponse { more: true, ..page }),
                Some(_) | None => page.children.push(child),
            }
        }
    }

    Ok(page)
}

/// Returns the child that begins with `first`: that key itself, or the level that contains it. The
/// count of a level includes only the keys before `range_end`.
fn child_at(
    view: &View,
    first: FirstKey,
    prefix_len: usize,
    range_end: &Bytes,
) -> Result<Child, quorate_store::Error> {
    let Some(name_len) = level_end(&first.key, prefix_len, CHILD_DEPTH) else {
        // No `/` follows the prefix, so the child is a single key.
        return Ok(Child {
            name: Bytes::copy_from_slice(&first.key),
            value_bytes: first.value_bytes as u64,
            lease: first.lease,
            ..Child::default()
        });
    };

    let name = Bytes::copy_from_slice(&first.key[..name_len]);
    let count_request = RangeRequest {
        key: first.key,
        range_end: lower_end(key_after_child(&name, prefix_len), range_end.clone()),
        count_only: true,
        ..Default::default()
    };

    let key_count = view.range(&count_request)?.count.unsigned_abs();
    Ok(Child { name, keys: key_count, ..Child::default() })
}

/// Returns the lowest key after a child. If the child is a level, this skips all of its keys.
fn key_after_child(name: &[u8], prefix_len: usize) -> Bytes {
    // A key that equals the prefix, or is only a `/`, is no level.
    let is_level = name.ends_with(b"/") && name.len() > prefix_len.max(1);

    if is_level { prefix_range(name).end } else { [name, &[0]].concat().into() }
}

/// Groups the readable keys below a prefix by their first `depth` levels. Returns the keys and
/// bytes of the largest groups, and the total. For the empty prefix, adds the topics and the quota.
pub(crate) async fn usage(call: &Call, request: UsageRequest) -> Result<UsageResponse, Error> {
    let limit = row_limit(request.limit, ROWS_DEFAULT)?;
    let depth = request.depth.max(1) as usize;
    let prefix_len = request.prefix.len();
    let total_name = request.prefix.slice(..prefix_len.min(NAME_BYTES_MAX));

    let is_whole = request.prefix.is_empty();
    let topics = call.member.data.topics.clone();

    let sum_groups = move |view: &View, ranges: &[KeyRange]| {
        let mut largest = Largest { limit, ..Largest::default() };

        for range in ranges {
            view.summarize(&range.start, &range.end, |summary| {
                // A key with fewer levels is a group of its own.
                let key = summary.key;
                let name_len = level_end(key, prefix_len, depth).unwrap_or(key.len());
                largest.add(&key[..name_len], &summary);
            });
        }

        // There may be thousands of topics, so this thread also copies and sorts them.
        let mut response = largest.finish(view.revision(), total_name.clone());
        if is_whole {
            response.topics = topics.topics().into_iter().map(topic_usage).collect();
            response.topics.sort_by_key(|topic| Reverse(topic.usage));
        }
        Ok(response)
    };

    let mut response = read(call, &request.prefix, sum_groups).await?;
    if is_whole {
        select_topics(call, &mut response, limit).await?;
        response.quota = Some(quota_usage(&call.member));
    }

    Ok(response)
}

fn topic_usage(topic: Topic) -> TopicUsage {
    let messages = topic.length + topic.delayed + topic.in_flight + topic.dead;
    TopicUsage { name: topic.name, messages, bytes: topic.total_bytes, usage: topic.usage }
}

/// Reduces the topics of a response to the first `limit` readable ones that have messages, and
/// adds the total of all readable ones.
async fn select_topics(
    call: &Call,
    response: &mut UsageResponse,
    limit: usize,
) -> Result<(), Error> {
    call.authorize_read(Access::AnyUser).await?;

    let mut total = TopicUsage::default();
    for topic in mem::take(&mut response.topics) {
        consume_budget().await;
        if !call.is_allowed(Access::ReadTopic(&topic.name)) {
            continue;
        }

        total.messages += topic.messages;
        total.bytes += topic.bytes;
        total.usage += topic.usage;
        if topic.messages > 0 && response.topics.len() < limit {
            response.topics.push(topic);
        }
    }

    response.topics_total = Some(total);
    Ok(())
}

/// Divides the usage of the fuller quota into its parts. The metrics show the same to everyone.
fn quota_usage(member: &LocalMember) -> QuotaUsage {
    let usage = member.data.space.with(|space| space.fullest());

    // The figures are read at different times, but their sum must be the usage.
    let topics = member.data.topics.usage().min(usage.data);
    let history = usage.history.min(usage.data - topics);

    QuotaUsage {
        limit: usage.quota,
        is_disk: usage.resource == Resource::Disk,
        live: usage.data - topics - history,
        history,
        topics,
        other: usage.used() - usage.data,
        empty_leases: member.data.reader.lease_status().empty,
    }
}

/// The size of a group of keys.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Sums {
    keys: u64,
    live_bytes: u64,
    history_bytes: u64,
}

impl Sums {
    fn of(summary: &KeySummary<'_>) -> Self {
        let history_bytes = summary.history_bytes as u64;

        match summary.value_bytes {
            Some(value_bytes) => {
                let live_bytes = (summary.key.len() + value_bytes) as u64;
                Self { keys: 1, live_bytes, history_bytes }
            }
            None => Self { keys: 0, live_bytes: 0, history_bytes },
        }
    }

    fn include(&mut self, other: Self) {
        self.keys += other.keys;
        self.live_bytes += other.live_bytes;
        self.history_bytes += other.history_bytes;
    }

    fn bytes(self) -> u64 {
        self.live_bytes + self.history_bytes
    }

    fn into_row(self, prefix: Bytes) -> PrefixUsage {
        let Self { keys, live_bytes, history_bytes } = self;
        PrefixUsage { prefix, keys, live_bytes, history_bytes }
    }
}

/// The keys with one prefix. The order of the fields sorts the largest group first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    bytes: Reverse<u64>,
    name: Vec<u8>,
    sums: Sums,
}

/// A collector of the largest groups. The keys arrive in order, so those of a group are adjacent.
#[derive(Default)]
struct Largest {
    /// The number of groups to keep.
    limit: usize,
    /// The finished groups, with the smallest on top.
    finished: BinaryHeap<Group>,
    current_name: Vec<u8>,
    current_sums: Sums,
    /// The sums of all finished groups, including the dropped ones.
    total: Sums,
}

impl Largest {
    /// Adds a key to the group `name`.
    fn add(&mut self, name: &[u8], summary: &KeySummary<'_>) {
        if name != self.current_name {
            self.end_group();
            self.current_name.clear();
            self.current_name.extend_from_slice(name);
        }

        self.current_sums.include(Sums::of(summary));
    }

    /// Finishes the current group, and keeps it if it is among the largest finished groups.
    fn end_group(&mut self) {
        let sums = mem::take(&mut self.current_sums);
        self.total.include(sums);

        // The threshold of 0 also drops the empty group that precedes the first key.
        let threshold = match self.finished.peek() {
            Some(smallest) if self.finished.len() == self.limit => smallest.sums.bytes(),
            Some(_) | None => 0,
        };
        if sums.bytes() <= threshold {
            return;
        }

        let name = self.current_name.iter().take(NAME_BYTES_MAX).copied().collect();
        self.finished.push(Group { bytes: Reverse(sums.bytes()), name, sums });
        if self.finished.len() > self.limit {
            self.finished.pop();
        }
    }

    /// Returns the response, in which the row with the total has the prefix `total_name`.
    fn finish(mut self, revision: i64, total_name: Bytes) -> UsageResponse {
        self.end_group();

        let groups = self.finished.into_sorted_vec();
        let rows = groups.into_iter().map(|group| group.sums.into_row(group.name.into())).collect();
        let total = Some(self.total.into_row(total_name));
        UsageResponse { revision, rows, total, ..UsageResponse::default() }
    }
}

/// Lists the locks and the elections.
pub(crate) async fn locks(call: &Call, request: LocksRequest) -> Result<LocksResponse, Error> {
    let collect = |view: &View, ranges: &[KeyRange]| {
        let mut list = LockList::default();
        for range in ranges {
            view.summarize(&range.start, &range.end, |summary| list.add(&summary));
        }

        list.load_values(view)?;

        let locks = list.locks.into_values().collect();
        Ok(LocksResponse { revision: view.revision(), locks, more: list.has_more })
    };

    read(call, &request.prefix, collect).await
}

/// A collector of the first [`ROWS_MAX`] locks by name.
#[derive(Default)]
struct LockList {
    locks: BTreeMap<Bytes, Lock>,
    /// True if a lock was dropped.
    has_more: bool,
}

impl LockList {
    /// Adds a key to its lock, if it is a claim. To bound the memory, skips long names, and keeps
    /// only the first locks, their oldest claims, and the beginning of each value.
    fn add(&mut self, summary: &KeySummary<'_>) {
        if summary.value_bytes.is_none() {
            return;
        }
        let Some(name) = lock_name(summary.key, summary.lease) else { return };
        if name.len() > NAME_BYTES_MAX {
            return;
        }

        let name = Bytes::copy_from_slice(name);
        let lock = self.locks.entry(name.clone()).or_insert(Lock { name, ..Lock::default() });

        // One claim holds the lock, and all others wait.
        if !lock.claims.is_empty() {
            lock.waiters += 1;
        }

        // The keys arrive in the order of their leases, but the queue is ordered by age.
        let token = summary.create_revision;
        let position = lock.claims.partition_point(|claim| claim.token < token);
        let value = claim_value(summary.value.unwrap_or_default());
        lock.claims.insert(position, Claim { lease: summary.lease, token, value });
        lock.claims.truncate(CLAIMS_MAX);

        if self.locks.len() > ROWS_MAX {
            self.locks.pop_last();
            self.has_more = true;
        }
    }

    /// Adds the values that are in files. The scan could not read them under the store's lock.
    fn load_values(&mut self, view: &View) -> Result<(), quorate_store::Error> {
        for Lock { name, claims, .. } in self.locks.values_mut() {
            for claim in claims.iter_mut().filter(|claim| claim.value.is_empty()) {
                let key = quorate_state::locks::key(name, claim.lease);
                let found = view.range(&RangeRequest { key, ..RangeRequest::default() })?;
                claim.value =
                    found.kvs.first().map(|pair| claim_value(&pair.value)).unwrap_or_default();
            }
        }
        Ok(())
    }
}

/// Returns the part of a claim's value that a list shows.
fn claim_value(value: &[u8]) -> Bytes {
    value.iter().take(CLAIM_VALUE_BYTES_MAX).copied().collect()
}

/// Returns the name of the lock that a key claims. A claim ends with the id of its own lease.
fn lock_name(key: &[u8], lease: i64) -> Option<&[u8]> {
    if lease == 0 {
        return None;
    }

    let suffix = quorate_state::locks::key(b"", lease);
    key.strip_suffix(&suffix[..])
}

/// Returns the recent load on a member for the prefixes that the caller may read. Root also
/// receives the load of each client and user, and the slowest watchers.
pub(crate) async fn top(call: &Call, request: TopRequest) -> Result<TopResponse, Error> {
    call.catch_up().await?;
    call.authorize_read(Access::AnyUser).await?;

    let member = &call.member;
    let mut load = if request.member_id == 0 || request.member_id == member.identity.id {
        own_load(member)
    } else {
        let load = peer_load(member, request.member_id).await?;

        // The peer may know keys and users whose permissions this member has not applied yet.
        call.linearize().await?;
        call.authorize_read(Access::AnyUser).await?;
        load
    };

    load.prefixes.retain(|row| {
        let KeyRange { start, end } = prefix_range(&row.name);
        call.is_allowed(Access::Read(&start, &end))
    });
    load.prefixes.truncate(ROWS_DEFAULT);

    // The other lists name addresses and users, which only root may see.
    if !call.is_allowed(Access::Admin) {
        load.clients.clear();
        load.users.clear();
        load.watchers.clear();
    }
    Ok(load)
}

/// Returns the recent load on this member, with all prefixes.
pub(crate) fn own_load(member: &LocalMember) -> TopResponse {
    let LoadReport { period, prefixes, mut clients, mut users } =
        member.telemetry.load.report(Instant::now());
    clients.truncate(ROWS_DEFAULT);
    users.truncate(ROWS_DEFAULT);

    TopResponse {
        period_ms: u64::try_from(period.as_millis()).unwrap_or(u64::MAX),
        prefixes,
        clients,
        users,
        watchers: slowest_watchers(member),
    }
}

/// Requests the result of [`own_load`] from another member.
async fn peer_load(member: &LocalMember, id: u64) -> Result<TopResponse, Error> {
    let answer = member.ask_peer(id, LOAD_CALL).await;
    let load = answer.ok().and_then(|answer| TopResponse::decode(answer).ok());

    // The code of an unavailable member would make the client repeat the call.
    let name = &member.identity.name;
    load.ok_or_else(|| Error::Conflict(format!("quorate: the member does not respond to {name}")))
}

/// Returns the watchers that lag most, with at most one for each stream.
fn slowest_watchers(member: &LocalMember) -> Vec<SlowWatcher> {
    let mut lags = member.data.reader.watch_lags();
    lags.sort_by_key(|lag| Reverse(lag.revisions));

    lags.into_iter()
        .take(ROWS_DEFAULT)
        .map(|Lag { client, key, revisions }| SlowWatcher {
            client: (*client).to_owned(),
            key: key.into(),
            lag: revisions,
        })
        .collect()
}

/// Converts between revisions and times.
pub(crate) async fn times(call: &Call, request: TimesRequest) -> Result<TimesResponse, Error> {
    if request.revisions.len() > REVISIONS_MAX {
        return Err(invalid(format!("request at most {REVISIONS_MAX} revisions at once")));
    }

    call.await_read(None, false).await?;
    call.authorize_read(Access::AnyUser).await?;

    // The conversion runs on the driver thread, whose queue one caller must not fill.
    let readers = &call.member.resources.readers;
    let needs_turn = request.revisions.len() > REVISIONS_WITHOUT_TURN_MAX;
    let _turn = if needs_turn { Some(readers.reserve(call.owner()).await) } else { None };

    let now = call.member.clock.now();
    let convert =
        call.member.node.stale_read(move |machine| convert_times(&machine.state, &request, now));
    Ok(call.member.in_time(convert).await??)
}

/// Converts the requested revisions into times, and the requested time into a revision. In both
/// messages, 0 stands for an absent or unknown value.
fn convert_times(
    state: &ServerState,
    request: &TimesRequest,
    now: Option<Duration>,
) -> TimesResponse {
    let times = state.times();
    let store = state.store().status();
    let mut response = TimesResponse {
        now_unix_ms: u64::try_from(now.unwrap_or_default().as_millis()).unwrap_or(0),
        compact_revision: store.compacted.max(0),
        ..TimesResponse::default()
    };

    response.unix_ms.reserve(request.revisions.len());
    for &revision in &request.revisions {
        // A future revision would otherwise get the time of the latest one.
        let seconds = if revision <= store.revision { times.time_of(revision) } else { None };
        response.unix_ms.push(seconds.unwrap_or(0).saturating_mul(MILLIS_PER_SECOND));
    }

    let wants_revision = request.unix_ms != 0;
    if !wants_revision {
        return response;
    }

    // A compacted revision can no longer be read, so it is reported as unknown.
    let now = now.map(|now| now.as_secs());
    match times.revision_at(request.unix_ms / MILLIS_PER_SECOND, store.revision, now) {
        Selection::Exact(revision) if revision >= store.compacted => response.revision = revision,
        Selection::Ambiguous { lowest, highest } if highest >= store.compacted => {
            response.candidates = vec![lowest, highest];
        }
        Selection::Exact(_) | Selection::Ambiguous { .. } | Selection::Unknown => {}
    }

    response
}

/// Runs a linearizable read on the parts of a prefix that the caller may read. `build`
/// receives those parts, and runs on a blocking thread.
async fn read<T: Message + 'static>(
    call: &Call,
    prefix: &[u8],
    build: impl Fn(&View, &[KeyRange]) -> Result<T, quorate_store::Error> + Send + Sync + 'static,
) -> Result<T, Error> {
    let staleness = None;
    let is_serializable = false;
    call.await_read(staleness, is_serializable).await?;
    call.authorize_read(Access::AnyUser).await?;
    let ranges: Arc<[KeyRange]> = readable_ranges(call, prefix).into();

    // The size of the response is unknown before the read, so the charge begins with the maximum.
    let delivery = call.delivery();
    delivery.reserve(RESPONSE_BYTES_MAX).await;

    let scanned_ranges = ranges.clone();
    let scan = move |reader: &Reader| {
        let view = reader.view();
        if view.status().is_discarded {
            // The member has freed its keys to load a peer's snapshot.
            return Err(Error::TimedOut);
        }
        build(&view, &scanned_ranges).map_err(Error::Store)
    };
    let scanned = call.read_long(&call.member.data.reader, scan).await?;

    // The data may be newer than the permissions that selected the ranges.
    for range in ranges.iter() {
        call.authorize_read(Access::Read(&range.start, &range.end)).await?;
        consume_budget().await;
    }

    // The size of the response is now known, so the rest of the charge is released.
    let response = scanned?;
    delivery.shrink_to(response_memory(&response));
    Ok(response)
}

/// Estimates the bytes of memory that a response needs until it is written.
fn response_memory(response: &impl Message) -> usize {
    // The number of rows is unknown here, so the estimate assumes the maximum.
    let row_bytes = ROWS_MAX * ROW_BYTES;

    // The content exists twice: in the rows, and in the encoded message.
    let content_bytes = 2 * response.encoded_len();
    row_bytes + content_bytes
}

/// Returns the sorted parts of a prefix that the caller may read.
fn readable_ranges(call: &Call, prefix: &[u8]) -> Vec<KeyRange> {
    let KeyRange { start, end } = prefix_range(prefix);
    if call.is_allowed(Access::Read(&start, &end)) {
        return vec![KeyRange { start, end }];
    }

    let readable = call.member.access.auth.view().readable(&call.caller.user().unwrap_or_default());
    readable
        .into_iter()
        .map(|(key, range_end)| KeyRange {
            start: key.max(start.clone()),
            end: lower_end(range_end, end.clone()),
        })
        .filter(|range| !range.is_empty())
        .collect()
}

/// Returns the lower of two range ends, of which [`NO_END`] is the highest.
fn lower_end(one: Bytes, other: Bytes) -> Bytes {
    if one == NO_END {
        other
    } else if other == NO_END {
        one
    } else {
        one.min(other)
    }
}

/// Returns the end of the `depth`th level after the first `prefix_len` bytes, or `None` if the key
/// has fewer levels. A `/` at the start of a key ends no level.
fn level_end(key: &[u8], prefix_len: usize, depth: usize) -> Option<usize> {
    let mut end = prefix_len.max(1);
    for _ in 0..depth {
        let slash = key.get(end..)?.iter().position(|byte| *byte == b'/')?;
        end += slash + 1;
    }
    Some(end)
}

/// Validates a requested number of rows, in which 0 selects `default`.
fn row_limit(requested: u32, default: usize) -> Result<usize, Error> {
    match requested as usize {
        0 => Ok(default),
        limit @ ..=ROWS_MAX => Ok(limit),
        limit => Err(invalid(format!("the limit {limit} is too high; use at most {ROWS_MAX}"))),
    }
}

fn invalid(text: String) -> Error {
    Error::Invalid(format!("quorate: {text}"))
}
