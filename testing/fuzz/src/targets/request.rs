//! Requests of clients. The first byte selects the decoder.

use std::io;
use std::pin::{Pin, pin};
use std::sync::LazyLock;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor};
use quorate_command::json;
use quorate_proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use quorate_proto::v1::{AckRequest, AppendRequest, TransactRequest};
use quorate_replica::{RawStateMachine, ReplyMode};
use quorate_server::fuzzing;
use quorate_state::{Entry, ServerState};
use quorate_store::{Reader, check};
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};

use super::{join, split, tagged};
use crate::state;

const WRITES: u8 = 0;
const RANGE: u8 = 1;
const WATCH: u8 = 2;
const LISTS: u8 = 3;
const GATEWAY: u8 = 4;
const HTTP2: u8 = 5;
const SESSION: u8 = 6;
const LINE: u8 = 7;
const PAIRS: u8 = 8;

const WRITES_MAX: usize = 64;

/// The request types of all methods of the gateway.
static REQUESTS: LazyLock<Vec<MessageDescriptor>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(quorate_proto::DESCRIPTORS).expect("the build checked them");
    let services = pool.services().filter(|service| service.package_name().ends_with("pb"));
    services.flat_map(|service| Vec::from_iter(service.methods().map(|one| one.input()))).collect()
});

pub(super) fn run(input: &[u8]) -> bool {
    match input {
        [WRITES, rest @ ..] => writes(rest),
        [RANGE, rest @ ..] => range(rest).is_some(),
        [WATCH, rest @ ..] => {
            WatchCreateRequest::decode(rest).is_ok_and(|request| state::watch(&reader(), &request))
        }
        [LISTS, rest @ ..] => lists(rest),
        [GATEWAY, method, rest @ ..] => gateway(*method, rest).is_some(),
        [HTTP2, read_bytes @ 1..=255, rest @ ..] => http2(usize::from(*read_bytes), rest),
        [SESSION, rest @ ..] => session(rest).is_some(),
        [LINE, rest @ ..] => {
            let command = String::from_utf8_lossy(rest).parse::<quorate_command::Command>();
            command.map_err(|error| error.to_string()).is_ok()
        }
        [PAIRS, rest @ ..] => pairs(rest).is_some(),
        _ => false,
    }
}

/// Applies each part as a log entry. A second member restores a
/// snapshot halfway and builds no replies.
pub(super) fn writes(input: &[u8]) -> bool {
    let bodies = split(input).into_iter().take(WRITES_MAX).map(Bytes::copy_from_slice);
    let bodies = Vec::from_iter(bodies.map(state::known));
    let half = bodies.len() / 2;
    let entries = state::entries(&bodies, ReplyMode::Reply);
    let mut proposer = ServerState::default();
    let mut replies = Vec::new();
    let empty = proposer.digest();
    proposer.apply(&entries[..half], &mut replies);
    let mut other = state::check_snapshot(&proposer);
    proposer.apply(&entries[half..], &mut replies);
    for entry in state::entries(&bodies, ReplyMode::NoReply).chunks(1).skip(half) {
        other.apply(entry, &mut Vec::new());
        while other.maintain() {}
    }
    assert_eq!(replies.len(), bodies.len(), "each command has one reply");
    assert_eq!(proposer.digest(), other.digest(), "all members have the same digest");
    assert_eq!(state::snapshot(&proposer), state::snapshot(&other), "and the same state");
    state::check_snapshot(&proposer).digest() != empty
}

fn reader() -> Reader {
    state::after(&state::key_commands()).store().reader()
}

fn range(message: &[u8]) -> Option<()> {
    let request = RangeRequest::decode(message).ok()?;
    check::range(&request).ok()?;
    let pairs = reader().range(&request).ok()?.kvs;
    let RangeRequest { key, range_end, limit, .. } = request;
    assert!(limit <= 0 || pairs.len() as u64 <= limit.cast_unsigned(), "the limit holds");
    let is_requested = |found: &Bytes| match range_end[..] {
        [] => key == found,
        [0] => key <= found,
        _ => key <= found && *found < range_end,
    };
    assert!(pairs.iter().all(|pair| is_requested(&pair.key)), "no other key is returned");
    Some(())
}

fn lists(message: &[u8]) -> bool {
    let [_, append, ack] = fuzzing::charged_bytes(message);
    let mut is_valid = false;
    if let (Some(charged), Ok(request)) = (append, AppendRequest::decode(message)) {
        assert_eq!(charged, size_of_val(&request.messages[..]), "all messages are charged");
        is_valid |= quorate_queue::check::append(&request).is_ok();
    }
    if let (Some(charged), Ok(request)) = (ack, AckRequest::decode(message)) {
        assert_eq!(charged, size_of_val(&request.deliveries[..]), "all deliveries are charged");
        is_valid |= quorate_queue::check::ack(&request).is_ok();
    }
    let transact = fuzzing::charged_transact_bytes(message);
    if let (Some(charged), Ok(request)) = (transact, TransactRequest::decode(message)) {
        let of_ack = |ack: &AckRequest| size_of_val(ack) + size_of_val(&ack.deliveries[..]);
        let of_append =
            |append: &AppendRequest| size_of_val(append) + size_of_val(&append.messages[..]);
        let of_acks = request.acks.iter().map(of_ack);
        let bytes: usize = of_acks.chain(request.appends.iter().map(of_append)).sum();
        assert!(bytes <= charged, "all operations on topics are charged");
    }
    is_valid
}

fn gateway(method: u8, json: &[u8]) -> Option<()> {
    let descriptor = REQUESTS.get(usize::from(method))?;
    let message = fuzzing::from_json(descriptor, json)?;
    DynamicMessage::decode(descriptor.clone(), &message[..]).expect("the protobuf is valid");
    let json = fuzzing::to_json(descriptor, &message).expect("the message has a JSON form");
    assert_eq!(fuzzing::from_json(descriptor, json.as_bytes()), Some(message), "{json}");
    Some(())
}

/// Checks that the filtered frames do not depend on the size of the reads.
fn http2(read_bytes: usize, frames: &[u8]) -> bool {
    let bytes = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", frames].concat();
    let [whole, pieces] = [usize::MAX, read_bytes].map(|read_bytes| {
        let mut filter = fuzzing::filter_authority(Socket { bytes: &bytes, read_bytes });
        let mut output = Vec::with_capacity(bytes.len());
        let poll =
            pin!(filter.read_to_end(&mut output)).poll(&mut Context::from_waker(Waker::noop()));
        let Poll::Ready(result) = poll else { panic!("the filter waits for a ready socket") };
        (result.is_ok(), output)
    });
    assert_eq!(whole, pieces);
    assert!(whole.1.len() <= bytes.len(), "the filter only removes bytes");
    whole.0
}

struct Socket<'a> {
    bytes: &'a [u8],
    read_bytes: usize,
}

impl AsyncRead for Socket<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let length = self.bytes.len().min(self.read_bytes).min(buffer.remaining());
        buffer.put_slice(self.bytes.split_off(..length).unwrap_or_default());
        Poll::Ready(Ok(()))
    }
}

fn session(value: &[u8]) -> Option<()> {
    let header = (HeaderName::from_static("quorate-request"), HeaderValue::from_bytes(value).ok()?);
    let header = fuzzing::session(&HeaderMap::from_iter([header]))?;
    let entry = Entry { session: Some(header), ..Entry::new(AckRequest::default()) };
    assert_eq!(Entry::decode(&entry.encode()), Ok(entry), "the log preserves the session");
    Some(())
}

/// Checks that a value which is read over REST and written back stays the same.
fn pairs(body: &[u8]) -> Option<()> {
    for (_, value) in json::pairs(body).ok()? {
        let stored = json::stored(&value).ok()?;
        match json::shown(stored.as_bytes()) {
            json::Shown::Value(shown) => assert_eq!(json::stored(shown).ok(), Some(stored.clone())),
            json::Shown::Text(shown) => assert_eq!(shown, stored),
            json::Shown::Binary => panic!("JSON is text"),
        }
    }
    Some(())
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let watch = WatchCreateRequest { key: "a".into(), start_revision: 3, ..Default::default() };
    // An invalid authority enters the table. A padded and continued block then refers to it.
    let frames = b"\x03\0\0\x0b\x01\x04\0\0\0\x01\x83\x41\x03a/b\x40\x01x\x01y\
        \0\0\x03\x01\x08\0\0\0\x03\x01\xbf\0\0\0\x04\x09\x04\0\0\0\x03\xbe\x41\x81\x63";
    let mut seeds = vec![
        tagged(WRITES, join(state::key_commands())),
        tagged(WRITES, join(state::commands())),
        tagged(WRITES, join(state::job_commands())),
        tagged(RANGE, state::all_keys().encode_to_vec()),
        tagged(WATCH, watch.encode_to_vec()),
        tagged(LISTS, AckRequest { topic: "t".into(), deliveries: vec![1, 300] }.encode_to_vec()),
        tagged(HTTP2, frames),
        tagged(SESSION, "ff-3-1-7"),
        tagged(LINE, r#"SET "a\n b" 'c'"#),
        tagged(LINE, "APPEND t m"),
        tagged(PAIRS, r#"{"a": "\u00e9", "b": [1.5e3, {"c": null}]}"#),
    ];
    for (method, descriptor) in (0..).zip(&*REQUESTS) {
        seeds.push(tagged(GATEWAY, tagged(method, example(descriptor, 3))));
    }
    seeds
}

/// Returns a JSON object with all fields of a message, and the first of each `oneof`.
fn example(descriptor: &MessageDescriptor, depth: usize) -> String {
    use prost_reflect::Kind;
    let fields = descriptor.fields().filter(|field| {
        let first = field.containing_oneof().and_then(|oneof| oneof.fields().next());
        0 < depth && first.is_none_or(|first| first == *field)
    });
    let fields = fields.map(|field| {
        #[expect(clippy::wildcard_enum_match_arm, reason = "all other kinds are numbers")]
        let value = match field.kind() {
            Kind::Message(inner) => example(&inner, depth - 1),
            Kind::Enum(known) => format!("{:?}", known.default_value().name()),
            Kind::String | Kind::Bytes => r#""YQ==""#.into(),
            Kind::Bool => "true".into(),
            _ => "1".into(),
        };
        let value = if field.is_list() { format!("[{value}]") } else { value };
        format!("{:?}:{value}", field.name())
    });
    format!("{{{}}}", Vec::from_iter(fields).join(","))
}
