//! The checks that need the status of only one member.
//!
//! Every user sees the warnings and the failures, so none names a topic, a key or a user.

use std::time::Duration;

use quorate_archive::Problem as BackupProblem;
use quorate_node::internal::Impairment;
use quorate_state::time::CLOCK_TOLERANCE;

use quorate_store::LEASE_BYTES;

use super::{Check, Finding, Severity};
use crate::Volume;
use crate::member::space::texts::size;
use crate::status::model::{Alarm, Quota, Quotas, Role, Status, Syncs};

/// The share of a quota that may be used, in percent. History that gives way does not count.
const QUOTA_PERCENT_MAX: u64 = 90;

/// The number of slow syncs in a minute that never cause a finding.
const SLOW_SYNCS_IGNORED: u64 = 10;

/// The number of leases without keys that is reported. Fewer are normal, because each client that
/// uses locks keeps one.
const EMPTY_LEASES_REPORTED: u64 = 1000;

const TOPICS_REMEDY: &str = "Empty or delete the largest topics, which 'quorate du' lists, or \
    raise --quota-backend-bytes.";
const MEMORY_REMEDY: &str = "Delete keys and run 'quorate compact --all', or give the members \
    more memory; 'quorate du' shows the largest prefixes.";
const DISK_REMEDY: &str = "If other files crowd the volumes, remove them, because a checkpoint \
    needs free space. Otherwise, delete keys and run 'quorate compact --all'; 'quorate du' shows \
    the largest prefixes. To keep all data, raise --quota-backend-bytes if it is set, or else \
    enlarge the volumes.";
const VOLUME_REMEDY: &str = "Remove other files from its volume, or enlarge the volume.";

/// Returns the findings that follow from one status.
pub(in crate::status) fn findings_of(status: &Status) -> Vec<Finding> {
    let mut own = Vec::new();
    own.extend(check_impairment(status));
    own.extend(check_lost_values(status));
    own.extend(check_lost_data(status));
    own.extend(check_syncs(status));
    own.extend(check_full_memory(status));
    own.extend(check_quotas(status));
    own.extend(check_capacity(status));
    own.extend(check_free_space(status));
    own.extend(check_security(status));
    own.extend(check_clock(status));
    own.extend(check_backup(status, None));

    let mut findings: Vec<_> = own.into_iter().map(|finding| finding.at(&status.name)).collect();
    findings.extend(status.alarms.iter().map(|alarm| check_alarm(status, alarm)));
    findings.extend(check_full_topic(status));
    findings
}

/// Reports that a topic is full, without its name.
pub(super) fn check_full_topic(status: &Status) -> Option<Finding> {
    let cause = "A topic is full, so its producers fail.";
    let remedy = "Run 'quorate doctor' as a user who may read it.";
    status.has_full_topic.then(|| Finding::new(Check::Topics, Severity::Failure, cause, remedy))
}

fn check_impairment(status: &Status) -> Option<Finding> {
    status.impairment.as_ref()?;
    let name = &status.name;

    let Some(impairment) = status.impairment() else {
        let cause = format!("{name} cannot serve.");
        return Some(Finding::new(Check::Members, Severity::Warning, cause, "Read its log."));
    };

    let remedy = match impairment {
        Impairment::DiskFull => VOLUME_REMEDY,
        Impairment::LacksSpace => "Give it that space, or delete data; it then recovers by itself.",
        Impairment::DiskSlow => "Check its disk, and the other programs that use it.",
        Impairment::CatchingUp => "If it does not catch up, check its processor and its network.",
        Impairment::Stalled => "Check the network from it to the leader.",
        Impairment::AwaitingVote => "Wait until it has caught up; the leader then promotes it.",
        Impairment::CannotCommit => "Check the disks and the network of the other voters.",
        Impairment::NoLeader => "Check the network between it and the other members.",
        Impairment::Stopping => "Start it again after its stop.",
        Impairment::Unresponsive => "Save its log, and restart it.",
    };

    let is_failure = impairment == Impairment::CannotCommit || status.role == Role::Leader;
    let is_starting = impairment == Impairment::CatchingUp && status.revision.is_none();
    let severity = if is_failure && !is_starting { Severity::Failure } else { Severity::Warning };

    let cause = match &status.shortage {
        Some(need) if impairment == Impairment::LacksSpace => {
            format!("{name} cannot serve, because {impairment}: {need}.")
        }
        Some(_) | None => format!("{name} cannot serve, because {impairment}."),
    };
    Some(Finding::new(Check::Members, severity, cause, remedy))
}

fn check_lost_values(status: &Status) -> Option<Finding> {
    let Status { name, lost_values, .. } = status;
    let noun = if *lost_values == 1 { "value" } else { "values" };

    let cause = format!("{name} reports that a damaged file has lost {lost_values} {noun}.");
    let remedy = "Its log names the keys; see docs/recovering/repair.md#damaged-files.";
    (*lost_values > 0).then(|| Finding::new(Check::Disk, Severity::Failure, cause, remedy))
}

/// Reports a member that has returned on an empty directory. The cluster repairs that by itself,
/// which would otherwise hide a missing volume.
fn check_lost_data(status: &Status) -> Option<Finding> {
    let time = status.lost_data_at.as_ref()?;
    let cause = format!("{} lost its data, and started empty at {time}.", status.name);
    let remedy = "If its disk was not replaced, check its mounts and its --data-dir; see \
                  docs/recovering/repair.md#lost-disk.";
    Some(Finding::new(Check::Disk, Severity::Advice, cause, remedy))
}

/// Reports if more than one percent of the recent syncs were slow. This is only advice, because a
/// disk that delays clients for long is an impairment.
fn check_syncs(status: &Status) -> Option<Finding> {
    let Syncs { all, slow } = status.syncs;
    if slow <= SLOW_SYNCS_IGNORED.max(all / 100) {
        return None;
    }

    let name = &status.name;
    let cause = format!("{name} took over 128 ms for {slow} of {all} syncs in a minute.");
    Some(Finding::new(Check::Disk, Severity::Advice, cause, "Give it its own SSD."))
}

/// Reports a member that refuses new data, so that the system does not kill it.
fn check_full_memory(status: &Status) -> Option<Finding> {
    let usage = status.full_memory.as_ref()?;
    let cause = format!("{} refuses new data, because {usage}.", status.name);
    let remedy = "Give it more memory. If its data is small, disconnect the clients that you do \
                  not need, or restart it.";
    Some(Finding::new(Check::Quota, Severity::Failure, cause, remedy))
}

/// Reports the first quota that is nearly used up, unless the member has raised its alarm.
fn check_quotas(status: &Status) -> Option<Finding> {
    let quotas = status.quotas?;
    if status.alarms.iter().any(|alarm| alarm.member == status.name) {
        return None;
    }

    let check = |quota: Quota, resource: &str, remedy: &str| {
        let limit = quota.limit.filter(|_| is_nearly_used(quota))?;
        let cause = format!(
            "{} uses {} % of its quota of {resource}, which is {}.{}",
            status.name,
            quota.percent(),
            size(limit),
            describe_free_space(status),
        );
        Some(Finding::new(Check::Quota, Severity::Warning, cause, space_remedy(status, remedy)))
    };

    let memory = check(quotas.memory, "memory", MEMORY_REMEDY);
    memory.or_else(|| check(quotas.disk, "disk space", DISK_REMEDY))
}

fn is_nearly_used(quota: Quota) -> bool {
    QUOTA_PERCENT_MAX <= quota.after_compaction().percent()
}

/// Reports many leases without keys, because neither a deletion nor a compaction frees them.
pub(super) fn check_empty_leases(status: &Status) -> Option<Finding> {
    let count = status.empty_leases;
    if count < EMPTY_LEASES_REPORTED {
        return None;
    }

    let bytes = size(count.saturating_mul(LEASE_BYTES));
    let cause =
        format!("{count} leases have no keys, and use {bytes} of the quota until they end.");
    let remedy = "Give each write a TTL instead of a lease of its own, or revoke unused leases; \
        'quorate lease list' shows them.";
    Some(Finding::new(Check::Quota, Severity::Advice, cause, remedy))
}

/// Reports a member that is smaller than the majority, and will soon be unable to hold the data.
fn check_capacity(status: &Status) -> Option<Finding> {
    let quotas = status.quotas?;
    let capacity = status.capacity.filter(|_| status.shortage.is_none())?;

    let check = |quota: Quota, capacity: u64, resource: &str, remedy: &str| {
        // The history gives way near the quota, which is too late for a much smaller member.
        let is_much_smaller = Quota { used: capacity, ..quota }.percent() < QUOTA_PERCENT_MAX;
        let reclaimable = if is_much_smaller { 0 } else { quota.reclaimable };
        let own = Quota { used: quota.used, reclaimable, limit: Some(capacity) };

        // A nearly used quota has its own finding.
        if !is_nearly_used(own) || is_nearly_used(quota) {
            return None;
        }

        let cause = format!(
            "{} has less {resource} than the majority, and uses {} % of the {} that it can \
             hold.{}",
            status.name,
            own.percent(),
            size(capacity),
            describe_free_space(status),
        );
        Some(Finding::new(Check::Quota, Severity::Warning, cause, remedy))
    };

    let memory = check(quotas.memory, capacity.memory, "memory", "Give it more memory.");
    memory.or_else(|| check(quotas.disk, capacity.disk, "disk space", VOLUME_REMEDY))
}

/// Returns a further sentence for a cause, if the free space of the volume is known.
fn describe_free_space(status: &Status) -> String {
    let free_bytes = status.capacity.and_then(|capacity| capacity.free_bytes);
    free_bytes.map(|bytes| format!(" Its volume has {} free.", size(bytes))).unwrap_or_default()
}

/// Reports a volume that is nearly full, however little data the member has.
fn check_free_space(status: &Status) -> Option<Finding> {
    let capacity = status.capacity?;
    let free_bytes = capacity.free_bytes.filter(|bytes| *bytes < capacity.free_bytes_min)?;

    let cause = format!(
        "{} has only {} free on its volume, and should have at least {}.",
        status.name,
        size(free_bytes),
        size(capacity.free_bytes_min),
    );
    Some(Finding::new(Check::Disk, Severity::Warning, cause, VOLUME_REMEDY))
}

/// Reports a member that is behind, and has no space for the data of its `leader`. Its own status
/// cannot show that, because it does not know the size of that data.
pub(super) fn check_space_to_catch_up(status: &Status, leader: &Status) -> Option<Finding> {
    let Quotas { memory, disk } = leader.quotas?;
    let is_behind = matches!(status.impairment()?, Impairment::CatchingUp | Impairment::DiskFull);
    let accepted_bytes = disk.used.min(disk.limit?);
    if !is_behind || accepted_bytes <= status.capacity?.disk {
        return None;
    }

    let cause = format!(
        "{} needs {} of its volume for the cluster's data.{}",
        status.name,
        size(Volume::bytes_for(disk.used, memory.used)),
        describe_free_space(status),
    );
    Some(Finding::new(Check::Quota, Severity::Warning, cause, VOLUME_REMEDY).at(&status.name))
}

fn check_alarm(status: &Status, alarm: &Alarm) -> Finding {
    let name = &alarm.member;
    let exceeds = |resource: &str| {
        let detail = if status.topics_fill_quota { ", which topics fill" } else { "" };
        format!("{name} exceeds its quota of {resource}{detail}")
    };

    let (reason, remedy) = match alarm.cause.as_str() {
        "memory" => (exceeds("memory"), space_remedy(status, MEMORY_REMEDY)),
        "disk" => (exceeds("disk space"), space_remedy(status, DISK_REMEDY)),
        _ => (format!("an operator raised it for {name}"), "Run 'quorate alarm disarm'."),
    };

    let cause = format!("Alarm NOSPACE rejects new data, because {reason}.");
    let mut remedy = remedy.to_owned();

    // Only its own member clears the alarm of an explicit quota, which is reported as "disk" too.
    if alarm.cause == "disk" {
        remedy.push_str(" If that member is gone, run 'quorate alarm disarm'.");
    }
    Finding::new(Check::Quota, Severity::Failure, cause, &remedy).at(name)
}

/// Returns the `remedy` of a quota, unless deleting keys would not help.
const fn space_remedy<'a>(status: &Status, remedy: &'a str) -> &'a str {
    if status.topics_fill_quota { TOPICS_REMEDY } else { remedy }
}

/// Reports the unprotected listeners and the expiring certificates.
fn check_security(status: &Status) -> Vec<Finding> {
    let finding = |check, severity, warning: &str| {
        // A warning ends with its remedy, as in "… expires at …; renew it".
        let (problem, remedy) = warning.rsplit_once("; ").unwrap_or((warning, "read its log"));
        let cause = format!("{} reports that {problem}.", status.name);
        Finding::new(check, severity, cause, &as_sentence(remedy))
    };

    let mut findings = Vec::new();
    for warning in &status.warnings {
        if status.exposures.contains(warning) {
            findings.push(finding(Check::Ports, Severity::Advice, warning));
        } else {
            findings.push(finding(Check::Certificates, Severity::Warning, warning));
        }
    }

    // This is only advice, because some clients renew their certificates daily.
    for warning in &status.client_certificates {
        findings.push(finding(Check::Certificates, Severity::Advice, warning));
    }
    findings
}

fn as_sentence(clause: &str) -> String {
    let mut characters = clause.chars();
    let first = characters.next().unwrap_or_default().to_ascii_uppercase();
    format!("{first}{}.", characters.as_str())
}

fn check_clock(status: &Status) -> Option<Finding> {
    let offset = Duration::from_millis(status.clock_offset_ms.unsigned_abs());
    if offset <= CLOCK_TOLERANCE {
        return None;
    }

    let name = &status.name;
    let seconds = offset.as_secs_f64();
    let direction = if status.clock_offset_ms < 0 { "behind" } else { "ahead of" };
    let difference = format!("The clock of {name} is {seconds:.0} s {direction}");

    if status.lacks_agreed_time {
        let cause = format!("{difference} another member's, and they have no agreed time.");
        let remedy = "Find out which of the two clocks is wrong, and synchronize it.";
        return Some(Finding::new(Check::Clocks, Severity::Warning, cause, remedy));
    }

    let cause = format!("{difference} the cluster's time.");
    Some(Finding::new(Check::Clocks, Severity::Warning, cause, "Synchronize it."))
}

/// Checks that the archive can restore the cluster, whichever member leads.
///
/// `error` is the cause of a failure of the target, if the reader may see it.
pub(super) fn check_backup(status: &Status, error: Option<&str>) -> Vec<Finding> {
    let Some(backup) = &status.backup else { return Vec::new() };
    let is_reported =
        |problem: &BackupProblem| backup.problems.iter().any(|own| own == problem.name());

    let mut findings = Vec::new();
    for problem in BackupProblem::ALL.into_iter().filter(is_reported) {
        let text = match error {
            Some(error) if problem == BackupProblem::Target => describe_target(status, error),
            Some(_) | None => problem.describe(&status.name),
        };

        let finding = if problem.is_failure(status.role == Role::Leader) {
            let text = format!("The backup is failing. {text}");
            Finding::of_text(Check::Backup, Severity::Failure, &text)
        } else if problem == BackupProblem::Pending {
            Finding::of_text(Check::Backup, Severity::Advice, &text)
        } else {
            Finding::of_text(Check::Backup, Severity::Warning, &text)
        };
        findings.push(finding.at(&status.name));
    }
    findings
}

/// Turns an error of the backup's target into a cause and a remedy.
fn describe_target(status: &Status, error: &str) -> String {
    let (cause, remedy) = error.rsplit_once("; ").unwrap_or((error, "check its --backup-url"));
    format!("{} cannot use the backup's target: {cause}. {}", status.name, as_sentence(remedy))
}
