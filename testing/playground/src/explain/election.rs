//! The sentences about terms, votes and roles.

use quorate_raft::{CampaignCause, Event as Core, Message, NodeId, Refusal, StepDownCause};
use quorate_replica::{Body, PeerMessage};

use super::{Level, Narrator, Rule, Sentence, list};

/// The start of a pre-vote. The paper has none, so the sentence says what it is.
const ASKS: &str = "asks for pre-votes† (“would you vote for me?”)";

impl Narrator<'_> {
    #[expect(clippy::wildcard_enum_match_arm, reason = "`on_log_event` explains other events")]
    pub(super) fn on_election(&mut self, event: &Core) {
        match *event {
            Core::BecamePreCandidate { cause: CampaignCause::LeaderSilent { leader }, .. } => {
                step!(
                    self,
                    Key,
                    Timeout,
                    "{ASKS}, because it has not heard from n{} within its timeout",
                    leader.value()
                );
            }
            Core::BecamePreCandidate { .. } => {
                step!(
                    self,
                    Key,
                    Timeout,
                    "{ASKS}, because its timer has run out and it has no leader"
                );
            }
            Core::BecameCandidate { term } => {
                let is_transfer = matches!(
                    self.message,
                    Some(PeerMessage { body: Body::Raft(Message::TimeoutNow), .. })
                );
                let reason = if is_transfer {
                    "the leader has asked it to"
                } else {
                    "a majority would support it"
                };
                step!(
                    self,
                    Key,
                    Candidacy,
                    "begins term {term} and votes for itself, because {reason}"
                );
            }
            Core::BecameLeader { term } => {
                step!(
                    self,
                    Key,
                    Majority,
                    "becomes the leader of term {term}, because a majority has voted for it: {}",
                    list(self.winning_voters().into_iter())
                );
            }
            Core::BecameFollower { term, leader: Some(leader) } => {
                step!(
                    self,
                    Normal,
                    Heartbeat,
                    "follows n{}, because that is the leader of term {term}",
                    leader.value()
                );
            }
            Core::TermRaised { from, term } => {
                step!(
                    self,
                    Normal,
                    HigherTerm,
                    "adopts term {term} from n{}, because it is higher than its own",
                    from.value()
                );
            }
            Core::SteppedDown { cause, .. } => self.on_step_down(cause),
            Core::TransferBegan { to } => {
                step!(self, Key, Joint, "asks n{} to become the next leader", to.value())
            }
            Core::PreVoteGranted { candidate } if self.is_candidate_behind() => {
                step!(
                    self,
                    Warning,
                    UpToDate,
                    "would vote for n{}, although its own log is newer",
                    candidate.value()
                );
            }
            Core::PreVoteGranted { candidate } => {
                step!(
                    self,
                    Normal,
                    PreVote,
                    "would vote for n{}, because it hears from no other leader",
                    candidate.value()
                );
            }
            Core::VoteGranted { candidate, term } => {
                self.on_vote(candidate, term == self.before.term)
            }
            Core::PreVoteRefused { candidate, reason } => {
                self.on_refusal("pre-vote†", candidate, reason)
            }
            Core::VoteRefused { candidate, reason } => self.on_refusal("vote", candidate, reason),
            _ => {}
        }
    }

    /// Returns the voters that have elected the member in this event. A leader keeps no tally.
    fn winning_voters(&self) -> Vec<NodeId> {
        // Without a message, the sync of the member's own vote has decided the election.
        let last_voter = self.message.map_or_else(|| self.raft.id(), |message| message.from);

        let mut voters = [self.granted_before, &[last_voter]].concat();
        voters.sort_by_key(|voter| voter.value());
        voters
    }

    fn on_step_down(&mut self, cause: StepDownCause) {
        match cause {
            StepDownCause::HigherTerm { from } => {
                step!(
                    self,
                    Key,
                    HigherTerm,
                    "steps down, because n{} has a higher term",
                    from.value()
                );
            }
            StepDownCause::QuorumLost => {
                step!(
                    self,
                    Key,
                    CheckQuorum,
                    "steps down, because it no longer hears from a majority"
                );
            }
            StepDownCause::NotAVoter => {
                step!(self, Key, Joint, "steps down, because it is no longer a voter")
            }
        }
    }

    /// Returns whether the message is from a candidate whose log is older than this member's.
    fn is_candidate_behind(&self) -> bool {
        let Some(Body::Raft(Message::Vote { last, .. } | Message::PreVote { last })) =
            self.message.map(|message| &message.body)
        else {
            return false;
        };
        *last < self.raft.last() && !self.raft.is_blank()
    }

    fn on_vote(&mut self, candidate: NodeId, is_same_term: bool) {
        let name = candidate.value();
        let is_behind = self.is_candidate_behind();
        let earlier = self.before.voted_for.filter(|_| is_same_term);
        let is_sent = self.sent().any(|sent| matches!(sent, Message::VoteReply { .. }));

        match earlier {
            _ if is_behind => {
                step!(self, Warning, UpToDate, "votes for n{name}, although its own log is newer")
            }
            Some(other) if other != candidate => {
                step!(
                    self,
                    Warning,
                    SecondVote,
                    "votes for n{name}, although it has voted for n{} in this term",
                    other.value()
                );
            }
            Some(_) => step!(self, Normal, OneVote, "repeats its vote for n{name}"),
            None if is_sent => step!(
                self,
                Warning,
                SyncedVote,
                "sends its vote to n{name}, although the vote is not synced"
            ),
            None => step!(
                self,
                Normal,
                OneVote,
                "votes for n{name}, because it has not voted in this term, and its own log is not \
                 newer"
            ),
        }
    }

    fn on_refusal(&mut self, what: &str, candidate: NodeId, reason: Refusal) {
        let start = format!("refuses n{} its {what}, because", candidate.value());

        match reason {
            Refusal::LogBehind { theirs, ours } if theirs.term < ours.term => {
                step!(
                    self,
                    Normal,
                    UpToDate,
                    "{start} its own log is newer: it ends in term {}, not {}",
                    ours.term,
                    theirs.term
                );
            }
            Refusal::LogBehind { .. } => {
                step!(self, Normal, UpToDate, "{start} its own log is longer")
            }
            Refusal::VotedFor { candidate } => {
                step!(self, Normal, SecondVote, "{start} it has voted for n{}", candidate.value())
            }
            Refusal::LeaderAlive { leader } => {
                step!(self, Normal, LeaderAlive, "{start} n{} is an active leader", leader.value())
            }
            Refusal::Promised { .. } => {
                step!(self, Normal, LeaderAlive, "{start} it has promised a leader to wait")
            }
            Refusal::TermBehind { ours } => {
                step!(self, Normal, LowerTerm, "{start} it is already in term {ours}")
            }
            Refusal::NotAFounder => {
                step!(
                    self,
                    Normal,
                    Learner,
                    "{start} that member is not on its first list of voters"
                )
            }
        }
    }
}
