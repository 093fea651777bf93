//! The request and response headers of client sessions, shared by the gRPC and HTTP APIs.
//!
//! This file defines all of their names and values; `docs/using/sessions.md` documents them for
//! clients.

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

/// Parses the session header, if it is present.
///
/// # Errors
/// Fails if the header is malformed or repeated.
pub(crate) fn of(headers: &HeaderMap) -> Result<Option<RequestHeader>, Error> {
    let mut values = headers.get_all(REQUEST).iter();
    let problem = match (values.next().map(|value| read(value.as_bytes())), values.next()) {
        (None, _) => return Ok(None),
        (Some(Ok(session)), None) => return Ok(Some(session)),
        (Some(Err(wrong)), None) => format!("{wrong}; use {FORM}"),
        (Some(_), Some(_)) => "the header is repeated".to_owned(),
    };
    Err(Error::Invalid(format!("quorate: {REQUEST}: {problem}")))
}

/// Parses a value of [`REQUEST`].
fn read(value: &[u8]) -> Result<RequestHeader, &'static str> {
    let mut parts = value.split(|letter| *letter == b'-');
    let client = parts.next().and_then(client);
    let client = client.ok_or("the client must be 1 to 32 hexadecimal digits")?;
    let mut next = |wrong| parts.next().map(|digits| number(digits).ok_or(wrong)).transpose();
    let sequence = next("the sequence must be a number of at most 64 bits")?;
    let sequence = sequence.ok_or("the sequence is missing")?;
    let acknowledged = next("acknowledged must be a number of at most 64 bits")?.unwrap_or(0);
    let since = next("since must be a number of at most 64 bits")?.map(Index::new);
    let session = RequestHeader { client, sequence, acknowledged, since };
    match (parts.next(), sequence) {
        (Some(_), _) => Err("it has more than four parts"),
        (None, 0) => Err("sequences begin with 1"),
        (None, _) if session.is_valid() => Ok(session),
        (None, _) => Err("acknowledged must be below the sequence"),
    }
}

fn client(digits: &[u8]) -> Option<ClientId> {
    let is_id = (1..=32).contains(&digits.len()) && digits.iter().all(u8::is_ascii_hexdigit);
    let digits = std::str::from_utf8(digits).ok().filter(|_| is_id)?;
    u128::from_str_radix(digits, 16).ok().map(ClientId::new)
}

fn number(digits: &[u8]) -> Option<u64> {
    let is_number = !digits.is_empty() && digits.iter().all(u8::is_ascii_digit);
    std::str::from_utf8(digits).ok().filter(|_| is_number)?.parse().ok()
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
