//! The reports of the member's availability.

use std::sync::Arc;

use quorate_node::internal::{Availability, Impairment};
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use crate::member::LocalMember;
use crate::member::availability::{LEADERLESS, STOPPING};

/// The service name by which gRPC's health protocol refers to the whole server.
const WHOLE_SERVER: &str = "";

/// Reports each change of the availability to the log and to the gRPC health service.
///
/// Clients choose their member by that service, so it fails only while the member drains.
pub(super) async fn report(member: Arc<LocalMember>, health: HealthReporter) {
    let mut changes = member.lifecycle.availability.subscribe();
    let mut before = Availability::default();
    let mut log = AvailabilityLog::default();

    loop {
        let now = *changes.borrow_and_update();

        if now.is_draining() != before.is_draining() {
            let status =
                if now.is_draining() { ServingStatus::NotServing } else { ServingStatus::Serving };
            health.set_service_status(WHOLE_SERVER, status).await;
        }

        if now != before && is_worth_logging(&member, now) {
            log.on_change(now);
        }

        before = now;
        let Ok(()) = changes.changed().await else { return };
    }
}

fn is_worth_logging(member: &LocalMember, availability: Availability) -> bool {
    // The node and the command log these states in more detail.
    if matches!(availability, STOPPING | LEADERLESS) {
        return false;
    }

    // Every member catches up when it starts.
    let is_catching_up = availability == Availability::Impaired(Impairment::CatchingUp);
    let is_starting = is_catching_up && !member.lifecycle.has_caught_up();
    !is_starting
}

/// The log of the availability. It reports a recovery only if it has warned of the problem.
#[derive(Default)]
struct AvailabilityLog {
    has_warned: bool,
}

impl AvailabilityLog {
    fn on_change(&mut self, availability: Availability) {
        match availability {
            Availability::Serving => {
                if self.has_warned {
                    tracing::info!("this member can serve again");
                }
                self.has_warned = false;
            }
            Availability::Impaired(reason) => {
                tracing::warn!(
                    "this member cannot serve, because {reason}; it keeps the connections of its \
                     clients open"
                );
                self.has_warned = true;
            }
            Availability::Draining(reason) => {
                tracing::warn!(
                    "this member cannot serve, because {reason}; it sends its clients to the \
                     other members"
                );
                self.has_warned = true;
            }
        }
    }
}
