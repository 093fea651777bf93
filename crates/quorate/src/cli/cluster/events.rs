//! `events`: shows what has happened in a cluster.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use quorate_config::duration;
use quorate_server::report::{Event, Events};

use crate::cli::failure::Failure;
use crate::cli::output::Outcome;
use crate::cli::session::Session;
use crate::cli::survey;
use crate::output::warn;

const EXAMPLES: &str = "\
Examples:
  quorate events
  quorate events --since 2h
  quorate events --limit 1000 -w json

Each member records elections, outages, restarts, alarms, and changes of members, versions and
users. It keeps its last 1,000 events, even across a restart. One reachable member is enough; it
merges the records of all. Only administrators see the changes of users.

Times are in UTC, by the cluster's clock. A '!' marks a fault.";

/// The time from which the format of a date fails, which is the year 10000.
const TIME_MAX_MS: u64 = 253_402_300_799_999;

/// Show the recent elections, outages, alarms and changes
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ShowEvents {
    /// Show only the events within this period before now, such as 30m
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    since: Option<Duration>,

    /// Maximum number of events; the newest are shown
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

impl ShowEvents {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let path = format!("/events?limit={}", self.limit);
        let views: Vec<Events> = survey::fetch_from_endpoints(&session.client, &path).await?;

        // During a partition, an endpoint knows only the records of its own side.
        let best = views.into_iter().min_by_key(|view| view.missing.len());
        let Some(mut view) = best else { return Ok(()) };

        let since = self.since.and_then(|since| SystemTime::now().checked_sub(since));
        if let Some(since) = since {
            keep_since(&mut view, since);
        }

        let lines: Vec<_> = view.events.iter().map(line).collect();
        let outcome = Outcome::new(None, lines)
            .field("events", &view.events)
            .field("missing", &view.missing)
            .field("omitted", view.omitted)
            .field("discarded_before_ms", view.discarded_before_ms);
        session.print(&outcome)?;

        for gap in gaps(&view) {
            warn(&gap);
        }
        Ok(())
    }
}

/// Removes the events before `since`, and the gaps that lie before it.
fn keep_since(view: &mut Events, since: SystemTime) {
    // The omitted events are older than all others.
    if view.events.first().is_some_and(|oldest| time_of(oldest.at_ms) < since) {
        view.omitted = 0;
    }

    view.events.retain(|event| time_of(event.at_ms) >= since);
    view.discarded_before_ms.take_if(|before_ms| time_of(*before_ms) < since);
}

/// Describes the events that a list lacks.
fn gaps(view: &Events) -> Vec<String> {
    let mut gaps = Vec::new();
    if !view.missing.is_empty() {
        let names = view.missing.join(", ");
        gaps.push(format!("the events that only {names} recorded are missing"));
    }

    if view.omitted > 0 {
        let all = view.events.len().saturating_add(view.omitted);
        gaps.push(format!("the list is cut; use --limit {all} to include the older events"));
    } else if let Some(before_ms) = view.discarded_before_ms {
        let time = humantime::format_rfc3339_millis(time_of(before_ms));
        gaps.push(format!(
            "events before {time} may be missing, because a member keeps only 1,000"
        ));
    }
    gaps
}

fn time_of(at_ms: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(at_ms.min(TIME_MAX_MS))
}

fn line(event: &Event) -> String {
    let mark = if event.is_problem { '!' } else { ' ' };
    format!("{} {mark} {}", humantime::format_rfc3339_millis(time_of(event.at_ms)), event.text)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the gaps since `since_ms` in a list whose only event is at 5,000 ms.
    fn gaps_since(since_ms: u64, omitted: usize, discarded_before_ms: Option<u64>) -> String {
        let event = json!({
            "at_ms": 5000, "kind": "leader", "is_problem": false, "text": "", "observers": [],
        });
        let events = vec![serde_json::from_value(event).unwrap()];

        let mut view = Events { events, missing: Vec::new(), omitted, discarded_before_ms };
        keep_since(&mut view, time_of(since_ms));
        gaps(&view).concat()
    }

    #[test]
    fn a_list_is_cut_only_if_its_period_may_have_more_events() {
        assert!(gaps_since(4000, 44, None).contains("the list is cut; use --limit 45"));
        assert!(gaps_since(2000, 0, Some(3000)).contains("before 1970-01-01T00:00:03.000Z"));

        assert_eq!(gaps_since(6000, 44, None), "");
        assert_eq!(gaps_since(4000, 0, Some(3000)), "");
    }
}
