//! Counts the voters that help to commit, and finds the cause of a missing leader.

use quorate_node::internal::Impairment;

use super::{Check, Finding, Severity, subject};
use crate::status::model::{ClusterStatus, Leader, Member, Status};

/// The pages on a majority that is lost for good.
const LOST_MAJORITY_PAGES: &str = "docs/recovering/repair.md#lost-majority, or on Kubernetes \
    docs/operating/helm.md#a-lost-majority";

/// The voters, and those that help to commit.
pub(super) struct Quorum<'a> {
    voters: usize,
    /// With a leader, the voters that store its entries. Otherwise, those that could elect one.
    available: usize,
    /// The voters that respond, and have their vote.
    responding: usize,
    has_leader: bool,
    /// The initial members for which a new cluster waits.
    founders_missing: &'a [String],
    /// The responding members that another member knows to run on a replaced data directory.
    replaced: Vec<&'a str>,
    /// The loss of data, unless there is a leader, which repairs that by itself.
    loss: Option<Loss<'a>>,
}

/// The voters that run on an empty data directory, although their cluster has data.
struct Loss<'a> {
    members: Vec<&'a Member>,
    /// The responding voter with the newest log.
    survivor: &'a Member,
}

impl<'a> Quorum<'a> {
    pub(super) fn of(cluster: &'a ClusterStatus, leader: Option<Leader<'_>>) -> Self {
        let voters = Vec::from_iter(cluster.members.iter().filter(|member| member.is_voter()));

        // A voter that has lost its disk responds, but has no vote.
        let has_vote = |voter: &&Member| voter.status().is_some_and(|status| !status.is_learner);
        let responding = Vec::from_iter(voters.iter().copied().filter(has_vote));

        let available = match leader {
            Some(leader) => voters.iter().filter(|voter| supports(voter, leader)).count(),
            None => count_connected(&responding),
        };

        // A member that has lost its disk waits for founders too, so all members must agree.
        let is_new = cluster.statuses().all(|status| !status.founders_missing.is_empty());
        let founder = cluster.statuses().next().filter(|_| is_new);

        // Only a member with a newer log knows of a replacement, so one report is enough.
        let is_replaced = |member: &&Member| {
            member.status.is_some()
                && cluster.statuses().any(|status| status.replaced_peers.contains(&member.id))
        };

        Self {
            voters: voters.len(),
            available,
            responding: responding.len(),
            has_leader: leader.is_some(),
            founders_missing: founder.map_or(&[], |status| &status.founders_missing),
            replaced: cluster.members.iter().filter(is_replaced).map(Member::name).collect(),
            loss: Loss::of(&voters, &responding).filter(|_| leader.is_none()),
        }
    }

    pub(super) fn tolerated_failures(&self) -> Option<usize> {
        self.available.checked_sub(self.majority()).filter(|_| self.has_leader)
    }

    /// Returns the sentence that explains why there is no leader.
    pub(super) fn explain_missing_leader(&self) -> String {
        if !self.founders_missing.is_empty() {
            "The cluster is new.".to_owned()
        } else if !self.replaced.is_empty() {
            "Not all run on their newest data directory.".to_owned()
        } else if self.majority() <= self.available {
            "An election is in progress.".to_owned()
        } else if self.majority() <= self.responding {
            "Too few of them can reach each other.".to_owned()
        } else if let Some(loss) = &self.loss {
            loss.describe() + "."
        } else {
            "Start a majority of the voters.".to_owned()
        }
    }

    /// Reports a member that has lost its data, and has no leader from which to fetch it.
    pub(super) fn check_loss(&self, member: &Member) -> Option<Finding> {
        self.loss.as_ref()?.members.iter().find(|lost| lost.id == member.id)?;

        let name = member.name();
        let cause =
            format!("{} runs on an empty data directory, and has no vote.", subject(&[name]));
        let remedy = "If its disk was not replaced, check its mounts and its --data-dir.";
        Some(Finding::new(Check::Members, Severity::Warning, cause, remedy).at(name))
    }

    pub(super) fn finding(&self) -> Option<Finding> {
        let Self { voters, available, .. } = *self;
        if !self.has_leader {
            return Some(self.without_leader());
        }

        let finding = |severity, consequence, remedy: &str| {
            let cause = format!("{available} of {voters} voters serve. {consequence}");
            Some(Finding::new(Check::Quorum, severity, cause, remedy))
        };

        if available < self.majority() {
            finding(Severity::Failure, "That is not a majority.", &self.remedy_for_minority())
        } else if available > self.majority() {
            None
        } else if available == voters {
            finding(Severity::Advice, "One failure stops the cluster.", "Grow it to three voters.")
        } else {
            let consequence = "One more failure stops the cluster.";
            finding(Severity::Warning, consequence, "Repair the others now.")
        }
    }

    fn without_leader(&self) -> Finding {
        let Self { voters, available, responding, .. } = *self;
        let failure =
            |cause, remedy: &str| Finding::new(Check::Quorum, Severity::Failure, cause, remedy);

        if !self.founders_missing.is_empty() {
            let cause = format!("The cluster is waiting for {}.", self.founders_missing.join(", "));
            let remedy = "Start all initial members; a new or restored cluster needs each of them \
                          once. To continue without one, see \
                          docs/recovering/troubleshooting.md#no-leader.";
            return failure(cause, remedy);
        }

        // This comes before the advice on a lost majority, which would discard the newer data.
        if !self.replaced.is_empty() {
            let names = self.replaced.join(", ");
            let cause = format!("A replaced data directory is in use at {names}, and has no vote.");
            let remedy = "Newer data is in other directories, so delete nothing and force no new \
                          cluster. Check the mounts of all members; see \
                          docs/recovering/troubleshooting.md#no-leader.";
            return failure(cause, remedy);
        }

        if self.majority() <= available {
            let cause = format!(
                "{available} of {voters} voters are reachable. They have not elected a leader yet."
            );
            let remedy = "If this lasts over a few seconds, check the network between the members.";
            return failure(cause, remedy);
        }

        if self.majority() <= responding {
            let cause = format!(
                "At most {available} of {voters} voters are connected. That is not a majority."
            );
            let remedy = "A majority still runs and has its data. Repair the network between them.";
            return failure(cause, remedy);
        }

        let Some(loss) = &self.loss else {
            let cause =
                format!("{responding} of {voters} voters are reachable. That is not a majority.");
            return failure(cause, &self.remedy_for_minority());
        };

        let cause = format!("{}, and the other reachable voters are too few.", loss.describe());
        failure(cause, &self.remedy_for_loss(loss))
    }

    fn remedy_for_minority(&self) -> String {
        // The recovery from a lost majority can lose writes, so it must not be suggested early.
        if self.majority() <= self.responding {
            return "A majority still runs and has its data. Repair what the other findings name."
                .to_owned();
        }

        format!("Start or repair the others. If they are lost for good, see {LOST_MAJORITY_PAGES}.")
    }

    fn remedy_for_loss(&self, loss: &Loss<'_>) -> String {
        let may_have_data = self.voters - loss.members.len();
        let safe_step = if self.majority() <= may_have_data {
            "Start the voters that do not respond; a leader then repairs the loss. If their data \
             is gone too"
        } else {
            "If a volume is only not mounted, mount it, and restart its member. If the data is gone"
        };

        let survivor = loss.survivor.name();
        format!(
            "{safe_step}, keep {survivor} running, and continue from its data; see \
             {LOST_MAJORITY_PAGES}."
        )
    }

    const fn majority(&self) -> usize {
        self.voters / 2 + 1
    }
}

impl<'a> Loss<'a> {
    /// Compares the `voters` with those among them that are `responding` and have their vote.
    ///
    /// A cluster has a history only after all its founders have stored an entry, and a later member
    /// votes only after it has caught up. So each voter with an empty log has lost it.
    fn of(voters: &[&'a Member], responding: &[&'a Member]) -> Option<Self> {
        let last_entry = |voter: &Member| {
            let status = voter.status().filter(|status| status.history.is_some())?;
            Some((status.last_term, status.last_index))
        };
        let with_data = responding.iter().copied().filter(|voter| last_entry(voter).is_some());
        let survivor = with_data.max_by_key(|voter| last_entry(voter))?;

        let is_empty = |voter: &&Member| voter.status().is_some_and(Status::has_empty_log);
        let members = Vec::from_iter(voters.iter().copied().filter(is_empty));
        (!members.is_empty()).then_some(Self { members, survivor })
    }

    /// Returns a clause such as `n2, n3 have lost their data`.
    fn describe(&self) -> String {
        let names = Vec::from_iter(self.members.iter().map(|member| member.name()));
        let predicate = if names.len() == 1 { "has lost its" } else { "have lost their" };
        format!("{} {predicate} data", subject(&names))
    }
}

/// Returns the most votes that one of these voters can get. Members may all respond to a request
/// for their status, and still be cut off from each other.
fn count_connected(voters: &[&Member]) -> usize {
    let reaches = |from: &Member, to: &Member| {
        from.status().is_some_and(|status| !status.disconnected.contains(&to.id))
    };
    let count_votes = |candidate: &&Member| {
        voters.iter().filter(|voter| reaches(candidate, voter) && reaches(voter, candidate)).count()
    };

    voters.iter().map(count_votes).max().unwrap_or(0)
}

/// Returns whether a voter stores the entries of `leader`.
fn supports(voter: &Member, leader: Leader<'_>) -> bool {
    let Some(status) = voter.status() else { return is_heard(voter, leader) };
    if status.is_learner || status.leader.as_ref() != Some(&leader.member.id) {
        return false;
    }

    match status.impairment() {
        None | Some(Impairment::CatchingUp | Impairment::Stalled | Impairment::LacksSpace) => true,
        // These members store entries, but they are too few.
        Some(Impairment::CannotCommit) => true,
        Some(
            Impairment::DiskFull
            | Impairment::DiskSlow
            | Impairment::AwaitingVote
            | Impairment::NoLeader
            | Impairment::Stopping
            | Impairment::Unresponsive,
        ) => false,
    }
}

/// Returns whether `leader` receives the responses of a member.
pub(super) fn is_heard(member: &Member, leader: Leader<'_>) -> bool {
    let Status { peers, disconnected, election_timeout_ms, .. } = leader.status;
    let Some(peer) = peers.iter().find(|peer| peer.id == member.id) else { return false };

    // A new leader times the silence from its election, so the peer must also have responded.
    let is_recent = peer.match_index > 0 && peer.silent_ms < election_timeout_ms / 2;
    is_recent && !disconnected.contains(&member.id)
}
