//! `status`: shows the status of each endpoint.
//!
//! The endpoints are queried concurrently, so an unreachable one does not delay the other requests.
//! If some endpoints fail, the command prints the rest and exits with an error. With `--watch` it
//! shows a live display instead ([`display`]).

use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use quorate::duration;
use quorate_client::message::{Member, StatusResponse};
use quorate_client::{Endpoint, Error, MemberListOptions};
use serde::Serialize;

use super::display;
use super::move_leader::name;
use crate::cli::Session;
use crate::cli::failure::{Failure, NO_SPACE_HINT, TLS_HINT};
use crate::cli::output::json::Object;
use crate::cli::output::{Format, Report, Style, Table, text};
use crate::output::note;

const EXAMPLES: &str = "\
Examples:
  quorate status
  quorate status --cluster
  quorate status --endpoints 127.0.0.1:2379,127.0.0.1:22379
  quorate status --watch

On a terminal the output is a table. LAST ENTRY is the term and the index, and VERSION is the
release and the cluster version. In a pipe or with -w simple, each line has these fields:
endpoint, id, etcd API version, data size, is leader, is learner, term, last index, applied index,
errors. If a member does not respond, the others are still shown and the exit status is 1.
It is also 1 if the endpoints belong to separate clusters. The last index is that of the member's
log, and needs no quorum. The size is '-' until a restarted member has caught up.
Warnings about alarms, expiring certificates and clear text are printed to stderr, and so is the
state of a pending upgrade.

--watch polls one endpoint for the whole cluster, and fails over to another if necessary.
Keys: q or Esc quits, the arrows or Tab select a member, Enter shows only that member, p pauses.";

/// Show the status of each endpoint
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Status {
    /// Query every member of the cluster, not only the endpoints
    #[arg(long)]
    cluster: bool,

    /// Show a live display of the whole cluster; press q to quit
    #[arg(long)]
    watch: bool,

    /// Polling interval for --watch
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, default_value = "500ms",
          requires = "watch")]
    interval: Duration,
}

impl Status {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        if self.watch {
            if session.printer.format.is_some_and(|format| format != Format::Simple) {
                let text = "--watch draws a live display and cannot use -w; remove one of them";
                return Err(Failure::new(text));
            }
            return display::run(session.client.clone(), self.interval).await;
        }
        let endpoints = match self.cluster {
            true => members(session).await?,
            false => session.client.endpoints().cloned().collect(),
        };
        let (rows, failures) = fetch_statuses(session, Vec::clone(&endpoints)).await;
        let all = rows.len() + failures.len();
        if !rows.is_empty() {
            let mut rows = Rows { states: rows, ..Rows::default() };
            if session.printer.shows_table() {
                rows.complete(session, &endpoints, self.cluster).await;
            }
            session.print(&rows)?;
            rows.print_warnings(session.printer.shows_table());
            rows.check_one_cluster()?;
        }
        if failures.is_empty() {
            return Ok(());
        }
        let causes: Vec<String> = failures.iter().map(cause).collect();
        let (count, causes) = (failures.len(), causes.join(", "));
        let is_silent = |error: &Error| error.code().is_some() && !error.is_access_denied();
        let hint = if failures.iter().any(is_silent) { "; are they running?" } else { "" };
        Err(Failure::new(format!("{count} of {all} endpoints failed: {causes}{hint}")))
    }
}

/// Formats the error of one endpoint, without the prefix "cannot connect to any endpoint".
pub(in crate::cli) fn cause(error: &Error) -> String {
    match error {
        Error::NotConnected { attempts } if attempts.len() == 1 => match &attempts[0] {
            attempt if attempt.is_tls_failure => format!("{attempt}; {TLS_HINT}"),
            attempt => attempt.to_string(),
        },
        Error::Rejected { .. } => Failure::from(error.clone()).to_string(),
        Error::NotConnected { .. }
        | Error::Endpoint(_)
        | Error::Compacted { .. }
        | Error::Lost(_)
        | Error::NoAnswer { .. }
        | Error::OutcomeUnknown { .. } => error.to_string(),
    }
}

/// Returns the client addresses of all members that have started. The read is serializable, because
/// `status` must also work without a quorum.
async fn members(session: &Session) -> Result<Vec<Endpoint>, Failure> {
    let options = MemberListOptions::new().serializable();
    let list = session.client.member_list(options).await?;
    let mut endpoints = endpoints_of(&list.members)?;
    // Client URLs are replicated state. A restarted member may not even have applied its own.
    let responder = list.header.map_or(0, |header| header.member_id);
    if !list.members.iter().any(|it| it.id == responder && !it.client_ur_ls.is_empty()) {
        let text = "the member has not caught up, so its member list is incomplete; list all \
                    members in --endpoints";
        note(&format!("Warning: {text}"));
        let given = session.client.endpoints().filter(|given| !endpoints.contains(given));
        endpoints.extend(given.cloned().collect::<Vec<_>>());
    }
    Ok(endpoints)
}

/// Returns the client addresses of these members.
pub(super) fn endpoints_of(members: &[Member]) -> Result<Vec<Endpoint>, Failure> {
    let urls = members.iter().flat_map(|member| &member.client_ur_ls);
    urls.map(|url| url.parse().map_err(|error| Error::Endpoint(error).into())).collect()
}

/// Requests the status of all endpoints concurrently. Returns the answers and the errors, both in
/// endpoint order.
pub(in crate::cli) async fn fetch_statuses(
    session: &Session,
    endpoints: Vec<Endpoint>,
) -> (Vec<State>, Vec<Error>) {
    let answers = join_all(endpoints.iter().map(|it| session.client.status(it))).await;
    let (mut states, mut errors) = (Vec::new(), Vec::new());
    for (endpoint, answer) in endpoints.into_iter().zip(answers) {
        match answer {
            Ok(status) => states.push(State { endpoint, status }),
            Err(error) => errors.push(error),
        }
    }
    (states, errors)
}

/// The endpoints that responded. Only a table has the other fields.
#[derive(Default)]
struct Rows {
    states: Vec<State>,
    members: Vec<Member>,
    /// The name, the endpoint and the state of each member without a status.
    absent: Vec<[String; 3]>,
}

impl Rows {
    /// Adds the names of the members, and the endpoints that have not responded.
    async fn complete(&mut self, session: &Session, requested: &[Endpoint], is_cluster: bool) {
        // Without the list, the table has ids.
        let list = session.client.member_list(MemberListOptions::new().serializable()).await;
        self.members = list.map(|list| list.members).unwrap_or_default();
        for endpoint in
            requested.iter().filter(|it| self.states.iter().all(|row| row.endpoint != **it))
        {
            let has_it = |url: &String| url.parse::<Endpoint>().is_ok_and(|it| it == *endpoint);
            let member = self.members.iter().find(|it| it.client_ur_ls.iter().any(has_it));
            let name = member.map_or("-", |member| &member.name).to_owned();
            self.absent.push([name, endpoint.to_string(), "no answer".to_owned()]);
        }
        for member in self.members.iter().filter(|it| is_cluster && it.name.is_empty()) {
            self.absent.push([format!("{:x}", member.id), "-".to_owned(), "unstarted".to_owned()]);
        }
    }

    /// Fails if two endpoints cannot belong to one cluster.
    fn check_one_cluster(&self) -> Result<(), Failure> {
        for (position, first) in self.states.iter().enumerate() {
            for second in &self.states[position + 1..] {
                if let Some(reason) = first.conflict(second) {
                    let [first, second] = [first, second].map(|row| row.endpoint.as_given());
                    return Err(Failure::new(format!(
                        "{first} and {second} belong to separate clusters, because {reason}; if \
                         they should be one, see 'Separate clusters' in docs/operating/backup.md"
                    )));
                }
            }
        }
        Ok(())
    }

    /// Prints the members' warnings to stderr, so that scripts still find their fields in stdout.
    /// A table has no column for their errors.
    fn print_warnings(&self, is_table: bool) {
        for State { endpoint, status } in &self.states {
            let errors = status.errors.iter().filter(|_| is_table).map(|error| describe(error));
            for warning in errors.chain(status.quorate_warnings.iter().cloned()) {
                note(&format!("Warning: {}: {warning}", endpoint.as_given()));
            }
        }
        // Only the leader knows which members respond.
        let best = self.states.iter().max_by_key(|row| row.is_leader()).map(|row| &row.status);
        if let Some(status) = best.filter(|status| !status.quorate_upgrade.is_empty()) {
            note(&status.quorate_upgrade);
        }
        let mut errors = self.states.iter().flat_map(|row| &row.status.errors);
        if errors.any(|error| member_without_space(error).is_some()) {
            note(&format!("Warning: alarm NOSPACE rejects writes; {NO_SPACE_HINT}"));
        }
    }
}

/// Returns the member id in etcd's text for the alarm `NOSPACE`.
fn member_without_space(error: &str) -> Option<u64> {
    let id = error.trim_end().strip_prefix("memberID:")?.strip_suffix("alarm:NOSPACE")?;
    id.trim_end().parse().ok()
}

/// Formats an error of a status. An alarm gets a hexadecimal id, as in the other columns.
pub(super) fn describe(error: &str) -> String {
    match member_without_space(error) {
        Some(id) => format!("member {id:x} has alarm NOSPACE: writes are rejected"),
        None => error.to_owned(),
    }
}

/// An endpoint and its status.
pub(in crate::cli) struct State {
    pub(in crate::cli) endpoint: Endpoint,
    pub(in crate::cli) status: StatusResponse,
}

impl State {
    pub(super) fn id(&self) -> u64 {
        self.status.header.map_or(0, |header| header.member_id)
    }

    pub(super) fn is_leader(&self) -> bool {
        self.id() != 0 && self.status.leader == self.id()
    }

    /// Returns the reason why `other` cannot belong to the same cluster, if any.
    pub(super) fn conflict(&self, other: &Self) -> Option<String> {
        let [own, others] =
            [self, other].map(|row| row.status.header.map_or(0, |it| it.cluster_id));
        let term = self.status.raft_term;
        let are_leaders = self.is_leader() && other.is_leader() && other.status.raft_term == term;
        let [first, second] = [self, other].map(|row| row.status.quorate_history);
        if own != others {
            Some(format!("their cluster ids are {own:x} and {others:x}"))
        } else if first != 0 && second != 0 && first != second {
            Some(format!("their histories are {first:016x} and {second:016x}"))
        } else {
            (are_leaders && self.id() != other.id()).then(|| format!("both lead in term {term}"))
        }
    }

    /// Returns the cells of the row, in etcdctl's order.
    fn cells(&self) -> [String; 10] {
        let status = &self.status;
        // An etcd server reports only its commit index.
        let last_index = status.quorate_last_index.max(status.raft_index);
        let bytes = status.db_size.unsigned_abs();
        [
            self.endpoint.as_given().to_owned(),
            format!("{:x}", self.id()),
            status.version.clone(),
            if status.quorate_is_stale { "-".to_owned() } else { size(bytes) },
            self.is_leader().to_string(),
            status.is_learner.to_string(),
            status.raft_term.to_string(),
            last_index.to_string(),
            status.raft_applied_index.to_string(),
            status.errors.iter().map(|error| describe(error)).collect::<Vec<_>>().join(", "),
        ]
    }

    /// Returns etcdctl's endpoint status. The fields `quorate…` are extensions.
    fn json(&self, style: Style) -> Object {
        let status = &self.status;
        let status = Object::response(status.header, style)
            .optional("version", &status.version)
            .optional("dbSize", status.db_size)
            .id("leader", status.leader, style)
            .optional("raftIndex", status.raft_index)
            .optional("raftTerm", status.raft_term)
            .optional("raftAppliedIndex", status.raft_applied_index)
            .optional("errors", &status.errors)
            .optional("dbSizeInUse", status.db_size_in_use)
            .optional("isLearner", status.is_learner)
            .optional("storageVersion", &status.storage_version)
            .optional("dbSizeQuota", status.db_size_quota)
            .optional("quorateVersion", &status.quorate_version)
            .optional("quorateClusterVersion", &status.quorate_cluster_version)
            .optional("quorateUpgrade", &status.quorate_upgrade)
            .optional("quorateWarnings", &status.quorate_warnings)
            .optional("quorateLastTerm", status.quorate_last_term)
            .optional("quorateLastIndex", status.quorate_last_index)
            .optional("quorateIsStale", status.quorate_is_stale)
            .id("quorateHistory", status.quorate_history, style);
        Object::new().field("Endpoint", self.endpoint.as_given()).field("Status", status)
    }

    fn table_cells(&self, members: &[Member]) -> [String; 8] {
        let [_, _, api, size, _, _, term, index, applied, _] = self.cells();
        let status = &self.status;
        let role = match (self.is_leader(), status.is_learner) {
            (true, _) => "leader",
            (false, true) => "learner",
            (false, false) => "follower",
        };
        let (version, last) = match status.quorate_version.as_str() {
            "" => (format!("etcd {api}"), index),
            release => (
                format!("{release} ({})", status.quorate_cluster_version),
                format!("{}/{index}", status.quorate_last_term),
            ),
        };
        let (name, endpoint) = (name(members, self.id()), self.endpoint.to_string());
        [name, endpoint, role.to_owned(), term, last, applied, size, version]
    }
}

impl Report for Rows {
    const IS_TABLE_ON_TERMINAL: bool = true;

    fn simple(&self, _: Style, out: &mut Vec<u8>) {
        self.states.iter().for_each(|row| text(out, row.cells().join(", ")));
    }

    fn json(&self, style: Style) -> impl Serialize {
        Vec::from_iter(self.states.iter().map(|row| row.json(style)))
    }

    fn table(&self, _: Style) -> Option<Table> {
        let heading =
            ["MEMBER", "ENDPOINT", "ROLE", "TERM", "LAST ENTRY", "APPLIED", "SIZE", "VERSION"];
        let absent = self.absent.iter().map(|cells| {
            std::array::from_fn(|column| cells.get(column).map_or("-", String::as_str).to_owned())
        });
        let rows = self.states.iter().map(|row| row.table_cells(&self.members));
        Some(Table::new(heading, rows.chain(absent)))
    }
}

/// Formats a size in powers of 1000, as etcdctl does: `25 kB`, `2.1 MB`.
pub(in crate::cli) fn size(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["kB", "MB", "GB", "TB", "PB", "EB"];
    let scales = (1..).zip(UNITS).map(|(power, unit)| (1000_u64.pow(power), unit));
    let Some((scale, unit)) = scales.take_while(|(scale, _)| *scale <= bytes).last() else {
        return format!("{bytes} B");
    };
    let rounded = |step: u64| bytes.saturating_add(step / 2) / step;
    match rounded(scale / 10) {
        tenths @ ..100 => format!("{}.{} {unit}", tenths / 10, tenths % 10),
        _ => format!("{} {unit}", rounded(scale)),
    }
}

#[cfg(test)]
mod tests {
    use quorate_client::message::{ResponseHeader, StatusResponse};

    use super::{Rows, State, size};
    use crate::cli::output::{Format, Printer, Style};

    /// Scripts rely on the field positions of the simple format, so that format must not gain a
    /// field for the quorate version.
    #[test]
    fn only_the_table_shows_the_quorate_version() {
        let status = StatusResponse {
            version: "3.6.4".to_owned(),
            quorate_version: "0.1.0".to_owned(),
            quorate_cluster_version: "0.1".to_owned(),
            ..StatusResponse::default()
        };
        let rows = vec![State { endpoint: "h:1".parse().unwrap(), status }];
        let report = Rows { states: rows, ..Rows::default() };
        let shown = |format, is_terminal: bool| {
            let printer = Printer { format, style: Style::Plain };
            String::from_utf8(printer.render(&report, is_terminal.then_some(100))).unwrap()
        };
        assert_eq!(shown(None, false), "h:1, 0, 3.6.4, 0 B, false, false, 0, 0, 0, \n");
        let table = shown(None, true);
        assert!(table.contains("| 0/0        | 0       | 0 B  | 0.1.0 (0.1) |"), "{table}");
        assert_eq!(shown(Some(Format::Simple), true), shown(None, false));
    }

    #[test]
    fn two_leaders_in_one_term_are_a_conflict() {
        let leader = |cluster_id, member_id, raft_term| {
            let header = Some(ResponseHeader { cluster_id, member_id, ..Default::default() });
            let status =
                StatusResponse { header, leader: member_id, raft_term, ..Default::default() };
            State { endpoint: "h:1".parse().unwrap(), status }
        };
        let first = leader(7, 1, 2);
        assert_eq!(first.conflict(&leader(7, 2, 2)).unwrap(), "both lead in term 2");
        assert_eq!(first.conflict(&leader(8, 1, 3)).unwrap(), "their cluster ids are 7 and 8");
        assert_eq!(first.conflict(&leader(7, 2, 3)), None, "a deposed leader is no conflict");
        assert_eq!(first.conflict(&leader(7, 1, 2)), None, "a member may have two URLs");
    }

    #[test]
    fn sizes_are_short() {
        assert_eq!(size(0), "0 B");
        assert_eq!(size(999), "999 B");
        assert_eq!(size(1000), "1.0 kB");
        assert_eq!(size(20_480), "20 kB");
        assert_eq!(size(45_056), "45 kB");
        assert_eq!(size(2_097_152), "2.1 MB");
        assert_eq!(size(9_960_000), "10 MB");
        assert_eq!(size(1 << 63), "9.2 EB");
    }
}
