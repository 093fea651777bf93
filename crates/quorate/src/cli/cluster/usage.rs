//! `du` and `top`: the data and the load by prefix.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ffi::OsString;

use bytes::Bytes;
use clap::Args;
use futures_util::future::join_all;
use quorate_client::internal::{
    Load, PrefixUsage, QuotaUsage, SlowWatcher, TopResponse, TopicUsage, UsageResponse,
};
use quorate_client::message::Member;
use quorate_client::{Client, MemberListOptions};
use quorate_server::report::size;
use serde::Serialize;

use super::lookup::{self, valid_endpoints};
use crate::cli::argument;
use crate::cli::failure::{Failure, cause};
use crate::cli::output::json::Object;
use crate::cli::output::{Format, Report, Style, Table, cell, quantity, text};
use crate::cli::session::Session;
use crate::output::note;

const DU_EXAMPLES: &str = "\
Examples:
  quorate du                        the largest prefixes of the first level, and the topics
  quorate du /registry/             those below /registry/
  quorate du --depth 3 --limit 50   go three levels deep
  quorate du --depth 99             the largest single keys

Each / ends a level. LIVE is the size of the current keys and values. HISTORY is that of the old
versions, which a compaction frees. Only the keys that you may read are included. In a pipe, each
line has the keys, the live bytes, the history bytes and the prefix.

Without a prefix, the largest topics follow the total of the keys. Each has its messages, and its
part of the quota. A last line on stderr divides the usage of the whole quota into its parts, and
counts the leases without keys.";

const TOP_EXAMPLES: &str = "\
Examples:
  quorate top
  watch quorate top    repeat it every two seconds
  quorate top --json

The rates are averages over the last 10 to 20 seconds, and sums over all members. Under a high load,
they are estimates. Only root sees the clients, the users and the watchers.";

/// The bytes that weigh as much as one request in the order of `top`. The members use the same
/// weight to select their rows.
const BYTES_PER_REQUEST: f64 = 4096.0;

/// The shortest period over which `top` averages, in milliseconds.
const PERIOD_MS_MIN: u64 = 1000;

/// Show the sizes of the largest prefixes and topics
#[derive(Args, Debug)]
#[command(after_help = DU_EXAMPLES)]
pub(crate) struct Du {
    /// Count only the keys with this prefix [default: all keys]
    prefix: Option<OsString>,

    /// Number of levels below the prefix
    #[arg(long, short, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    depth: u32,

    /// Maximum number of rows
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
}

impl Du {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let prefix = argument::bytes(self.prefix.unwrap_or_default());
        let usage = session.client.usage(prefix, self.depth, self.limit).await?;
        session.print(&usage)?;

        // This line has other fields than the rows, so scripts must not find it in stdout.
        if let Some(quota) = usage.quota
            && session.printer.format != Some(Format::Json)
        {
            note(&describe_quota(quota));
        }
        Ok(())
    }
}

fn describe_quota(quota: QuotaUsage) -> String {
    let QuotaUsage { limit, live, history, topics, other, is_disk, empty_leases } = quota;
    let name = if is_disk { "Quota of stored data" } else { "Quota of memory" };
    let used = live.saturating_add(history).saturating_add(topics).saturating_add(other);

    let leases = match empty_leases {
        0 => String::new(),
        1 => " 1 lease has no keys.".to_owned(),
        count => format!(" {count} leases have no keys."),
    };
    format!(
        "{name}: {} of {} are used: {} by keys, leases and users, {} by the history, {} by topics, \
         and {} by sessions and overhead.{leases}",
        size(used),
        size(limit),
        size(live),
        size(history),
        size(topics),
        size(other),
    )
}

/// A row of `du` for topics, with the name that is printed for it.
struct NamedTopic<'a> {
    name: String,
    topic: &'a TopicUsage,
}

/// Returns the rows of the topics, followed by their total. Empty topics have no rows.
fn named_topics(response: &UsageResponse, style: Style) -> Vec<NamedTopic<'_>> {
    let mut rows = Vec::new();
    for topic in &response.topics {
        let name = format!("(topic {})", cell(topic.name.as_bytes(), style));
        rows.push(NamedTopic { name, topic });
    }
    if let Some(topic) = &response.topics_total
        && !rows.is_empty()
    {
        rows.push(NamedTopic { name: "(all topics)".to_owned(), topic });
    }

    rows
}

fn topic_json(topic: &TopicUsage) -> Object {
    Object::new()
        .optional("name", &topic.name)
        .field("messages", topic.messages)
        .field("bytes", topic.bytes)
        .field("usageBytes", topic.usage)
}

fn quota_json(quota: QuotaUsage) -> Object {
    Object::new()
        .field("resource", if quota.is_disk { "disk" } else { "memory" })
        .field("limitBytes", quota.limit)
        .field("liveBytes", quota.live)
        .field("historyBytes", quota.history)
        .field("topicsBytes", quota.topics)
        .field("otherBytes", quota.other)
        .field("emptyLeases", quota.empty_leases)
}

/// A row of `du`, with the name that is printed for it.
struct NamedUsage<'a> {
    name: String,
    usage: &'a PrefixUsage,
}

/// Returns the rows with their names, followed by the total.
fn named_rows(response: &UsageResponse, style: Style) -> Vec<NamedUsage<'_>> {
    let mut rows = Vec::new();
    for usage in &response.rows {
        rows.push(NamedUsage { name: cell(&usage.prefix, style), usage });
    }
    if let Some(usage) = &response.total {
        rows.push(NamedUsage { name: "(total)".to_owned(), usage });
    }

    rows
}

fn usage_json(usage: &PrefixUsage) -> Object {
    Object::new()
        .bytes("prefix", &usage.prefix)
        .field("keys", usage.keys)
        .field("liveBytes", usage.live_bytes)
        .field("historyBytes", usage.history_bytes)
}

impl Report for UsageResponse {
    const IS_TABLE_ON_TERMINAL: bool = true;

    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        for NamedUsage { name, usage } in named_rows(self, style) {
            let PrefixUsage { keys, live_bytes, history_bytes, .. } = usage;
            text(out, format!("{keys} {live_bytes} {history_bytes} {name}"));
        }
        for NamedTopic { name, topic } in named_topics(self, style) {
            text(out, format!("{} {} 0 {name}", topic.messages, topic.usage));
        }
    }

    fn json(&self, _: Style) -> impl Serialize {
        Object::new()
            .field("revision", self.revision)
            .field("rows", self.rows.iter().map(usage_json).collect::<Vec<_>>())
            .field("total", self.total.as_ref().map(usage_json))
            .field("topics", self.topics.iter().map(topic_json).collect::<Vec<_>>())
            .field("topicsTotal", self.topics_total.as_ref().map(topic_json))
            .field("quota", self.quota.map(quota_json))
    }

    fn table(&self, style: Style) -> Option<Table> {
        let rows = named_rows(self, style).into_iter().map(|NamedUsage { name, usage }| {
            [name, usage.keys.to_string(), size(usage.live_bytes), size(usage.history_bytes)]
        });
        let topics = named_topics(self, style).into_iter().map(|NamedTopic { name, topic }| {
            [name, quantity::messages(topic.messages), size(topic.usage), "-".to_owned()]
        });

        Some(Table::new(["PREFIX", "KEYS", "LIVE", "HISTORY"], rows.chain(topics)))
    }
}

/// Show the busiest prefixes, clients and users, and the slowest watchers
#[derive(Args, Debug)]
#[command(after_help = TOP_EXAMPLES)]
pub(crate) struct Top {
    /// Maximum number of rows of each kind
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..=20))]
    limit: u8,
}

impl Top {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        // Each member knows only the load of its own clients.
        let client = &session.client;
        let members = client.member_list(MemberListOptions::new().serializable()).await?.members;
        let responses = join_all(members.iter().map(|member| fetch_top(client, member))).await;

        if responses.iter().all(Result::is_err)
            && let Some(Err(error)) = responses.first()
        {
            return Err(Failure::new(format!("no member reports its load: {error}")));
        }

        let mut sums = Sums::default();
        for (member, response) in members.iter().zip(responses) {
            let name = lookup::name(&members, member.id);
            match response {
                Ok(response) => sums.add(&name, response),
                Err(cause) => note(&format!("The load on {name} is missing: {cause}.")),
            }
        }

        session.print(&sums.into_largest(self.limit.into()))
    }
}

/// Requests a member's load through each endpoint, and then at the member's own client URLs. Fails
/// with the first cause.
async fn fetch_top(client: &Client, member: &Member) -> Result<TopResponse, String> {
    let mut first_cause = None;

    for endpoint in client.endpoints().cloned().chain(valid_endpoints(member)) {
        match client.top(&endpoint, member.id).await {
            Ok(load) => return Ok(load),
            Err(error) => first_cause = first_cause.or_else(|| Some(cause(&error))),
        }
    }

    Err(first_cause.unwrap_or_else(|| "it has no client URL".to_owned()))
}

/// The reads, writes and bytes in one second.
#[derive(Default)]
struct Rates {
    reads: f64,
    writes: f64,
    bytes: f64,
}

impl Rates {
    /// Combines the rates into one number, by which the rows are ordered.
    fn weight(&self) -> f64 {
        self.reads + self.writes + self.bytes / BYTES_PER_REQUEST
    }
}

/// The rates of each prefix, client or user.
type RatesByName = BTreeMap<Bytes, Rates>;

/// The loads of the members that have responded, added up.
#[derive(Default)]
struct Sums {
    prefixes: RatesByName,
    clients: RatesByName,
    users: RatesByName,
    watchers: Vec<WatcherRow>,
}

impl Sums {
    /// Adds the load of the member with this name.
    fn add(&mut self, member: &str, response: TopResponse) {
        // The members' periods differ, so their counts become rates before they are added.
        let seconds = response.period_ms.max(PERIOD_MS_MIN) as f64 / 1000.0;
        add_loads(&mut self.prefixes, response.prefixes, seconds);
        add_loads(&mut self.clients, response.clients, seconds);
        add_loads(&mut self.users, response.users, seconds);

        for watcher in response.watchers {
            self.watchers.push(WatcherRow { member: member.to_owned(), watcher });
        }
    }

    /// Returns at most `limit` rows of each kind, the largest first.
    fn into_largest(mut self, limit: usize) -> Loads {
        self.watchers.sort_by_key(|row| Reverse(row.watcher.lag));
        self.watchers.truncate(limit);

        Loads {
            prefixes: busiest(self.prefixes, limit),
            clients: busiest(self.clients, limit),
            users: busiest(self.users, limit),
            watchers: self.watchers,
        }
    }
}

/// Adds the counts of a period of `seconds` to the rates.
fn add_loads(sums: &mut RatesByName, loads: Vec<Load>, seconds: f64) {
    for Load { name, reads, writes, bytes } in loads {
        let rates = sums.entry(name).or_default();
        rates.reads += reads as f64 / seconds;
        rates.writes += writes as f64 / seconds;
        rates.bytes += bytes as f64 / seconds;
    }
}

/// Returns at most `limit` rows, the busiest first. Equal rows stay in the order of their names.
fn busiest(sums: RatesByName, limit: usize) -> Vec<LoadRow> {
    let mut rows: Vec<_> = sums.into_iter().map(|(name, rates)| LoadRow { name, rates }).collect();
    rows.sort_by(|one, other| other.rates.weight().total_cmp(&one.rates.weight()));
    rows.truncate(limit);
    rows
}

/// The result of `top`.
struct Loads {
    prefixes: Vec<LoadRow>,
    clients: Vec<LoadRow>,
    users: Vec<LoadRow>,
    watchers: Vec<WatcherRow>,
}

/// The load of one prefix, client or user on the whole cluster.
struct LoadRow {
    name: Bytes,
    rates: Rates,
}

impl LoadRow {
    fn json(&self) -> Object {
        Object::new()
            .bytes("name", &self.name)
            .field("readsPerSecond", self.rates.reads)
            .field("writesPerSecond", self.rates.writes)
            .field("bytesPerSecond", self.rates.bytes)
    }
}

/// A slow watcher, with the name of the member that serves it.
struct WatcherRow {
    member: String,
    watcher: SlowWatcher,
}

impl WatcherRow {
    fn json(&self) -> Object {
        Object::new()
            .field("member", &self.member)
            .field("client", &self.watcher.client)
            .bytes("key", &self.watcher.key)
            .field("revisionsBehind", self.watcher.lag)
    }
}

impl Report for Loads {
    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        write_loads(out, "PREFIX", &self.prefixes, style);
        write_loads(out, "CLIENT", &self.clients, style);
        write_loads(out, "USER", &self.users, style);
        write_watchers(out, &self.watchers, style);

        if out.is_empty() {
            text(out, "No recent reads or writes");
        }
    }

    fn json(&self, _: Style) -> impl Serialize {
        Object::new()
            .field("prefixes", self.prefixes.iter().map(LoadRow::json).collect::<Vec<_>>())
            .field("clients", self.clients.iter().map(LoadRow::json).collect::<Vec<_>>())
            .field("users", self.users.iter().map(LoadRow::json).collect::<Vec<_>>())
            .field("watchers", self.watchers.iter().map(WatcherRow::json).collect::<Vec<_>>())
    }
}

/// Writes the rows of one kind under a heading, and then an empty line. Omits an empty section.
fn write_loads(out: &mut Vec<u8>, kind: &str, rows: &[LoadRow], style: Style) {
    if rows.is_empty() {
        return;
    }

    text(out, format!("{:>10} {:>10} {:>10}  {kind}", "READS/S", "WRITES/S", "KIB/S"));
    for LoadRow { name, rates } in rows {
        let Rates { reads, writes, bytes } = rates;
        let kibibytes = bytes / 1024.0;
        let name = cell(name, style);
        text(out, format!("{reads:>10.1} {writes:>10.1} {kibibytes:>10.1}  {name}"));
    }
    text(out, "");
}

/// Writes the slow watchers under a heading. Omits an empty section.
fn write_watchers(out: &mut Vec<u8>, rows: &[WatcherRow], style: Style) {
    if rows.is_empty() {
        return;
    }

    text(out, format!("{:>10} {:>21}  WATCHED KEY", "BEHIND", "CLIENT"));
    for WatcherRow { member, watcher } in rows {
        let SlowWatcher { client, key, lag } = watcher;
        text(out, format!("{lag:>10} {client:>21}  {} (at {member})", cell(key, style)));
    }
}
