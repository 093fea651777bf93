//! The comparison of logs that precedes `--force-new-cluster`.
//!
//! A forced cluster has only the entries of one member. If another survivor has a more up-to-date
//! log (§5.4.1), it may hold acknowledged writes that the forced cluster would lose.

use quorate_log::{Disk, Identity, Log, Options, snapshots};
use quorate_raft::{EntryId, NodeId};

use crate::checkpoint::meta::Meta;
use crate::error::OpenError;
use crate::membership::Members;
use crate::notice::Notice;

/// The state of a member's log, as far as the choice of a survivor depends on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survivor {
    /// The id that the cluster was founded with.
    pub founded: u64,
    /// The member's id.
    pub member: NodeId,
    /// The last entry of its log.
    pub last: EntryId,
    /// The latest members in its log.
    pub members: Members,
    /// True if the member is about to force a new cluster.
    pub is_forcing: bool,
    /// The leader that the member currently hears from, which may be the member itself.
    pub leader: Option<NodeId>,
}

/// The reason why another survivor should continue the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precedence {
    /// It has already forced a new cluster, or belongs to one.
    Forced,
    /// It hears from a leader, so its cluster still has a quorum.
    HasLeader,
    /// Its log is more up to date.
    NewerLog,
    /// It has the same log and a lower id, and is about to force a new cluster too.
    LowerId,
}

impl Survivor {
    /// Reads a data directory that is about to force a new cluster. Adds the notices from recovery
    /// to `notices`.
    ///
    /// Returns `None` if no membership is readable. Also returns `None` if the log cannot be
    /// opened, because [`Replica::open`](crate::Replica::open) then reports the cause.
    ///
    /// # Errors
    /// Fails if the disk fails.
    pub fn read<D: Disk>(
        disk: &D,
        identity: Identity,
        options: Options,
        notices: &mut Vec<Notice>,
    ) -> Result<Option<Self>, OpenError> {
        let Ok((log, recovered)) = Log::open(disk.clone(), identity, options) else {
            return Ok(None);
        };
        notices.extend(recovered.notes.into_iter().map(Notice::Log));

        let mut last = log.last();
        let mut members = recovered.memberships.last().and_then(|(_, body)| Members::decode(body));

        if let Some((last_included, meta)) = newest_meta(disk, identity)? {
            // The member may have stopped before it reset its log to an installed snapshot.
            let replaces_log = recovered.base.index <= last_included.index
                && log.term_at(last_included.index) != Some(last_included.term);
            if replaces_log {
                last = last_included;
            }
            if replaces_log || members.is_none() {
                members = Some(meta.members().clone());
            }
        }

        log.close().map_err(OpenError::Close)?;
        let founded = identity.cluster;
        let member = identity.node();
        Ok(members.map(|members| Self {
            founded,
            member,
            last,
            members,
            is_forcing: true,
            leader: None,
        }))
    }

    /// Returns the reason why this member should leave the new cluster to `other`, if any.
    #[must_use]
    pub fn yields_to(&self, other: &Self) -> Option<Precedence> {
        if !self.shares_founding(other) || other.members.fork < self.members.fork {
            None
        } else if self.members.fork < other.members.fork {
            Some(Precedence::Forced)
        } else if other.leader.is_some_and(|leader| leader != self.member) {
            Some(Precedence::HasLeader)
        } else if self.last < other.last {
            Some(Precedence::NewerLog)
        } else {
            let wins_tie = other.is_forcing
                && other.last == self.last
                && other.member.value() < self.member.value();
            wins_tie.then_some(Precedence::LowerId)
        }
    }

    /// Returns the other voter, if this member is one of exactly two and no change is in progress.
    #[must_use]
    pub fn other_voter(&self) -> Option<NodeId> {
        self.members.other_voter(self.member)
    }

    /// Returns whether both logs began with the same founding or restore.
    fn shares_founding(&self, other: &Self) -> bool {
        let own_members = &self.members;
        let other_members = &other.members;
        let is_same_founding =
            own_members.history.zip(other_members.history).is_none_or(|(a, b)| a == b);
        self.founded == other.founded
            && own_members.backup == other_members.backup
            && is_same_founding
    }
}

/// Returns the last entry and the metadata of the newest snapshot whose metadata is readable.
fn newest_meta<D: Disk>(
    disk: &D,
    identity: Identity,
) -> Result<Option<(EntryId, Meta)>, OpenError> {
    let mut files = snapshots(disk, identity)?.into_iter().filter_map(|found| found.file.ok());
    Ok(files.find_map(|file| Some((file.last_included(), Meta::decode(file.meta())?))))
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use quorate_raft::{Index, Membership, Term};

    use super::*;
    use crate::Fork;

    fn entry(term: u64, index: u64) -> EntryId {
        EntryId::new(Term::new(term), Index::new(index))
    }

    /// Returns a member that runs normally, but hears from no leader.
    fn waiting(member: u64, last: EntryId) -> Survivor {
        let member = NodeId::new(member);
        let members = Members::default();
        Survivor { founded: 7, member, last, members, is_forcing: false, leader: None }
    }

    /// Returns a member that is about to force a new cluster.
    fn forcing(member: u64, last: EntryId) -> Survivor {
        Survivor { is_forcing: true, ..waiting(member, last) }
    }

    #[test]
    fn only_one_of_exactly_two_voters_has_an_other_voter() {
        let ids = |numbers: &[u64]| numbers.iter().copied().map(NodeId::new).collect();

        for (incoming, outgoing, learners, expected) in [
            (&[1, 2][..], &[][..], &[][..], Some(2)),
            (&[1, 2], &[], &[3], Some(2)),
            (&[1], &[], &[2], None),
            (&[1, 2, 3], &[], &[], None),
            (&[1, 2], &[1], &[], None),
            (&[1, 2], &[1, 2, 3], &[], None),
            (&[2, 3], &[], &[1], None),
        ] {
            let membership = Membership {
                incoming: ids(incoming),
                outgoing: ids(outgoing),
                learners: ids(learners),
                ..Membership::default()
            };
            let own = Survivor { members: membership.into(), ..forcing(1, entry(3, 10)) };

            assert_eq!(own.other_voter(), expected.map(NodeId::new), "{own:?}");
        }
    }

    #[test]
    fn the_term_decides_before_the_index_and_the_id() {
        let own = forcing(2, entry(3, 10));

        let higher_index = waiting(3, entry(3, 11));
        let higher_term = forcing(3, entry(4, 5));
        let lower_term = forcing(1, entry(2, 99));

        assert_eq!(own.yields_to(&higher_index), Some(Precedence::NewerLog));
        assert_eq!(own.yields_to(&higher_term), Some(Precedence::NewerLog));
        assert_eq!(own.yields_to(&lower_term), None);
    }

    #[test]
    fn with_equal_logs_the_lowest_forcing_member_continues() {
        let last = entry(3, 10);
        let own = forcing(2, last);

        assert_eq!(own.yields_to(&forcing(1, last)), Some(Precedence::LowerId));
        assert_eq!(own.yields_to(&waiting(1, last)), None);
        assert_eq!(own.yields_to(&forcing(3, last)), None);
    }

    #[test]
    fn the_log_of_another_cluster_is_not_compared() {
        let own = forcing(2, entry(3, 10));
        let newer = Survivor { founded: own.founded + 1, ..waiting(1, entry(9, 99)) };

        assert_eq!(own.yields_to(&newer), None);
    }

    #[test]
    fn a_cluster_with_another_leader_is_not_split() {
        let own = forcing(1, entry(3, 10));
        let led_by =
            |leader, last| Survivor { leader: Some(NodeId::new(leader)), ..waiting(2, last) };

        // It does not matter whether the other log is equal, older or newer.
        for other in [led_by(2, own.last), led_by(3, entry(3, 9)), led_by(3, entry(3, 11))] {
            assert_eq!(own.yields_to(&other), Some(Precedence::HasLeader), "{other:?}");
        }
        assert_eq!(own.yields_to(&led_by(1, own.last)), None, "this member was that leader");
    }

    #[test]
    fn the_log_of_another_history_is_not_compared() {
        let mut own = forcing(1, entry(2, 5));
        let mut newer = waiting(2, entry(9, 99));

        own.members.history = NonZeroU64::new(1);
        newer.members.history = NonZeroU64::new(2);
        assert_eq!(own.yields_to(&newer), None);

        // A restored backup begins another history too.
        own.members = Members::default().restored([3]);
        assert_eq!(own.yields_to(&newer), None);
    }

    #[test]
    fn a_forced_cluster_precedes_the_cluster_that_it_left() {
        let old = forcing(1, entry(9, 99));
        let mut forced = waiting(2, entry(2, 5));
        forced.members.fork = Some(Fork { index: forced.last.index, cluster: 8 });

        assert_eq!(old.yields_to(&forced), Some(Precedence::Forced));
        assert_eq!(forced.yields_to(&old), None);
    }
}
