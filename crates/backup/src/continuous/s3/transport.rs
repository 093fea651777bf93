//! The HTTP client below the S3 library. It limits what a server can do to this process.
//!
//! - Each response has a bound on its size, and a deadline that grows with that size.
//! - Of an error's body, only its code remains. Servers echo credentials there.
//! - No redirect is followed, because it would carry the session token to another host.
//! - Certificates are verified like those of members, so a self-signed one can be trusted.

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::{Method, Response, StatusCode};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use parking_lot::Mutex;
use quorate_tls::Tls;
use reqwest::redirect::Policy;
use reqwest::{Body, Client, Request};

use super::page;

/// The time for a request without its transfer.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The time for one page of a listing. In a versioned bucket, the server may have to pass over
/// millions of delete markers.
const PAGE_TIMEOUT: Duration = Duration::from_mins(5);

/// The slowest transfer that succeeds, in bytes per second. It is 128 kbit/s.
const RATE_MIN: u64 = 16 << 10;

/// The largest response that is no object. A page with 1,000 of the longest names needs 7 MB.
const RESPONSE_BYTES_MAX: u64 = 8 << 20;

/// The size that sets the deadline of such a response.
const RESPONSE_BYTES_USUAL: u64 = 256 << 10;

/// The length of the longest text that is accepted as the code of an error.
const CODE_BYTES_MAX: usize = 39;

/// The extension of a request for an object, with the largest size that it may have.
#[derive(Clone, Copy, Debug)]
pub(super) struct BytesMax(pub(super) u64);

/// The extension of a request for one page of a listing.
#[derive(Clone, Copy, Debug)]
pub(super) struct ExpectsPage;

/// The extension of a request that receives the outcome of its last attempt.
#[derive(Clone, Debug, Default)]
pub(super) struct LastAttempt(Arc<Mutex<Option<Attempt>>>);

tokio::task_local! {
    /// The receiver of the outcomes of the deletion that is being polled.
    static DELETION: LastAttempt;
}

/// The outcome of sending a request once.
#[derive(Clone, Debug)]
pub(super) enum Attempt {
    /// No response has arrived, because TLS has failed.
    TlsFailed(rustls::Error),
    /// No response has arrived in time.
    TimedOut,
    /// No whole response has arrived, for another reason. The text is the cause.
    Unanswered(String),
    /// The server has answered. `code` names its error, or is empty.
    Answered { status: StatusCode, code: String },
}

impl Attempt {
    /// Classifies the error of a request that has received no response.
    fn of_failure(error: &HttpError) -> Self {
        match find_tls_error(error) {
            Some(tls_error) => Self::TlsFailed(tls_error.clone()),
            None if error.kind() == HttpErrorKind::Timeout => Self::TimedOut,
            None => Self::Unanswered(innermost_cause(error)),
        }
    }
}

impl LastAttempt {
    /// Runs a deletion, and receives its outcomes. The library gives that request no extensions.
    pub(super) async fn record_deletion<F: Future>(&self, deletion: F) -> F::Output {
        DELETION.scope(self.clone(), deletion).await
    }

    /// Returns the receiver of a request's outcome, if it has one.
    fn of(request: &HttpRequest) -> Option<Self> {
        // A deletion may first request credentials, but never with this method.
        if request.method() == Method::DELETE {
            return DELETION.try_with(Self::clone).ok();
        }
        request.extensions().get().cloned()
    }

    /// Returns `None` if the request was never sent, because it got no credentials.
    pub(super) fn get(&self) -> Option<Attempt> {
        self.0.lock().clone()
    }

    fn set(&self, attempt: Attempt) {
        *self.0.lock() = Some(attempt);
    }
}

/// The factory of the clients for S3, and for the services that issue credentials.
#[derive(Clone, Debug)]
pub(super) struct Connector(Tls);

impl Connector {
    pub(super) fn new(tls: Tls) -> Self {
        Self(tls)
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        // The library waits only briefly for the service of instance roles, which most hosts lack.
        let connect_timeout = options
            .get_config_value(&ClientConfigKey::ConnectTimeout)
            .and_then(|text| humantime::parse_duration(&text).ok())
            .unwrap_or(TIMEOUT);

        Ok(HttpClient::new(Transport {
            tls: self.0.clone(),
            connect_timeout,
            clients: Mutex::default(),
        }))
    }
}

#[derive(Debug)]
struct Transport {
    tls: Tls,
    connect_timeout: Duration,
    /// The client of each host. A TLS configuration verifies the name of only one host.
    clients: Mutex<BTreeMap<String, CachedClient>>,
}

#[derive(Debug)]
struct CachedClient {
    client: Client,
    /// The number of reloads of the CAs that preceded the client.
    reloads: u64,
}

impl Transport {
    /// Returns the client for `host`. After a reload of the CAs, it creates a new one.
    fn client(&self, host: &str) -> reqwest::Result<Client> {
        let reloads = self.tls.reloads();
        let mut clients = self.clients.lock();
        if let Some(cached) = clients.get(host)
            && cached.reloads == reloads
        {
            return Ok(cached.client.clone());
        }

        // A URL has brackets around an IPv6 address, but a certificate does not.
        let tls_config = self.tls.client_config(host.trim_matches(['[', ']']));
        let client = Client::builder()
            .tls_backend_preconfigured(tls_config)
            .user_agent(concat!("quorate/", env!("CARGO_PKG_VERSION")))
            .redirect(Policy::none())
            .connect_timeout(self.connect_timeout)
            .http1_only()
            .build()?;

        clients.insert(host.to_owned(), CachedClient { client: client.clone(), reloads });
        Ok(client)
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    /// Sends a request once, with limits on its time and on the size of its response. Records the
    /// outcome in the request's [`LastAttempt`], if it has one.
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let object_bytes = request.extensions().get().map(|BytesMax(bytes)| *bytes);
        let expects_page = request.extensions().get::<ExpectsPage>().is_some();
        let last_attempt = LastAttempt::of(&request).unwrap_or_default();
        let client = self.client(request.uri().host().unwrap_or_default()).map_err(http_error)?;

        // The deadline covers the transfers in both directions.
        let request_bytes = request.body().content_length() as u64;
        let response_bytes = object_bytes.unwrap_or(RESPONSE_BYTES_USUAL);
        let mut request = Request::try_from(request.map(Body::wrap)).map_err(http_error)?;
        let time =
            if expects_page { PAGE_TIMEOUT } else { timeout(request_bytes + response_bytes) };
        *request.timeout_mut() = Some(time);

        let response = match client.execute(request).await {
            Ok(response) => response,
            Err(error) => {
                let error = http_error(error);
                last_attempt.set(Attempt::of_failure(&error));
                return Err(error);
            }
        };

        // Even the request for a small object may receive a longer error.
        let bytes_max = object_bytes.unwrap_or(0).max(RESPONSE_BYTES_MAX);
        let response = restrict(response.into(), bytes_max, &last_attempt).await;
        if expects_page && response.status().is_success() {
            return clean_page(response).await;
        }
        Ok(response)
    }
}

/// Applies [`page::clean`] to a response.
async fn clean_page(response: HttpResponse) -> Result<HttpResponse, HttpError> {
    let invalid = || HttpError::new(HttpErrorKind::Decode, io::Error::other("the page is invalid"));
    let (head, body) = response.into_parts();

    let body = body.bytes().await.ok();
    let cleaned = body.and_then(|body| page::clean(&String::from_utf8_lossy(&body)));
    Ok(Response::from_parts(head, cleaned.ok_or_else(invalid)?.into()))
}

/// Limits the body of a response to `bytes_max` bytes, and reduces that of an error to its code.
/// Records the outcome in `last`.
async fn restrict(response: Response<Body>, bytes_max: u64, last: &LastAttempt) -> HttpResponse {
    let status = response.status();
    let (head, body) = response.into_parts();
    let body = Limited::new(body, usize::try_from(bytes_max).unwrap_or(usize::MAX));

    if status.is_success() {
        last.set(Attempt::Answered { status, code: String::new() });
        let last = last.clone();
        let body = body.map_err(move |error| {
            // After a broken transfer the object may be intact, unlike one that is too long.
            if !error.is::<LengthLimitError>() {
                last.set(Attempt::Unanswered(innermost_cause(&*error)));
            }
            HttpError::new(HttpErrorKind::Interrupted, io::Error::other(error))
        });
        return Response::from_parts(head, HttpResponseBody::new(body));
    }

    // The library would quote the body, in which servers echo credentials.
    let body = body.collect().await.map(|collected| collected.to_bytes()).unwrap_or_default();
    let code = error_code(&String::from_utf8_lossy(&body)).unwrap_or_default().to_owned();
    last.set(Attempt::Answered { status, code: code.clone() });
    Response::from_parts(head, code.into())
}

/// Returns the time for a request that transfers `bytes`.
pub(super) fn timeout(bytes: u64) -> Duration {
    TIMEOUT + Duration::from_secs(bytes / RATE_MIN)
}

/// Returns the only cause that names a refused connection or an unknown certificate.
pub(super) fn innermost_cause(mut error: &dyn Error) -> String {
    while let Some(cause) = error.source() {
        error = cause;
    }
    error.to_string()
}

/// Returns the error of rustls among the causes of `error`.
fn find_tls_error(error: &HttpError) -> Option<&rustls::Error> {
    let mut cause = error.source()?;

    loop {
        if let Some(tls_error) = cause.downcast_ref::<rustls::Error>() {
            return Some(tls_error);
        }

        // The `source` of an `io::Error` skips the error that it wraps.
        if let Some(io_error) = cause.downcast_ref::<io::Error>() {
            cause = io_error.get_ref()?;
        } else {
            cause = cause.source()?;
        }
    }
}

/// Returns the code in the body of an error, such as `AccessDenied`.
fn error_code(body: &str) -> Option<&str> {
    let (_, rest) = body.split_once("<Code>")?;
    let (code, _) = rest.split_once("</Code>")?;

    // Keys and tokens have no such form: they are longer, or lack lower case, or have other signs.
    let is_word = code.len() <= CODE_BYTES_MAX
        && code.bytes().all(|byte| byte.is_ascii_alphanumeric())
        && code.bytes().any(|byte| byte.is_ascii_lowercase());
    is_word.then_some(code)
}

/// Classifies an error, so that the library repeats the request if that can help.
fn http_error(error: reqwest::Error) -> HttpError {
    let kind = if error.is_timeout() {
        HttpErrorKind::Timeout
    } else if error.is_connect() {
        HttpErrorKind::Connect
    } else if error.is_request() {
        HttpErrorKind::Interrupted
    } else {
        HttpErrorKind::Unknown
    };

    HttpError::new(kind, error.without_url())
}
