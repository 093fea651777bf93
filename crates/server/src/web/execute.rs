//! `POST /executeCommand`: a line of the command language.

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use quorate_command::{Command, Failure as NotDone, Outcome, Target, execute};
use quorate_replica::sessions::Head;
use serde::{Deserialize, Serialize};

use super::answer;
use super::failure::Failure;
use super::{Parsed, Web, body, kv, queue};

const EXAMPLE: &str = r#"{"command":"SET x 1"}; {"command":"HELP"} lists the commands"#;

#[derive(Deserialize)]
struct Line {
    command: String,
}

#[derive(Serialize)]
struct Ran<'a> {
    success: bool,
    result: &'a str,
}

/// Handles `POST /executeCommand`.
pub(super) async fn run(State(web): State<Web>, request: Request) -> Result<Response, Failure> {
    let Parsed { head, body, .. } = Parsed::of(&web, request).await?;
    let Line { command } = body::json(&body, EXAMPLE)?;
    let command: Command = command.parse()?;
    let here = Here { web: &web, head: head.as_ref() };
    let result = match execute(&command, &here).await? {
        Outcome::Done => "OK".to_owned(),
        Outcome::Text(text) => text,
        Outcome::Failed(failure) => return Err(failure.into()),
    };
    Ok(answer::json(StatusCode::OK, &Ran { success: true, result: &result }))
}

impl From<NotDone> for Failure {
    fn from(failure: NotDone) -> Self {
        let status = match failure {
            NotDone::NoKey { .. } | NotDone::NoTopic { .. } | NotDone::NoMessage { .. } => {
                StatusCode::NOT_FOUND
            }
            NotDone::TopicExists { .. } => StatusCode::CONFLICT,
            NotDone::NotText { .. } => StatusCode::NOT_ACCEPTABLE,
        };
        Self::new(status, failure.to_string())
    }
}

/// The target that executes one request on the local member.
struct Here<'a> {
    web: &'a Web,
    head: Option<&'a Head>,
}

impl Target for Here<'_> {
    type Error = Failure;

    async fn set(&self, key: &str, value: &str) -> Result<(), Failure> {
        let value = Bytes::copy_from_slice(value.as_bytes());
        kv::set(self.web, self.head, key.to_owned(), value).await
    }

    async fn get(&self, key: &str) -> Result<Option<Bytes>, Failure> {
        kv::find(self.web, key).await
    }

    async fn delete(&self, key: &str) -> Result<bool, Failure> {
        kv::remove(self.web, self.head, key).await
    }

    async fn create(&self, topic: &str) -> Result<bool, Failure> {
        queue::create(self.web, self.head, topic.to_owned()).await
    }

    async fn append(&self, topic: &str, message: Bytes) -> Result<bool, Failure> {
        queue::append(self.web, self.head, topic.to_owned(), message).await
    }

    async fn pop(&self, topic: &str) -> Result<Option<Bytes>, Failure> {
        queue::take(self.web, self.head, topic.to_owned()).await
    }
}
