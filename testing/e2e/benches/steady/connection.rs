//! A minimal gRPC client over HTTP/2 (RFC 9113), for unary calls of one method.
//!
//! The load shares its processors with the members. A full client would take much of their time,
//! especially without optimisation. This one decodes neither headers nor messages: both servers
//! send a message only if the call has succeeded.

use std::collections::{BTreeMap, VecDeque};
use std::io::{BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Buf;

use crate::support::Outcome;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_BYTES: usize = 9;
const INITIAL_WINDOW: usize = 65_535;

/// The types of frames.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

/// The flags of frames.
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

/// The prefix of a header that enters the server's table (RFC 7541, §6.2.1).
const NEW_HEADER: u8 = 0x40;

/// The references to the six headers of the first call (RFC 7541, §6.1).
const KNOWN_HEADERS: [u8; 6] = [0xc3, 0xc2, 0xc1, 0xc0, 0xbf, 0xbe];

/// The amount by which the connection's receive window is opened at a time.
const WINDOW_STEP: u32 = 1 << 29;

/// The maximum number of open streams. Further calls wait, which adds to their latency.
const STREAMS_MAX: usize = 500;

const READ_BUFFER_BYTES: usize = 256 << 10;
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The receiving side of a connection.
pub(crate) struct Connection {
    input: BufReader<TcpStream>,
    payload: Vec<u8>,
    /// The bytes that the server may still send, beyond the initial window.
    window: u32,
    pub(crate) sender: Sender,
}

impl Connection {
    /// Connects to a member, for calls of the method at `path`.
    pub(crate) fn open(url: &str, path: &str) -> Outcome<Self> {
        let address = url.trim_start_matches("http://");
        let socket = TcpStream::connect(address)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(SILENCE_MAX))?;

        let mut output = Output {
            socket: socket.try_clone()?,
            buffer: PREFACE.to_vec(),
            headers: first_headers(address, path)?,
            window: INITIAL_WINDOW,
            next_stream: 1,
            waiting: VecDeque::new(),
            streams: BTreeMap::new(),
        };
        output.put_frame(SETTINGS, 0, 0, &[]);
        output.put_frame(WINDOW_UPDATE, 0, 0, &WINDOW_STEP.to_be_bytes());

        Ok(Self {
            input: BufReader::with_capacity(READ_BUFFER_BYTES, socket),
            payload: Vec::new(),
            window: WINDOW_STEP,
            sender: Sender(Arc::new(Mutex::new(output))),
        })
    }

    /// Waits until any call ends, and returns the time since that call was due.
    pub(crate) fn receive(&mut self) -> Outcome<Duration> {
        loop {
            // The next read may block, and the server may be waiting for the queued frames.
            if self.input.buffer().is_empty() {
                self.sender.flush()?;
            }
            if let Some(due) = self.read_frame()? {
                return Ok(due.elapsed());
            }
        }
    }

    /// Handles one frame. If it ends a call, returns the time at which that call was due.
    fn read_frame(&mut self) -> Outcome<Option<Instant>> {
        let mut header = [0; FRAME_HEADER_BYTES];
        self.input.read_exact(&mut header)?;
        let [high, middle, low, kind, flags, stream @ ..] = header;
        let length = usize::try_from(u32::from_be_bytes([0, high, middle, low]))?;
        let stream = u32::from_be_bytes(stream);

        if self.payload.len() < length {
            self.payload.resize(length, 0);
        }
        self.input.read_exact(&mut self.payload[..length])?;
        let mut payload = &self.payload[..length];

        let mut output = self.sender.lock();
        match kind {
            DATA => {
                output.streams.get_mut(&stream).ok_or("the stream is unknown")?.has_reply = true;
                self.window -= u32::try_from(length)?;
                if self.window < WINDOW_STEP {
                    output.put_frame(WINDOW_UPDATE, 0, 0, &WINDOW_STEP.to_be_bytes());
                    self.window += WINDOW_STEP;
                }
            }
            HEADERS if flags & END_STREAM != 0 => {
                let ended = output.streams.remove(&stream).ok_or("the stream is unknown")?;
                if !ended.has_reply {
                    return Err("a call has failed".into());
                }
                return Ok(Some(ended.due));
            }
            SETTINGS if flags & ACK == 0 => output.put_frame(SETTINGS, ACK, 0, &[]),
            PING if flags & ACK == 0 => output.put_frame(PING, ACK, 0, payload),
            WINDOW_UPDATE if stream == 0 => {
                output.window += usize::try_from(payload.try_get_u32()?)?;
            }
            RST_STREAM if output.streams.contains_key(&stream) => {
                return Err("the member has reset a call".into());
            }
            GOAWAY => return Err("the member has closed the connection".into()),
            _ => {}
        }
        Ok(None)
    }
}

/// The sending side of a connection, which another thread may use.
#[derive(Clone)]
pub(crate) struct Sender(Arc<Mutex<Output>>);

impl Sender {
    /// Queues a call. Its request must fit into a frame of 16 KiB, and its reply into 63 KiB.
    pub(crate) fn queue(&self, request: &[u8], due: Instant) -> Outcome<()> {
        let is_compressed = [0];
        let length = u32::try_from(request.len())?.to_be_bytes();
        let body = [&is_compressed[..], &length, request].concat();

        self.lock().waiting.push_back(Call { body, due });
        Ok(())
    }

    /// Sends the queued calls that the server can accept.
    pub(crate) fn flush(&self) -> Outcome<()> {
        self.lock().flush()
    }

    fn lock(&self) -> MutexGuard<'_, Output> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Output {
    socket: TcpStream,
    buffer: Vec<u8>,
    /// The encoded headers of the next call.
    headers: Vec<u8>,
    /// The bytes that the server still accepts.
    window: usize,
    next_stream: u32,
    waiting: VecDeque<Call>,
    streams: BTreeMap<u32, Stream>,
}

struct Call {
    body: Vec<u8>,
    due: Instant,
}

struct Stream {
    due: Instant,
    has_reply: bool,
}

impl Output {
    fn flush(&mut self) -> Outcome<()> {
        while self.streams.len() < STREAMS_MAX {
            let fits = |call: &mut Call| call.body.len() <= self.window;
            let Some(Call { body, due }) = self.waiting.pop_front_if(fits) else { break };

            let headers = std::mem::replace(&mut self.headers, KNOWN_HEADERS.to_vec());
            self.put_frame(HEADERS, END_HEADERS, self.next_stream, &headers);
            self.put_frame(DATA, END_STREAM, self.next_stream, &body);

            self.streams.insert(self.next_stream, Stream { due, has_reply: false });
            self.window -= body.len();
            self.next_stream += 2;
        }

        self.socket.write_all(&self.buffer)?;
        self.buffer.clear();
        Ok(())
    }

    fn put_frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let [.., high, middle, low] = payload.len().to_be_bytes();
        self.buffer.extend_from_slice(&[high, middle, low, kind, flags]);
        self.buffer.extend_from_slice(&stream.to_be_bytes());
        self.buffer.extend_from_slice(payload);
    }
}

/// Encodes the headers of a connection's first call. Each text must be shorter than 127 bytes.
fn first_headers(address: &str, path: &str) -> Outcome<Vec<u8>> {
    let headers = [
        [":method", "POST"],
        [":scheme", "http"],
        [":path", path],
        [":authority", address],
        ["content-type", "application/grpc"],
        ["te", "trailers"],
    ];

    let mut block = Vec::new();
    for header in headers {
        block.push(NEW_HEADER);
        for text in header {
            block.push(text.len().try_into()?);
            block.extend_from_slice(text.as_bytes());
        }
    }
    Ok(block)
}
