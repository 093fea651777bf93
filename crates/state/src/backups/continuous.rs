//! The cluster's knowledge of its continuous backup (`docs/internals/archive.md`).
//!
//! No result of an operation depends on it, and the digest omits it. A leader can therefore record
//! its progress, and still see from the digest that the data is unchanged.

use std::time::Duration;

use prost::Message;
use quorate_proto::entry::{self as proto, ArchiveRecord, BackupProgress, BackupSettings};
use quorate_raft::Term;

/// The maximum number of targets whose archives are remembered. During a change of the URL or the
/// key, the leaders alternate between two.
const ARCHIVES_MAX: usize = 4;

/// The members' settings, and the archive in each target.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Backups(proto::Backups);

impl Backups {
    /// Returns the settings of each member that has announced a backup.
    #[must_use]
    pub fn settings(&self) -> &[BackupSettings] {
        &self.0.settings
    }

    /// Returns the longest retention of all members. A member without that setting keeps the
    /// `current` one, so no single flag can shorten it.
    #[must_use]
    pub fn retention(&self, current: Duration) -> Duration {
        let retention_of = |member: &u64| self.retention_of(*member).unwrap_or(current);
        self.0.members.iter().map(retention_of).max().unwrap_or(current)
    }

    /// Returns the retention that a member has announced, if any.
    fn retention_of(&self, member: u64) -> Option<Duration> {
        let settings = self.settings().iter().find(|settings| settings.member == member)?;
        settings.retention.map(Duration::from_secs)
    }

    /// Returns the archive in a target.
    #[must_use]
    pub fn archive(&self, target: u64) -> Option<ArchiveRecord> {
        self.0.archives.iter().find(|archive| archive.target == target).copied()
    }

    /// Returns the archive that a leader has recorded last.
    #[must_use]
    pub fn latest(&self) -> Option<ArchiveRecord> {
        self.0.archives.last().copied()
    }

    /// Replaces the settings of a member. Settings without a target turn its backup off.
    pub(crate) fn set_settings(&mut self, new: BackupSettings) {
        self.set_members(&new.members);

        let proto::Backups { settings, archives, members } = &mut self.0;
        settings.retain(|old| old.member != new.member);

        if new.target.is_some() {
            // The list of the members is kept once, and not in each member's settings.
            settings.push(BackupSettings { members: Vec::new(), ..new });
        } else if settings.is_empty() {
            // The operator may now delete the archives, so a later backup begins a new one.
            archives.clear();
            members.clear();
        }
    }

    /// Records the progress in an entry of `term`.
    pub(crate) fn set_progress(&mut self, term: Term, progress: &BackupProgress) {
        // A former leader's knowledge is outdated.
        if progress.term != term.value() {
            return;
        }

        self.set_members(&progress.members);

        // The archives are in the order of their last progress, so the first one is the stalest.
        let archives = &mut self.0.archives;
        archives.retain(|old| old.target != progress.archive.target);
        if ARCHIVES_MAX <= archives.len() {
            archives.remove(0);
        }
        archives.push(progress.archive);
    }

    /// Records the current members, and forgets the settings of those that were removed.
    fn set_members(&mut self, members: &[u64]) {
        self.0.settings.retain(|settings| members.contains(&settings.member));
        self.0.members = members.to_vec();
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        self.0.encode_to_vec()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, prost::DecodeError> {
        proto::Backups::decode(bytes).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(member: u64, retention: Option<u64>) -> BackupSettings {
        BackupSettings { member, target: Some(7), retention, members: vec![1, 2, 3] }
    }

    fn progress(term: u64, members: &[u64]) -> BackupProgress {
        let archive = ArchiveRecord { target: 7, id: term, ..ArchiveRecord::default() };
        BackupProgress { term, archive, members: members.to_vec() }
    }

    #[test]
    fn the_retention_shrinks_only_if_all_current_members_ask_for_that() {
        let seconds = |backups: &Backups| backups.retention(Duration::from_secs(70)).as_secs();
        let mut backups = Backups::default();
        for (member, retention, expected) in [
            (1, Some(5), 70),
            (2, None, 70),
            (3, Some(90), 90),
            (3, Some(9), 70),
            (2, Some(20), 20),
        ] {
            backups.set_settings(settings(member, retention));
            assert_eq!(seconds(&backups), expected, "{member}: {retention:?}");
        }

        backups.set_progress(Term::new(1), &progress(1, &[1, 3]));
        assert_eq!(seconds(&backups), 9);
        assert_eq!(Backups::decode(&backups.encode()), Ok(backups));
    }

    #[test]
    fn a_former_leader_records_nothing() {
        let mut backups = Backups::default();
        backups.set_progress(Term::new(2), &progress(2, &[]));
        backups.set_progress(Term::new(2), &progress(1, &[]));
        assert_eq!(backups.archive(7).map(|archive| archive.id), Some(2));
    }

    #[test]
    fn the_archive_is_forgotten_once_the_last_member_turns_the_backup_off() {
        let mut backups = Backups::default();
        backups.set_settings(settings(1, None));
        backups.set_settings(settings(2, None));
        backups.set_progress(Term::new(1), &progress(1, &[1, 2]));

        for member in [1, 2] {
            assert!(backups.latest().is_some());
            backups.set_settings(BackupSettings { target: None, ..settings(member, None) });
        }
        assert!(backups.is_empty());
    }
}
