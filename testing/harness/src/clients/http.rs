//! A minimal HTTP/1.1 client that can also send malformed requests.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::io::{
    AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, ReadBuf,
};

/// An HTTP response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The status code.
    pub status: u16,
    /// The headers, with their names in lower case.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: String,
}

impl Answer {
    /// Returns the value of a header. `name` must be in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        let found = self.headers.iter().find(|(known, _)| known == name);
        found.map(|(_, value)| value.as_str())
    }

    /// Returns the status and the body without its trailing newline.
    pub fn parts(&self) -> (u16, &str) {
        (self.status, self.body.strip_suffix('\n').unwrap_or(&self.body))
    }

    /// Parses the body as JSON.
    pub fn json(&self) -> serde_json::Value {
        let json = serde_json::from_str(&self.body);
        json.unwrap_or_else(|error| panic!("no JSON: {error}: {self:?}"))
    }
}

/// A request builder.
#[derive(Clone, Debug)]
pub struct Request {
    head: String,
    body: Option<Vec<u8>>,
    timeout: Duration,
}

/// The default response timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

impl Request {
    /// Creates a request without a body.
    pub fn new(method: &str, path: &str) -> Self {
        Self::to("test", method, path)
    }

    /// Creates a request with this `Host` header.
    pub fn to(host: &str, method: &str, path: &str) -> Self {
        let head = format!("{method} {path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n");
        Self { head, body: None, timeout: RESPONSE_TIMEOUT }
    }

    /// Adds a header.
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.head.push_str(&format!("{name}: {value}\r\n"));
        self
    }

    /// Sets the body.
    pub fn body(mut self, body: impl Into<Vec<u8>>) -> Self {
        self.body = Some(body.into());
        self
    }

    /// Sets the response timeout.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sends the request to a local port.
    pub fn send(&self, port: u16) -> io::Result<Answer> {
        let mut stream = connect(port, self.timeout)?;
        // The server may reject a large body and close the connection before the write ends.
        let sent = stream.write_all(&self.bytes());
        let answer = read_answer(&mut stream, self.head.starts_with("HEAD "));
        answer.or_else(|error| sent.and(Err(error)))
    }

    /// Sends the request over an open connection, without blocking the thread.
    pub async fn send_over(
        &self,
        mut stream: impl AsyncRead + AsyncWrite + Send + Unpin,
    ) -> io::Result<Answer> {
        let exchange = async {
            // As in `send`, a response explains a failed write.
            let sent = stream.write_all(&self.bytes()).await;
            let answer = receive_answer(&mut stream, self.head.starts_with("HEAD ")).await;
            answer.or_else(|error| sent.and(Err(error)))
        };
        tokio::time::timeout(self.timeout, exchange).await?
    }

    /// Returns the encoded request.
    pub fn bytes(&self) -> Vec<u8> {
        let mut bytes = self.head.clone().into_bytes();
        if let Some(body) = &self.body {
            bytes.extend(format!("content-length: {}\r\n", body.len()).into_bytes());
        }
        bytes.extend(b"\r\n");
        bytes.extend(self.body.iter().flatten());
        bytes
    }
}

/// Connects to a local port, with a timeout for each read and write.
pub fn connect(port: u16, timeout: Duration) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    Ok(stream)
}

/// Like [`receive_answer`], but blocks the thread.
pub fn read_answer(stream: &mut (impl Read + Send), is_bare: bool) -> io::Result<Answer> {
    let answer = receive_answer(&mut Blocking(stream), is_bare).now_or_never();
    answer.expect("a blocking read is never pending")
}

/// A blocking reader with the interface of an asynchronous one.
struct Blocking<'a>(&'a mut (dyn Read + Send));

impl AsyncRead for Blocking<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            match self.0.read(buffer.initialize_unfilled()) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => return Poll::Ready(read.map(|count| buffer.advance(count))),
            }
        }
    }
}

/// Reads one response. `is_bare` means that it has no body, as for HEAD.
pub async fn receive_answer(
    stream: &mut (dyn AsyncRead + Send + Unpin),
    is_bare: bool,
) -> io::Result<Answer> {
    let other = |what: &str| io::Error::other(format!("invalid HTTP response: {what}"));
    let mut reader = BufReader::new(stream);
    let mut line = String::new();
    reader.read_line(&mut line).await?;
    let status = line.split(' ').nth(1).and_then(|status| status.parse().ok());
    let status = status.ok_or_else(|| other(&format!("{line:?}")))?;
    let mut headers = Vec::new();
    loop {
        line.clear();
        reader.read_line(&mut line).await?;
        let Some((name, value)) = line.trim_end().split_once(": ") else { break };
        headers.push((name.to_ascii_lowercase(), value.to_owned()));
    }
    let length = headers.iter().find(|(name, _)| name == "content-length");
    let length = length.and_then(|(_, length)| length.parse().ok()).filter(|_| !is_bare);
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body).await?;
    let has = |name: &str, value: &str| headers.iter().any(|it| it.0 == name && it.1 == value);
    let has_chunks = has("transfer-encoding", "chunked") && has("content-type", "application/json");
    // A stream of the gateway may never end, so only its first line is read.
    while has_chunks && !is_bare && !body.starts_with(br#"{"result":"#) {
        line.clear();
        reader.read_line(&mut line).await?;
        let length = u64::from_str_radix(line.trim_end(), 16).map_err(|_| other(&line))?;
        (&mut reader).take(length).read_to_end(&mut body).await?;
        reader.read_line(&mut line).await?;
        if length == 0 {
            break;
        }
    }
    let body = String::from_utf8(body).map_err(|_| other("the body is not UTF-8"))?;
    Ok(Answer { status, headers, body })
}
