//! An HTTP/1.1 client that can send while it receives, and that preserves chunk boundaries.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::servers::Servers;

pub(super) const WAIT_MAX: Duration = Duration::from_secs(60);

/// A request for a watcher of the key `a`.
pub(super) const WATCH: &str = r#"{"create_request":{"key":"YQ=="}}"#;

pub(super) struct Call {
    socket: BufReader<TcpStream>,
    status: Option<u16>,
    /// The unread length of a response that is not chunked.
    length: Option<usize>,
}

impl Call {
    /// Sends the head of a request. A path without a leading slash is relative to `/v3/`.
    pub(super) fn begin(server: &Servers, method: &str, path: &str, headers: &[&str]) -> Self {
        let mut socket = TcpStream::connect(server.urls[0].trim_start_matches("http://")).unwrap();
        socket.set_read_timeout(Some(WAIT_MAX)).unwrap();
        socket.set_nodelay(true).unwrap();
        let prefix = if path.starts_with('/') { "" } else { "/v3/" };
        let has_host = headers.iter().any(|header| header.starts_with("host:"));
        let host = if has_host { "" } else { "host: localhost\r\n" };
        let headers: String = headers.iter().flat_map(|header| [header, "\r\n"]).collect();
        let head = format!("{method} {prefix}{path} HTTP/1.1\r\n{host}{headers}\r\n");
        socket.write_all(head.as_bytes()).unwrap();
        Self { socket: BufReader::new(socket), status: None, length: None }
    }

    /// Sends a complete request.
    pub(super) fn post(server: &Servers, path: &str, headers: &[&str], body: &str) -> Self {
        let length = format!("content-length: {}", body.len());
        let mut call = Self::begin(server, "POST", path, &[headers, &[&length]].concat());
        call.write(body);
        call
    }

    /// Begins a request whose body follows in chunks.
    pub(super) fn open(server: &Servers, path: &str) -> Self {
        Self::begin(server, "POST", path, &["transfer-encoding: chunked"])
    }

    /// Sends a chunk. An empty one ends the body.
    pub(super) fn send(&mut self, text: &str) -> &mut Self {
        self.write(&format!("{:x}\r\n{text}\r\n", text.len()))
    }

    pub(super) fn write(&mut self, text: &str) -> &mut Self {
        self.socket.get_mut().write_all(text.as_bytes()).unwrap();
        self
    }

    pub(super) fn status(&mut self) -> u16 {
        if self.status.is_none() {
            self.status = self.line().split(' ').nth(1).map(|code| code.parse().unwrap());
            while let Some((name, value)) = self.line().split_once(": ") {
                if name.eq_ignore_ascii_case("content-length") {
                    self.length = value.parse().ok();
                }
            }
        }
        self.status.expect("the server responds")
    }

    /// Returns the next chunk, or the whole body if it is not chunked. The last chunk is empty.
    pub(super) fn chunk(&mut self) -> String {
        self.status();
        let length = self.length.as_mut().map(std::mem::take);
        let mut bytes =
            vec![0; length.unwrap_or_else(|| usize::from_str_radix(&self.line(), 16).unwrap())];
        self.socket.read_exact(&mut bytes).unwrap();
        if length.is_none() {
            self.line();
        }
        String::from_utf8(bytes).unwrap()
    }

    /// Returns the next JSON value, which may span several chunks.
    pub(super) fn json(&mut self) -> Value {
        let mut text = String::new();
        loop {
            let chunk = self.chunk();
            if chunk.is_empty() {
                return serde_json::json!({ "invalid": text });
            }
            text += &chunk;
            if let Ok(value) = serde_json::from_str(&text) {
                return value;
            }
        }
    }

    /// Returns the next result of a stream, which must be one line in one chunk.
    pub(super) fn result(&mut self) -> Value {
        let chunk = self.chunk();
        assert!(chunk.starts_with(r#"{"result":"#), "{chunk:.300}");
        assert_eq!(chunk.find('\n'), Some(chunk.len() - 1));
        serde_json::from_str::<Value>(&chunk).unwrap()["result"].take()
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.socket.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }
}

/// Sends a request that must succeed.
pub(super) fn post(server: &Servers, path: &str, body: &str) -> Value {
    let mut call = Call::post(server, path, &[], body);
    let json = call.json();
    assert_eq!(call.status(), 200, "{path} {body:.200}: {json}");
    json
}

/// Returns a request that sets the key `a` to `characters` characters of base64.
pub(super) fn large_put(characters: usize) -> String {
    format!(r#"{{"key":"YQ==","value":"{}"}}"#, "A".repeat(characters))
}

/// Returns true if a line of the metrics contains all `parts`.
pub(super) fn has_metric(server: &Servers, parts: &[&str]) -> bool {
    let page = Call::begin(server, "GET", "/metrics", &[]).chunk();
    page.split_inclusive('\n').any(|line| parts.iter().all(|part| line.contains(part)))
}

#[track_caller]
pub(super) fn wait_until(mut condition: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < WAIT_MAX, "the condition is still false");
        thread::sleep(Duration::from_millis(10));
    }
}
