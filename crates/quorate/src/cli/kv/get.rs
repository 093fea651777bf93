//! `get`: reads a key or a range of keys.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::{Args, ValueEnum};
use quorate_client::message::RangeResponse;
use quorate_client::{RangeOptions, SortBy, SortOrder};
use quorate_config::duration;
use serde::Serialize;

use crate::cli::failure::Failure;
use crate::cli::moment::{DatedRevision, Moment};
use crate::cli::output::json::{Pairs, Response, is_default};
use crate::cli::output::{Report, Style, Table, line, pair, pairs_table, text};
use crate::cli::session::Session;
use crate::cli::{argument, kv};
use crate::output::note;

const EXAMPLES: &str = "\
Examples:
  quorate get colour                      the key, then its value
  quorate get --prefix fruit/             all keys that begin with fruit/
  quorate get a c                         all keys from a up to, but not including, c
  quorate get --prefix '' --keys-only     list all keys
  quorate get colour --rev 7              the value at revision 7
  quorate get colour --at '10m ago'       the value at that time
  quorate get colour --print-value-only   for scripts
  quorate get colour --max-staleness 1s   read locally if the member is at most 1s behind

A missing key is not an error: as with etcdctl, the output is empty and the exit status is 0. On a
terminal, 'key not found' is printed to standard error.
To distinguish a missing key from an empty value, use -w json or --count-only.
As in etcdctl, JSON has base64; 'quorate export' prints readable JSON.";

/// Read a key or a range of keys
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Get {
    /// The key, or the start of a range
    #[arg(allow_negative_numbers = true)]
    key: OsString,

    /// The end of the range (exclusive)
    #[arg(conflicts_with_all = ["prefix", "from_key"], allow_negative_numbers = true)]
    end: Option<OsString>,

    /// Read all keys that begin with KEY; an empty KEY matches every key
    #[arg(long, conflicts_with = "from_key")]
    prefix: bool,

    /// Read KEY and all keys after it
    #[arg(long)]
    from_key: bool,

    /// Read at this revision; 0 means the latest
    #[arg(long, value_name = "N", default_value_t = 0)]
    rev: i64,

    /// Read at a time, such as '10m ago' or 2027-01-15T08:00:00Z, or at a revision
    #[arg(long, value_name = "TIME|REVISION", conflicts_with = "rev")]
    at: Option<Moment>,

    /// Maximum number of keys to return; 0 means no limit
    #[arg(long, value_name = "N", default_value_t = 0)]
    limit: i64,

    /// Sort order [default: ascend]
    #[arg(long, value_enum, ignore_case = true)]
    order: Option<Order>,

    /// Field to sort by [default: key]
    #[arg(long, value_enum, ignore_case = true)]
    sort_by: Option<By>,

    /// Print the keys without their values
    #[arg(long)]
    keys_only: bool,

    /// Print only the number of keys
    #[arg(long, conflicts_with_all = ["keys_only", "print_value_only"])]
    count_only: bool,

    /// Print the values without their keys
    #[arg(long)]
    print_value_only: bool,

    /// Read the member's local state; works without a quorum, but may return stale data
    #[arg(long)]
    serializable: bool,

    /// Read the member's local state if it is at most this stale, such as 250ms; otherwise check
    /// with the leader
    #[arg(long, value_name = "DURATION", value_parser = duration::parse,
          conflicts_with = "serializable")]
    max_staleness: Option<Duration>,

    /// Consistency level, as in etcdctl: l for linearizable, s for serializable
    #[arg(long, value_enum, hide = true, conflicts_with_all = ["serializable", "max_staleness"])]
    consistency: Option<Consistency>,
}

/// The values of `--order`.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Order {
    /// Smallest first
    Ascend,
    /// Largest first
    Descend,
}

/// The values of `--sort-by`.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum By {
    /// The key
    Key,
    /// The number of writes since the key was created
    Version,
    /// The revision that created the key
    Create,
    /// The revision that last modified the key
    Modify,
    /// The value
    Value,
}

/// etcdctl's `--consistency`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Consistency {
    /// Confirmed by a quorum
    #[value(name = "l")]
    Linearizable,
    /// Served from the member's local state
    #[value(name = "s")]
    Serializable,
}

impl Get {
    pub(in crate::cli) async fn run(mut self, session: &Session) -> Result<(), Failure> {
        let mut point = None;
        if let Some(moment) = self.at {
            let selected = moment.select(&session.client).await?;
            self.rev = selected.revision;
            point = selected.point;
        }

        let options = self.range_options();
        let show = self.show();
        let response = session.client.get(argument::bytes(self.key.clone()), options).await?;

        // The hint is for interactive use. Scripts get no output, as with etcdctl.
        let has_no_output = response.kvs.is_empty() && !self.count_only;
        if has_no_output && io::stderr().is_terminal() {
            let is_range = self.end.is_some() || self.prefix || self.from_key;
            note(if is_range { "no keys found" } else { "key not found" });
        }

        if response.count == 0 {
            let is_open_ended = self.prefix || self.from_key;
            kv::explain_no_keys(session, &self.key, self.end.as_deref(), is_open_ended);
        }

        session.print(&Found { response: &response, show, point })
    }

    fn show(&self) -> Show {
        if self.count_only {
            Show::Count
        } else if self.print_value_only {
            Show::Values
        } else {
            Show::Pairs
        }
    }

    /// Translates the flags into the options of the request.
    fn range_options(&self) -> RangeOptions {
        let mut options = RangeOptions::new()
            .revision(self.rev)
            .limit(self.limit)
            .until(kv::range_end(self.end.clone()))
            .sort(self.by(), self.order());

        if self.prefix {
            options = options.prefix();
        }
        if self.from_key {
            options = options.from_key();
        }

        if self.keys_only {
            options = options.keys_only();
        }
        if self.count_only {
            options = options.count_only();
        }

        if self.serializable || self.consistency == Some(Consistency::Serializable) {
            options = options.serializable();
        }
        if let Some(staleness) = self.max_staleness {
            options = options.max_staleness(staleness);
        }

        options
    }

    fn by(&self) -> SortBy {
        match self.sort_by {
            None | Some(By::Key) => SortBy::Key,
            Some(By::Version) => SortBy::Version,
            Some(By::Create) => SortBy::Create,
            Some(By::Modify) => SortBy::Mod,
            Some(By::Value) => SortBy::Value,
        }
    }

    fn order(&self) -> SortOrder {
        match self.order {
            None | Some(Order::Ascend) => SortOrder::Ascending,
            Some(Order::Descend) => SortOrder::Descending,
        }
    }
}

/// The part of the response to print.
#[derive(Clone, Copy, Debug)]
enum Show {
    /// Keys and values. With `--keys-only` the value lines are empty, as in etcdctl.
    Pairs,
    Values,
    Count,
}

/// The result of `get`.
pub(super) struct Found<'a> {
    response: &'a RangeResponse,
    show: Show,
    /// The revision that a time has selected.
    point: Option<DatedRevision>,
}

/// The fields of etcd's `RangeResponse`, and the point.
#[derive(Serialize)]
struct Fields<'a> {
    #[serde(skip_serializing_if = "Pairs::is_empty")]
    kvs: Pairs<'a>,
    #[serde(skip_serializing_if = "is_default")]
    more: bool,
    #[serde(skip_serializing_if = "is_default")]
    count: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    point: Option<&'a DatedRevision>,
}

impl<'a> Found<'a> {
    pub(super) fn pairs(response: &'a RangeResponse) -> Self {
        Self { response, show: Show::Pairs, point: None }
    }
}

impl Report for Found<'_> {
    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        match self.show {
            Show::Pairs => {
                for kv in &self.response.kvs {
                    pair(out, kv, style);
                }
            }
            Show::Values => {
                for kv in &self.response.kvs {
                    line(out, &kv.value, style);
                }
            }
            Show::Count => text(out, self.response.count),
        }
    }

    fn json(&self, style: Style) -> impl Serialize {
        let RangeResponse { header, ref kvs, more, count } = *self.response;
        let fields = Fields { kvs: Pairs(kvs), more, count, point: self.point.as_ref() };
        Response::new(header, style, fields)
    }

    fn table(&self, style: Style) -> Option<Table> {
        Some(match self.show {
            Show::Pairs | Show::Values => pairs_table(&self.response.kvs, style),
            Show::Count => Table::single("COUNT", self.response.count),
        })
    }
}

#[cfg(test)]
mod tests {
    use quorate_client::message::{KeyValue, ResponseHeader};

    use super::*;
    use crate::cli::output::{Format, Printer};

    /// Returns a truncated response: two keys matched, but only one is included. Its cluster id
    /// exceeds `i64::MAX`.
    fn response() -> RangeResponse {
        let header = ResponseHeader {
            cluster_id: 15_875_391_935_852_295_136,
            member_id: 7,
            revision: 29,
            raft_term: 2,
        };
        let kv = KeyValue {
            key: "a".into(),
            value: "\n".into(),
            create_revision: 28,
            mod_revision: 28,
            version: 1,
            lease: 0,
        };

        RangeResponse { header: Some(header), kvs: vec![kv], more: true, count: 2 }
    }

    fn rendered(show: Show, format: Format, style: Style) -> String {
        let printer = Printer { format: Some(format), style };
        let found = Found { response: &response(), show, point: None };
        String::from_utf8(printer.render(&found, None)).unwrap()
    }

    #[test]
    fn lines_are_etcdctls() {
        let lines = |show, style| rendered(show, Format::Simple, style);
        assert_eq!(lines(Show::Pairs, Style::Plain), "a\n\n\n");
        assert_eq!(lines(Show::Pairs, Style::Hex), "\\x61\n\\x0a\n");
        assert_eq!(lines(Show::Values, Style::Plain), "\n\n");
        assert_eq!(lines(Show::Count, Style::Plain), "2\n");
    }

    #[test]
    fn json_is_etcdctls() {
        let json = |style| rendered(Show::Pairs, Format::Json, style);
        assert_eq!(
            json(Style::Plain),
            "{\"header\":{\"cluster_id\":15875391935852295136,\"member_id\":7,\"revision\":29,\
             \"raft_term\":2},\"kvs\":[{\"key\":\"YQ==\",\"create_revision\":28,\
             \"mod_revision\":28,\"version\":1,\"value\":\"Cg==\"}],\"more\":true,\"count\":2}\n"
        );
        assert!(json(Style::Hex).contains("\"cluster_id\":\"dc50b8daae93b3e0\""));
    }

    #[test]
    fn a_table_has_one_row_per_pair() {
        let table = rendered(Show::Pairs, Format::Table, Style::Plain);
        assert!(table.contains("| a   | \\n    | 28      | 28       | 1       |\n"), "{table}");
    }
}
