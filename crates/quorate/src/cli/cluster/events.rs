//! `events`: shows what has happened in a cluster.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use quorate_config::duration;
use quorate_server::report::{Event, Events};

use crate::cli::failure::Failure;
use crate::cli::output::Outcome;
use crate::cli::session::Session;
use crate::cli::survey;
use crate::output::note;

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
        let Some(Events { mut events, missing }) = best else { return Ok(()) };

        if let Some(since) = self.since.and_then(|since| SystemTime::now().checked_sub(since)) {
            events.retain(|event| time_of(event) >= since);
        }

        let lines: Vec<_> = events.iter().map(line).collect();
        session.print(
            &Outcome::new(None, lines).field("events", &events).field("missing", &missing),
        )?;

        if !missing.is_empty() {
            note(&format!(
                "Warning: the events that only {} recorded are missing",
                missing.join(", ")
            ));
        }
        Ok(())
    }
}

fn time_of(event: &Event) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(event.at_ms.min(TIME_MAX_MS))
}

fn line(event: &Event) -> String {
    let mark = if event.is_problem { '!' } else { ' ' };
    format!("{} {mark} {}", humantime::format_rfc3339_millis(time_of(event)), event.text)
}
