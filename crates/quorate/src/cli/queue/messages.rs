//! The output of messages.

use quorate_client::message::{DeadLetter, DeadLetterReason, Message, MessageState};
use serde::Serialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::cli::output::json::{Object, base64};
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
    /// The time of sending, and the origin of a dead letter.
    WithHistory,
    /// The state.
    WithState,
}

impl Messages {
    fn message_json(&self, message: &Message) -> Object {
        let mut object = Object::new()
            .field("id", message.id)
            .field("body", base64(&message.body))
            .optional("delivery", message.delivery)
            .optional("delivery_count", message.delivery_count);

        if self.detail != Detail::Basic {
            object = object
                .optional("sent_at", message.sent_at)
                .optional("dead_letter", message.dead_letter.as_ref().map(dead_letter_json));
        }
        if self.detail == Detail::WithState {
            object = object.field("state", state_name(message));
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
            [
                message.id.to_string(),
                value(message),
                or_dash(message.delivery_count.into()),
                format_time(message.sent_at).unwrap_or_else(dash),
                message.dead_letter.as_ref().map_or_else(dash, describe_dead_letter),
                cell(&message.body, style),
            ]
        });

        Table::new(["ID", heading, "DELIVERY COUNT", "SENT", "DEAD LETTER OF", "MESSAGE"], rows)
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
        Object::new().field("messages", messages.collect::<Vec<_>>())
    }

    fn table(&self, style: Style) -> Option<Table> {
        Some(match self.detail {
            Detail::Basic => self.basic_table(style),
            Detail::WithHistory => {
                self.detailed_table(style, "DELIVERY", |message| or_dash(message.delivery))
            }
            Detail::WithState => {
                self.detailed_table(style, "STATE", |message| state_name(message).to_owned())
            }
        })
    }
}

fn state_name(message: &Message) -> &'static str {
    match message.state() {
        MessageState::Waiting => "waiting",
        MessageState::Delayed => "delayed",
        MessageState::Running => "running",
    }
}

fn reason_name(dead_letter: &DeadLetter) -> &'static str {
    match dead_letter.reason() {
        DeadLetterReason::MaxDeliveries => "max_deliveries",
        DeadLetterReason::MaxAge => "max_age",
    }
}

fn dead_letter_json(dead_letter: &DeadLetter) -> Object {
    Object::new()
        .field("topic", &dead_letter.topic)
        .field("id", dead_letter.id)
        .field("delivery_count", dead_letter.delivery_count)
        .field("reason", reason_name(dead_letter))
}

fn describe_dead_letter(dead_letter: &DeadLetter) -> String {
    let DeadLetter { topic, id, delivery_count, .. } = dead_letter;
    format!("{topic} #{id} ({}; deliveries: {delivery_count})", reason_name(dead_letter))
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
