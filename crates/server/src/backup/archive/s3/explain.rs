//! The errors of S3, with their remedies.
//!
//! The library's texts can quote the server's answer, and bury the cause. So an error is written
//! from the outcome of the last attempt instead.

use http::StatusCode;

use super::transport::{Attempt, innermost_cause};

/// The number of characters that remain of a foreign text.
const CHARS_MAX: usize = 300;

/// Returns the cause of an error, and what to do. `attempt` is `None` if it is unknown.
pub(super) fn explain(error: &object_store::Error, attempt: Option<Attempt>) -> String {
    match attempt {
        Some(Attempt::Unanswered(cause)) => unanswered(&printable(&cause)),
        Some(Attempt::Answered { status, .. }) if status.is_success() => invalid(error).to_owned(),
        Some(Attempt::Answered { status, code }) => {
            let answer = format!("{status} {code}");
            format!("the server answers {}; {}", answer.trim_end(), remedy(status, &code))
        }
        None => printable(&innermost_cause(error)),
    }
}

fn unanswered(cause: &str) -> String {
    // rustls prints its errors as Rust values, in which the quoted part is the explanation.
    if cause.contains("certificate") {
        let reason = cause.split('"').nth(1).map_or(cause.to_owned(), |it| format!("it {it}"));
        return format!(
            "the server's certificate is refused ({reason}); for a private CA or a self-signed \
             certificate, set AWS_CA_BUNDLE"
        );
    }
    if cause.contains("InvalidContentType") {
        return "the server does not speak TLS; use http:// in AWS_ENDPOINT_URL".to_owned();
    }
    format!("the server does not answer ({cause}); check it, and AWS_ENDPOINT_URL")
}

fn invalid(error: &object_store::Error) -> &'static str {
    if matches!(error, object_store::Error::InvalidPath { .. }) {
        return "an object there has a control character or an empty part in its name; delete it";
    }
    "the answer is incomplete, too large or not that of S3; check the server and the link"
}

fn remedy(status: StatusCode, code: &str) -> &'static str {
    match (status.as_u16(), code) {
        (_, "NoSuchBucket") => "create the bucket",
        (_, "RequestTimeTooSkewed") => "correct this host's clock",
        (301 | 307, _) | (_, "AuthorizationHeaderMalformed") => "check AWS_REGION",
        (_, "AccessDenied") => "allow these credentials to list, get, put and delete objects",
        (401 | 403, _) | (_, "ExpiredToken" | "InvalidToken") => "check the credentials",
        _ => "read the server's log",
    }
}

fn printable(text: &str) -> String {
    let visible = |it: char| if it.is_control() { ' ' } else { it };
    let text = String::from_iter(text.chars().take(CHARS_MAX).map(visible));
    text.trim_end_matches([' ', ':']).to_owned()
}
