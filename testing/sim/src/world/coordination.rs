//! Connects the tasks of [`Coordination`](crate::coordination::Coordination) to the members.

use crate::coordination::{Process, Requests};
use crate::workload::{Outcome, Request, Response, Workload};
use crate::world::{Event, World};

impl<W: Workload> World<W> {
    /// Runs the tasks, and then starts their commands and reads.
    pub(crate) fn on_tick(&mut self) {
        self.update_coordination();
        let Some(coordination) = &mut self.coordination else { return };
        self.queue.push(coordination.tick(&mut self.trace), Event::Tick);

        while self.send_call().is_some() {}
        for member in 0..self.members.len() {
            if self.serve_tasks(member) == Some(true) {
                self.process_effects(member);
            }
        }
    }

    /// Reports the state of the members, the applied commands and the replies.
    pub(crate) fn update_coordination(&mut self) {
        let (Some(coordination), Some(access)) = (&mut self.coordination, W::SERVER) else {
            return;
        };

        let cluster = &mut coordination.cluster;
        let clocks = self.members.iter().map(|here| here.clock.monotonic(self.now));
        cluster.now.advance(self.now, clocks);
        cluster.is_closing = self.is_closing;
        for (member, here) in self.members.iter().enumerate() {
            // An isolated leader with a stopped clock would retry its expiry forever.
            let is_ignored = self.is_closing
                && self.healing.as_ref().is_some_and(|healing| !healing.members.contains(&member));
            let replica = here.replica.as_ref().filter(|_| !is_ignored);
            cluster.servers[member].process = replica.map(|replica| Process {
                incarnation: here.incarnation,
                is_paused: self.now < here.paused_until,
                leader_term: here.is_leader().then(|| replica.raft().term().value()),
                applied: replica.applied().index.value(),
                release: replica.cluster_version().release,
                has_replaced_files: replica.has_replaced_files(here.clock.now(self.now)),
            });
            if let Some(machine) = here.machine() {
                cluster.servers[member].measure((access.state)(machine.inner()));
            }
        }

        for call in cluster.open.extract_if(.., |call| !self.clients.is_open(*call)) {
            let outcome = &self.clients.history[call].outcome;
            if let Outcome::Returned { response: Response::Reply(reply), .. } = outcome {
                cluster.calls[call].reply = Some((access.reply)(reply).clone());
            }
        }

        let log = self.applied_log.borrow();
        for (index, applied) in log.effects_after(coordination.applied()) {
            let call = usize::try_from(applied.operation).expect("operations are few");
            let reply = log.reply_to(call).map(access.reply);
            coordination.on_applied(index, applied, call, reply);
        }
    }

    /// Starts the operation for the next unsent command, if there is one.
    fn send_call(&mut self) -> Option<()> {
        let operation = self.clients.operations();
        let settings = &self.schedule.settings;
        let call = self.coordination.as_ref()?.cluster.calls.get(operation)?;
        let request = Request::Command((W::SERVER?.command)(call.entry()));
        let client = operation % self.clients.count();

        self.queue.push(self.now + settings.request_timeout, Event::GiveUp { operation });
        if let Some(proposal) = call.proposal {
            self.clients.record(self.now, client, request, None);
            let (attempt, _) = self.clients.send(operation);
            let member = proposal.member;
            self.queue.push(self.now + proposal.delay, Event::Request { attempt, member });
        } else {
            let here = &mut self.clients.clients[client];
            let ticket = here.sessions.begin(&mut here.random, settings);
            self.clients.record(self.now, client, request, ticket);
            self.send_first(operation);
        }

        Some(())
    }

    /// Starts the work that a member's tasks have requested. Returns whether its replica has work.
    fn serve_tasks(&mut self, member: usize) -> Option<bool> {
        let local = self.local(member);
        let server = &mut self.coordination.as_mut()?.cluster.servers[member];
        let replica = self.members[member].replica.as_mut()?;
        let Requests { read, snapshot } = std::mem::take(&mut server.requests);

        if read {
            server.reads.tickets.push(replica.read(local));
        }
        if snapshot {
            self.request_snapshot(member);
        }

        Some(read || snapshot)
    }
}
