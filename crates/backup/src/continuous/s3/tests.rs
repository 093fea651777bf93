//! Tests against a server whose answers each test chooses.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{fs, io, thread};

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::*;

/// The head of a request, in lower case.
type Head = String;

struct Server {
    port: u16,
    requests: Arc<Mutex<Vec<Head>>>,
}

impl Server {
    fn start(answer: impl Fn(&Head, &mut TcpStream) + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let requests = Arc::<Mutex<Vec<Head>>>::default();

        let recorded = requests.clone();
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let head = read_request(&stream);
                recorded.lock().push(head.clone());
                answer(&head, &mut stream);
            }
        });
        Self { port, requests }
    }

    fn bucket(&self, variables: &[(&str, &str)]) -> Bucket {
        let endpoint = format!("http://user:URL-PASSWORD@127.0.0.1:{}", self.port);
        bucket(&[&[("AWS_ENDPOINT_URL", endpoint.as_str())], variables].concat()).unwrap()
    }

    fn take_requests(&self) -> Vec<Head> {
        std::mem::take(&mut self.requests.lock())
    }
}

const KEYS: [(&str, &str); 3] = [
    ("AWS_ACCESS_KEY_ID", "KEY-ID"),
    ("AWS_SECRET_ACCESS_KEY", "SECRET-KEY"),
    ("AWS_SESSION_TOKEN", "SESSION-TOKEN"),
];

fn bucket(variables: &[(&str, &str)]) -> Result<Bucket, Error> {
    let owned = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    Bucket::new("bucket/root", owned.collect())
}

fn read_request(stream: &TcpStream) -> Head {
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    while reader.read_line(&mut head).is_ok_and(|bytes| 2 < bytes) {}

    let head = head.to_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    reader.take(length.unwrap_or(0)).read_to_end(&mut Vec::new()).unwrap();
    head
}

fn respond(stream: &mut TcpStream, status: u16, body: &str) {
    let headers = format!("connection: close\r\netag: \"1\"\r\ncontent-length: {}", body.len());
    write!(stream, "HTTP/1.1 {status} X\r\n{headers}\r\n\r\n{body}").ok();
}

/// Returns a bucket whose server gives the same answer to each request.
pub(in crate::continuous) fn answering(status: u16, body: &'static str) -> Bucket {
    Server::start(move |_, stream| respond(stream, status, body)).bucket(&KEYS)
}

#[test]
fn a_malformed_variable_is_refused_by_its_name() {
    let endpoints = ["s3.test", "127.0.0.1:9000", "", "\"http://s3\"", "http://s3 ", "http://s3?a"];
    let others = [
        ("AWS_ACCESS_KEY_ID", "SECRET\n"),
        ("AWS_SESSION_TOKEN", "SECRET é"),
        ("AWS_REGION", "eu/west"),
        ("AWS_METADATA_ENDPOINT", "169.254.169.254"),
        ("AWS_UNSIGNED_PAYLOAD", "perhaps"),
        ("AWS_CA_BUNDLE", "missing.pem"),
        ("AWS_SECRET_ACCESS_KEY", ""),
    ];

    for (name, value) in endpoints.map(|url| ("AWS_ENDPOINT_URL", url)).into_iter().chain(others) {
        let error = bucket(&[&KEYS[..], &[(name, value)]].concat()).unwrap_err().to_string();
        assert!(error.contains(name) && !error.contains(" SECRET"), "{name}={value:?}: {error}");
    }
}

#[tokio::test]
async fn an_error_has_the_code_of_the_answer_but_no_secret() {
    let server = Server::start(|head, stream| {
        let echo = head.to_uppercase();
        respond(
            stream,
            403,
            &format!("<Error><Code>AccessDenied</Code><Echo>{echo}</Echo></Error>"),
        );
    });
    let bucket = server.bucket(&KEYS);

    let error = bucket.list("archive").await.unwrap_err();
    let shown = format!("{error} {bucket:?}");
    assert!(shown.contains("AccessDenied"), "{shown}");
    for secret in ["KEY-ID", "SECRET-KEY", "SESSION-TOKEN", "URL-PASSWORD"] {
        assert!(!shown.contains(secret), "{shown}");
    }
}

#[tokio::test]
async fn only_an_overloaded_or_slow_server_has_a_temporary_error() {
    let temporary = [408, 429, 500, 502, 503, 504].map(|status| (status, "", true));
    let lasting = [400, 403, 404, 501].map(|status| (status, "", false));
    let timeout = (400, "<Code>RequestTimeout</Code>", true);

    // The library pauses between its own attempts, so all requests run at once.
    let check = async |(status, body, expected)| {
        let bucket = answering(status, body);
        let (listed, content) = tokio::join!(bucket.list("a"), bucket.get("a/b", 1));
        for error in [listed.unwrap_err(), content.unwrap_err()] {
            assert_eq!(error.is_temporary(), expected, "{error}");
        }
    };
    join_all(temporary.into_iter().chain(lasting).chain([timeout]).map(check)).await;

    assert!(answering(200, "").is_temporary(Some(&Attempt::TimedOut)));
}

#[tokio::test]
async fn a_broken_connection_is_temporary_once_the_server_has_answered() {
    let server = Server::start(|head, stream| {
        if head.contains("/cut ") {
            write!(stream, "HTTP/1.1 200 X\r\ncontent-length: 9\r\n\r\n1").ok();
        }
    });
    let bucket = server.bucket(&KEYS);

    for (path, expected) in [("closed", false), ("cut", true), ("closed", true)] {
        let error = bucket.get(path, 9).await.unwrap_err();
        assert_eq!(error.is_temporary(), expected, "{error}");
    }
}

#[tokio::test]
async fn a_server_that_does_not_speak_tls_is_recognized() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("https://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            stream.read_exact(&mut [0]).ok();
            respond(&mut stream, 400, "");

            // Closing a socket with unread bytes resets it, which could discard the answer.
            io::copy(&mut stream, &mut io::sink()).ok();
        }
    });
    let variables = [&KEYS[..], &[("AWS_ENDPOINT_URL", endpoint.as_str())]].concat();

    let error = bucket(&variables).unwrap().list("archive").await.unwrap_err().to_string();
    let expected = "the server does not speak TLS; use http:// in AWS_ENDPOINT_URL";
    assert!(error.ends_with(expected), "{error}");
}

#[tokio::test]
async fn a_checksum_is_sent_exactly_if_the_server_wants_one() {
    let wants_checksum = Arc::new(AtomicBool::new(false));
    let wants = wants_checksum.clone();
    let server = Server::start(move |head, stream| {
        let is_right = head.contains("x-amz-checksum-sha256:") == wants.load(Ordering::Relaxed);
        respond(stream, if is_right { 200 } else { 400 }, "");
    });
    let bucket = server.bucket(&KEYS);

    // The operator enables Object Lock while the member runs.
    for has_object_lock in [false, true] {
        wants_checksum.store(has_object_lock, Ordering::Relaxed);
        bucket.put("a", "1".into()).await.unwrap();
        bucket.put("b", "2".into()).await.unwrap();
        assert_eq!(server.take_requests().len(), 3);
    }
}

#[tokio::test]
async fn objects_are_deleted_one_by_one() {
    let server = Server::start(|_, stream| respond(stream, 204, ""));
    server.bucket(&KEYS).delete("archive/object").await.unwrap();
    assert!(server.take_requests()[0].starts_with("delete /bucket/root/archive/object "));
}

#[tokio::test]
async fn a_denied_deletion_advises_a_permission_instead_of_other_credentials() {
    let server = Server::start(|_, stream| respond(stream, 403, "<Code>AccessDenied</Code>"));

    let error = server.bucket(&KEYS).delete("a").await.unwrap_err().to_string();
    let advice = "AccessDenied; allow these credentials to list, get, put and delete objects";
    assert!(error.ends_with(advice), "{error}");
}

#[tokio::test]
async fn each_request_uses_the_current_credentials_file() {
    let server = Server::start(|_, stream| respond(stream, 204, ""));
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("credentials");
    let bucket = server
        .bucket(&[("AWS_SHARED_CREDENTIALS_FILE", file.to_str().unwrap()), ("AWS_PROFILE", "q")]);

    let error = bucket.delete("a").await.unwrap_err().to_string();
    assert!(error.contains("the credentials file"), "{error}");

    for id in ["first", "second"] {
        let profile = format!("[q]\naws_access_key_id = {id}\naws_secret_access_key = a/b+c#=\n");
        fs::write(&file, format!("[default]\naws_access_key_id = other\n{profile}")).unwrap();
        bucket.delete("a").await.unwrap();
        assert!(server.take_requests()[0].contains(&format!("credential={id}/")));
    }
}

#[tokio::test]
async fn an_object_is_read_only_up_to_its_expected_size() {
    const BYTES: usize = 9 << 20;
    let server = Server::start(|_, stream| respond(stream, 200, &"x".repeat(BYTES)));
    let bucket = server.bucket(&KEYS);

    assert_eq!(bucket.get("a", BYTES as u64).await.unwrap().unwrap().len(), BYTES);
    assert_eq!(bucket.get("a", BYTES as u64 - 1).await.unwrap(), None);
}

#[tokio::test]
async fn an_endless_answer_ends_with_an_error() {
    for status in [200, 403] {
        let server = Server::start(move |_, stream| {
            write!(stream, "HTTP/1.1 {status} X\r\n\r\n").unwrap();
            while stream.write_all(&[b' '; 1 << 16]).is_ok() {}
        });
        server.bucket(&KEYS).list("archive").await.unwrap_err();
    }
}

#[tokio::test]
async fn a_listing_follows_its_pages_and_ignores_foreign_names() {
    let server = Server::start(|head, stream| {
        let object = |key| {
            let time = "<LastModified>2027-01-01T00:00:00Z</LastModified>";
            format!("<Contents><Key>{key}</Key><Size>7</Size>{time}</Contents>")
        };
        let page = if head.contains("continuation-token=next") {
            let folder =
                |name| format!("<CommonPrefixes><Prefix>root/a/{name}/</Prefix></CommonPrefixes>");
            ["", "folder", ".", "&#9;"].map(folder).concat()
        } else {
            let objects = ["root/a/", "root/a/object", "elsewhere"].map(object).concat();
            let unusual = ["root/a/..", "root/a/.. ", "root/a/\u{1}", "root/a/&#x0;"].map(object);
            unusual.concat() + &objects + "<NextContinuationToken>next</NextContinuationToken>"
        };
        respond(stream, 200, &format!("<ListBucketResult>{page}</ListBucketResult>"));
    });

    let entry = |name: &str, bytes| Entry { name: name.to_owned(), bytes };
    let listed = server.bucket(&KEYS).list("a").await.unwrap();
    assert_eq!(listed, [entry("object", Some(7)), entry("folder", None)]);
}

#[tokio::test]
async fn an_invalid_listing_is_not_quoted_and_an_endless_one_ends() {
    let pages = [
        "<Contents><Key>root/a/b</Key><Size>SESSION-TOKEN</Size></Contents>",
        "<NextContinuationToken>again</NextContinuationToken>",
    ];
    for page in pages {
        let body = format!("<ListBucketResult>{page}</ListBucketResult>");
        let server = Server::start(move |_, stream| respond(stream, 200, &body));
        let error = server.bucket(&KEYS).list("a").await.unwrap_err().to_string();
        assert!(!error.contains("SESSION-TOKEN"), "{error}");
    }
}

#[tokio::test]
async fn a_listing_passes_over_the_empty_pages_of_delete_markers() {
    let pages = AtomicUsize::new(0);
    let server = Server::start(move |_, stream| {
        let page = match pages.fetch_add(1, Ordering::Relaxed) {
            200 => "<CommonPrefixes><Prefix>root/a/b/</Prefix></CommonPrefixes>".to_owned(),
            number => format!("<NextContinuationToken>{number}</NextContinuationToken>"),
        };
        respond(stream, 200, &format!("<ListBucketResult>{page}</ListBucketResult>"));
    });

    assert_eq!(server.bucket(&KEYS).list("a").await.unwrap().len(), 1);
}

/// Lists a folder at a server that lets `delay` pass on the test's clock before it answers.
/// Returns the number of attempts.
async fn list_with_delay(delay: Duration) -> Result<usize, Error> {
    let arrival = Arc::new(Notify::new());
    let (release, released) = mpsc::channel::<()>();

    let server_arrival = arrival.clone();
    let server = Server::start(move |_, stream| {
        server_arrival.notify_one();
        released.recv().ok();
        respond(stream, 200, "<ListBucketResult></ListBucketResult>");
    });
    let bucket = server.bucket(&KEYS);

    // A clock that stayed paused would run on while the bytes are in the socket.
    let pass_time = async {
        arrival.notified().await;
        tokio::time::pause();
        tokio::time::sleep(delay).await;
        tokio::time::resume();
        drop(release);
    };
    let (listed, ()) = tokio::join!(bucket.list("a"), pass_time);
    listed.map(|_| server.take_requests().len())
}

#[tokio::test]
async fn a_page_of_a_listing_may_take_minutes() {
    let attempts = list_with_delay(Duration::from_mins(4)).await.unwrap();
    assert_eq!(attempts, 1);

    // The library times its retries with the real clock, so the delay must outlast all of them.
    let error = list_with_delay(Duration::from_hours(1)).await.unwrap_err();
    assert!(error.is_temporary() && error.to_string().ends_with(MARKERS_ADVICE), "{error}");
}

#[test]
fn a_part_has_the_time_that_the_slowest_supported_link_needs() {
    let bytes = quorate_archive::Limits::STANDARD.part_bytes;
    let seconds = 8 * bytes / 128_000;
    assert!(seconds < transport::timeout(bytes).as_secs());
}
