//! The gateway over WebSocket.

use std::io::Write;
use std::net::TcpStream;

use quorate_harness::Cluster;
use quorate_harness::clients::gateway::{Call, WATCH, large_put, post, wait_for_no_watchers};
use quorate_harness::process::WAIT_MAX;
use quorate_harness::programs::require_etcd;
use serde_json::Value;
use tungstenite::client::IntoClientRequest;
use tungstenite::protocol::frame::Frame;
use tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tungstenite::{Error, HandshakeError, Message, WebSocket};

use crate::servers::Servers;

struct Socket(WebSocket<TcpStream>);

impl Socket {
    /// Returns the socket, or the status of the refusal.
    fn try_open(url: &str, path: &str, headers: &[(&'static str, &str)]) -> Result<Self, u16> {
        let address = url.trim_start_matches("http://");
        let mut request = format!("ws://{address}{path}").into_client_request().unwrap();
        for (name, value) in headers {
            request.headers_mut().insert(*name, value.parse().unwrap());
        }
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(WAIT_MAX)).unwrap();
        match tungstenite::client(request, stream) {
            Ok((socket, _)) => Ok(Self(socket)),
            Err(HandshakeError::Failure(Error::Http(response))) => Err(response.status().as_u16()),
            Err(error) => panic!("{error}"),
        }
    }

    fn open(server: &Servers, path: &str) -> Self {
        Self::try_open(&server.urls[0], &format!("/v3/{path}"), &[]).unwrap()
    }

    fn send(&mut self, text: &str) -> &mut Self {
        self.0.send(Message::text(text)).unwrap();
        self
    }

    fn json(&mut self) -> Value {
        let Message::Text(text) = self.0.read().unwrap() else { panic!("no text") };
        assert!(!text.ends_with('\n'));
        serde_json::from_str(&text).unwrap()
    }

    fn result(&mut self) -> Value {
        self.json()["result"].take()
    }

    fn close_code(&mut self) -> CloseCode {
        let Message::Close(Some(frame)) = self.0.read().unwrap() else { panic!("still open") };
        frame.code
    }
}

#[tokio::test]
async fn streams_have_the_framing_of_etcd() {
    let server = &Servers::quorate(1).await;
    // The connection stays open, so only the closing frame can end the watchers.
    let _watch = assert_framing(server).await;
    wait_for_no_watchers(&server.urls[0]).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn etcd_has_the_expected_framing() {
    assert_framing(&Servers::etcd(&require_etcd()).await).await;
}

/// Returns the socket of a watch, after its closing handshake.
async fn assert_framing(server: &Servers) -> Socket {
    let mut watch = Socket::open(server, "watch");
    assert_eq!(watch.send(WATCH).result()["created"], true);
    for size in [4, 30_000, 1_000_000, 4] {
        post(&server.urls[0], "kv/put", &large_put(size)).await;
        assert!(watch.result()["events"][0]["kv"]["value"] == "A".repeat(size));
    }
    // A ping may interrupt a message.
    let (start, end) = WATCH.split_at(7);
    let part = |text: &'static str, kind, is_last| {
        Message::Frame(Frame::message(text, OpCode::Data(kind), is_last))
    };
    watch.0.send(part(start, Data::Binary, false)).unwrap();
    watch.0.send(Message::Ping("p".into())).unwrap();
    assert_eq!(watch.0.read().unwrap(), Message::Pong("p".into()));
    watch.0.send(part(end, Data::Continue, true)).unwrap();
    assert_eq!(watch.result()["watch_id"], "1");
    assert!(watch.send(r#"{"progress_request":{}}"#).result()["header"].is_object());

    post(&server.urls[0], "lease/grant", r#"{"ID":1,"TTL":600}"#).await;
    let mut renewals = Socket::open(server, "lease/keepalive");
    for _ in 0..2 {
        assert_eq!(renewals.send(r#"{"ID":1}"#).result()["TTL"], "600");
    }
    watch.0.close(None).unwrap();
    assert!(watch.0.read().unwrap().is_close());
    watch
}

#[tokio::test]
async fn other_calls_take_one_message_within_the_limits() {
    let server = &Servers::quorate(1).await;
    for size in [4, 100_000] {
        let mut put = Socket::open(server, "kv/put");
        assert!(put.send(&large_put(size)).json()["header"].is_object());
        assert_eq!(put.close_code(), CloseCode::Normal);
        let range = Socket::open(server, "kv/range").send(r#"{"key":"YQ=="}"#).json();
        assert!(range["kvs"][0]["value"] == "A".repeat(size));
    }
    assert_eq!(Socket::open(server, "kv/put").send("{").json()["code"], 3);
    assert_eq!(Socket::open(server, "none").send("{}").json()["code"], 5);

    // The frame announces an exabyte, and is rejected at the limit of a request.
    let mut watch = Socket::open(server, "watch");
    let frame = [&b"\x81\xff\x10\0\0\0\0\0\0\0\0\0\0\0{"[..], &vec![b' '; (4 << 20) + 8192]];
    watch.0.get_mut().write_all(&frame.concat()).unwrap();
    assert_eq!(watch.json()["code"], 8);

    let mut watch = Socket::open(server, "watch");
    watch.send(WATCH).result();
    watch.0.get_mut().write_all(b"\x81\0").unwrap();
    assert_eq!(watch.close_code(), CloseCode::Protocol);
    Socket::open(server, "watch").send(WATCH).result();
    wait_for_no_watchers(&server.urls[0]).await;
}

#[tokio::test]
async fn a_socket_needs_an_allowed_page_and_a_permission() {
    let server = &Servers::quorate(1).await;
    let url = server.urls[0].as_str();
    let open = |headers: &[_]| Socket::try_open(url, "/v3/watch", headers);
    assert_eq!(open(&[("origin", "http://evil.example")]).err(), Some(403));
    let rebound = [("origin", "http://evil.example"), ("host", "evil.example")];
    assert_eq!(open(&rebound).err(), Some(421));
    assert!(Socket::try_open(url, "/kv/a", &[]).is_err());

    let token = add_users(async |path, body| post(&server.urls[0], path, body).await).await;
    assert_eq!(
        Socket::open(server, "kv/range").json()["message"],
        "etcdserver: user name is empty"
    );
    assert_eq!(open(&[]).unwrap().send(WATCH).result()["canceled"], true);
    let listed = format!("Bearer, {token}");
    let cookie = format!("a=b; token={token}");
    let headers =
        [("sec-websocket-protocol", &*listed), ("cookie", &cookie), ("authorization", &token)];
    let watches = headers.map(|header| {
        let mut watch = open(&[header, ("origin", url)]).unwrap();
        assert_eq!(watch.send(WATCH).result().get("canceled"), None, "{header:?}");
        watch
    });
    let root =
        post(&server.urls[0], "auth/authenticate", r#"{"name":"root","password":"p"}"#).await;
    let root = format!("authorization: {}", root["token"].as_str().unwrap());
    let revocation = r#"{"name":"reader","role":"reader"}"#;
    assert_eq!(
        Call::post(&server.urls[0], "auth/user/revoke", &[&root], revocation).await.status().await,
        200
    );
    for mut watch in watches {
        assert_eq!(watch.result()["canceled"], true);
    }
}

/// Enables users, and returns the token of one who may read the key `a`.
async fn add_users(call: impl AsyncFn(&str, &str) -> Value) -> String {
    for name in ["root", "reader"] {
        call("auth/role/add", &format!(r#"{{"name":"{name}"}}"#)).await;
        call("auth/user/add", &format!(r#"{{"name":"{name}","password":"p"}}"#)).await;
        call("auth/user/grant", &format!(r#"{{"user":"{name}","role":"{name}"}}"#)).await;
    }
    call("auth/role/grant", r#"{"name":"reader","perm":{"key":"YQ=="}}"#).await;
    call("auth/enable", "{}").await;
    let login = call("auth/authenticate", r#"{"name":"reader","password":"p"}"#).await;
    login["token"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn a_page_of_another_origin_cannot_use_cookies_and_a_stop_ends_all_sockets() {
    let mut cluster = Cluster::new(1);
    cluster.members[0].flags.extend(["--cors=*".into(), "--bcrypt-cost=4".into()]);
    cluster.start_all();
    let url = format!("http://127.0.0.1:{}", cluster.members[0].client_port);
    let open = |path: &str, headers: &[_]| Socket::try_open(&url, path, headers).unwrap();
    let token =
        add_users(async |path, body| open(&format!("/v3/{path}"), &[]).send(body).json()).await;
    let page = ("origin", "http://page.example");
    let listed = format!("Bearer, {token}");
    let cookie = format!("token={token}");
    for header in [("cookie", &*cookie), ("authorization", &token)] {
        assert_eq!(open("/v3/watch", &[page, header]).send(WATCH).result()["canceled"], true);
    }
    let [mut watch, mut unused] =
        [(); 2].map(|()| open("/v3/watch", &[page, ("sec-websocket-protocol", &listed)]));
    assert_eq!(watch.send(WATCH).result().get("canceled"), None);

    assert!(cluster.members[0].stop().success());
    assert_eq!(watch.json()["error"]["message"], "etcdserver: server stopped");
    assert_eq!(unused.close_code(), CloseCode::Away);
}
