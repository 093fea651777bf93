//! The admission of writes under the quota (`docs/operating/quota.md`).

use tokio::time::timeout;

use super::LocalMember;
use crate::common::Error;
use crate::limits::reservations::Reservation;
use crate::state_machine::Encode;
use crate::state_machine::alarms::QuotaCommand;
use crate::state_machine::quota::BackupTasks;

/// Admits a command. The caller releases the reservations once it has the reply.
///
/// A request in a session may be a retry of an applied write, which only apply can detect. Such a
/// request is therefore admitted during an alarm, and apply rejects it if it is new.
pub(crate) async fn admit<'a>(
    member: &'a LocalMember,
    command: &impl Encode,
    has_session: bool,
) -> Result<[Reservation<'a>; 2], Error> {
    let (quota, growth) = (&member.quota, command.growth());
    let pairs = quota.reply_pairs.reserve(command.reply_pairs(&member.reader)).await;
    let reserved = [pairs, quota.growth.reserve(growth).await];
    if 0 < growth && (quota.has_alarm() || quota.is_exceeded()) {
        // The box keeps the future of every other write small.
        let is_full = Box::pin(confirm_full(member)).await?;
        if is_full && !has_session {
            return Err(Error::QuotaExceeded);
        }
    }
    Ok(reserved)
}

/// Returns whether an alarm is active, after raising one if this member exceeds its quota.
async fn confirm_full(member: &LocalMember) -> Result<bool, Error> {
    member.linearize().await?;
    while member.quota.is_exceeded() && !member.quota.has_alarm() {
        if !free_backups(member).await? && member.quota.is_exceeded() {
            propose(member, raise(member)).await?;
        }
    }
    Ok(member.quota.has_alarm())
}

/// Aborts the backups that delay a compaction, and waits until their versions are freed. Returns
/// false if there was no such backup. An alarm would stop the writes of the whole cluster instead.
pub(crate) async fn free_backups(member: &LocalMember) -> Result<bool, Error> {
    let mut backups = member.quota.backups.lock().await;
    let compacted = member.reader.compacted();
    let is_delaying = |backup: &BackupTasks| backup.compacted < compacted;
    if !backups.iter().any(is_delaying) {
        return Ok(false);
    }
    for backup in backups.iter_mut().filter(|it| is_delaying(it) && !it.writer.is_finished()) {
        tracing::warn!("snapshot download aborted: the history that it retains exceeds the quota");
        backup.sender.abort();
        (&mut backup.writer).await.ok();
    }
    // This command changes nothing, but only an applied entry resumes the compaction.
    propose(member, QuotaCommand::TrimSessions { bytes_max: u64::MAX }).await?;
    let mut is_freeing = member.is_freeing.clone();
    timeout(member.request_timeout, is_freeing.wait_for(|is_freeing| !is_freeing)).await.ok();
    // If the caller is cancelled before this point, the next caller finishes the work.
    backups.retain(|backup| !is_delaying(backup));
    Ok(true)
}

/// Proposes a command and waits until it is applied.
pub(crate) async fn propose(member: &LocalMember, command: QuotaCommand) -> Result<(), Error> {
    Ok(member.in_time(member.node.propose(command.encode())).await?.map(drop)?)
}

pub(crate) fn raise(member: &LocalMember) -> QuotaCommand {
    QuotaCommand::Raise { member: member.id, quota: member.quota.limit() }
}
