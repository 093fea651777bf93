//! The output of messages.

use std::collections::BTreeMap;

use clap::ValueEnum;
use quorate_client::message::{DeadReason, Message, MessageState};
use serde::Serialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::cli::output::json::{self, List, Object, base64};
use crate::cli::output::{Report, Style, Table, cell, line, text};

/// The result of `take` or `peek`.
pub(super) struct Messages {
    pub(super) messages: Vec<Message>,
    pub(super) detail: Detail,
}

/// The fields that JSON and tables show. Each variant adds to the previous one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Detail {
    /// The id, the body and the delivery. Scripts compare this JSON, so it gains no field.
    Basic,
    /// The time of sending, and the last error.
    WithHistory,
    /// The state, and the reason why a message is dead.
    WithState,
}

/// The value of `--state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum State {
    Waiting,
    Delayed,
    Running,
    Dead,
}

impl From<State> for MessageState {
    fn from(state: State) -> Self {
        match state {
            State::Waiting => Self::Waiting,
            State::Delayed => Self::Delayed,
            State::Running => Self::Running,
            State::Dead => Self::Dead,
        }
    }
}

impl Messages {
    /// Returns one line of JSON for each message. Unlike in `--json`, text is not in base64.
    pub(super) fn json_lines(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for message in &self.messages {
            let start = Object::new().field("id", message.id).bytes("message", &message.body);
            let object = self.with_details(start, message);

            json::write(&mut out, &object).expect("a vector accepts all bytes");
            out.push(b'\n');
        }

        out
    }

    fn message_json(&self, message: &Message) -> Object {
        let start = Object::new().field("id", message.id).field("body", base64(&message.body));
        self.with_details(start, message)
    }

    /// Adds the fields that follow the id and the body.
    fn with_details(&self, start: Object, message: &Message) -> Object {
        let mut object = start
            .optional("delivery", message.delivery)
            .optional("delivery_count", message.delivery_count);

        if self.detail != Detail::Basic {
            object = object
                .optional("sent_at", message.sent_at)
                .optional("last_error", &message.last_error);
        }
        if self.detail == Detail::WithState {
            object = object
                .field("state", state_name(message.state()))
                .optional("dead_reason", reason_name(message));
        }

        object
    }

    fn basic_table(&self, style: Style) -> Table {
        let messages = self.messages.iter();

        let has_deliveries = self.messages.iter().any(|message| message.delivery != 0);
        if !has_deliveries {
            let rows = messages.map(|message| [message.id.to_string(), cell(&message.body, style)]);
            return Table::new(["ID", "MESSAGE"], rows);
        }

        let rows = messages.map(|message| {
            [
                message.id.to_string(),
                message.delivery.to_string(),
                message.delivery_count.to_string(),
                cell(&message.body, style),
            ]
        });
        Table::new(["ID", "DELIVERY", "DELIVERY COUNT", "MESSAGE"], rows)
    }

    /// Returns the table with details. Its second column has this heading and these values.
    fn detailed_table(&self, style: Style, heading: &str, value: fn(&Message) -> String) -> Table {
        let rows = self.messages.iter().map(|message| {
            let error = message.last_error.as_bytes();
            [
                message.id.to_string(),
                value(message),
                or_dash(message.delivery_count.into()),
                format_time(message.sent_at).unwrap_or_else(dash),
                if error.is_empty() { dash() } else { cell(error, Style::Plain) },
                cell(&message.body, style),
            ]
        });

        Table::new(["ID", heading, "DELIVERY COUNT", "SENT", "LAST ERROR", "MESSAGE"], rows)
    }
}

impl Report for Messages {
    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        for message in &self.messages {
            // Only a message that awaits an acknowledgement has a delivery number.
            if message.delivery != 0 {
                text(out, message.delivery);
            }
            line(out, &message.body, style);
        }
    }

    fn json(&self, _: Style) -> impl Serialize {
        let messages = self.messages.iter().map(|message| self.message_json(message));
        BTreeMap::from([("messages", List(messages))])
    }

    fn table(&self, style: Style) -> Option<Table> {
        Some(match self.detail {
            Detail::Basic => self.basic_table(style),
            Detail::WithHistory => {
                self.detailed_table(style, "DELIVERY", |message| or_dash(message.delivery))
            }
            Detail::WithState => self.detailed_table(style, "STATE", describe_state),
        })
    }
}

pub(super) fn state_name(state: MessageState) -> &'static str {
    match state {
        MessageState::Waiting => "waiting",
        MessageState::Delayed => "delayed",
        MessageState::Running => "running",
        MessageState::Dead => "dead",
    }
}

fn reason_name(message: &Message) -> Option<&'static str> {
    match message.dead_reason() {
        DeadReason::NotDead => None,
        DeadReason::MaxDeliveries => Some("max_deliveries"),
        DeadReason::MaxAge => Some("max_age"),
        DeadReason::PermanentFailure => Some("permanent_failure"),
    }
}

fn describe_state(message: &Message) -> String {
    let state = state_name(message.state());
    reason_name(message).map_or_else(|| state.to_owned(), |reason| format!("{state} ({reason})"))
}

/// Formats seconds since 1970. The value 0 means that the time is unknown.
fn format_time(seconds: u64) -> Option<String> {
    let seconds = i64::try_from(seconds).ok().filter(|seconds| *seconds > 0)?;
    OffsetDateTime::from_unix_timestamp(seconds).ok()?.format(&Rfc3339).ok()
}

/// Formats a number that is 0 if it does not apply.
fn or_dash(number: u64) -> String {
    if number == 0 { dash() } else { number.to_string() }
}

fn dash() -> String {
    "-".to_owned()
}
