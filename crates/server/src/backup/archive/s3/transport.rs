//! The HTTP client below the S3 library. It limits what a server can do to this process.
//!
//! - Each response has a bound on its size, and a deadline that grows with that size.
//! - Of an error's body, only its code remains. Servers echo credentials there.
//! - No redirect is followed, because it would carry the session token to another host.
//! - Certificates are verified like those of members, so a self-signed one can be trusted.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use http::{Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use quorate_tls::Tls;
use reqwest::redirect::Policy;
use reqwest::{Body, Client, Request};

/// The time for a request without its transfer.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The slowest transfer that succeeds, in bytes per second. It is 128 kbit/s.
const RATE_MIN: u64 = 16 << 10;

/// The largest response that is no object. A page of a listing has a few hundred kilobytes.
const RESPONSE_BYTES_MAX: u64 = 4 << 20;

/// The size that sets the deadline of such a response.
const RESPONSE_BYTES_USUAL: u64 = 256 << 10;

/// The extension of a request for an object, with the largest size that it may have.
#[derive(Clone, Copy, Debug)]
pub(super) struct BytesMax(pub(super) u64);

/// The extension of a request that receives the outcome of its last attempt.
#[derive(Clone, Debug, Default)]
pub(super) struct LastAttempt(Arc<Mutex<Option<Attempt>>>);

#[derive(Clone, Debug)]
pub(super) enum Attempt {
    /// No response has arrived. The text is the innermost cause.
    Unanswered(String),
    /// The server has answered. `code` names its error, or is empty.
    Answered { status: StatusCode, code: String },
}

impl LastAttempt {
    /// Returns `None` if the request was never sent, because it got no credentials.
    pub(super) fn get(&self) -> Option<Attempt> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set(&self, attempt: Attempt) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(attempt);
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
        let timeout = options.get_config_value(&ClientConfigKey::ConnectTimeout);
        let timeout = timeout.and_then(|text| humantime::parse_duration(&text).ok());

        Ok(HttpClient::new(Transport {
            tls: self.0.clone(),
            connect_timeout: timeout.unwrap_or(TIMEOUT),
            clients: Mutex::default(),
        }))
    }
}

#[derive(Debug)]
struct Transport {
    tls: Tls,
    connect_timeout: Duration,
    /// The client of each host, and the number of reloads of the CAs that preceded it.
    clients: Mutex<BTreeMap<String, (u64, Client)>>,
}

impl Transport {
    fn client(&self, host: &str) -> reqwest::Result<Client> {
        let reloads = self.tls.reloads();
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, client)) = clients.get(host).filter(|(known, _)| *known == reloads) {
            return Ok(client.clone());
        }

        let client = Client::builder()
            .tls_backend_preconfigured(self.tls.client_config(host.trim_matches(['[', ']'])))
            .user_agent(concat!("quorate/", env!("CARGO_PKG_VERSION")))
            .redirect(Policy::none())
            .connect_timeout(self.connect_timeout)
            .http1_only()
            .build()?;
        clients.insert(host.to_owned(), (reloads, client.clone()));
        Ok(client)
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let object_bytes = request.extensions().get().map(|BytesMax(bytes)| *bytes);
        let last = request.extensions().get::<LastAttempt>().cloned().unwrap_or_default();
        let client = self.client(request.uri().host().unwrap_or_default()).map_err(http_error)?;

        let sent = request.body().content_length() as u64;
        let transferred = sent + object_bytes.unwrap_or(RESPONSE_BYTES_USUAL);
        let mut request = Request::try_from(request.map(Body::wrap)).map_err(http_error)?;
        *request.timeout_mut() = Some(timeout(transferred));

        let response = client.execute(request).await.map_err(|error| {
            let error = http_error(error);
            last.set(Attempt::Unanswered(innermost_cause(&error)));
            error
        });
        let response = Response::from(response?);
        let status = response.status();

        let bytes_max = object_bytes.unwrap_or(0).max(RESPONSE_BYTES_MAX);
        let (head, body) = response.into_parts();
        let body = Limited::new(body, usize::try_from(bytes_max).unwrap_or(usize::MAX));
        if status.is_success() {
            last.set(Attempt::Answered { status, code: String::new() });
            let body = body.map_err(|error| {
                HttpError::new(HttpErrorKind::Interrupted, std::io::Error::other(error))
            });
            return Ok(Response::from_parts(head, HttpResponseBody::new(body)));
        }

        let body = body.collect().await.map(|it| it.to_bytes()).unwrap_or_default();
        let code = error_code(&String::from_utf8_lossy(&body)).unwrap_or_default().to_owned();
        last.set(Attempt::Answered { status, code: code.clone() });
        Ok(Response::from_parts(head, code.into()))
    }
}

/// Returns the time for a request that transfers `bytes`.
pub(super) fn timeout(bytes: u64) -> Duration {
    TIMEOUT + Duration::from_secs(bytes / RATE_MIN)
}

/// Returns the only cause that names a refused connection or an unknown certificate.
pub(super) fn innermost_cause(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.last().unwrap_or(error).to_string()
}

/// Returns the code in the body of an error, such as `AccessDenied`.
fn error_code(body: &str) -> Option<&str> {
    let (_, rest) = body.split_once("<Code>")?;
    let (code, _) = rest.split_once("</Code>")?;

    // Keys and tokens have no such form: they are longer, or lack lower case, or have other signs.
    let is_word = code.len() < 40 && code.bytes().all(|byte| byte.is_ascii_alphanumeric());
    (is_word && code.bytes().any(|byte| byte.is_ascii_lowercase())).then_some(code)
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
