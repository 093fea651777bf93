//! The member's [`Availability`], and its effects on calls
//! (`docs/recovering/troubleshooting.md#impaired-member`).
//!
//! The replica decides whether the member can serve. This module adds the two cases that must not
//! depend on the driver thread: a shutdown, and that thread being stuck.
//!
//! A draining member rejects new calls and ends active ones, except those that diagnose or back it
//! up. During a shutdown it can still serve, so it ends only streams and waiting calls.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::HeaderMap;
use quorate_node::internal::{Availability, Impairment, RawNode, RawStateMachine};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::common::Error;
use crate::common::endpoints::Method;
use crate::member::LocalMember;

/// The number of election timeouts without a response after which the driver thread is stuck.
const UNRESPONSIVE_TIMEOUTS: u32 = 3;

/// The smallest number of voters that can elect a new leader without one of them.
const FAILOVER_VOTERS_MIN: usize = 3;

pub(crate) const STOPPING: Availability = Availability::Draining(Impairment::Stopping);
pub(crate) const LEADERLESS: Availability = Availability::Impaired(Impairment::NoLeader);

/// The conditions under which a member serves a gRPC call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Needs {
    requires_leader: bool,
    /// True if an operator needs the call to inspect or back up a draining member.
    is_diagnostic: bool,
}

impl Needs {
    pub(crate) fn of(method: &Method, headers: &HeaderMap) -> Self {
        let is_diagnostic = method.class.is_diagnostic();
        Self { requires_leader: requires_leader(headers), is_diagnostic }
    }
}

impl LocalMember {
    pub(crate) fn availability(&self) -> Availability {
        *self.lifecycle.availability.borrow()
    }

    /// Returns the reason why this member cannot serve, as a sentence for operators.
    pub(crate) fn problem(&self) -> Option<String> {
        // The replica does not know that a learner awaits its promotion, and the copy of its
        // availability may be late.
        let awaits_vote = self.node.status().awaits_vote;
        let impairment = match self.availability().impairment() {
            Some(impairment) => impairment,
            None if awaits_vote => Impairment::AwaitingVote,
            None => return None,
        };

        let problem = format!("the member cannot serve, because {impairment}");
        match self.describe_need() {
            Some(need) if impairment == Impairment::LacksSpace => {
                Some(format!("{problem}: {need}"))
            }
            Some(_) | None => Some(problem),
        }
    }

    /// Returns the reason why a probe fails without trying a read.
    ///
    /// If no other member is faster, lag alone is no such reason. An overloaded cluster would
    /// otherwise have no ready member.
    pub(crate) fn certain_problem(&self) -> Option<String> {
        let is_only_late = self.availability() == Availability::Impaired(Impairment::CatchingUp)
            && self.lifecycle.has_caught_up()
            && !self.node.status().awaits_vote;
        if is_only_late { None } else { self.problem() }
    }

    /// Waits until the availability satisfies `holds`.
    pub(crate) async fn until(&self, holds: impl Fn(Availability) -> bool) {
        wait_for(self.lifecycle.availability.subscribe(), |current| holds(current).then_some(()))
            .await;
    }

    /// Sends all clients away, because the member is about to stop.
    pub(crate) fn begin_stop(&self) {
        self.node.impair(Impairment::Stopping);
        self.lifecycle.availability.send_replace(STOPPING);
        self.lifecycle.is_stopping.send_replace(true);
    }

    /// Runs a gRPC call, unless its needs are not met.
    pub(crate) async fn serve<F: Future>(&self, needs: Needs, call: F) -> Result<F::Output, Error> {
        if needs.requires_leader && self.node.status().leader.is_none() {
            // The box keeps the future of every other call small.
            Box::pin(self.await_leader()).await?;
        }

        if needs.is_diagnostic {
            return Ok(call.await);
        }

        self.check_draining()?;
        self.unless_draining(call).await
    }

    /// Waits for the result of an election. Fails once there has been no leader for too long.
    async fn await_leader(&self) -> Result<(), Error> {
        let mut leadership = self.node.leadership();
        let is_hopeless = |current: Availability| current == LEADERLESS || current.is_draining();

        tokio::select! {
            biased;
            Ok(_) = leadership.wait_for(|current| current.leader.is_some()) => Ok(()),
            () = self.until(is_hopeless) => {
                self.check_draining()?;
                Err(Error::NoLeader)
            }
        }
    }

    /// Fails if the member rejects new calls.
    pub(crate) fn check_draining(&self) -> Result<(), Error> {
        match fault(self.availability()) {
            Some(impairment) => Err(Error::Draining(impairment)),
            None => Ok(()),
        }
    }

    /// Runs a call, and cancels it if the member drains because of a fault.
    pub(crate) async fn unless_draining<F: Future>(&self, call: F) -> Result<F::Output, Error> {
        let availability = &self.lifecycle.availability;

        // The async block delays the subscription, which a call that is ready at once never needs.
        tokio::select! {
            biased;
            output = call => Ok(output),
            impairment = async { wait_for(availability.subscribe(), fault).await } => {
                Err(Error::CannotServe(impairment))
            }
        }
    }

    /// Waits until the member drains, and returns the error for a stream or a waiting call.
    pub(crate) async fn drained(&self) -> Error {
        self.interruption(&HeaderMap::new()).await
    }

    /// Returns a future like [`Self::drained`]. With etcd's `hasleader` metadata, it also completes
    /// once there has been no leader for longer than an ordinary election.
    pub(crate) fn interruption(&self, headers: &HeaderMap) -> BoxFuture<'static, Error> {
        self.interruption_unless(headers, |_| false)
    }

    /// Like [`Self::interruption`], for a stream of keep-alives.
    ///
    /// A renewal only passes through this member, and needs no disk. The stream therefore outlasts
    /// a fault of the disk, so that a client without another endpoint keeps its leases. With users,
    /// each renewal needs current permissions, which this member may lack.
    pub(crate) fn renewal_interruption(&self, headers: &HeaderMap) -> BoxFuture<'static, Error> {
        let auth = self.access.auth.clone();
        let has_caught_up = self.lifecycle.has_caught_up();

        self.interruption_unless(headers, move |impairment| {
            let is_disk = matches!(
                impairment,
                Impairment::DiskFull
                    | Impairment::LacksSpace
                    | Impairment::DiskSlow
                    | Impairment::CatchingUp
            );
            is_disk && has_caught_up && !auth.is_enabled()
        })
    }

    /// Like [`Self::interruption`], but ignores a draining whose reason `is_harmless`.
    fn interruption_unless(
        &self,
        headers: &HeaderMap,
        is_harmless: impl Fn(Impairment) -> bool + Send + 'static,
    ) -> BoxFuture<'static, Error> {
        let requires_leader = requires_leader(headers);
        let leadership = self.node.leadership();

        let error_of = move |availability: Availability| match availability {
            Availability::Draining(impairment) if is_harmless(impairment) => None,
            Availability::Draining(impairment) => Some(Error::CannotServe(impairment)),
            // The news of a leader may arrive before the availability changes.
            LEADERLESS if requires_leader && leadership.borrow().leader.is_none() => {
                Some(Error::NoLeader)
            }
            Availability::Serving | Availability::Impaired(_) => None,
        };
        Box::pin(wait_for(self.lifecycle.availability.subscribe(), error_of))
    }
}

/// Returns whether a call has etcd's `hasleader` metadata.
fn requires_leader(headers: &HeaderMap) -> bool {
    headers.get("hasleader").is_some_and(|value| value == "true")
}

/// Returns the reason why a member drains, unless it is a shutdown.
fn fault(availability: Availability) -> Option<Impairment> {
    match availability {
        STOPPING | Availability::Serving | Availability::Impaired(_) => None,
        Availability::Draining(impairment) => Some(impairment),
    }
}

/// Waits until `select` returns a value. If the member is dropped, the last state is a shutdown.
async fn wait_for<T>(
    mut availability: watch::Receiver<Availability>,
    select: impl Fn(Availability) -> Option<T>,
) -> T {
    let mut current = *availability.borrow_and_update();
    loop {
        if let Some(selected) = select(current) {
            return selected;
        }

        current = match availability.changed().await {
            Ok(()) => *availability.borrow_and_update(),
            Err(_) if current == STOPPING => std::future::pending().await,
            Err(_) => STOPPING,
        };
    }
}

/// Maintains [`super::parts::Lifecycle::availability`] until the node stops.
pub(crate) async fn track<M: RawStateMachine<Reply: Send + 'static> + Send + 'static>(
    node: RawNode<M>,
    availability: watch::Sender<Availability>,
    election_timeout: Duration,
) {
    tokio::select! {
        () = forward_reports(node.availability(), &availability) => {}
        () = watch_driver(&node, &availability, election_timeout) => {}
    }
    publish(&availability, STOPPING);
}

/// Publishes each availability that the replica reports, until the node stops.
async fn forward_reports(
    mut reported: watch::Receiver<Availability>,
    availability: &watch::Sender<Availability>,
) {
    while reported.changed().await.is_ok() {
        publish(availability, *reported.borrow_and_update());
    }
}

/// Queries the driver thread until the node stops, and publishes whether that thread is stuck.
async fn watch_driver<M: RawStateMachine<Reply: Send + 'static> + Send + 'static>(
    node: &RawNode<M>,
    availability: &watch::Sender<Availability>,
    election_timeout: Duration,
) {
    // A stuck driver cannot report the number of voters, so the last known number is kept.
    let mut voters = 0;
    loop {
        // The timeouts are counted, so that a pause of the whole process is only one of them.
        let mut response = pin!(node.membership());
        let mut timeouts = 0_u32;
        let membership = loop {
            match timeout(election_timeout, &mut response).await {
                Ok(membership) => break membership,
                Err(_) => timeouts = timeouts.saturating_add(1),
            }
            if timeouts >= UNRESPONSIVE_TIMEOUTS {
                publish(availability, unresponsive(voters));
            }
        };

        // The query fails only if the node has stopped.
        let Ok(membership) = membership else { return };
        voters = membership.incoming.len();

        // The driver responds, so the replica's own report is valid again.
        let reported = *node.availability().borrow();
        publish(availability, reported);
        sleep(election_timeout).await;
    }
}

/// Returns the availability of a member whose driver thread is stuck.
///
/// The peers receive nothing from this member. It drains only if they can elect a new leader.
fn unresponsive(voters: usize) -> Availability {
    if voters >= FAILOVER_VOTERS_MIN {
        Availability::Draining(Impairment::Unresponsive)
    } else {
        Availability::Impaired(Impairment::Unresponsive)
    }
}

/// Changes the availability to `next`, unless a shutdown has begun.
fn publish(availability: &watch::Sender<Availability>, next: Availability) {
    availability.send_if_modified(|current| {
        if *current == STOPPING || *current == next {
            return false;
        }
        *current = next;
        true
    });
}

#[cfg(test)]
mod tests {
    use quorate_node::internal::StartRaw;
    use std::io::{self, Read};
    use std::net::TcpListener;
    use std::sync::mpsc;

    use quorate_node::WriteSnapshot;
    use quorate_node::internal::Command;

    use super::*;

    struct Empty;

    impl RawStateMachine for Empty {
        type Reply = ();

        fn apply(&mut self, _: &[Command], _: &mut Vec<()>) {}

        fn snapshot(&self) -> WriteSnapshot {
            Box::new(|_| Ok(()))
        }

        fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn a_stuck_driver_is_detected_until_it_resumes() {
        let directory = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let members = [(1, listener.local_addr().unwrap().to_string())];
        let builder = quorate_node::NodeBuilder::new(1, directory.path()).members(members);
        let node = builder.listener(listener).start_raw(Empty).await.unwrap();

        let (sender, changes) = watch::channel(Availability::default());
        tokio::spawn(track(node.clone(), sender, Duration::from_millis(10)));
        let reaches = async |wanted| {
            let reached = wait_for(changes.clone(), |current| (current == wanted).then_some(()));
            timeout(Duration::from_mins(1), reached).await.unwrap();
        };
        reaches(Availability::Serving).await;

        // A query runs on the driver thread.
        let (resume, resumed) = mpsc::channel::<()>();
        let (_, ()) = tokio::join!(node.stale_read(move |_| resumed.recv()), async {
            reaches(Availability::Impaired(Impairment::Unresponsive)).await;
            drop(resume);
        });
        reaches(Availability::Serving).await;

        node.stop().await;
        reaches(STOPPING).await;
    }
}
