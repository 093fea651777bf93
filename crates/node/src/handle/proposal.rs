//! The caller's side of a pending proposal.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use quorate_replica::RawStateMachine;
use tokio::sync::oneshot;

use crate::driver::inbox::{Event, Inbox, ProposalTicket};
use crate::error::Error;

/// The future of a proposal's reply. Dropping it before the reply abandons the proposal.
pub(super) struct Proposal<'a, M: RawStateMachine> {
    inbox: &'a Inbox<M>,
    /// The ticket, or `None` once the driver no longer holds the proposal.
    ticket: Option<ProposalTicket>,
    reply: oneshot::Receiver<Result<M::Reply, Error>>,
}

impl<'a, M: RawStateMachine> Proposal<'a, M> {
    pub(super) const fn new(
        inbox: &'a Inbox<M>,
        ticket: Option<ProposalTicket>,
        reply: oneshot::Receiver<Result<M::Reply, Error>>,
    ) -> Self {
        Self { inbox, ticket, reply }
    }

    /// Tells the driver not to send the proposal again. A reply may still arrive.
    pub(super) fn abandon(&self) {
        if let Some(ticket) = self.ticket {
            self.inbox.push(Event::Abandon(ticket));
        }
    }
}

impl<M: RawStateMachine> Future for Proposal<'_, M> {
    type Output = Result<M::Reply, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let reply = ready!(Pin::new(&mut self.reply).poll(context));

        self.ticket = None;
        Poll::Ready(reply.unwrap_or(Err(Error::Stopped)))
    }
}

impl<M: RawStateMachine> Drop for Proposal<'_, M> {
    fn drop(&mut self) {
        if self.ticket.is_some() {
            // Close the channel before abandoning. If the driver found it open, it would keep the
            // proposal for a later reply.
            self.reply.close();
            self.abandon();
        }
    }
}
