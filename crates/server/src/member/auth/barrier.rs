//! The read barriers of access checks, for a member that may be unable to catch up.
//!
//! A member is *stalled* if it is draining, has a full disk, or has had no leader for some time.
//! Operators then need its status and a backup, so it accepts logins against its local state. The
//! resulting identity has the local revision, so any newer state with another password rejects it.

use bytes::Bytes;
use quorate_node::internal::{Availability, Impairment};
use tokio::time::sleep;

use crate::common::Error;
use crate::member::timers::RETRY_PAUSE;
use crate::member::{Call, LocalMember};

/// The peer call that asks whether users are disabled. A member confirms it by an echo.
pub(crate) const NO_USERS_CALL: Bytes = Bytes::from_static(b"\0no users");

impl Call {
    /// Waits until the local permissions are current. Without users, the leader's confirmation is
    /// enough. The local state alone is not, because this member may have missed the enabling.
    pub(crate) async fn await_permissions(&self) -> Result<(), Error> {
        let member = &self.member;
        tokio::select! {
            result = self.linearize() => result,
            () = member.until_leader_has_no_users(), if !member.access.auth.is_enabled() => Ok(()),
        }
    }

    /// Answers [`NO_USERS_CALL`].
    pub(crate) async fn confirm_no_users(&self) -> Option<Bytes> {
        self.catch_up().await.ok()?;
        self.linearize().await.ok()?;
        if self.member.access.auth.is_enabled() { None } else { Some(NO_USERS_CALL) }
    }

    /// Passes the read barrier, unless this member has users and is stalled. Returns true if the
    /// local state is current.
    pub(super) async fn linearize_unless_stalled(&self) -> Result<bool, Error> {
        let member = &self.member;
        if member.access.auth.is_enabled() && member.is_stalled() {
            return Ok(false);
        }

        let stall = async {
            member.lifecycle.availability.subscribe().wait_for(is_stalled).await.ok();
        };
        tokio::select! {
            result = self.linearize() => result.map(|()| true),
            () = stall, if member.access.auth.is_enabled() => Ok(false),
        }
    }
}

impl LocalMember {
    /// Repeats [`NO_USERS_CALL`] until the leader confirms it.
    async fn until_leader_has_no_users(&self) {
        loop {
            // A healthy member passes the barrier during this pause.
            sleep(RETRY_PAUSE).await;
            let Some(leader) = self.node.leadership().borrow().leader else { continue };

            if let Ok(answer) = self.node.call(leader, NO_USERS_CALL).await
                && answer == NO_USERS_CALL
            {
                return;
            }
            sleep(self.settings.election_timeout).await;
        }
    }

    pub(super) fn is_stalled(&self) -> bool {
        is_stalled(&self.lifecycle.availability.borrow())
    }
}

fn is_stalled(availability: &Availability) -> bool {
    match *availability {
        // A short delay is no reason to use old passwords.
        Availability::Serving
        | Availability::Impaired(
            Impairment::CatchingUp
            | Impairment::LacksSpace
            | Impairment::DiskSlow
            | Impairment::CannotCommit
            | Impairment::Stalled
            | Impairment::AwaitingVote,
        )
        | Availability::Draining(Impairment::Stopping) => false,
        Availability::Impaired(_) | Availability::Draining(_) => true,
    }
}
