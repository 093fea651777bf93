//! The caller's side of a pending proposal.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::driver::inbox::{Event, Inbox, ProposalTicket};
use crate::driver::replies::Replied;
use crate::error::Error;

/// The future of a proposal's reply. Dropping it before the reply abandons the proposal.
pub(super) struct Proposal<'a> {
    inbox: &'a Inbox,
    /// The ticket, or `None` once the driver no longer holds the proposal.
    ticket: Option<ProposalTicket>,
    reply: oneshot::Receiver<Result<Replied, Error>>,
}

impl<'a> Proposal<'a> {
    pub(super) const fn new(
        inbox: &'a Inbox,
        ticket: Option<ProposalTicket>,
        reply: oneshot::Receiver<Result<Replied, Error>>,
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

impl Future for Proposal<'_> {
    type Output = Result<Replied, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let reply = ready!(Pin::new(&mut self.reply).poll(context));

        self.ticket = None;
        Poll::Ready(reply.unwrap_or(Err(Error::Stopped)))
    }
}

impl Drop for Proposal<'_> {
    fn drop(&mut self) {
        if self.ticket.is_some() {
            // Close the channel before abandoning. If the driver found it open, it would keep the
            // proposal for a later reply.
            self.reply.close();
            self.abandon();
        }
    }
}

/// Proposals that are applied in order, and without a hole.
pub(super) struct Proposals<'a>(Vec<Proposal<'a>>);

impl<'a> Proposals<'a> {
    /// Passes the commands to the driver, which accepts all or none of them.
    pub(super) fn send(inbox: &'a Inbox, commands: Vec<Bytes>) -> Result<Self, Error> {
        let (waiters, replies): (Vec<_>, Vec<_>) =
            commands.iter().map(|_| oneshot::channel()).unzip();
        let tickets =
            inbox.propose_all(commands.into_iter().map(Into::into).zip(waiters).collect());

        let sent = tickets.ok_or(Error::Stopped)?.into_iter().zip(replies);
        Ok(Self(sent.map(|(ticket, reply)| Proposal::new(inbox, Some(ticket), reply)).collect()))
    }

    /// Returns all replies, or the first error.
    pub(super) async fn replies(mut self) -> Result<Vec<Replied>, Error> {
        let mut replies = Vec::with_capacity(self.0.len());
        for proposal in &mut self.0 {
            replies.push(proposal.await?);
        }
        Ok(replies)
    }
}

impl Drop for Proposals<'_> {
    /// Abandons the last command first. Otherwise the driver could drop one, and send the next.
    fn drop(&mut self) {
        while self.0.pop().is_some() {}
    }
}
