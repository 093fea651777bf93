//! Tests that send header blocks through the filter and check the requests that `h2` decodes.

use std::collections::VecDeque;
use std::convert::Infallible;

use bytes::Bytes;
use http::uri::Authority;
use http::{Request, Response};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex, split};
use tokio::sync::mpsc;

use super::hpack::encode;
use super::*;

/// A deterministic random number generator.
struct Rng(u64);

impl Rng {
    fn below(&mut self, end: usize) -> usize {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.0 >> 33).unwrap() % end
    }

    fn one_of<'a, T>(&mut self, all: &'a [T]) -> &'a T {
        &all[self.below(all.len())]
    }
}

type Field = (String, String);

/// An HPACK encoder (RFC 7541) that picks a random representation for each field.
struct Encoder {
    rng: Rng,
    newest_first: VecDeque<Field>,
    bytes_max: usize,
}

/// The entries of the static table that these tests use.
const STATIC: [(usize, &str, &str); 6] = [
    (1, ":authority", ""),
    (2, ":method", "GET"),
    (3, ":method", "POST"),
    (4, ":path", "/"),
    (6, ":scheme", "http"),
    (58, "user-agent", ""),
];

impl Encoder {
    fn write(&mut self, block: &mut Vec<u8>, name: &str, value: &str) {
        let known = STATIC.iter().copied();
        let added = self.newest_first.iter().enumerate();
        let added = added.map(|(position, (name, value))| (62 + position, &name[..], &value[..]));
        let same_name: Vec<_> = known.chain(added).filter(|&(_, known, _)| known == name).collect();

        let same = same_name.iter().find(|&&(_, _, known)| known == value);
        if let Some(&(index, _, _)) = same
            && self.rng.below(4) > 0
        {
            number(block, 0x80, 7, index);
            return;
        }

        let (kind, bits) = *self.rng.one_of(&[(0x40, 6), (0x40, 6), (0x00, 4), (0x10, 4)]);
        let index = match self.rng.below(3) {
            0 => 0,
            _ if same_name.is_empty() => 0,
            _ => self.rng.one_of(&same_name).0,
        };

        number(block, kind, bits, index);
        if index == 0 {
            self.text(block, name);
        }
        self.text(block, value);

        if kind == 0x40 {
            self.newest_first.push_front((name.to_owned(), value.to_owned()));
            self.shrink();
        }
    }

    fn text(&mut self, block: &mut Vec<u8>, text: &str) {
        match encode(text).filter(|_| self.rng.below(2) == 0) {
            Some(coded) => {
                number(block, 0x80, 7, coded.len());
                block.extend(coded);
            }
            None => {
                number(block, 0, 7, text.len());
                block.extend(text.as_bytes());
            }
        }
    }

    /// Writes a dynamic table size update.
    fn resize(&mut self, block: &mut Vec<u8>, bytes_max: usize) {
        number(block, 0x20, 5, bytes_max);
        self.bytes_max = bytes_max;
        self.shrink();
    }

    fn shrink(&mut self) {
        let size = |(name, value): &Field| name.len() + value.len() + 32;
        while self.newest_first.iter().map(size).sum::<usize>() > self.bytes_max {
            self.newest_first.pop_back();
        }
    }
}

fn number(block: &mut Vec<u8>, kind: u8, bits: u32, number: usize) {
    let mask = (1 << bits) - 1;
    if number < mask {
        block.push(kind | u8::try_from(number).unwrap());
        return;
    }

    block.push(kind | u8::try_from(mask).unwrap());
    let mut rest = number - mask;
    while rest >= 128 {
        block.push(u8::try_from(rest % 128).unwrap() | 128);
        rest /= 128;
    }
    block.push(u8::try_from(rest).unwrap());
}

/// Splits a header block into frames at random, with random padding and priority flags.
fn frames(rng: &mut Rng, stream: u32, block: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut rest = block;
    let mut kind = HEADERS;

    // `h2` accepts at most five frames.
    for position in 0.. {
        let is_last = position == 3 || rng.below(3) > 0;
        let length = if is_last { rest.len() } else { rng.below(rest.len() + 1) };
        let (part, after) = rest.split_at(length);

        let mut payload = part.to_vec();
        let mut flags = 0;
        if kind == HEADERS {
            flags |= END_STREAM;
            if rng.below(4) == 0 {
                flags |= PRIORITY;
                payload = [&[0, 0, 0, 0, 16][..], &payload].concat();
            }
            if rng.below(4) == 0 {
                flags |= PADDED;
                payload.insert(0, 3);
                payload.extend([0; 3]);
            }
        }
        if after.is_empty() {
            flags |= END_HEADERS;
        }

        let frame = Frame { length: 0, kind, flags, stream: stream.to_be_bytes() };
        frame.write(&mut bytes, flags, &[&payload[..]]);
        if after.is_empty() {
            break;
        }

        rest = after;
        kind = CONTINUATION;
    }
    bytes
}

const AUTHORITIES: [&str; 9] = [
    "localhost:2379",
    "10.0.0.1:2379",
    "[::1]:2379",
    "",
    "#initially=[http://127.0.0.1:2379]",
    "127.0.0.1:2379,127.0.0.1:22379",
    "/run/quorate.sock",
    "{\"}|~^`<>",
    "\\",
];

/// The path, the authority and the sorted headers of a request.
type Seen = (String, Option<String>, Vec<Field>);

/// Reads requests as a server does, with `h2`.
fn serve(stream: tokio::io::DuplexStream) -> mpsc::UnboundedReceiver<Seen> {
    let (sender, receiver) = mpsc::unbounded_channel();
    let service = service_fn(move |request: Request<Incoming>| {
        let uri = request.uri();
        let text = |value: &http::HeaderValue| value.to_str().unwrap().to_owned();
        let mut fields: Vec<_> =
            request.headers().iter().map(|(name, value)| (name.to_string(), text(value))).collect();

        fields.sort();
        let seen = (uri.path().to_owned(), uri.authority().map(Authority::to_string), fields);
        sender.send(seen).unwrap();
        async { Ok::<_, Infallible>(Response::new(Empty::<Bytes>::new())) }
    });

    tokio::spawn(async move {
        let stream = TokioIo::new(AuthorityFilter::new(stream));
        http2::Builder::new(TokioExecutor::new()).serve_connection(stream, service).await
    });
    receiver
}

async fn all_calls_arrive(seed: u64) {
    let (client, server) = duplex(1024);
    let mut seen = serve(server);
    let (mut answers, mut client) = split(client);
    tokio::spawn(async move { tokio::io::copy(&mut answers, &mut tokio::io::sink()).await });

    let mut rng = Rng(seed);
    let mut encoder =
        Encoder { rng: Rng(seed + 1000), newest_first: VecDeque::new(), bytes_max: 4096 };
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec();
    let mut expected = Vec::new();

    for call in 0..60 {
        let path = format!("/{}", rng.below(5));
        let authority = (rng.below(5) > 0).then(|| *rng.one_of(&AUTHORITIES));
        let mut pseudo = vec![(":method", "POST"), (":scheme", "http"), (":path", &path)];
        if let Some(authority) = authority {
            pseudo.insert(rng.below(pseudo.len() + 1), (":authority", authority));
        }

        let mut fields = Vec::new();
        for name in ["user-agent", "a", "b", "c"] {
            let letters = [3, 30, 300][rng.below(3)];
            if rng.below(2) == 0 {
                fields.push((name.to_owned(), format!("{}", rng.below(3)).repeat(letters)));
            }
        }

        let mut block = Vec::new();
        if rng.below(10) == 0 {
            let size = *rng.one_of(&[0, 100, 500, 4096]);
            encoder.resize(&mut block, size);
        }
        for (name, value) in pseudo {
            encoder.write(&mut block, name, value);
        }
        for (name, value) in &fields {
            encoder.write(&mut block, name, value);
        }
        bytes.extend(frames(&mut rng, 2 * call + 1, &block));

        // Split the stream at random positions.
        let length = rng.below(bytes.len() + 1);
        client.write_all(&bytes[..length]).await.unwrap();
        bytes.drain(..length);
        if rng.below(2) == 0 {
            client.write_all(&bytes).await.unwrap();
            bytes.clear();
        }

        tokio::task::yield_now().await;
        fields.sort();
        let authority = authority.filter(|authority| Authority::try_from(*authority).is_ok());
        expected.push((path, authority.map(str::to_owned), fields));
    }

    client.write_all(&bytes).await.unwrap();
    for (call, expected) in expected.into_iter().enumerate() {
        assert_eq!(seen.recv().await, Some(expected), "seed {seed}, call {call}");
    }
}

#[tokio::test]
async fn calls_with_any_authority_arrive_and_all_else_is_unchanged() {
    for seed in 0..50 {
        all_calls_arrive(seed).await;
    }
}

/// Sends the frames, and returns all bytes received until the connection closes.
async fn answer(frames: &[u8]) -> Vec<u8> {
    let (client, server) = duplex(1024 * 1024);
    let seen = serve(server);
    let (mut answers, mut client) = split(client);
    client.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    // The server may close the connection before it has received everything.
    client.write_all(frames).await.ok();

    let mut bytes = Vec::new();
    answers.read_to_end(&mut bytes).await.unwrap();
    drop(seen);
    bytes
}

#[tokio::test]
async fn a_malformed_header_block_ends_the_connection() {
    let blocks: [&[u8]; 6] = [
        &[0x80],
        &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1],
        // A field that was never added.
        &[0xff, 0x70],
        &[0xff, 0xff, 1],
        // A name that is longer than the block.
        &[0x40, 10, b'a'],
        &[0x41],
    ];

    for block in blocks {
        let mut frames = Vec::new();
        let frame = Frame { length: 0, kind: HEADERS, flags: 0, stream: [0, 0, 0, 1] };
        frame.write(&mut frames, END_HEADERS | END_STREAM, &[block]);

        let answer = answer(&frames).await;
        // The frame type is GOAWAY, with no flags and stream 0.
        let goaway = answer.windows(6).any(|head| head == [7, 0, 0, 0, 0, 0]);
        assert!(goaway, "{block:?}: {answer:?}");
    }
}

#[tokio::test]
async fn a_header_block_without_an_end_is_not_collected_for_ever() {
    let mut frames = Vec::new();
    let frame = Frame { length: 0, kind: HEADERS, flags: 0, stream: [0, 0, 0, 1] };
    frame.write(&mut frames, 0, &[&[0x82]]);
    for _ in 0..100 {
        let more = Frame { kind: CONTINUATION, ..frame };
        more.write(&mut frames, 0, &[&[0x82; 1000]]);
    }

    answer(&frames).await;
}

#[test]
fn only_a_frame_of_headers_is_a_request() {
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    // The payload of these settings resembles the start of a request.
    bytes.extend([0, 0, 6, 4, 0, 0, 0, 0, 0, 0, 4, 0, HEADERS, 0, 0]);
    bytes.extend([0, 0, 40, HEADERS, 0, 0, 0, 0, 1]);

    assert!(has_request(&bytes));
    assert!((0..bytes.len()).all(|length| !has_request(&bytes[..length])));
}

#[test]
fn a_burst_of_small_frames_arrives_unchanged_in_several_turns() {
    let frame = [0, 0, 1, 0, 0, 0, 0, 0, 1, 7];
    let sent = [&[0; PREFACE_LEN][..], &frame.repeat(300)].concat();
    let mut filter = AuthorityFilter::new(&sent[..]);

    let mut context = Context::from_waker(std::task::Waker::noop());
    let mut space = [0; 4096];
    let mut received = ReadBuf::new(&mut space);

    for frames in [128, 256, 300] {
        filter.turn().begin();
        while received.filled().len() < sent.len()
            && Pin::new(&mut filter).poll_read(&mut context, &mut received).is_ready()
        {}
        assert_eq!(received.filled(), &sent[..PREFACE_LEN + frames * frame.len()]);
    }
}
