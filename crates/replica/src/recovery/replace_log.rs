//! Replacement of a damaged log by an empty one, which the leader then fills again.
//!
//! **Invariant.** A log is quarantined only if the cluster is serving without this member and still
//! lists it as a member. The reason is that the member's votes and acknowledged entries are lost
//! with the log. If other members had lost their logs too, the damaged files might be the last copy
//! of committed entries. Local data cannot prove either condition, so the peers are queried
//! (`Replica::open_or_replace`).
//!
//! The only voter of a cluster keeps its log, and starts if a snapshot covers the damage.

use quorate_log::{
    Disk, FoundSnapshot, Log, OpenError as LogError, Recovered, SnapshotError, snapshots,
};
use quorate_raft::{EntryId, Index, Term};

use crate::checkpoint::meta::Meta;
use crate::config::Setup;
use crate::error::OpenError;
use crate::marker;
use crate::membership::Members;
use crate::notice::Notice;

/// The context for opening or replacing a log.
pub(crate) struct LogOpener<'a, D> {
    pub(crate) disk: &'a D,
    pub(crate) setup: &'a mut Setup,
    /// Receives a description of the damage. Returns a new data directory id if the peers allow
    /// this member to rejoin.
    pub(crate) may_rejoin: &'a mut dyn FnMut(&str) -> Option<u64>,
    pub(crate) notices: &'a mut Vec<Notice>,
}

impl<D: Disk> LogOpener<'_, D> {
    /// Opens the log, or replaces it if it is damaged.
    pub(crate) fn open(&mut self) -> Result<(Log<D>, Recovered), OpenError> {
        let opened = Log::open(self.disk.clone(), self.setup.identity, self.setup.log);
        let reason = match &opened {
            Err(LogError::Damaged { file, offset, what }) => {
                let reason = format!("{file} is damaged at offset {offset} ({what})");
                if let Some(next) = self.next_directory(&reason) {
                    return self.quarantine(reason, next);
                }
                reason
            }
            // Never quarantine a log that is only unreadable, because the error may be temporary.
            Err(LogError::Unreadable { file, error }) => format!("{file} cannot be read ({error})"),
            Ok(_) | Err(_) => return Ok(opened?),
        };

        let Some(covered) = self.open_covered()? else { return Ok(opened?) };
        self.notices.push(Notice::DamageCovered { reason });
        Ok(covered)
    }

    /// Opens a damaged log after a snapshot that covers the damage, if this is the only voter.
    ///
    /// Such a member has no peer to catch up from. It has also promised its vote to no other
    /// member, so a lost vote is harmless.
    fn open_covered(&self) -> Result<Option<(Log<D>, Recovered)>, OpenError> {
        if let Some(opened) = self.reopen_covered()? {
            return Ok(Some(opened));
        }

        let found = snapshots(self.disk, self.setup.identity)?;
        if !found.first().is_some_and(|newest| self.is_only_voter_in_snapshot(newest)) {
            return Ok(None);
        }

        // Try the oldest snapshot first. If it covers the damage, it remains usable as a fallback
        // for the newest one.
        for snapshot in found.iter().rev() {
            let covered = snapshot.last_included;
            let Some((log, recovered)) = self.open_after(covered)? else { continue };
            if self.may_have_added_voters(&recovered) {
                return Ok(None);
            }

            // Record this decision in a marker. The damage stays in the log, so each later start
            // must skip it again, even if the cluster has gained voters by then.
            let prefix = self.marker_prefix();
            let name = format!("{prefix}{}-{}", covered.term.value(), covered.index.value());
            marker::write(self.disk, &name, "").map_err(marker::failed(self.disk, &name))?;
            return Ok(Some((log, recovered)));
        }

        Ok(None)
    }

    /// Opens the log after the same snapshot as an earlier start that has skipped the damage. This
    /// is safe even if the cluster has grown, because each later vote is stored after the damage.
    fn reopen_covered(&self) -> Result<Option<(Log<D>, Recovered)>, OpenError> {
        let prefix = self.marker_prefix();
        let names = self.disk.list().map_err(marker::failed(self.disk, ""))?;

        for covered in names.iter().filter_map(|name| parse_entry(name.strip_prefix(&prefix)?)) {
            if let Some(opened) = self.open_after(covered)? {
                return Ok(Some(opened));
            }
        }
        Ok(None)
    }

    fn open_after(&self, covered: EntryId) -> Result<Option<(Log<D>, Recovered)>, LogError> {
        Log::open_after(self.disk.clone(), self.setup.identity, self.setup.log, covered)
    }

    fn marker_prefix(&self) -> String {
        format!("covered-{:016x}-", self.setup.identity.directory)
    }

    fn is_only_voter_in_snapshot(&self, snapshot: &FoundSnapshot<D>) -> bool {
        let Ok(file) = &snapshot.file else { return false };
        Meta::decode(file.meta()).is_some_and(|meta| self.is_only_voter(meta.members()))
    }

    /// Returns whether the log ends with a membership that has other voters, or is unreadable.
    fn may_have_added_voters(&self, recovered: &Recovered) -> bool {
        let Some((_, body)) = recovered.memberships.last() else { return false };
        let Some(members) = Members::decode(body) else { return true };
        !self.is_only_voter(&members)
    }

    pub(super) fn is_only_voter(&self, members: &Members) -> bool {
        let membership = &members.membership;
        !membership.is_joint() && membership.incoming.iter().eq([&self.setup.identity.node()])
    }

    /// Replaces a log whose compacted entries up to `base` are in no usable snapshot. Fails unless
    /// `damage` reports that the snapshots are damaged, because a missing or unreadable file may
    /// become available again.
    pub(crate) fn replace(
        &mut self,
        log: Log<D>,
        base: EntryId,
        damage: Option<String>,
    ) -> Result<(Log<D>, Recovered), OpenError> {
        let Some(reason) = damage else { return Err(missing(base, self.notices)) };
        let Some(next) = self.next_directory(&reason) else {
            return Err(missing(base, self.notices));
        };

        // Close the log first, because it holds the lock of the directory.
        drop(log);
        self.quarantine(reason, next)
    }

    fn next_directory(&mut self, reason: &str) -> Option<u64> {
        if self.setup.force_new_cluster { None } else { (self.may_rejoin)(reason) }
    }

    fn quarantine(
        &mut self,
        reason: String,
        directory: u64,
    ) -> Result<(Log<D>, Recovered), OpenError> {
        let Setup { identity, log, .. } = *self.setup;
        let begun = Log::quarantine_and_recreate(self.disk.clone(), identity, directory, log)?;

        self.setup.identity.directory = directory;
        self.setup.raft.id = self.setup.identity.node();
        self.notices.push(Notice::Quarantined { reason, directory: self.disk.path_of("") });
        Ok(begun)
    }
}

/// Returns the error for a log that starts after `base` and has no usable snapshot.
pub(crate) fn missing(base: EntryId, notices: &[Notice]) -> OpenError {
    OpenError::MissingSnapshot { base, reason: problem(notices) }
}

/// Returns the reason why the newest snapshot is unusable.
pub(crate) fn problem(notices: &[Notice]) -> String {
    let damage = notices.iter().find_map(|notice| {
        if let Notice::SnapshotUnusable { error } = notice { Some(error.clone()) } else { None }
    });
    damage.unwrap_or_else(|| "files are missing".to_owned())
}

/// Describes the damage if every snapshot that reaches `base` is damaged.
pub(crate) fn damage<D: Disk>(found: &[FoundSnapshot<D>], base: Index) -> Option<String> {
    let mut damage = None;
    for found in found.iter().filter(|found| base <= found.last_included.index) {
        match &found.file {
            Err(error @ SnapshotError::Damaged { .. }) => damage = Some(error.to_string()),
            Ok(_) | Err(_) => return None,
        }
    }
    damage
}

/// Parses the term and the index at the end of a marker's name.
fn parse_entry(text: &str) -> Option<EntryId> {
    let (term, index) = text.split_once('-')?;
    let index = index.parse().ok().filter(|index| *index <= quorate_raft::NUMBER_MAX)?;
    Some(EntryId::new(Term::new(term.parse().ok()?), Index::new(index)))
}
