//! The steps between the start of a member and its first client.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use quorate_node::Error as NodeError;
use quorate_proto::entry::Publish;
use quorate_state::Entry;
use tokio::time::sleep;

use super::first_start::{self, AfterRestore};
use crate::Password;
use crate::common::Error;
use crate::member::auth::root;
use crate::member::{Call, LocalMember};

/// The pause before retrying to publish this member's attributes.
const PUBLISH_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Opens the member to clients, and then publishes its attributes whenever they change. The task
/// ends if the member stops.
pub(super) async fn run(
    member: Arc<LocalMember>,
    root_password: Option<Password>,
    first_start: Option<AfterRestore>,
) {
    let Ok(()) = open_to_clients(&member, root_password, first_start).await else { return };

    let mut changes = member.data.own_attributes.subscribe();
    let Ok(()) = publish(&member).await else { return };
    tracing::info!("{}", quorate_node::internal::log_texts::PUBLISHED);

    while changes.changed().await.is_ok() && publish(&member).await.is_ok() {}
}

/// Catches up with the cluster, and completes a restore and the creation of root. Signals first
/// that the member has its time and its revision, and then that it serves clients.
async fn open_to_clients(
    member: &Arc<LocalMember>,
    root_password: Option<Password>,
    first_start: Option<AfterRestore>,
) -> Result<(), Error> {
    // The following steps read the local state, which must therefore be current. Clients that are
    // already waiting may fill the queue of reads, which must not end the start.
    LocalMember::until_accepted(|| member.node.linearize()).await?;

    // A write needs the cluster's time. After a restore, a read too needs a revision that no client
    // has seen.
    member.compare_clocks().await;

    // If this member leads, its timers have waited for the cluster's time.
    member.lease_timers.changed.notify_one();

    let revision_max = first_start.as_ref().and_then(AfterRestore::revision_max);
    first_start::bump_revision(member, revision_max).await?;
    member.lifecycle.has_time_and_revision.set(()).ok();

    // Scripts rely on the vote of a member that answers, and may then stop another one.
    if member.node.status().awaits_vote {
        tracing::info!("waiting to become a voter before serving clients");
        member.until_vote_counts().await;
    }

    if let Some(first_start) = first_start {
        first_start.finish(member).await;
    }

    // Clients wait for `caught_up`, so none is served before users are enabled.
    if let Some(password) = root_password {
        root::bootstrap(&Call::of_member(member), password).await?;
    }

    // Figures from the replay of the log are old, and could shorten the history or change an alarm.
    let members = LocalMember::until_accepted(|| member.node.members()).await?;
    member.update_voters(&members);
    member.lifecycle.caught_up.set(()).ok();

    Ok(())
}

/// Returns true if the cluster already knows exactly these attributes of the member.
fn is_published(member: &LocalMember, attributes: &Publish) -> bool {
    let known = member.data.attributes.read().unwrap_or_else(PoisonError::into_inner);
    known.get(&attributes.id) == Some(attributes)
}

/// Proposes the member's attributes until they are applied. Fails only if the member stops first.
async fn publish(member: &LocalMember) -> Result<(), Error> {
    let mut has_warned = false;

    loop {
        let attributes = member.data.own_attributes.borrow().clone();
        if is_published(member, &attributes) {
            return Ok(());
        }

        let time = member.clock.now().map(|time| time.as_secs());
        let entry = Entry { time, ..Entry::new(attributes) }.encode();

        match member.node.propose(entry).await {
            Ok(_) => return Ok(()),
            Err(NodeError::Stopped) => return Err(Error::Stopped),
            Err(error) if !has_warned => {
                tracing::warn!(%error, "cannot publish this member's URLs and quotas; will retry");
                has_warned = true;
            }
            // A full disk may reject each attempt for hours.
            Err(_) => {}
        }

        sleep(PUBLISH_RETRY_INTERVAL).await;
    }
}
