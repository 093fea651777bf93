//! The request and response headers of client sessions, shared by the gRPC and HTTP APIs.
//!
//! This file defines all of their names and values; `docs/reference/rest.md#sessions`
//! documents them for clients.

use http::HeaderMap;
use quorate_raft::Index;
use quorate_replica::sessions::{ClientId, RequestHeader, SessionError};

use super::Error;

/// The header that identifies a request. Its four fields share one header for speed. Sessions
/// reduce put throughput by 4 % with one header, and by 7 % with four separate headers.
pub(crate) const REQUEST: &str = "quorate-request";

/// The format of [`REQUEST`]. The last two fields are optional.
const FORM: &str = "CLIENT-SEQUENCE-ACKNOWLEDGED-SINCE";

/// The response header with a committed index. It also signals that the member supports sessions.
pub(crate) const INDEX: &str = "quorate-index";

/// The response header that marks an error as the result of a committed entry; see [`outcome`].
pub(crate) const OUTCOME: &str = "quorate-session";

/// The number of hexadecimal digits in a client's id of 128 bits.
const CLIENT_DIGITS_MAX: usize = 32;

/// Parses the session header, if it is present.
///
/// # Errors
/// Fails if the header is malformed or repeated.
pub(crate) fn of(headers: &HeaderMap) -> Result<Option<RequestHeader>, Error> {
    let mut values = headers.get_all(REQUEST).iter();
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(invalid("the header is repeated"));
    }

    match read(value.as_bytes()) {
        Ok(session) => Ok(Some(session)),
        Err(problem) => Err(invalid(&format!("{problem}; use {FORM}"))),
    }
}

fn invalid(problem: &str) -> Error {
    Error::Invalid(format!("quorate: {REQUEST}: {problem}"))
}

/// Parses a value of [`REQUEST`], which has the form `client-sequence[-acknowledged[-since]]`.
/// The error describes its first problem.
fn read(value: &[u8]) -> Result<RequestHeader, &'static str> {
    let mut parts = value.split(|byte| *byte == b'-');

    let client = parts.next().and_then(parse_client);
    let client = client.ok_or("the client must be 1 to 32 hexadecimal digits")?;

    let digits = parts.next().ok_or("the sequence is missing")?;
    let sequence =
        parse_number(digits).ok_or("the sequence must be a number of at most 64 bits")?;

    let mut session = RequestHeader { client, sequence, acknowledged: 0, since: None };
    if let Some(digits) = parts.next() {
        session.acknowledged =
            parse_number(digits).ok_or("acknowledged must be a number of at most 64 bits")?;
    }
    if let Some(digits) = parts.next() {
        let since = parse_number(digits).ok_or("since must be a number of at most 64 bits")?;
        session.since = Some(Index::new(since));
    }

    if parts.next().is_some() {
        return Err("it has more than four parts");
    }
    if sequence == 0 {
        return Err("sequences begin with 1");
    }
    if !session.is_valid() {
        return Err("acknowledged must be below the sequence");
    }
    Ok(session)
}

fn parse_client(digits: &[u8]) -> Option<ClientId> {
    // The standard parser would also accept a sign, and any number of leading zeros.
    if digits.len() > CLIENT_DIGITS_MAX || !digits.iter().all(u8::is_ascii_hexdigit) {
        return None;
    }

    let digits = std::str::from_utf8(digits).ok()?;
    u128::from_str_radix(digits, 16).ok().map(ClientId::new)
}

fn parse_number(digits: &[u8]) -> Option<u64> {
    // The standard parser would also accept a sign.
    if !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }

    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Returns the machine-readable name of a session error.
pub(crate) fn outcome(error: &SessionError) -> &'static str {
    match error {
        SessionError::Malformed => "malformed",
        SessionError::WentBack { .. } => "went-back",
        SessionError::Expired { .. } => "expired",
        SessionError::Full => "full",
        SessionError::Reused { .. } => "reused",
        SessionError::ReplyTooLarge { .. } => "reply-too-large",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(values: &[&'static str]) -> Result<Option<RequestHeader>, Error> {
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append(REQUEST, http::HeaderValue::from_static(value));
        }
        of(&headers)
    }

    #[test]
    fn a_session_header_is_read() {
        assert_eq!(parse(&[]).unwrap(), None);

        let client = ClientId::new(0xff);
        let expected = RequestHeader { client, sequence: 3, acknowledged: 0, since: None };
        assert_eq!(parse(&["fF-3"]).unwrap(), Some(expected));
        assert_eq!(parse(&["ff-3-0"]).unwrap(), Some(expected));

        let expected = RequestHeader { acknowledged: 2, since: Some(Index::new(9)), ..expected };
        assert_eq!(parse(&["000000000000000000000000000000ff-3-2-9"]).unwrap(), Some(expected));
    }

    #[test]
    fn header_errors_name_the_problem() {
        let wrong: [(&[_], _); 14] = [
            (&["1-1", "1-1"], "the header is repeated"),
            (&[""], "the client must be"),
            (&["x-1"], "the client must be"),
            (&["000000000000000000000000000000001-1"], "the client must be"),
            (&["1"], "the sequence is missing"),
            (&["1-"], "the sequence must be a number"),
            (&["1-+1"], "the sequence must be a number"),
            (&["1-18446744073709551616"], "the sequence must be a number"),
            (&["1-0"], "sequences begin with 1"),
            (&["1-1-"], "acknowledged must be a number"),
            (&["1-1-1"], "acknowledged must be below"),
            (&["1-1-0-soon"], "since must be a number"),
            (&["1-1-0-7-"], "it has more than four parts"),
            (&["8e03978e-40d5-43e8-bc93-6894a57f9324"], "the sequence must be a number"),
        ];

        for (values, what) in wrong {
            let Err(Error::Invalid(text)) = parse(values) else { panic!("{values:?}") };
            assert!(text.starts_with(&format!("quorate: {REQUEST}: {what}")), "{text}");
        }
    }
}
