//! The envelope that wraps an inner command in the log.
//!
//! | first byte | followed by |
//! |---|---|
//! | `0xff` | a request header and the inner command |
//! | `0xfe` | an inner command without a session |
//! | any other, or empty | the rest of an unwrapped inner command without a session |
//!
//! A command without a session has no overhead unless it starts with `0xfe` or `0xff`. UTF-8 and
//! protobuf never start with these bytes, so logs that predate sessions keep their meaning. Use
//! [`plain`] to escape a command if necessary.
//!
//! The header starts with the client ID (16 bytes, big-endian). Three canonical varints follow:
//!
//! 1. the sequence number;
//! 2. the number of unacknowledged sequence numbers below it;
//! 3. `since` + 1, or 0 if `since` is not set.
//!
//! If the sequence number is 0, the first 16 bytes are an idempotency key, and the last two varints
//! are omitted.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_codec::{VARINT_BYTES_MAX, encode_varint, take_varint};
use quorate_raft::Index;

const SESSION: u8 = 0xff;
const PLAIN: u8 = 0xfe;

/// The size of the part of a header that precedes its varints.
const TAG_AND_CLIENT_BYTES: usize = 1 + 16;

/// The ID of a client. Choose it at random: clients that share an ID receive each other's replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(u128);

impl ClientId {
    /// Creates a client ID.
    #[must_use]
    pub fn new(id: u128) -> Self {
        Self(id)
    }

    /// Returns the ID as an integer.
    #[must_use]
    pub fn value(self) -> u128 {
        self.0
    }
}

/// The session fields that precede the inner command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestHeader {
    /// The client that sends the request.
    pub client: ClientId,
    /// The sequence number, which is equal in all attempts of a request. It must exceed
    /// `acknowledged`, except that a request [with an idempotency key](Self::of_key) uses 0.
    pub sequence: u64,
    /// The highest acknowledged sequence number. The client will not retry any request up to this
    /// number, and no longer needs their replies.
    pub acknowledged: u64,
    /// A committed index that the client knew before its first attempt. All attempts use the same
    /// value. Without it, duplicates are detected only until the session is evicted; see [the
    /// module](super).
    pub since: Option<Index>,
}

impl RequestHeader {
    /// The maximum size of an encoded header.
    pub const BYTES_MAX: usize = TAG_AND_CLIENT_BYTES + 3 * VARINT_BYTES_MAX;

    /// Returns the header for a request that has an idempotency key instead of a sequence number.
    /// The key should be random, or the hash of a random string. All attempts use the same key.
    #[must_use]
    pub fn of_key(key: ClientId) -> Self {
        Self { client: key, sequence: 0, acknowledged: 0, since: None }
    }

    /// Returns whether the request has an [idempotency key](Self::of_key).
    #[must_use]
    pub fn is_key(&self) -> bool {
        *self == Self::of_key(self.client)
    }

    /// Returns whether the sequence number exceeds `acknowledged`, or the request has an
    /// idempotency key.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.acknowledged < self.sequence || self.is_key()
    }

    /// Encodes a log command that consists of this header and the inner command `body`.
    #[must_use]
    pub fn encode(&self, body: &[u8]) -> Bytes {
        let mut out = BytesMut::with_capacity(Self::BYTES_MAX + body.len());
        self.put(&mut out);
        out.extend_from_slice(body);
        out.freeze()
    }

    /// Appends the encoded header to `out`. The caller then appends the inner command.
    ///
    /// # Panics
    /// Panics if the header [is invalid](Self::is_valid).
    pub fn put(&self, out: &mut BytesMut) {
        out.extend_from_slice(self.encode_in(&mut [0; Self::BYTES_MAX]));
    }

    /// Encodes the header in `buffer`, and returns the part that it has filled.
    pub(crate) fn encode_in<'a>(&self, buffer: &'a mut [u8; Self::BYTES_MAX]) -> &'a [u8] {
        assert!(self.is_valid(), "the sequence must exceed the acknowledged sequence");

        buffer[0] = SESSION;
        buffer[1..TAG_AND_CLIENT_BYTES].copy_from_slice(&self.client.0.to_be_bytes());
        let mut length = TAG_AND_CLIENT_BYTES;
        let mut put_number = |number| {
            encode_varint(number, |byte| {
                buffer[length] = byte;
                length += 1;
            });
        };

        put_number(self.sequence);
        if !self.is_key() {
            put_number(self.sequence - self.acknowledged - 1);
            // Saturation can only lower `since`, which may reject a request but never applies one
            // twice. Besides, no log reaches `u64::MAX`.
            put_number(self.since.map_or(0, |since| since.value().saturating_add(1)));
        }
        &buffer[..length]
    }

    /// Returns the header of a log command, if it has a valid one.
    #[must_use]
    pub fn of_command(command: &[u8]) -> Option<Self> {
        let Envelope::Session { header, .. } = open(command) else { return None };
        Some(header)
    }

    /// Decodes the bytes after the tag. Returns the header and its length, including the tag.
    fn take(bytes: &[u8]) -> Option<(Self, usize)> {
        let (client, mut rest) = bytes.split_first_chunk::<16>()?;
        let client = ClientId(u128::from_be_bytes(*client));
        let sequence = take_varint(&mut rest)?;
        if sequence == 0 {
            return Some((Self::of_key(client), 1 + bytes.len() - rest.len()));
        }

        let acknowledged = sequence.checked_sub(take_varint(&mut rest)?)?.checked_sub(1)?;
        let since = take_varint(&mut rest)?.checked_sub(1).map(Index::new);
        let header = Self { client, sequence, acknowledged, since };
        Some((header, 1 + bytes.len() - rest.len()))
    }
}

/// Encodes a log command without a session. Returns `body` unchanged, unless its first byte needs
/// escaping.
#[must_use]
#[inline]
pub fn plain(body: Bytes) -> Bytes {
    match body.first() {
        Some(&SESSION | &PLAIN) => {
            let mut out = BytesMut::with_capacity(1 + body.len());
            out.put_u8(PLAIN);
            out.extend_from_slice(&body);
            out.freeze()
        }
        Some(_) | None => body,
    }
}

/// A decoded envelope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Envelope {
    /// An unwrapped command without a session.
    Unwrapped,
    /// An escaped command without a session. The inner command starts at offset `begin`.
    Plain { begin: usize },
    /// A session command. The inner command starts at offset `begin`.
    Session { header: RequestHeader, begin: usize },
    /// A command with an invalid header.
    Malformed,
}

/// Decodes the envelope of a command.
#[inline]
pub(super) fn open(bytes: &[u8]) -> Envelope {
    match bytes.split_first() {
        Some((&SESSION, rest)) => match RequestHeader::take(rest) {
            Some((header, begin)) => Envelope::Session { header, begin },
            None => Envelope::Malformed,
        },
        Some((&PLAIN, _)) => Envelope::Plain { begin: 1 },
        Some(_) | None => Envelope::Unwrapped,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn header(client: u128, sequence: u64, acknowledged: u64, since: Option<u64>) -> RequestHeader {
        let since = since.map(Index::new);
        RequestHeader { client: ClientId::new(client), sequence, acknowledged, since }
    }

    proptest! {
        #[test]
        fn a_session_command_round_trips(
            client: u128,
            sequence in 1..=u64::MAX,
            below: u64,
            since in proptest::option::of(0..u64::MAX - 1),
            body: Vec<u8>,
        ) {
            let header = header(client, sequence, below % sequence, since);

            let bytes = header.encode(&body);

            let Envelope::Session { header: read, begin } = open(&bytes) else {
                panic!("a session's command: {bytes:?}")
            };
            prop_assert_eq!(read, header);
            prop_assert_eq!(&bytes[begin..], &body[..]);
            prop_assert!(begin <= RequestHeader::BYTES_MAX);
        }

        #[test]
        fn a_plain_command_round_trips(body: Vec<u8>) {
            let plain = plain(body.clone().into());

            let begin = match open(&plain) {
                Envelope::Unwrapped => 0,
                Envelope::Plain { begin } => begin,
                Envelope::Session { .. } | Envelope::Malformed => panic!("it is plain"),
            };
            prop_assert_eq!(&plain[begin..], &body[..]);
        }

        #[test]
        fn arbitrary_bytes_never_panic(mut bytes: Vec<u8>) {
            open(&bytes);

            // If the bytes happen to be a header, it must be valid.
            bytes.insert(0, SESSION);
            if let Envelope::Session { header, begin } = open(&bytes) {
                prop_assert!(header.is_valid());
                // The encoding is canonical.
                prop_assert_eq!(&header.encode(&bytes[begin..])[..], &bytes[..]);
            }
        }
    }

    #[test]
    fn a_session_header_has_the_documented_encoding() {
        let client = ClientId::new(0x0102);
        let since = Some(Index::new(4));
        let header = RequestHeader { client, sequence: 300, acknowledged: 297, since };

        let bytes = header.encode(b"body");

        // The varints are 300, the 2 unacknowledged numbers below it, and `since` + 1.
        let expected = b"\xff\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\x02\xac\x02\x02\x05body";
        assert_eq!(&bytes[..], expected);
    }

    #[test]
    fn the_first_request_of_a_session_has_three_short_varints() {
        let client = ClientId::new(0);
        let header = RequestHeader { client, sequence: 1, acknowledged: 0, since: None };

        let bytes = header.encode(b"");

        assert_eq!(&bytes[TAG_AND_CLIENT_BYTES..], b"\x01\x00\x00");
    }

    #[test]
    fn an_idempotency_key_has_the_documented_encoding() {
        let header = RequestHeader::of_key(ClientId::new(0x0102));

        let bytes = header.encode(b"body");

        let expected = b"\xff\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\x02\x00body";
        assert_eq!(&bytes[..], expected);
        assert_eq!(open(expected), Envelope::Session { header, begin: TAG_AND_CLIENT_BYTES + 1 });
    }

    #[test]
    fn a_plain_command_is_escaped_only_if_it_begins_with_a_tag() {
        assert_eq!(&plain(Bytes::from_static(b"body"))[..], b"body");
        assert_eq!(&plain(Bytes::from_static(b"\xffbody"))[..], b"\xfe\xffbody");
        assert_eq!(&plain(Bytes::from_static(b"\xfebody"))[..], b"\xfe\xfebody");
    }

    #[test]
    fn a_truncated_header_is_malformed() {
        let whole = header(7, 300, 0, Some(500)).encode(b"");

        for length in 1..whole.len() {
            assert_eq!(open(&whole[..length]), Envelope::Malformed, "{length} bytes");
        }
    }

    #[test]
    fn a_header_with_an_invalid_number_is_malformed() {
        let with_varints =
            |varints: &[u8]| open(&[&[SESSION; TAG_AND_CLIENT_BYTES], varints].concat());
        let too_large = [&[0xff; 9][..], b"\x02\x00\x00"].concat();

        assert_eq!(with_varints(b"\x05\x05\x00"), Envelope::Malformed, "acknowledged below 0");
        assert_eq!(with_varints(b"\x85\x00\x00\x00"), Envelope::Malformed, "a padded varint");
        assert_eq!(with_varints(&too_large), Envelope::Malformed, "more than 64 bits");
    }

    #[test]
    fn a_header_cannot_acknowledge_its_own_request() {
        let request = RequestHeader { sequence: 5, ..RequestHeader::of_key(ClientId::new(7)) };

        assert!(RequestHeader { acknowledged: 4, ..request }.is_valid());
        assert!(!RequestHeader { acknowledged: 5, ..request }.is_valid());
    }

    #[test]
    fn an_idempotency_key_is_valid_only_without_since() {
        let key = RequestHeader::of_key(ClientId::new(7));

        assert!(key.is_valid());
        assert!(!RequestHeader { since: Some(Index::new(1)), ..key }.is_valid());
    }

    #[test]
    fn the_largest_header_has_the_maximum_size() {
        let largest = header(7, u64::MAX, 0, Some(u64::MAX));
        assert_eq!(largest.encode(b"").len(), RequestHeader::BYTES_MAX);
    }
}
