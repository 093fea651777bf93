//! A minimal HTTP client that fetches one document from a member, with limits on time and size.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::uri::{Authority, Scheme};
use http::{Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Empty, LengthLimitError, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The maximum document size. It fits the statuses of seven members with the maximum number of
/// topics.
const BYTES_MAX: usize = 16 * 1024 * 1024;

/// An error from [`fetch`].
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The URL is invalid.
    #[error("{0:?} is not a valid URL; use http://host:port/path")]
    Url(String),
    /// The connection could not be established.
    #[error("{authority}: {error}")]
    Connect {
        /// The server's address.
        authority: Authority,
        /// The cause.
        error: io::Error,
    },
    /// The connection broke.
    #[error("{authority}: {error}")]
    Broken {
        /// The server's address.
        authority: Authority,
        /// The cause.
        error: hyper::Error,
    },
    /// The response status was not 200.
    #[error("{authority} returned {status} for {path}; is it running this version of quorate?")]
    Status {
        /// The server's address.
        authority: Authority,
        /// The requested path.
        path: String,
        /// The response status.
        status: StatusCode,
    },
    /// The document is too large.
    #[error("{authority}: the response has more than {BYTES_MAX} bytes; is this a member?")]
    TooLarge {
        /// The server's address.
        authority: Authority,
    },
    /// The request timed out.
    #[error("{authority} did not answer within {request_timeout:?}")]
    TimedOut {
        /// The server's address.
        authority: Authority,
        /// The timeout that expired.
        request_timeout: Duration,
    },
}

/// Fetches the document at a URL such as `http://127.0.0.1:2379/status`.
///
/// # Errors
/// Fails unless the complete document arrives within `request_timeout`.
pub async fn fetch(url: &str, request_timeout: Duration) -> Result<Bytes, FetchError> {
    let uri: Uri = url.parse().map_err(|_| FetchError::Url(url.to_owned()))?;
    let is_http = uri.scheme() == Some(&Scheme::HTTP);
    let authority = uri.authority().filter(|authority| is_http && !authority.host().is_empty());
    let authority = authority.ok_or_else(|| FetchError::Url(url.to_owned()))?.clone();
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    match timeout(request_timeout, exchange(&authority, path)).await {
        Ok(outcome) => outcome,
        Err(_) => Err(FetchError::TimedOut { authority, request_timeout }),
    }
}

async fn exchange(authority: &Authority, path: &str) -> Result<Bytes, FetchError> {
    let host = authority.host().trim_start_matches('[').trim_end_matches(']');
    let port = authority.port_u16().unwrap_or(80);
    let stream = TcpStream::connect((host, port)).await;
    let stream =
        stream.map_err(|error| FetchError::Connect { authority: authority.clone(), error })?;
    let broken = |error| FetchError::Broken { authority: authority.clone(), error };
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(broken)?;
    let request = Request::get(path)
        .header(header::HOST, authority.as_str())
        .header(header::CONNECTION, "close")
        .body(Empty::<Bytes>::new())
        .map_err(|_| FetchError::Url(format!("http://{authority}{path}")))?;
    let response = async move {
        let response = sender.send_request(request).await.map_err(broken)?;
        let status = response.status();
        if status != StatusCode::OK {
            let (authority, path) = (authority.clone(), path.to_owned());
            return Err(FetchError::Status { authority, path, status });
        }
        let body = Limited::new(response.into_body(), BYTES_MAX).collect().await;
        body.map(|body| body.to_bytes()).map_err(|error| of_body(authority, error))
    };
    // The response arrives only while the connection is polled. The connection's result is ignored,
    // because its errors also fail `response`.
    let (response, _) = tokio::join!(response, connection);
    response
}

fn of_body(authority: &Authority, error: Box<dyn std::error::Error + Send + Sync>) -> FetchError {
    let authority = authority.clone();
    match error.downcast::<hyper::Error>() {
        Ok(error) => FetchError::Broken { authority, error: *error },
        Err(other) => {
            debug_assert!(other.is::<LengthLimitError>(), "unexpected body error: {other}");
            FetchError::TooLarge { authority }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Starts a server that responds to one request with these bytes, and returns its URL.
    async fn serve_once(response: Vec<u8>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut head = [0; 1024];
            let length = stream.read(&mut head).await.unwrap();
            assert!(head[..length].starts_with(b"GET /status HTTP/1.1\r\nhost: 127.0.0.1:"));
            // The client may disconnect early.
            stream.write_all(&response).await.ok();
        });
        format!("http://127.0.0.1:{port}/status")
    }

    #[tokio::test]
    async fn a_document_is_fetched() {
        let url = serve_once(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}".into()).await;
        assert_eq!(fetch(&url, TIMEOUT).await.unwrap(), "{}");
    }

    #[tokio::test]
    async fn errors_name_the_address_and_the_cause() {
        let cause = async |response: Vec<u8>| {
            let url = serve_once(response).await;
            let error = fetch(&url, TIMEOUT).await.unwrap_err().to_string();
            let address = url.trim_start_matches("http://").trim_end_matches("/status");
            assert!(error.contains(address), "{error}");
            error
        };
        let missing = b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n";
        assert!(cause(missing.into()).await.contains("returned 404 Not Found for /status"));
        let cut = b"HTTP/1.1 200 OK\r\ncontent-length: 20\r\n\r\n{}";
        cause(cut.into()).await;
        cause(b"SSH-2.0-OpenSSH_9.2\r\n".into()).await;
        let mut long = b"HTTP/1.1 200 OK\r\n\r\n".to_vec();
        long.resize(BYTES_MAX + 100, b' ');
        assert!(cause(long).await.contains("more than 16777216 bytes"));
    }

    #[tokio::test]
    async fn a_silent_server_times_out() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let error = fetch(&url, Duration::from_millis(20)).await.unwrap_err();
        assert!(error.to_string().ends_with("did not answer within 20ms"), "{error}");
    }

    #[tokio::test]
    async fn invalid_urls_are_rejected() {
        for url in ["", "127.0.0.1:2379", "https://127.0.0.1:2379/", "unix://a/b", "/status"] {
            let error = fetch(url, TIMEOUT).await.unwrap_err().to_string();
            assert!(error.contains("use http://host:port/path"), "{url}: {error}");
        }
    }
}
