//! `/topic`: topics and their settings.

use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode, Uri};
use quorate_proto::ErrorKind;
use quorate_proto::v1::{
    CreateTopicRequest, DeleteTopicRequest, ListTopicsRequest, ListTopicsResponse, Topic,
    TopicSettings, UpdateTopicRequest,
};
use quorate_queue::Error::NotFound;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::Style;
use crate::api::queue::{self, ShownTopic};
use crate::common::Error;
use crate::member::Call;
use crate::rest::error::ApiError;
use crate::rest::json::Json;
use crate::rest::request::{self, idempotency};
use crate::rest::{Parsed, PathTail, Reply, parse, response};

const TOPIC_EXAMPLE: &str = r#"{"topic":"jobs"}"#;
const SETTINGS_EXAMPLE: &str = r#"settings such as {"max_deliveries":5,"max_bytes":1000000}"#;

/// The body of `PUT /topic`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewTopic<'a> {
    topic: String,
    #[serde(borrow)]
    settings: Option<&'a RawValue>,
}

/// The JSON form of [`TopicSettings`].
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    #[serde(skip_serializing_if = "Option::is_none")]
    max_deliveries: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_age_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    discard_dead: Option<bool>,
}

impl Settings {
    fn of(settings: Option<TopicSettings>) -> Self {
        let TopicSettings { max_deliveries, max_bytes, max_age_ms, discard_dead } =
            settings.unwrap_or_default();
        Self { max_deliveries, max_bytes, max_age_ms, discard_dead }
    }
}

impl From<Settings> for TopicSettings {
    fn from(settings: Settings) -> Self {
        let Settings { max_deliveries, max_bytes, max_age_ms, discard_dead } = settings;
        Self { max_deliveries, max_bytes, max_age_ms, discard_dead }
    }
}

/// Handles `PUT /topic`.
pub(crate) async fn create(call: Call, request: Request) -> Reply {
    let style = Style::of(request.uri())?;
    let Parsed { session, body, .. } = Parsed::of(&call, request).await?;
    let request = parse(&call, body, parse_topic).await?;

    queue::create_topic(&call, session, request).await.map_err(|error| style.error(error))?;
    Ok(style.response(&call, response::fields(StatusCode::OK, |_| ())))
}

fn parse_topic(body: &[u8]) -> Result<CreateTopicRequest, ApiError> {
    let NewTopic { topic, settings } = request::json(body, TOPIC_EXAMPLE)?;
    let Some(raw) = settings else { return Ok(CreateTopicRequest { topic, settings: None }) };

    let settings: Settings =
        request::object(raw, SETTINGS_EXAMPLE).map_err(|error| error.within("settings"))?;
    Ok(CreateTopicRequest { topic, settings: Some(settings.into()) })
}

/// Handles `PATCH /topic/T`.
pub(crate) async fn update(call: Call, PathTail(topic): PathTail, request: Request) -> Reply {
    let Parsed { session, body, .. } = Parsed::of(&call, request).await?;
    let settings: Settings =
        parse(&call, body, |body| request::json(body, SETTINGS_EXAMPLE)).await?;

    let request = UpdateTopicRequest { topic, settings: Some(settings.into()) };
    let updated = queue::update_topic(&call, session, request).await?;

    let body = response::fields(StatusCode::OK, |json| {
        json.field("settings", Settings::of(updated.settings));
    });
    Ok(body.line(&call))
}

/// Handles `DELETE /topic/T`.
pub(crate) async fn delete(call: Call, PathTail(topic): PathTail, headers: HeaderMap) -> Reply {
    let session = idempotency::session(&headers)?;
    let removed = queue::delete_topic(&call, session, DeleteTopicRequest { topic }).await?;

    let body = response::fields(StatusCode::OK, |json| {
        json.field("deleted", removed.deleted);
    });
    Ok(body.line(&call))
}

/// Handles `GET /topic`.
pub(crate) async fn list(call: Call, uri: Uri) -> Reply {
    let style = Style::of(&uri)?;
    let ListTopicsResponse { topics, now, usage_max } =
        queue::list_topics(&call, ListTopicsRequest::default()).await?;

    let body = response::fields(StatusCode::OK, |json| {
        json.name("topics").array(topics, move |json, topic| {
            match style {
                Style::Exact => json.short(topic.name),
                Style::Detailed => json.object(|json| write_topic(json, topic, now)),
            };
        });

        if style == Style::Detailed {
            json.field("usage_max", usage_max);
        }
    });
    Ok(style.response(&call, body))
}

/// Handles `GET /topic/T`.
pub(crate) async fn show(call: Call, PathTail(name): PathTail, uri: Uri) -> Reply {
    let style = Style::of(&uri)?;
    let shown = queue::show_topic(&call, &name).await;
    let ShownTopic { topic, now } = shown.map_err(|error| show_error(error, &name))?;

    let length = topic.length;
    let body = response::fields(StatusCode::OK, |json| {
        if style == Style::Detailed {
            write_topic(json, topic, now);
        } else {
            json.field("topic", topic.name);
        }
        json.field("length", length);
    });
    Ok(style.response(&call, body))
}

/// Converts an error of [`show`]. In both styles, its text names a missing topic.
fn show_error(error: Error, topic: &str) -> ApiError {
    if !error.is(NotFound) {
        return error.into();
    }

    let text = format!("topic {topic:?} not found; create it with PUT /topic");
    ApiError::not_found(text).with_kind(ErrorKind::TopicNotFound)
}

/// Writes the fields of a topic. `now` is the cluster's time, or 0 if that is unknown.
fn write_topic(json: &mut Json, topic: Topic, now: u64) {
    let has_age = now > 0 && topic.oldest_sent_at > 0;
    let oldest_age = has_age.then(|| now.saturating_sub(topic.oldest_sent_at));

    json.field("topic", topic.name)
        .field("waiting", topic.length)
        .field("delayed", topic.delayed)
        .field("running", topic.in_flight)
        .field("dead", topic.dead)
        .field("bytes", topic.total_bytes)
        .field("usage", topic.usage)
        .field("oldest_age", oldest_age)
        .field("settings", Settings::of(topic.settings));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_needs_both_times_and_is_never_negative() {
        for (oldest_sent_at, now, age) in [(5, 7, "2"), (7, 5, "0"), (0, 7, "null"), (5, 0, "null")]
        {
            let topic = Topic { oldest_sent_at, ..Topic::default() };
            let text = Json::text_of(|json| json.object(|json| write_topic(json, topic, now)));
            assert!(text.contains(&format!(r#""oldest_age":{age},"#)), "{text}");
        }
    }
}
