//! The reports of the member's availability.

use std::sync::Arc;

use quorate_node::{Availability, Impairment};
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use crate::member::LocalMember;
use crate::member::availability::{LEADERLESS, STOPPING};

/// Reports each change of the availability to the log and to the gRPC health service.
///
/// Clients choose their member by that service, so it fails only while the member drains.
pub(super) async fn report(member: Arc<LocalMember>, health: HealthReporter) {
    let mut changes = member.availability.subscribe();
    let (mut before, mut has_warned) = (Availability::default(), false);
    loop {
        let now = *changes.borrow_and_update();
        if now.is_draining() != before.is_draining() {
            let status =
                if now.is_draining() { ServingStatus::NotServing } else { ServingStatus::Serving };
            health.set_service_status("", status).await;
        }
        match now {
            // The node and the command log these states in more detail.
            STOPPING | LEADERLESS => {}
            _ if now == before => {}
            Availability::Impaired(Impairment::CatchingUp) if !member.caught_up.initialized() => {}
            Availability::Serving if !std::mem::take(&mut has_warned) => {}
            Availability::Serving => tracing::info!("this member can serve again"),
            Availability::Impaired(reason) => {
                has_warned = true;
                tracing::warn!("this member cannot serve, because {reason}; its clients stay");
            }
            Availability::Draining(reason) => {
                has_warned = true;
                tracing::warn!("this member cannot serve, because {reason}; its clients must move");
            }
        }
        before = now;
        if changes.changed().await.is_err() {
            return;
        }
    }
}
