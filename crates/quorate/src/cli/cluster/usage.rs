//! `du` and `top`: the data and the load by prefix.

use std::collections::BTreeMap;
use std::ffi::OsString;

use bytes::Bytes;
use clap::Args;
use futures_util::future::join_all;
use quorate_client::message::{Load, Member, PrefixUsage, SlowWatcher, TopResponse, UsageResponse};
use quorate_client::{Client, Endpoint, MemberListOptions};
use serde::Serialize;

use super::status::{cause, size};
use crate::cli::failure::Failure;
use crate::cli::output::json::Object;
use crate::cli::output::{Report, Style, Table, cell, text};
use crate::cli::{Session, kv};
use crate::output::note;

const DU_EXAMPLES: &str = "\
Examples:
  quorate du                        the largest prefixes of the first level
  quorate du /registry/             those below /registry/
  quorate du --depth 3 --limit 50   go three levels deep
  quorate du --depth 99             the largest single keys

Each / ends a level. LIVE is the size of the current keys and values. HISTORY is that of the old
versions, which a compaction frees. Only the keys that you may read are included. In a pipe, each
line has the keys, the live bytes, the history bytes and the prefix.";

const TOP_EXAMPLES: &str = "\
Examples:
  quorate top
  watch quorate top    repeat it every two seconds
  quorate top --json

The rates are averages over the last 10 to 20 seconds, and sums over all members. Under a high load,
they are estimates. Only root sees the clients, the users and the watchers.";

/// Show the keys and bytes of the largest prefixes
#[derive(Args, Debug)]
#[command(after_help = DU_EXAMPLES)]
pub(crate) struct Du {
    /// The common start of the keys [default: all keys]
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
        let prefix = kv::bytes(self.prefix.unwrap_or_default());
        session.print(&session.client.usage(prefix, self.depth, self.limit).await?)
    }
}

/// Returns the rows with their names, followed by the total.
fn named(usage: &UsageResponse, style: Style) -> impl Iterator<Item = (String, &PrefixUsage)> {
    let rows = usage.rows.iter().map(move |row| (cell(&row.prefix, style), row));
    rows.chain(usage.total.iter().map(|total| ("(total)".to_owned(), total)))
}

impl Report for UsageResponse {
    const IS_TABLE_ON_TERMINAL: bool = true;

    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        for (name, PrefixUsage { keys, live_bytes, history_bytes, .. }) in named(self, style) {
            text(out, format!("{keys} {live_bytes} {history_bytes} {name}"));
        }
    }

    fn json(&self, _: Style) -> impl Serialize {
        let row = |row: &PrefixUsage| {
            let sums = Object::new().bytes("prefix", &row.prefix).field("keys", row.keys);
            sums.field("liveBytes", row.live_bytes).field("historyBytes", row.history_bytes)
        };
        let rows = Vec::from_iter(self.rows.iter().map(row));
        let usage = Object::new().field("revision", self.revision).field("rows", rows);
        usage.field("total", self.total.as_ref().map(row))
    }

    fn table(&self, style: Style) -> Option<Table> {
        let row = |(name, row): (String, &PrefixUsage)| {
            [name, row.keys.to_string(), size(row.live_bytes), size(row.history_bytes)]
        };
        Some(Table::new(["PREFIX", "KEYS", "LIVE", "HISTORY"], named(self, style).map(row)))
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

/// The reads, writes and bytes in one second.
type Rates = [f64; 3];

/// The load on a cluster.
#[derive(Default)]
struct Loads {
    /// The rows of the prefixes, the clients and the users.
    kinds: [Vec<(Bytes, Rates)>; 3],
    /// The watchers, each with the name of its member.
    watchers: Vec<(String, SlowWatcher)>,
}

impl Top {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let list = session.client.member_list(MemberListOptions::new().serializable()).await?;
        let answers = join_all(list.members.iter().map(|it| ask(&session.client, it))).await;
        if let Some(Err(error)) = answers.first().filter(|_| answers.iter().all(Result::is_err)) {
            return Err(Failure::new(format!("no member answered at its client URL: {error}")));
        }
        let (mut sums, mut loads) = (<[BTreeMap<Bytes, Rates>; 3]>::default(), Loads::default());
        for (Member { name, .. }, answer) in list.members.iter().zip(answers) {
            let skip = |cause: &_| note(&format!("The load on {name} is missing: {cause}."));
            let Ok(top) = answer.inspect_err(skip) else { continue };
            let seconds = top.period_ms.max(1000) as f64 / 1e3;
            for (sum, rows) in sums.iter_mut().zip([top.prefixes, top.clients, top.users]) {
                for Load { name, reads, writes, bytes } in rows {
                    let rates = sum.entry(name).or_default().iter_mut().zip([reads, writes, bytes]);
                    rates.for_each(|(rate, count)| *rate += count as f64 / seconds);
                }
            }
            loads.watchers.extend(top.watchers.into_iter().map(|it| (name.clone(), it)));
        }
        loads.kinds = sums.map(|sum| {
            let weight =
                |(_, [reads, writes, bytes]): &(Bytes, Rates)| reads + writes + bytes / 4096.0;
            let mut rows = Vec::from_iter(sum);
            rows.sort_by(|one, other| weight(other).total_cmp(&weight(one)));
            rows.into_iter().take(self.limit.into()).collect()
        });
        loads.watchers.sort_by_key(|(_, watcher)| std::cmp::Reverse(watcher.lag));
        loads.watchers.truncate(self.limit.into());
        session.print(&loads)
    }
}

async fn ask(client: &Client, member: &Member) -> Result<TopResponse, String> {
    let mut answer = Err("it has no client URL".to_owned());
    for endpoint in member.client_ur_ls.iter().filter_map(|url| url.parse::<Endpoint>().ok()) {
        if answer.is_err() {
            answer = client.top(&endpoint).await.map_err(|error| cause(&error));
        }
    }
    answer
}

impl Report for Loads {
    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        let line = |[a, b, c, name]: [&str; 4]| format!("{a:>10} {b:>10} {c:>10}  {name}");
        for (kind, rows) in ["PREFIX", "CLIENT", "USER"].into_iter().zip(&self.kinds) {
            if !rows.is_empty() {
                text(out, line(["READS/S", "WRITES/S", "KIB/S", kind]));
                for (name, [reads, writes, bytes]) in rows {
                    let [a, b, c] = [*reads, *writes, bytes / 1024.0].map(|it| format!("{it:.1}"));
                    text(out, line([&a, &b, &c, &cell(name, style)]));
                }
                text(out, "");
            }
        }
        if !self.watchers.is_empty() {
            text(out, format!("{:>10} {:>21}  WATCHED KEY", "BEHIND", "CLIENT"));
        }
        for (member, SlowWatcher { client, key, lag }) in &self.watchers {
            text(out, format!("{lag:>10} {client:>21}  {} (at {member})", cell(key, style)));
        }
        if out.is_empty() {
            text(out, "No recent reads or writes");
        }
    }

    fn json(&self, _: Style) -> impl Serialize {
        let row = |(name, [reads, writes, bytes]): &(Bytes, Rates)| {
            let row = Object::new().bytes("name", name).field("readsPerSecond", reads);
            row.field("writesPerSecond", writes).field("bytesPerSecond", bytes)
        };
        let watcher = |(member, it): &(String, SlowWatcher)| {
            let row = Object::new().field("member", member).field("client", &it.client);
            row.bytes("key", &it.key).field("revisionsBehind", it.lag)
        };
        let kinds = ["prefixes", "clients", "users"].into_iter().zip(&self.kinds);
        let all = kinds.fold(Object::new(), |all, (kind, rows)| {
            all.field(kind, Vec::from_iter(rows.iter().map(row)))
        });
        all.field("watchers", Vec::from_iter(self.watchers.iter().map(watcher)))
    }
}
