//! `topic list`: prints the topics with the numbers of their messages.

use std::time::Duration;

use clap::Args;
use humantime::format_duration;
use quorate_client::message::{ListTopicsResponse, Topic};
use serde::Serialize;

use super::settings;
use crate::cli::failure::Failure;
use crate::cli::output::json::Object;
use crate::cli::output::{Report, Style, Table, cell, line, text};
use crate::cli::session::Session;

const EXAMPLES: &str = "\
Examples:
  quorate topic list                       a table on a terminal, or the names in a pipe
  quorate topic list --details             also the settings
  quorate topic list --details --json      with the names of the REST API

A running message awaits its acknowledgement. A dead letter stays until a redrive or a purge.
BYTES covers the messages in all states, and OLDEST those that are not dead.";

/// List the topics in order of creation, and count their messages
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct List {
    /// Print all counts and settings, in any output format
    #[arg(long)]
    details: bool,
}

impl List {
    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        let listing = session.client.list_topics().await?;
        session.print(&Topics { listing, has_details: self.details })
    }
}

/// The result of `topic list`.
struct Topics {
    listing: ListTopicsResponse,
    has_details: bool,
}

impl Topics {
    /// Returns the age of the oldest message in seconds, if it is known.
    fn oldest_age(&self, topic: &Topic) -> Option<u64> {
        let now = self.listing.now;
        let is_known = now > 0 && topic.oldest_sent_at > 0;
        is_known.then(|| now.saturating_sub(topic.oldest_sent_at))
    }

    fn row(&self, topic: &Topic, style: Style) -> [String; 7] {
        let age = self.oldest_age(topic).map(Duration::from_secs);

        [
            cell(topic.name.as_bytes(), style),
            topic.length.to_string(),
            topic.delayed.to_string(),
            topic.in_flight.to_string(),
            topic.dead.to_string(),
            topic.total_bytes.to_string(),
            age.map_or_else(|| "-".to_owned(), |age| format_duration(age).to_string()),
        ]
    }

    fn detailed_row(&self, topic: &Topic, style: Style) -> [String; 8] {
        let [name, waiting, delayed, running, dead, bytes, oldest] = self.row(topic, style);
        let settings = topic.settings.as_ref().map(settings::describe).unwrap_or_default();
        [name, waiting, delayed, running, dead, bytes, oldest, settings.join(" ")]
    }

    /// Returns a topic with the names and the meanings of the REST API.
    fn topic_json(&self, topic: &Topic) -> Object {
        let object = Object::new()
            .field("topic", &topic.name)
            .field("waiting", topic.length)
            .field("delayed", topic.delayed)
            .field("running", topic.in_flight)
            .field("dead", topic.dead)
            .field("bytes", topic.total_bytes)
            .field("oldest_age", self.oldest_age(topic));
        if !self.has_details {
            return object;
        }

        object
            .field("usage", topic.usage)
            .field("settings", topic.settings.as_ref().map(settings::json).unwrap_or_default())
    }
}

impl Report for Topics {
    const IS_TABLE_ON_TERMINAL: bool = true;

    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        for topic in &self.listing.topics {
            if self.has_details {
                text(out, self.detailed_row(topic, style).join("\t"));
            } else {
                line(out, topic.name.as_bytes(), style);
            }
        }
    }

    fn json(&self, _: Style) -> impl Serialize {
        let topics = self.listing.topics.iter().map(|topic| self.topic_json(topic));
        let object = Object::new().field("topics", topics.collect::<Vec<_>>());

        if self.has_details { object.field("usage_max", self.listing.usage_max) } else { object }
    }

    fn table(&self, style: Style) -> Option<Table> {
        let topics = self.listing.topics.iter();

        if self.has_details {
            let heading =
                ["TOPIC", "WAITING", "DELAYED", "RUNNING", "DEAD", "BYTES", "OLDEST", "SETTINGS"];
            return Some(Table::new(heading, topics.map(|topic| self.detailed_row(topic, style))));
        }

        let heading = ["TOPIC", "WAITING", "DELAYED", "RUNNING", "DEAD", "BYTES", "OLDEST"];
        Some(Table::new(heading, topics.map(|topic| self.row(topic, style))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topics(has_details: bool) -> Topics {
        let topic = Topic {
            name: "t".to_owned(),
            created: 1,
            length: 2,
            bytes: 3,
            in_flight: 4,
            delayed: 5,
            dead: 6,
            total_bytes: 7,
            oldest_sent_at: 1000,
            ..Topic::default()
        };
        let listing = ListTopicsResponse { topics: vec![topic], now: 1090, usage_max: 8 };
        Topics { listing, has_details }
    }

    #[test]
    fn json_has_the_names_of_rest() {
        let json = |topics: Topics| serde_json::to_string(&topics.json(Style::Plain)).unwrap();

        let counts = r#""waiting":2,"delayed":5,"running":4,"dead":6,"bytes":7,"oldest_age":90"#;
        assert_eq!(json(topics(false)), format!(r#"{{"topics":[{{"topic":"t",{counts}}}]}}"#));
        assert!(json(topics(true)).ends_with(r#""usage":0,"settings":{}}],"usage_max":8}"#));
    }

    #[test]
    fn a_row_has_each_state_and_the_age() {
        let topics = topics(false);
        let row = topics.row(&topics.listing.topics[0], Style::Plain);
        assert_eq!(row, ["t", "2", "5", "4", "6", "7", "1m 30s"]);
    }
}
