//! An HTTP/1.1 client for the JSON gateway. It can send while it receives, and it preserves chunk
//! boundaries. The URL of a server begins with `http://` or `unix://`.

use std::fmt::Debug;

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpStream, UnixStream};

use crate::{in_time, wait_for};

/// A request for a watcher of the key `a`.
pub const WATCH: &str = r#"{"create_request":{"key":"YQ=="}}"#;

/// A request and its response, on their own connection.
#[derive(Debug)]
pub struct Call {
    socket: BufReader<Box<dyn Socket>>,
    status: Option<u16>,
    /// The unread length of a response that is not chunked.
    length: Option<usize>,
}

impl Call {
    /// Sends the head of a request. A path without a leading slash is relative to `/v3/`.
    pub async fn begin(url: &str, method: &str, path: &str, headers: &[&str]) -> Self {
        let prefix = if path.starts_with('/') { "" } else { "/v3/" };
        let has_host = headers.iter().any(|header| header.starts_with("host:"));
        let host = if has_host { "" } else { "host: localhost\r\n" };
        let headers: String = headers.iter().flat_map(|header| [header, "\r\n"]).collect();
        let head = format!("{method} {prefix}{path} HTTP/1.1\r\n{host}{headers}\r\n");

        let mut socket = connect(url).await;
        socket.write_all(head.as_bytes()).await.unwrap();
        Self { socket: BufReader::new(socket), status: None, length: None }
    }

    /// Sends a complete request.
    pub async fn post(url: &str, path: &str, headers: &[&str], body: &str) -> Self {
        let length = format!("content-length: {}", body.len());
        let mut call = Self::begin(url, "POST", path, &[headers, &[&length]].concat()).await;
        call.write(body).await;
        call
    }

    /// Begins a request whose body follows in chunks.
    pub async fn open(url: &str, path: &str) -> Self {
        Self::begin(url, "POST", path, &["transfer-encoding: chunked"]).await
    }

    /// Sends a chunk. An empty one ends the body.
    pub async fn send(&mut self, text: &str) -> &mut Self {
        self.write(&format!("{:x}\r\n{text}\r\n", text.len())).await
    }

    /// Sends text without framing.
    pub async fn write(&mut self, text: &str) -> &mut Self {
        in_time(self.socket.write_all(text.as_bytes())).await.unwrap();
        self
    }

    /// Waits for the head of the response, and returns its status.
    pub async fn status(&mut self) -> u16 {
        if self.status.is_none() {
            self.status = self.line().await.split(' ').nth(1).map(|code| code.parse().unwrap());
            while let Some((name, value)) = self.line().await.split_once(": ") {
                if name.eq_ignore_ascii_case("content-length") {
                    self.length = value.parse().ok();
                }
            }
        }
        self.status.expect("the server responds")
    }

    /// Returns the next chunk, or the whole body if it is not chunked. The last chunk is empty.
    pub async fn chunk(&mut self) -> String {
        self.status().await;
        let length = self.length.as_mut().map(std::mem::take);
        let size = match length {
            Some(length) => length,
            None => usize::from_str_radix(&self.line().await, 16).unwrap(),
        };

        let mut bytes = vec![0; size];
        in_time(self.socket.read_exact(&mut bytes)).await.unwrap();
        if length.is_none() {
            self.line().await;
        }
        String::from_utf8(bytes).unwrap()
    }

    /// Returns the next JSON value, which may span several chunks.
    pub async fn json(&mut self) -> Value {
        let mut text = String::new();
        loop {
            let chunk = self.chunk().await;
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
    pub async fn result(&mut self) -> Value {
        let chunk = self.chunk().await;
        assert!(chunk.starts_with(r#"{"result":"#), "{chunk:.300}");
        assert_eq!(chunk.find('\n'), Some(chunk.len() - 1));
        serde_json::from_str::<Value>(&chunk).unwrap()["result"].take()
    }

    async fn line(&mut self) -> String {
        let mut line = String::new();
        in_time(self.socket.read_line(&mut line)).await.unwrap();
        line.trim_end().to_owned()
    }
}

/// Sends a request that must succeed.
pub async fn post(url: &str, path: &str, body: &str) -> Value {
    let mut call = Call::post(url, path, &[], body).await;
    let json = call.json().await;
    assert_eq!(call.status().await, 200, "{path} {body:.200}: {json}");
    json
}

/// Returns a request that sets the key `a` to `characters` characters of base64.
pub fn large_put(characters: usize) -> String {
    format!(r#"{{"key":"YQ==","value":"{}"}}"#, "A".repeat(characters))
}

/// Returns true if a line of the metrics contains all `parts`.
pub async fn has_metric(url: &str, parts: &[&str]) -> bool {
    let page = Call::begin(url, "GET", "/metrics", &[]).await.chunk().await;
    page.split_inclusive('\n').any(|line| parts.iter().all(|part| line.contains(part)))
}

/// Returns true if the server has `count` watchers.
pub async fn has_watchers(url: &str, count: usize) -> bool {
    has_metric(url, &[&format!("etcd_debugging_mvcc_watcher_total {count}\n")]).await
}

/// Waits until the server has no watcher.
pub async fn wait_for_no_watchers(url: &str) {
    wait_for("all watchers end", async || has_watchers(url, 0).await.then_some(())).await;
}

trait Socket: AsyncRead + AsyncWrite + Debug + Send + Unpin {}

impl Socket for TcpStream {}
impl Socket for UnixStream {}

async fn connect(url: &str) -> Box<dyn Socket> {
    if let Some(path) = url.strip_prefix("unix://") {
        return Box::new(UnixStream::connect(path).await.unwrap());
    }

    let socket = TcpStream::connect(url.trim_start_matches("http://")).await.unwrap();
    socket.set_nodelay(true).unwrap();
    Box::new(socket)
}
