//! A minimal HTTP/2 client for malformed requests (RFC 9113, RFC 7541).

use std::io::{Read, Write};
use std::net::TcpStream;

/// The client connection preface.
pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const GOAWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;

pub(crate) const END_STREAM: u8 = 1;
pub(crate) const END_HEADERS: u8 = 4;
const ACK: u8 = 1;

/// Encodes a frame.
pub(crate) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap();
    let mut frame = length.to_be_bytes()[1..].to_vec();
    frame.extend([kind, flags]);
    frame.extend(stream.to_be_bytes());
    frame.extend(payload);
    frame
}

/// Returns the preface and an empty SETTINGS frame.
pub(crate) fn opening() -> Vec<u8> {
    let mut bytes = PREFACE.to_vec();
    bytes.extend(frame(SETTINGS, 0, 0, &[]));
    bytes
}

/// Completes the handshake and waits for the server's window update, after which the full
/// flow-control windows are available.
pub(crate) fn open(connection: &mut TcpStream) {
    connection.write_all(&opening()).unwrap();
    let mut is_wide = false;
    while !is_wide {
        let mut head = [0; 9];
        connection.read_exact(&mut head).unwrap();
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        connection.read_exact(&mut vec![0; usize::try_from(length).unwrap()]).unwrap();
        if (head[3], head[4]) == (SETTINGS, 0) {
            connection.write_all(&frame(SETTINGS, ACK, 0, &[])).unwrap();
        }
        is_wide = head[3] == WINDOW_UPDATE;
    }
}

/// Encodes a literal header field.
pub(crate) fn field(name: &str, value: &str) -> Vec<u8> {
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
pub(crate) fn head(stream: u32, path: &str, more: &[(&str, &str)]) -> Vec<u8> {
    frame(HEADERS, 0, stream, &fields(path, more))
}

/// Returns the complete HEADERS frame of a call.
pub(crate) fn whole_head(stream: u32, path: &str) -> Vec<u8> {
    frame(HEADERS, END_HEADERS, stream, &fields(path, &[]))
}

/// Returns a complete HEADERS frame with this `:authority` as its last pseudo-header.
pub(crate) fn head_to(stream: u32, path: &str, authority: &str) -> Vec<u8> {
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

/// Reads until a call ends. Returns true if the response had a message.
pub(crate) fn has_answer(connection: &mut TcpStream, stream: u32) -> bool {
    let mut has_message = false;
    loop {
        let mut head = [0; 9];
        connection.read_exact(&mut head).unwrap();
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        connection.read_exact(&mut vec![0; usize::try_from(length).unwrap()]).unwrap();
        let (kind, flags) = (head[3], head[4]);
        let is_this = u32::from_be_bytes([head[5], head[6], head[7], head[8]]) == stream;
        has_message |= is_this && kind == DATA && length > 0;
        let has_ended = matches!(kind, HEADERS | DATA) && flags & END_STREAM != 0;
        if is_this && (has_ended || kind == RST_STREAM) || kind == GOAWAY {
            return has_message;
        }
    }
}

/// Reads until the server ends the stream or the connection. Returns false on a timeout.
pub(crate) fn wait_for_end_of_stream(connection: &mut TcpStream, stream: u32) -> bool {
    loop {
        let mut head = [0; 9];
        if let Err(error) = connection.read_exact(&mut head) {
            return error.kind() != std::io::ErrorKind::WouldBlock;
        }
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        let mut payload = vec![0; usize::try_from(length).unwrap()];
        connection.read_exact(&mut payload).unwrap();
        let (kind, flags) = (head[3], head[4]);
        let is_this = u32::from_be_bytes([head[5], head[6], head[7], head[8]]) == stream;
        match kind {
            HEADERS | DATA if is_this && flags & END_STREAM != 0 => return true,
            RST_STREAM if is_this => return true,
            GOAWAY => return true,
            _ => {}
        }
    }
}
