//! The sessions that the concurrent calls of one member share (thesis 6.3).
//!
//! A proposal is applied at most once even without a session. But if an installed snapshot covers
//! it, its reply is lost, and even its outcome may be unknown. A command in a session is then
//! proposed again, and the session table either applies it or repeats its first reply.
//!
//! The sequence number of a command in its session is that of its first proposal. Proposals finish
//! in order, so one number acknowledges the replies of all callers.
//!
//! **Invariants**
//! - No header acknowledges a command that may still be retried.
//! - No session has more unacknowledged commands than the table caches replies for one client.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_raft::Index;

use crate::proposals::own::OwnProposals;
use crate::sessions::{ClientId, RequestHeader};

/// The sessions of this incarnation, and the retries of their commands.
#[derive(Debug)]
pub(crate) struct SharedSessions {
    incarnation: u64,
    commands_max: u64,
    /// The last run of each session, oldest first. New commands join the last one.
    runs: VecDeque<Run>,
    /// The unfinished retries, in the order of their proposals.
    retries: VecDeque<Retry>,
    /// The lowest first sequence number among the retries since `retries` was last empty.
    oldest_retried: Option<u64>,
}

/// Commands that have followed each other into one session.
#[derive(Clone, Copy, Debug)]
struct Run {
    client: ClientId,
    /// The sequence number that precedes the first command.
    base: u64,
    last: u64,
}

/// A command that was proposed again.
#[derive(Clone, Copy, Debug)]
struct Retry {
    /// The sequence number by which its caller knows the command.
    first: u64,
    /// The sequence number of the new proposal.
    current: u64,
}

impl SharedSessions {
    /// `commands_max` must not exceed the table's limit on the replies of one client.
    pub(crate) fn new(incarnation: u64, commands_max: u64) -> Self {
        assert!(0 < commands_max, "a session holds at least one command");
        Self {
            incarnation,
            commands_max,
            runs: VecDeque::new(),
            retries: VecDeque::new(),
            oldest_retried: None,
        }
    }

    /// Returns the sequence number up to which no command waits for a reply, not even as a retry.
    pub(crate) fn finished(&self, own: &OwnProposals) -> u64 {
        let is_retrying = self.retries.back().is_some_and(|retry| own.oldest() <= retry.current);
        let oldest_retried = self.oldest_retried.filter(|_| is_retrying);
        oldest_retried.unwrap_or(u64::MAX).min(own.oldest()) - 1
    }

    /// Returns the header for the proposal `sequence`. `since` is the last applied index.
    pub(crate) fn next_header(
        &mut self,
        sequence: u64,
        finished: u64,
        since: Index,
    ) -> RequestHeader {
        let has_room = |run: &Run| sequence - run.base.max(finished) <= self.commands_max;
        if !self.runs.back().is_some_and(has_room) {
            self.begin_run(sequence - 1, finished);
        }

        let run = self.runs.back_mut().expect("a run has begun");
        run.last = sequence;
        RequestHeader { client: run.client, sequence, acknowledged: finished, since: Some(since) }
    }

    /// Continues in the oldest session if all its commands have finished, or else in a new one.
    fn begin_run(&mut self, base: u64, finished: u64) {
        let number = self.runs.len() as u128;
        let client = match self.runs.pop_front_if(|oldest| oldest.last <= finished) {
            Some(idle) => idle.client,
            None => ClientId::new(u128::from(self.incarnation) << 64 | number),
        };
        self.runs.push_back(Run { client, base, last: base });
    }

    /// Handles a snapshot that covers the proposals up to `through`. Proposes those of their
    /// `unanswered` commands again that are in a shared session.
    pub(crate) fn retry(&mut self, own: &mut OwnProposals, through: u64, unanswered: Vec<Bytes>) {
        // Keep the records of later retries. Even a dropped one may still be applied.
        self.forget_retries_before(through + 1);

        for command in unanswered {
            let Some(first) = self.sequence_in_session(&command) else { continue };
            let current = own.add([command]);

            self.retries.push_back(Retry { first, current });
            self.oldest_retried = Some(self.oldest_retried.unwrap_or(first).min(first));
        }
    }

    /// Returns the sequence number in a command's header, if its session is one of these.
    fn sequence_in_session(&self, command: &[u8]) -> Option<u64> {
        let header = RequestHeader::of_command(command).filter(|header| !header.is_key())?;
        (header.client.value() >> 64 == u128::from(self.incarnation)).then_some(header.sequence)
    }

    /// Returns the sequence number by which the caller knows the applied proposal `current`.
    pub(crate) fn on_applied(&mut self, current: u64) -> u64 {
        if self.retries.is_empty() {
            return current;
        }

        self.forget_retries_before(current);
        let retry = self.retries.front().filter(|retry| retry.current == current);
        retry.map_or(current, |retry| retry.first)
    }

    /// Returns the proposal that now stands for the caller's command `first`.
    pub(crate) fn current_proposal(&self, first: u64) -> u64 {
        let retry = self.retries.iter().rfind(|retry| retry.first == first);
        retry.map_or(first, |retry| retry.current)
    }

    fn forget_retries_before(&mut self, end: u64) {
        while self.retries.pop_front_if(|retry| retry.current < end).is_some() {}
        if self.retries.is_empty() {
            self.oldest_retried = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quorate_raft::Term;

    use super::*;
    use crate::limits::Limits;
    use crate::proposals::dedup::ProposalOutcome;
    use crate::sessions;

    const INCARNATION: u64 = 9;
    const TERM: Term = Term::new(1);

    struct Member {
        own: OwnProposals,
        sessions: SharedSessions,
    }

    impl Member {
        fn new(commands_max: u64) -> Self {
            let own = OwnProposals::new(INCARNATION, Limits::default());
            Self { own, sessions: SharedSessions::new(INCARNATION, commands_max) }
        }

        /// Sends a command in a shared session, and returns its header.
        fn propose(&mut self) -> RequestHeader {
            let finished = self.sessions.finished(&self.own);
            let header = self.sessions.next_header(self.own.next_sequence(), finished, Index::ZERO);
            self.send(header.encode(b"command"));
            header
        }

        fn send(&mut self, command: Bytes) {
            self.own.add([command]);
            while self.own.next_to_send(TERM).is_some() {}
        }

        /// Applies the oldest proposal, and returns the number by which its caller knows it.
        fn apply(&mut self) -> u64 {
            while self.own.next_to_send(TERM).is_some() {}

            let sequence = self.own.oldest();
            assert!(self.own.on_applied(INCARNATION, sequence));
            self.sessions.on_applied(sequence)
        }

        fn install_snapshot(&mut self, through: u64) {
            while self.own.next_to_send(TERM).is_some() {}

            let outcome = ProposalOutcome::AppliedThrough(through);
            let covered = self.own.covered_by(outcome);
            self.own.on_snapshot(outcome, TERM);
            self.sessions.retry(&mut self.own, through, covered);
        }
    }

    #[test]
    fn a_session_fits_into_the_table() {
        let replies_max = sessions::Limits::STANDARD.client_replies_max;
        assert!(Limits::default().session_commands_max <= replies_max);
    }

    #[test]
    fn the_sessions_grow_only_with_the_commands_in_flight() {
        for (in_flight, sessions_max) in [(1, 1), (4, 1), (5, 3), (40, 11)] {
            let mut member = Member::new(4);
            let mut headers: Vec<RequestHeader> = Vec::new();

            for count in 1..=200 {
                let header = member.propose();
                headers.push(header);

                let is_cached = |other: &&RequestHeader| {
                    other.client == header.client && header.acknowledged < other.sequence
                };
                assert!(headers.iter().filter(is_cached).count() <= 4, "{header:?}");
                if in_flight <= count {
                    member.apply();
                }
            }

            let sessions = BTreeSet::from_iter(headers.iter().map(|header| header.client));
            assert!(sessions.len() <= sessions_max, "{} for {in_flight}", sessions.len());
        }
    }

    #[test]
    fn no_header_acknowledges_a_command_before_the_reply_to_its_last_retry() {
        let mut member = Member::new(100);
        member.propose();
        member.propose();

        // Command 1 is retried as proposal 3, and then as proposal 6. Command 2 becomes 5.
        member.install_snapshot(1);
        assert_eq!(member.propose().acknowledged, 0);
        member.install_snapshot(3);

        assert_eq!([member.apply(), member.apply()], [4, 2]);
        assert_eq!(member.propose().acknowledged, 0);
        assert_eq!(member.apply(), 1);
        assert_eq!(member.propose().acknowledged, 6);
    }

    #[test]
    fn only_an_awaited_command_in_a_shared_session_is_retried() {
        let mut member = Member::new(100);
        let shared = member.propose();
        let abandoned = member.propose();
        member.own.abandon(abandoned.sequence);

        member.send("plain".into());
        member.send(RequestHeader::of_key(shared.client).encode(b"keyed"));
        member.send(RequestHeader { client: ClientId::new(1), ..shared }.encode(b"borrowed"));
        member.install_snapshot(5);

        assert_eq!(member.own.count(), 1);
        assert_eq!(member.apply(), shared.sequence);
    }

    #[test]
    fn the_late_copy_of_a_dropped_retry_keeps_its_first_number_after_another_snapshot() {
        let mut member = Member::new(100);
        member.propose();
        member.propose();
        member.install_snapshot(1);

        // The retry of command 1 is sent as proposal 3, and then dropped.
        member.send("plain".into());
        member.own.abandon(3);
        member.own.rewind();
        member.own.drop_abandoned();
        member.install_snapshot(2);

        assert!(member.own.on_applied(INCARNATION, 3));
        assert_eq!(member.sessions.on_applied(3), 1);
    }

    #[test]
    fn a_caller_can_abandon_its_retry() {
        let mut member = Member::new(100);
        let first = member.propose().sequence;
        member.install_snapshot(first);

        member.own.abandon(member.sessions.current_proposal(first));
        member.own.drop_abandoned();

        assert_eq!(member.own.count(), 0);
        assert_eq!(member.propose().acknowledged, 2);
    }
}
