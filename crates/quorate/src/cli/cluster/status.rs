//! `status`: shows the status of each endpoint.
//!
//! The endpoints are queried concurrently, so an unreachable one does not delay the other requests.
//! If some endpoints fail, the command prints the rest and exits with an error. With `--watch` it
//! shows a live display instead ([`display`]).

use std::time::Duration;

use clap::Args;
use quorate_client::message::{AlarmMember, Member};
use quorate_client::{Endpoint, Error, MemberListOptions};
use quorate_config::duration;
use quorate_proto::etcdserverpb::AlarmType;
use quorate_server::report::{self, Check, ClusterStatus, Health, Severity};
use serde::Serialize;

use super::lookup::{name, valid_endpoints};
use super::{display, doctor};
use crate::cli::failure::{Failure, cause};
use crate::cli::output::json::Object;
use crate::cli::output::{Format, Printer, Report, Style, Table, quantity, text};
use crate::cli::session::Session;
use crate::cli::survey::split::{self, Responder, Split};
use crate::cli::survey::statuses::{State, Statuses, fetch_statuses};
use crate::cli::survey::{self, Survey};
use crate::output::note;

const EXAMPLES: &str = "\
Examples:
  quorate status
  quorate status --cluster
  quorate status --endpoints 127.0.0.1:2379,127.0.0.1:22379
  quorate status --watch

'quorate status' prints a table, also in a pipe. LAST ENTRY is the term and the index of the newest
log entry, and VERSION is the release and the cluster version. SIZE is '-' until a restarted member
has caught up. The cluster's health, its warnings, and whether leader leases are on go to stderr.

'quorate endpoint status' and -w simple print etcdctl's lines: endpoint, id, etcd API version,
data size, is leader, is learner, term, last index, applied index, errors.

The command needs no quorum. With --cluster, one reachable member is enough; it relays the statuses
of the others. The exit status is 1 if a member does not respond, or if the endpoints belong to
separate clusters.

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
    /// Runs the command. `default_format` applies without `-w`, on a terminal and in a pipe.
    pub(in crate::cli) async fn run(
        self,
        session: &Session,
        default_format: Format,
    ) -> Result<(), Failure> {
        if self.watch {
            if session.printer.format.is_some_and(|format| format != Format::Simple) {
                let text = "--watch draws a live display and cannot use -w; remove one of them";
                return Err(Failure::new(text));
            }
            return display::run(session.client.clone(), self.interval).await;
        }

        let endpoints = if self.cluster {
            cluster_endpoints(session).await?
        } else {
            session.client.endpoints().cloned().collect()
        };

        // etcd has no such report, and a caller may lack the permission for it.
        let (mut statuses, survey) = tokio::join!(
            fetch_statuses(session, endpoints.clone()),
            survey::cluster_at_endpoints(&session.client),
        );
        let (cluster, responders) = match survey {
            Ok(Survey { cluster, responders }) => (Some(cluster), responders),
            Err(_) => (None, Vec::new()),
        };
        if let Some(cluster) = cluster.as_ref().filter(|_| self.cluster) {
            statuses.add_relayed(&endpoints, cluster);
        }

        let split = statuses.find_split(&responders);

        // The endpoints that have responded are shown even if others have failed.
        let Statuses { states, errors } = statuses;
        let has_states = !states.is_empty();
        let format = session.printer.format.unwrap_or(default_format);
        let is_table = format == Format::Table;
        let mut rows = Rows { states, ..Rows::default() };
        if has_states {
            if is_table {
                rows.responders = responders;
                rows.is_split = split.is_some();
                rows.complete(session, &endpoints, cluster.as_ref()).await;
                if self.cluster {
                    rows.add_unstarted(cluster.as_ref());
                }
            }
            Printer { format: Some(format), ..session.printer }.print(&rows)?;
        }

        match &cluster {
            Some(cluster) => print_verdict(cluster, split.as_ref(), is_table),
            None => rows.print_warnings(is_table),
        }
        if let Some(split) = split {
            return Err(Failure::new(split));
        }

        if errors.is_empty() { Ok(()) } else { Err(summarize_errors(&errors, endpoints.len())) }
    }
}

/// Prints the findings to stderr, so that scripts still find their fields in stdout.
fn print_verdict(cluster: &ClusterStatus, split: Option<&Split>, is_table: bool) {
    if is_table && let Some(state) = leader_leases(cluster) {
        note(&format!("Leader leases are {state}."));
    }

    let verdict = split::verdict(cluster, split);
    if is_table || verdict.health != Health::Healthy {
        note(&verdict.to_string());
    }

    for finding in doctor::merge_repetitions(&Vec::from_iter(&verdict.findings)) {
        // Advice would repeat at each call, so it is left to `doctor`. The progress of an upgrade
        // is part of the status.
        if finding.severity > Severity::Advice || finding.check == Check::Versions {
            note(&format!("{}: {finding}", doctor::label(finding.severity)));
        }
    }
}

/// Returns `off` or `on (800 ms)` for the leader, or for another member during an election.
pub(super) fn leader_leases(cluster: &ClusterStatus) -> Option<String> {
    let status = match cluster.leader() {
        Some(leader) => leader.status,
        None => cluster.statuses().next()?,
    };

    Some(match status.leader_lease_ms? {
        0 => "off".to_owned(),
        millis => format!("on ({millis} ms)"),
    })
}

/// Combines the errors of several endpoints into one failure. `total` counts all endpoints.
fn summarize_errors(errors: &[Error], total: usize) -> Failure {
    let count = errors.len();
    let causes = errors.iter().map(cause).collect::<Vec<_>>().join(", ");

    // A member that denies access is evidently running.
    let may_be_down =
        errors.iter().any(|error| error.code().is_some() && !error.is_access_denied());
    let hint = if may_be_down { "; are they running?" } else { "" };

    Failure::new(format!("{count} of {total} endpoints failed: {causes}{hint}"))
}

/// Returns the client addresses of all members that have started, in the order of their names. The
/// read is serializable, because `status` must also work without a quorum.
async fn cluster_endpoints(session: &Session) -> Result<Vec<Endpoint>, Failure> {
    let options = MemberListOptions::new().serializable();
    let mut list = session.client.member_list(options).await?;
    list.members.sort_by(|one, other| one.name.cmp(&other.name));
    let mut endpoints = endpoints_of(&list.members)?;

    // Client URLs are replicated state. A restarted member may not even have applied its own.
    let responder = list.header.map_or(0, |header| header.member_id);
    let knows_own_urls =
        list.members.iter().any(|member| member.id == responder && !member.client_ur_ls.is_empty());
    if knows_own_urls {
        return Ok(endpoints);
    }

    note(
        "Warning: the member has not caught up, so its member list is incomplete; list all members \
         in --endpoints",
    );
    for given in session.client.endpoints() {
        if !endpoints.contains(given) {
            endpoints.push(given.clone());
        }
    }

    Ok(endpoints)
}

/// Returns the client addresses of these members.
fn endpoints_of(members: &[Member]) -> Result<Vec<Endpoint>, Failure> {
    let urls = members.iter().flat_map(|member| &member.client_ur_ls);
    urls.map(|url| url.parse().map_err(|error| Error::Endpoint(error).into())).collect()
}

/// The result of `status`.
#[derive(Default)]
struct Rows {
    /// The endpoints that responded.
    states: Vec<State>,
    /// The source of the names. It is filled only for a table.
    members: Vec<Member>,
    /// The members without a status. They are listed only in a table.
    absent: Vec<Absent>,
    /// The endpoints that have reported their own names.
    responders: Vec<Responder>,
    /// True if the endpoints belong to separate clusters, which may share ids.
    is_split: bool,
}

/// A row for a member without a status.
struct Absent {
    name: String,
    endpoint: String,
    /// The reason for the missing status, which the column of the role shows.
    reason: &'static str,
}

impl Absent {
    /// Returns the cells of the row. The columns that need a status have a dash.
    fn table_cells(&self) -> [String; 8] {
        let Self { name, endpoint, reason } = self;
        [name.as_str(), endpoint.as_str(), *reason, "-", "-", "-", "-", "-"].map(str::to_owned)
    }
}

impl Rows {
    /// Adds the names of the members, and the endpoints that have not responded.
    async fn complete(
        &mut self,
        session: &Session,
        requested: &[Endpoint],
        cluster: Option<&ClusterStatus>,
    ) {
        // A failure is tolerable: without the list, the table shows ids instead of names.
        let list = session.client.member_list(MemberListOptions::new().serializable()).await;
        self.members = list.map(|list| list.members).unwrap_or_default();

        for endpoint in requested {
            let has_responded = self.states.iter().any(|state| state.endpoint == *endpoint);
            if !has_responded {
                let name = name_at(&self.members, endpoint)
                    .or_else(|| reported_name_at(cluster?, endpoint))
                    .unwrap_or("-")
                    .to_owned();
                let endpoint = endpoint.to_string();
                self.absent.push(Absent { name, endpoint, reason: "no answer" });
            }
        }
    }

    /// Adds the members that have never started. They have no client URL, and so no endpoint.
    fn add_unstarted(&mut self, cluster: Option<&ClusterStatus>) {
        for member in self.members.iter().filter(|member| member.name.is_empty()) {
            let id = format!("{:x}", member.id);
            let reported = cluster.and_then(|cluster| cluster.member(&id));

            // A member that has lost its data lists no name at all.
            let has_started =
                |known: &report::Member| known.status.is_some() || !known.client_urls.is_empty();
            let has_row = self.states.iter().any(|state| state.id() == member.id);
            if has_row || reported.is_some_and(has_started) {
                continue;
            }

            let name = reported.map_or(id.as_str(), report::Member::name).to_owned();
            self.absent.push(Absent { name, endpoint: "-".to_owned(), reason: "unstarted" });
        }
    }

    /// Returns the name of the member that has sent a status, or else its id.
    fn name_of(&self, state: &State) -> String {
        // The list lacks the names if its sender has lost its data, or has not caught up.
        let responder = self.responders.iter().find(|known| known.endpoint == state.endpoint);
        let own_name = responder.and_then(|responder| responder.lineage.name.clone());

        let members = if self.is_split { &[][..] } else { &self.members };
        own_name.unwrap_or_else(|| name(members, state.id()))
    }

    /// Prints the errors and the warnings of the endpoints, for lack of a verdict.
    fn print_warnings(&self, is_table: bool) {
        for State { endpoint, status } in &self.states {
            let endpoint = endpoint.as_given();

            // Only the table lacks a field for the errors.
            let errors = status.errors.iter().filter(|_| is_table);
            for warning in errors.chain(&status.quorate_warnings) {
                note(&format!("warning: {endpoint}: {}", describe(warning)));
            }
        }
    }
}

/// Returns the name of the member that advertises this endpoint.
fn name_at<'a>(members: &'a [Member], endpoint: &Endpoint) -> Option<&'a str> {
    let member =
        members.iter().find(|member| valid_endpoints(member).any(|own| own == *endpoint))?;
    Some(&member.name)
}

/// Works like [`name_at`], but with the members that the endpoints report together.
fn reported_name_at<'a>(cluster: &'a ClusterStatus, endpoint: &Endpoint) -> Option<&'a str> {
    let is_endpoint = |url: &String| url.parse::<Endpoint>().is_ok_and(|own| own == *endpoint);
    let member =
        cluster.members.iter().find(|member| member.client_urls.iter().any(is_endpoint))?;
    Some(member.name())
}

/// Returns the member's id, if an error of a status is the alarm `NOSPACE`.
fn member_without_space(error: &str) -> Option<u64> {
    let alarm = AlarmMember::from_status_error(error)?;
    if alarm.alarm() == AlarmType::Nospace { Some(alarm.member_id) } else { None }
}

/// Formats an error of a status. An alarm gets a hexadecimal id, as in the other columns.
fn describe(error: &str) -> String {
    match member_without_space(error) {
        Some(id) => format!("member {id:x} has alarm NOSPACE: writes are rejected"),
        None => error.to_owned(),
    }
}

/// Formats the size of the data, which is unknown until a restarted member has caught up.
fn data_size(state: &State, format: fn(u64) -> String) -> String {
    if state.status.quorate_is_stale {
        return "-".to_owned();
    }

    format(state.status.db_size.unsigned_abs())
}

fn role(state: &State) -> &'static str {
    if state.is_leader() {
        "leader"
    } else if state.status.is_learner && state.status.leader == 0 && state.last_index() == 0 {
        // Before its cluster is founded, a member has neither a vote nor a log.
        "waiting"
    } else if state.status.is_learner {
        "learner"
    } else if state.status.leader == 0 {
        // etcd's status does not tell a follower from a candidate.
        "no leader"
    } else {
        "follower"
    }
}

/// Returns the fields of a plain line, in etcdctl's order.
fn cells(state: &State) -> [String; 10] {
    let status = &state.status;
    let errors: Vec<String> = status.errors.iter().map(|error| describe(error)).collect();

    [
        state.endpoint.as_given().to_owned(),
        format!("{:x}", state.id()),
        status.version.clone(),
        data_size(state, quantity::size),
        state.is_leader().to_string(),
        status.is_learner.to_string(),
        status.raft_term.to_string(),
        state.last_index().to_string(),
        status.raft_applied_index.to_string(),
        errors.join(", "),
    ]
}

/// Returns etcdctl's endpoint status. The fields `quorate…` are extensions.
fn status_json(state: &State, style: Style) -> Object {
    let status = &state.status;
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

    Object::new().field("Endpoint", state.endpoint.as_given()).field("Status", status)
}

/// Returns the cells of the table's row, in column order.
fn table_cells(state: &State, name: String) -> [String; 8] {
    let status = &state.status;

    // An etcd server reports neither a release of quorate nor the term of its last entry.
    let is_etcd = status.quorate_version.is_empty();
    let last_entry = if is_etcd {
        state.last_index().to_string()
    } else {
        format!("{}/{}", status.quorate_last_term, state.last_index())
    };
    let version = if is_etcd {
        format!("etcd {}", status.version)
    } else {
        format!("{} ({})", status.quorate_version, status.quorate_cluster_version)
    };

    [
        name,
        state.endpoint.to_string(),
        role(state).to_owned(),
        status.raft_term.to_string(),
        last_entry,
        status.raft_applied_index.to_string(),
        data_size(state, report::size),
        version,
    ]
}

impl Report for Rows {
    fn simple(&self, _: Style, out: &mut Vec<u8>) {
        for state in &self.states {
            text(out, cells(state).join(", "));
        }
    }

    fn json(&self, style: Style) -> impl Serialize {
        self.states.iter().map(|state| status_json(state, style)).collect::<Vec<_>>()
    }

    fn table(&self, _: Style) -> Option<Table> {
        let heading =
            ["MEMBER", "ENDPOINT", "ROLE", "TERM", "LAST ENTRY", "APPLIED", "SIZE", "VERSION"];
        let responding = self.states.iter().map(|state| table_cells(state, self.name_of(state)));
        let absent = self.absent.iter().map(Absent::table_cells);

        Some(Table::new(heading, responding.chain(absent)))
    }
}

#[cfg(test)]
mod tests {
    use quorate_client::message::StatusResponse;

    use super::{Rows, State};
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
        let shown = |format| {
            let printer = Printer { format: Some(format), style: Style::Plain };
            String::from_utf8(printer.render(&report, None)).unwrap()
        };

        assert_eq!(shown(Format::Simple), "h:1, 0, 3.6.4, 0 B, false, false, 0, 0, 0, \n");
        let table = shown(Format::Table);
        assert!(table.contains("| 0/0        | 0       | 0 B  | 0.1.0 (0.1) |"), "{table}");
    }
}
