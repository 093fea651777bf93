//! The path of a client request: sending, proposing or reading, answering, and retrying.

use bytes::Bytes;
use quorate_raft::ReadTicket;

use crate::checkers::ensure;
use crate::clients::Answer;
use crate::runner::marks::Mark;
use crate::workload::{Request, Response, Workload};
use crate::world::state_machine::encode_command;
use crate::world::{Event, World};

impl<W: Workload> World<W> {
    /// Starts a client's operation and schedules its next one.
    pub(crate) fn begin_operation(&mut self, client: usize) {
        if self.is_closing {
            return;
        }
        let begun = self.clients.begin(self.now, client, &self.schedule.settings);
        if let Some(operation) = begun {
            self.send_first(operation);
            let end = self.now + self.schedule.settings.request_timeout;
            self.queue.push(end, Event::GiveUp { operation });
        }
        let next = self.now + self.clients.pause(client);
        self.queue.push(next, Event::Begin { client });
    }

    /// Handles an attempt that reaches a member.
    pub(crate) fn on_request(&mut self, attempt: usize, member: usize) {
        let local = self.local(member);
        let here = &mut self.members[member];
        let Some(replica) = &mut here.replica else {
            return self.reject(attempt);
        };
        match self.clients.request_of(self.clients.operation_of(attempt)) {
            Request::Command(change) => {
                let body = change.clone().into();
                self.propose(attempt, member, &body);
                self.process_effects(member);
            }
            Request::LocalQuery(_) if here.catching_up.is_some() => {
                here.local_readers.push(attempt);
            }
            Request::LocalQuery(_) => self.read(member, attempt),
            Request::Query(_) => {
                let ticket = replica.read(local);
                here.readers.push((ticket, attempt));
                self.process_effects(member);
                self.mark_lease_read(member, ticket);
            }
        }
    }

    /// Proposes the command of an attempt at a member.
    fn propose(&mut self, attempt: usize, member: usize, body: &Bytes) {
        let local = self.local(member);
        let here = &mut self.members[member];
        let Some(replica) = &mut here.replica else { return };
        if replica.raft().transferring().is_some() {
            self.marks.hit(Mark::TransferHeld);
        }
        let operation = self.clients.operation_of(attempt);
        let number = u64::try_from(operation).expect("operations are few");
        let bytes = encode_command(self.clients.head_of(attempt), number, body);
        match replica.propose(local, [bytes]) {
            Ok(sequence) => {
                let before = here.proposed.insert(sequence, attempt);
                ensure!(
                    before.is_none(),
                    AtMostOnce,
                    "member {} assigned the sequence {sequence} to two proposals",
                    member + 1
                );
                let term = replica.raft().term();
                self.clients.open[operation].first_term.get_or_insert(term);
            }
            Err(rejected) => {
                self.marks.hit(match rejected {
                    quorate_replica::Refused::Overloaded => Mark::Overloaded,
                    quorate_replica::Refused::DiskFull => Mark::RejectedFull,
                });
                self.reject(attempt);
            }
        }
    }

    fn reject(&mut self, attempt: usize) {
        let at = self.now + self.network.latency();
        self.queue.push(at, Event::Reject { attempt });
    }

    /// Handles a member's rejection when it reaches the client.
    pub(crate) fn on_rejected(&mut self, attempt: usize) {
        let operation = self.clients.operation_of(attempt);
        if self.clients.may_retry(operation) {
            self.clients.open[operation].sent -= 1;
            let wait = self.schedule.settings.retry / 2;
            let at = self.now + self.clients.random_of(operation).exponential(wait).max(1);
            self.maybe_schedule_retry(operation, at);
        } else {
            self.clients.reject(operation);
        }
    }

    /// Records the marks for leases. If a leader with peers serves a read immediately, it has used
    /// its lease.
    fn mark_lease_read(&mut self, member: usize, ticket: ReadTicket) {
        let has_others = self.members.len() > 1;
        let here = &mut self.members[member];
        if self.schedule.settings.lease == 0 || !has_others || !here.is_leader() {
            return;
        }
        let term = self.safety.seen[member].term;
        let waits = here.readers.iter().any(|(waiting, _)| *waiting == ticket);
        if !waits {
            here.leased = Some(term);
            self.marks.hit(Mark::ReadByLease);
        } else if here.leased.take_if(|leased| *leased == term).is_some() {
            self.marks.hit(Mark::LeaseRanOut);
        }
    }

    /// Serves all reads up to `ticket`.
    pub(crate) fn serve_reads(&mut self, member: usize, ticket: ReadTicket) {
        let here = &mut self.members[member];
        let mut attempts: Vec<usize> = Vec::new();
        if here.catching_up.is_some_and(|waits| waits <= ticket) {
            here.catching_up = None;
            attempts.append(&mut here.local_readers);
        }
        let is_leader = here.is_leader();
        let served = here.readers.extract_if(.., |(waits, _)| *waits <= ticket);
        let before = attempts.len();
        attempts.extend(served.map(|(_, attempt)| attempt));
        if before < attempts.len() {
            let mark = if is_leader { Mark::ReadAtLeader } else { Mark::ReadAtFollower };
            self.marks.hit(mark);
        }
        for attempt in attempts {
            self.read(member, attempt);
        }
    }

    /// Answers a query from a member's current state.
    fn read(&mut self, member: usize, attempt: usize) {
        let Some(replica) = &self.members[member].replica else { return };
        let (Request::Query(query) | Request::LocalQuery(query)) =
            self.clients.request_of(self.clients.operation_of(attempt))
        else {
            return;
        };
        let answer = self.clients.workload().query(replica.machine().inner(), query);
        self.answer(member, attempt, Answer::Response(Response::Answer(answer)));
    }
}
