//! `POST /executeCommand`: a line of the command language.

use axum::extract::Request;
use axum::http::StatusCode;
use bytes::Bytes;
use quorate_command::{Command, Failure as CommandFailure, Outcome, Target, execute};
use quorate_http::delivery::with_flight;
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::v1::{AppendRequest, CreateTopicRequest, IncrementRequest, TakeRequest};
use quorate_queue::Error::{Exists, NotFound};
use quorate_replica::sessions::RequestHeader;
use serde::Deserialize;

use super::error::ApiError;
use super::json::{Form, Value};
use super::{Parsed, Reply, kv, parse, request, response};
use crate::api;
use crate::common::Error;
use crate::member::Call;

const EXAMPLE: &str = r#"{"command":"SET x 1"}; {"command":"HELP"} lists the commands"#;

/// The body of `POST /executeCommand`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    command: String,
}

/// Handles `POST /executeCommand`.
pub(crate) async fn run(call: Call, request: Request) -> Reply {
    let Parsed { session, body, .. } = Parsed::of(&call, request).await?;
    let command = parse(&call, body, command_of).await?;

    let target = LocalTarget { call: &call, session };
    let result = match execute(&command, &target).await? {
        Outcome::Done => "OK".to_owned(),
        Outcome::Text(text) => text,
        Outcome::Failed(failure) => return Err(failure.into()),
    };

    let body = response::fields(StatusCode::OK, |json| {
        json.name("result").value(Value::new(Form::Text, result.into()));
    });
    Ok(body.line(&call))
}

/// Parses the body of the request, and then its line.
fn command_of(body: &[u8]) -> Result<Command, ApiError> {
    let Line { command } = request::json(body, EXAMPLE)?;
    Ok(command.parse()?)
}

impl From<CommandFailure> for ApiError {
    fn from(failure: CommandFailure) -> Self {
        let status = match failure {
            CommandFailure::NoKey { .. }
            | CommandFailure::NoTopic { .. }
            | CommandFailure::NoMessage { .. } => StatusCode::NOT_FOUND,
            CommandFailure::TopicExists { .. } => StatusCode::CONFLICT,
            CommandFailure::NotText { .. } => StatusCode::NOT_ACCEPTABLE,
        };
        Self::new(status, failure.to_string())
    }
}

/// The target that executes one request on the local member.
struct LocalTarget<'a> {
    call: &'a Call,
    session: Option<RequestHeader>,
}

impl Target for LocalTarget<'_> {
    type Error = ApiError;

    async fn set(&self, key: &str, value: &str) -> Result<(), ApiError> {
        let value = Bytes::copy_from_slice(value.as_bytes());
        let put = PutRequest { key: key.to_owned().into(), value, ..PutRequest::default() };

        api::kv::put(self.call, self.session, put).await?;
        Ok(())
    }

    async fn get(&self, key: &str) -> Result<Option<Bytes>, ApiError> {
        let find_value = || async {
            let pair = kv::find(self.call, key).await?;
            Ok(pair.map(|pair| pair.value))
        };

        // The command copies the value, so the response needs a charge for it.
        let charge = |value: &Option<Bytes>| with_flight(value.as_ref().map_or(0, Bytes::len));
        self.call.delivery().build(find_value, charge).await
    }

    async fn delete(&self, key: &str) -> Result<bool, ApiError> {
        let request = kv::delete_one(key);
        let removed = api::kv::delete_range(self.call, self.session, request).await?;
        Ok(removed.deleted > 0)
    }

    async fn increment(&self, key: &str, by: i64) -> Result<i64, ApiError> {
        let request = IncrementRequest { key: key.to_owned().into(), by, ttl: 0 };
        let sum = api::counters::increment(self.call, self.session, request).await?;
        Ok(sum.value)
    }

    async fn create(&self, topic: &str) -> Result<bool, ApiError> {
        let request = CreateTopicRequest { topic: topic.to_owned(), settings: None };
        let created = api::queue::create_topic(self.call, self.session, request).await;
        Ok(unless(Exists, created)?.is_some())
    }

    async fn append(&self, topic: &str, message: Bytes) -> Result<bool, ApiError> {
        let request =
            AppendRequest { topic: topic.to_owned(), messages: vec![message], delay_ms: 0 };
        let appended = api::queue::append(self.call, self.session, request).await;
        Ok(unless(NotFound, appended)?.is_some())
    }

    async fn pop(&self, topic: &str) -> Result<Option<Bytes>, ApiError> {
        let request = TakeRequest { topic: topic.to_owned(), max: 1, ..TakeRequest::default() };
        let taken = api::queue::take(self.call, self.session, request).await;

        let Some(taken) = unless(NotFound, taken)? else { return Ok(None) };
        Ok(taken.messages.into_iter().next().map(|message| message.body))
    }
}

/// Turns an `expected` error into `None`.
fn unless<T>(expected: quorate_queue::Error, result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.is(expected) => Ok(None),
        Err(error) => Err(error),
    }
}
