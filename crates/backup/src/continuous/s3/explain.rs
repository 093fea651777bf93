//! The errors of S3, with their remedies.
//!
//! The library's texts can quote the server's answer, and bury the cause. So an error is written
//! from the outcome of the last attempt instead.

use http::StatusCode;
use rustls::{CertificateError, InvalidMessage};

use super::transport::{Attempt, innermost_cause};

/// The number of characters that remain of a foreign text.
const CHARS_MAX: usize = 300;

/// The explanation for a successful answer that was rejected.
const INVALID: &str =
    "the answer is incomplete, too large or not that of S3; check the server and the link";

/// Returns the cause of an error, and what to do. `attempt` is `None` if it is unknown.
pub(super) fn explain(error: &object_store::Error, attempt: Option<Attempt>) -> String {
    match attempt {
        Some(Attempt::TlsFailed(error)) => tls_failure(&error),
        Some(Attempt::TimedOut) => unanswered("the request timed out"),
        Some(Attempt::Unanswered(cause)) => unanswered(&cause),
        Some(Attempt::Answered { status, .. }) if status.is_success() => INVALID.to_owned(),
        Some(Attempt::Answered { status, code }) => {
            let answer = format!("{status} {code}");
            format!("the server answers {}; {}", answer.trim_end(), remedy(status, &code))
        }
        None => printable(&innermost_cause(error)),
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the other errors keep the text of rustls")]
fn tls_failure(error: &rustls::Error) -> String {
    match error {
        // rustls would print the explanation of our own verifier as a Rust value.
        rustls::Error::InvalidCertificate(CertificateError::Other(defect))
            if defect.0.is::<quorate_tls::Error>() =>
        {
            refused_certificate(&format!("it {defect}"))
        }
        rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented => {
            refused_certificate(&error.to_string())
        }
        // The first byte of an answer in clear text is no type of a TLS record.
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the server does not speak TLS; use http:// in AWS_ENDPOINT_URL".to_owned()
        }
        _ => unanswered(&error.to_string()),
    }
}

fn refused_certificate(reason: &str) -> String {
    format!(
        "the server's certificate is refused ({}); for a private CA or a self-signed certificate, \
         set AWS_CA_BUNDLE",
        printable(reason)
    )
}

fn unanswered(cause: &str) -> String {
    format!(
        "the server does not answer ({}); check AWS_ENDPOINT_URL and the network",
        printable(cause)
    )
}

/// Returns the remedy for an error of the server. `code` is S3's name for it, and may be empty.
fn remedy(status: StatusCode, code: &str) -> &'static str {
    match (status.as_u16(), code) {
        (_, "NoSuchBucket") => "create the bucket",
        (_, "InvalidObjectState") => "move the object to a storage class that can be read at once",
        (_, "RequestTimeTooSkewed") => "correct this host's clock",
        (301 | 307, _) | (_, "AuthorizationHeaderMalformed") => "check AWS_REGION",
        (_, "AccessDenied") => "allow these credentials to list, get, put and delete objects",
        (401 | 403, _) | (_, "ExpiredToken" | "InvalidToken") => "check the credentials",
        (429, _) | (_, "SlowDown") => "reduce its load, or raise its limits",
        _ => "read the server's log",
    }
}

/// Returns the beginning of a foreign text as one line.
fn printable(text: &str) -> String {
    let line: String = text
        .chars()
        .take(CHARS_MAX)
        .map(|character| if character.is_control() { ' ' } else { character })
        .collect();
    line.trim_end_matches([' ', ':']).to_owned()
}
