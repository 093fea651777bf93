//! A minimal HTTP/2 client for malformed requests (RFC 9113, RFC 7541).

use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::wire::{Connection, SILENCE_MAX};

/// The client connection preface.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The frame with a part of a body.
pub const DATA: u8 = 0;
/// The frame that begins headers or trailers.
pub const HEADERS: u8 = 1;
/// The frame that cancels a stream.
pub const RST_STREAM: u8 = 3;
/// The frame with the parameters of a connection.
pub const SETTINGS: u8 = 4;
/// The frame that ends a connection.
pub const GOAWAY: u8 = 7;
/// The frame that widens a flow-control window.
pub const WINDOW_UPDATE: u8 = 8;
/// The frame with further headers.
pub const CONTINUATION: u8 = 9;

/// The flag on the last frame of a stream.
pub const END_STREAM: u8 = 1;
/// The flag on the last frame of the headers.
pub const END_HEADERS: u8 = 4;
const ACK: u8 = 1;

/// Encodes a frame.
pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap();
    let mut frame = length.to_be_bytes()[1..].to_vec();
    frame.extend([kind, flags]);
    frame.extend(stream.to_be_bytes());
    frame.extend(payload);
    frame
}

/// Returns the preface and an empty SETTINGS frame.
pub fn opening() -> Vec<u8> {
    let mut bytes = PREFACE.to_vec();
    bytes.extend(frame(SETTINGS, 0, 0, &[]));
    bytes
}

/// Encodes a literal header field.
pub fn field(name: &str, value: &str) -> Vec<u8> {
    let mut bytes = vec![0];
    for text in [name, value] {
        number(&mut bytes, text.len());
        bytes.extend(text.as_bytes());
    }
    bytes
}

/// Encodes an HPACK integer with a 7-bit prefix.
fn number(bytes: &mut Vec<u8>, number: usize) {
    let Some(mut rest) = number.checked_sub(127) else {
        bytes.push(u8::try_from(number).unwrap());
        return;
    };
    bytes.push(127);
    while rest >= 128 {
        bytes.push(u8::try_from(rest % 128).unwrap() | 128);
        rest /= 128;
    }
    bytes.push(u8::try_from(rest).unwrap());
}

/// Returns the HEADERS frame of a call, without END_HEADERS.
pub fn head(stream: u32, path: &str, more: &[(&str, &str)]) -> Vec<u8> {
    frame(HEADERS, 0, stream, &fields(path, more))
}

/// Returns the complete HEADERS frame of a call.
pub fn whole_head(stream: u32, path: &str) -> Vec<u8> {
    frame(HEADERS, END_HEADERS, stream, &fields(path, &[]))
}

/// Returns a complete HEADERS frame with this `:authority` as its last pseudo-header.
pub fn head_to(stream: u32, path: &str, authority: &str) -> Vec<u8> {
    let call = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        (":authority", authority),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ];
    let fields: Vec<u8> = call.iter().flat_map(|(name, value)| field(name, value)).collect();
    frame(HEADERS, END_HEADERS, stream, &fields)
}

fn fields(path: &str, more: &[(&str, &str)]) -> Vec<u8> {
    let call = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        (":authority", "localhost"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ];
    call.iter().chain(more).flat_map(|(name, value)| field(name, value)).collect()
}

/// Returns the frames of a serializable read of a key with one byte.
pub fn get(stream: u32, key: u8) -> Vec<u8> {
    let message = [0, 0, 0, 0, 5, 0x0a, 1, key, 0x38, 1];
    let data = frame(DATA, END_STREAM, stream, &message);
    [whole_head(stream, "/etcdserverpb.KV/Range"), data].concat()
}

/// The header of a received frame.
#[derive(Clone, Copy, Debug)]
pub struct FrameHeader {
    /// The length of the payload.
    pub length: u32,
    /// The type, such as [`DATA`].
    pub kind: u8,
    /// The flags, whose meaning depends on the type.
    pub flags: u8,
    /// The stream, or 0 for the connection.
    pub stream: u32,
}

impl FrameHeader {
    /// Returns true if the frame ends this stream, or the whole connection.
    pub fn is_end_of(self, stream: u32) -> bool {
        let is_last = matches!(self.kind, HEADERS | DATA) && self.flags & END_STREAM != 0;
        self.kind == GOAWAY || self.stream == stream && (is_last || self.kind == RST_STREAM)
    }
}

/// Reads a frame, and discards its payload. Panics if the connection stays open and silent.
pub async fn read_frame(connection: &mut impl Connection) -> io::Result<FrameHeader> {
    let read = async {
        let mut head = [0; 9];
        connection.read_exact(&mut head).await?;
        let [high, middle, low, kind, flags, stream @ ..] = head;
        let length = u32::from_be_bytes([0, high, middle, low]);

        connection.read_exact(&mut vec![0; usize::try_from(length).unwrap()]).await?;
        Ok(FrameHeader { length, kind, flags, stream: u32::from_be_bytes(stream) })
    };
    timeout(SILENCE_MAX, read).await.expect("the server sends a frame or closes the connection")
}

/// Completes the handshake and waits for the server's window update, after which the full
/// flow-control windows are available.
pub async fn open(connection: &mut impl Connection) {
    connection.write_all(&opening()).await.unwrap();
    loop {
        let header = read_frame(connection).await.unwrap();
        if header.kind == SETTINGS && header.flags == 0 {
            connection.write_all(&frame(SETTINGS, ACK, 0, &[])).await.unwrap();
        }
        if header.kind == WINDOW_UPDATE {
            return;
        }
    }
}

/// Reads until a call ends. Returns true if the response had a message.
pub async fn has_answer(connection: &mut impl Connection, stream: u32) -> bool {
    let mut has_message = false;
    loop {
        let header = read_frame(connection).await.unwrap();
        has_message |= header.stream == stream && header.kind == DATA && 0 < header.length;
        if header.is_end_of(stream) {
            return has_message;
        }
    }
}

/// Reads until the server ends the stream or the connection. Panics if it does neither.
pub async fn wait_for_end_of_stream(connection: &mut impl Connection, stream: u32) {
    while read_frame(connection).await.is_ok_and(|header| !header.is_end_of(stream)) {}
}
