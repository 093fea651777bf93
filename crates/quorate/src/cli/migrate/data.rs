//! The check of the running cluster, and of its data against the memory.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use quorate_backup::{Backup, Estimate};
use quorate_client::message::{self, AlarmMember, StatusResponse};
use quorate_client::{Endpoint, Error, MemberListOptions, SnapshotFormat};
use quorate_config::Problem;
use quorate_proto::etcdserverpb::AlarmType;
use quorate_server::report::size;
use quorate_server::{Memory, MemoryLimit, Volume};

use super::Level::{Differs, Refused};
use super::member::Member;
use super::process::Etcd;
use super::{Check, Report};
use crate::cli::failure::Failure;
use crate::cli::options::ClientOptions;
use crate::cli::output::progress::progress_bar;
use crate::cli::session::Session;
use crate::cli::survey::statuses::{State, Statuses, fetch_statuses};
use crate::output::note;

/// The disk space that a download leaves free, because etcd may write to the same disk.
const FREE_BYTES_MIN: u64 = 256 << 20;

/// A cluster that has responded.
pub(super) struct Running {
    pub(super) session: Session,
    pub(super) members: Vec<message::Member>,
    endpoint: Endpoint,
    status: StatusResponse,
}

impl Running {
    /// Reads the members, and the status of the first endpoint that responds. Fails if that
    /// endpoint runs quorate instead of etcd.
    pub(super) async fn read(options: ClientOptions) -> Result<Self, Problem> {
        let session = options.connect().map_err(Problem::from_error)?;
        let members = match session.client.member_list(MemberListOptions::new()).await {
            Ok(list) => list.members,
            // The usual hint suggests starting quorate, but this command looks for etcd.
            Err(error @ Error::NotConnected { .. }) => {
                return Err(Problem::general(error, "check --endpoints and the TLS flags"));
            }
            Err(error) => return Err(call_failed(error)),
        };

        let endpoints = session.client.endpoints().cloned().collect();
        let Statuses { states, mut errors } = fetch_statuses(&session, endpoints).await;
        let Some(State { endpoint, status }) = states.into_iter().next() else {
            // A client has at least one endpoint, so there is an error.
            return Err(call_failed(errors.swap_remove(0)));
        };

        if !status.quorate_version.is_empty() {
            let cause = format!("{endpoint} runs quorate");
            return Err(Problem::general(cause, "set --endpoints to etcd"));
        }

        Ok(Self { session, members, endpoint, status })
    }

    /// Reports the version, and the alarms and members that a restore would not keep.
    pub(super) fn describe(&self, report: &mut Report) {
        let Self { endpoint, status, members, .. } = self;

        let version = status.version.as_str();
        report.fact("etcd", format!("{version} at {endpoint}, members: {}", members.len()));
        report.field("etcdVersion", version);

        for error in &status.errors {
            let alarm = AlarmMember::from_status_error(error).map(|alarm| alarm.alarm());
            let level = if alarm == Some(AlarmType::Corrupt) { Refused } else { Differs };
            let cause = format!("etcd reports '{}', which a restore discards", error.trim());
            report.add(level, "cluster", cause, "remove its cause before the snapshot");
        }

        self.check_members(report);
    }

    /// Reports the members that `--initial-cluster` cannot express. It lists voters by name.
    fn check_members(&self, report: &mut Report) {
        let mut names = BTreeSet::new();

        for member in &self.members {
            let message::Member { id, name, .. } = member;
            if !is_voter(member) {
                let cause = format!("a restore omits the learner or unstarted member {id:x}");
                report.add(Differs, "cluster", cause, "add it again after the switch");
                continue;
            }

            let is_new_name = names.insert(name);
            if !is_new_name {
                let cause = format!("several members have the name {name}");
                report.add(Refused, "cluster", cause, "give each its own --name");
            }
        }
    }

    /// Returns the `--initial-cluster` for a restore of the member `own`.
    pub(super) fn initial_cluster(&self, own: &str) -> Result<String, Problem> {
        let voters: Vec<_> = self.members.iter().filter(|member| is_voter(member)).collect();
        if !voters.iter().any(|voter| voter.name == own) {
            let cause = format!("the cluster has no voter named {own}");
            return Err(Problem::general(cause, "check --pid and --endpoints"));
        }

        let mut pairs = Vec::new();
        for voter in voters {
            pairs.extend(voter.peer_ur_ls.iter().map(|url| format!("{}={url}", voter.name)));
        }
        pairs.sort();
        pairs.dedup();

        Ok(pairs.join(","))
    }

    /// Downloads a snapshot to a file without a name, which not even a crash leaves behind.
    async fn download(&self, directory: &Path) -> Result<File, Problem> {
        let write_failure = |error: io::Error| {
            let cause = format!("cannot store the snapshot in {}: {error}", directory.display());
            Problem::general(cause, "set --temp-dir")
        };

        let bytes = u64::try_from(self.status.db_size).unwrap_or(0);
        let mut file = create_temporary_file(directory, bytes).map_err(write_failure)?;

        note(&format!("Downloading a snapshot of {} from {}", size(bytes), self.endpoint));
        let client = &self.session.client;
        let mut snapshot =
            client.snapshot(&self.endpoint, SnapshotFormat::Etcd).await.map_err(call_failed)?;

        let bar = progress_bar();
        bar.set_length(bytes);
        while let Some(piece) = snapshot.next().await.map_err(call_failed)? {
            file.write_all(&piece.blob).map_err(write_failure)?;
            bar.inc(piece.blob.len() as u64);
        }
        bar.finish_and_clear();

        Ok(file)
    }
}

/// Converts the error of a call, with the hint that other commands give for it.
fn call_failed(error: impl Into<Failure>) -> Problem {
    Problem::from_error(error.into())
}

/// Creates a file without a name. Fails if writing `bytes` would leave too little of its disk free.
fn create_temporary_file(directory: &Path, bytes: u64) -> io::Result<File> {
    let file = tempfile::tempfile_in(directory)?;

    let disk = rustix::fs::fstatvfs(&file)?;
    let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
    if free_bytes < bytes + FREE_BYTES_MIN {
        return Err(io::ErrorKind::StorageFull.into());
    }

    Ok(file)
}

/// Returns whether a member is a voter that has started. It has no name before its first start.
fn is_voter(member: &message::Member) -> bool {
    !member.is_learner && !member.name.is_empty()
}

/// Measures a snapshot, and compares it with the memory and the settings of the future member.
///
/// Fails if the memory is unknown, or there is no snapshot to read.
pub(super) async fn check(
    check: &Check,
    etcd: Option<&Etcd>,
    running: Option<&Running>,
    member: Option<&Member>,
    report: &mut Report,
) -> Result<(), Problem> {
    // The member will replace etcd, so etcd's limit applies. Without that process, ours stands in.
    let pid = etcd.and_then(|etcd| etcd.pid).unwrap_or(std::process::id().cast_signed());
    let Some(memory) = check.memory_limit.or_else(|| Memory::of_process(pid)) else {
        return Err(Problem::general("the memory is unknown", "set --memory-limit"));
    };

    let display_path = check.snapshot.as_deref().unwrap_or(Path::new("the snapshot"));
    let file = open_snapshot(check, running).await?;

    note("Measuring the data");
    let (backup, estimate) = match Backup::estimate(display_path, file) {
        Ok(estimated) => estimated,
        Err(error) => {
            // A restore would fail in the same way, so this is a refusal and not a skipped check.
            report.add(
                Refused,
                "data",
                error,
                "repeat the check with a snapshot that a restore accepts",
            );
            return Ok(());
        }
    };

    let configured_quota = member.and_then(|member| member.config.member.quota_bytes);
    let capacity = Capacity { memory, configured_quota };
    describe_usage(&estimate, capacity, report);
    check_capacity(&estimate, capacity, report);
    check_limits(&estimate, memory, etcd, report);

    if let Some(member) = member {
        check_settings(&backup, &estimate, member, report);
    }
    if let Some(running) = running
        && backup.auth.is_enabled()
    {
        check_status_login(&running.status.version, report);
    }

    Ok(())
}

/// Opens the file of `--snapshot`, or else downloads a snapshot from the running cluster.
async fn open_snapshot(check: &Check, running: Option<&Running>) -> Result<File, Problem> {
    if let Some(path) = &check.snapshot {
        return File::open(path).map_err(|error| {
            Problem::general(format!("cannot read {}: {error}", path.display()), "check --snapshot")
        });
    }

    match running {
        Some(running) => running.download(&check.temp_dir).await,
        None => Err(Problem::general("no snapshot", "connect to etcd, or use --snapshot")),
    }
}

/// The two bounds on a member's data.
#[derive(Clone, Copy)]
struct Capacity {
    memory: Memory,
    /// The value of `--quota-backend-bytes`. Without it, the quota follows from the volume.
    configured_quota: Option<u64>,
}

/// Reports the size of the data, and the memory and the volume that it needs.
fn describe_usage(estimate: &Estimate, capacity: Capacity, report: &mut Report) {
    let Estimate { usage, usage_live, large_bytes, large_live_bytes, keys, .. } = *estimate;
    let stored = usage + large_bytes;
    let stored_live = usage_live + large_live_bytes;
    let needed = MemoryLimit::for_usage(usage).bytes();
    let volume = Volume::bytes_for(stored, usage);
    let limit = capacity.memory.limit();

    report.field("keys", keys);
    report.field("usage", stored);
    report.field("usageCompacted", stored_live);
    report.field("memoryNeeded", needed);
    report.field("memoryLimit", limit);
    report.field("volumeNeeded", volume);

    let data =
        format!("{}, or {} without the history, keys: {keys}", size(stored), size(stored_live));
    report.fact("data", data);
    report.fact("memory", format!("a member needs {}, and has {}", size(needed), size(limit)));
    report.fact("disk", format!("a member needs a volume of {}", size(volume)));
}

/// Compares the data with the memory and with the quota, and reports the more severe problem.
fn check_capacity(estimate: &Estimate, capacity: Capacity, report: &mut Report) {
    let Estimate { usage, usage_live, large_bytes, large_live_bytes, .. } = *estimate;
    let Capacity { memory, configured_quota } = capacity;
    let memory_quota = MemoryLimit::from(memory).capacity(configured_quota);
    let quota = configured_quota.unwrap_or(u64::MAX);

    let fits_if_compacted = usage_live <= memory_quota && usage_live + large_live_bytes <= quota;
    let or_compact = if fits_if_compacted { ", or compact etcd's history" } else { "" };

    if memory_quota < usage {
        let needed = size(MemoryLimit::for_usage(usage).bytes());
        let limit = size(memory.limit());
        let text = format!("the data of {} does not fit a member with {limit}", size(usage));
        report.add(Refused, "memory", text, format!("give it at least {needed}{or_compact}"));
    } else if quota < usage + large_bytes {
        let stored = size(usage + large_bytes);
        let text =
            format!("the data of {stored} exceeds the quota of {}, so writes fail", size(quota));
        report.add(Refused, "disk", text, format!("raise --quota-backend-bytes{or_compact}"));
    }
}

/// Compares etcd's keys and connections with the limits that a member derives from its memory.
fn check_limits(estimate: &Estimate, memory: Memory, etcd: Option<&Etcd>, report: &mut Report) {
    let pairs_max = memory.pairs_max();
    if estimate.keys > pairs_max {
        let cause = format!("a response has at most {pairs_max} keys, and etcd stores more");
        report.add(Differs, "limits", cause, "read large ranges in pages, or add memory");
    }

    // Above 90 % of the limit, a member closes idle connections.
    let connections_max = memory.connections_max();
    if let Some(Etcd { sockets, .. }) = etcd
        && *sockets > connections_max / 10 * 9
    {
        let cause = format!("etcd has {sockets} connections, and the limit is {connections_max}");
        report.add(Differs, "limits", cause, "add memory");
    }
}

/// Reports that `Status` needs a login, unless this `version` of etcd is known to need one too.
fn check_status_login(version: &str, report: &mut Report) {
    let is_older = ["3.4.", "3.5.", "3.6."].iter().any(|prefix| version.starts_with(prefix));
    if is_older {
        let cause = "a request for a member's status needs a login, as in etcd 3.7";
        let remedy = "test the clients that ask for it before they log in, such as RabbitMQ's peer \
                      discovery; they may use a certificate instead of a password";
        report.add(Differs, "users", cause, remedy);
    }
}

/// Reports the settings that would behave differently with this data.
fn check_settings(backup: &Backup, estimate: &Estimate, member: &Member, report: &mut Report) {
    let Member { config, has_jwt } = member;

    if estimate.pair_bytes_max > config.member.request_bytes_max {
        let largest = size(estimate.pair_bytes_max as u64);
        let cause = format!("a value of {largest} exceeds the limit of a request");
        let remedy = "it stays readable, but split it before you write it again";
        report.add(Differs, "limits", cause, remedy);
    }

    if config.member.auto_compaction.is_none() && !estimate.is_compacted {
        let cause = "the history was never compacted, and would grow up to the quota";
        let remedy = "set --auto-compaction-retention, unless a client compacts it";
        report.add(Differs, "history", cause, remedy);
    }

    if backup.auth.is_enabled() && !has_jwt {
        let remedy = "restart clients that do not log in again by themselves";
        report.add(Differs, "users", "the switch ends all simple tokens", remedy);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_of_an_older_etcd_learn_that_the_status_needs_a_login() {
        for (version, findings) in [("3.5.1", 1), ("3.7.5", 0)] {
            let mut report = Report::default();
            check_status_login(version, &mut report);
            assert_eq!(report.findings.len(), findings, "{version}");
        }
    }
}
