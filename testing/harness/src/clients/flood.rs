//! Hostile clients on loopback that stall or send one byte per second.

use std::io;
use std::time::Duration;

use quorate_tls::Tls;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::sleep;

const HOST: &str = "127.0.0.1";

/// The HTTP/2 preface, and an empty SETTINGS frame.
pub const OPENING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// The HEADERS frame of a put, and the header of a DATA frame with 4,096 bytes.
const PUT: &[u8] = b"\0\0\x2b\x01\x04\0\0\0\x01\x83\x87\x04\x14/etcdserverpb.KV/Put\
                     \x0f\x10\x10application/grpc\0\x10\0\0\0\0\0\0\x01";

/// The behaviour of a hostile client. The first four stall, and the others are slow.
#[derive(Clone, Copy, Debug)]
pub enum Attack {
    /// No byte at all.
    Silence,
    /// A ClientHello without its last byte.
    PartialHello,
    /// An incomplete ClientHello, just below the size limit of a handshake.
    MaximalHello,
    /// A ClientHello, and nothing after it.
    CompleteHello,
    /// A ClientHello.
    SlowHello,
    /// The head of an HTTP/1 request.
    SlowHttp1Head,
    /// The body of an HTTP/1 request.
    SlowHttp1Body,
    /// The headers of an HTTP/2 request.
    SlowHttp2Head,
    /// An invalid message, which the server rejects after five bytes.
    SlowHttp2Body,
    /// A complete HTTP/2 handshake, which establishes the connection.
    SlowEstablished,
}

/// The credentials of hostile clients.
#[derive(Debug)]
pub struct Attacker {
    tls: Tls,
    /// The record with a valid ClientHello.
    pub hello: Vec<u8>,
}

impl Attacker {
    /// Creates an attacker with these credentials.
    pub async fn new(tls: Tls) -> io::Result<Self> {
        let (near, mut far) = tokio::io::duplex(1 << 16);
        let mut hello = Vec::with_capacity(1 << 16);
        tokio::select! {
            connected = tls.connect(HOST, near) => drop(connected?),
            read = far.read_buf(&mut hello) => drop(read?),
        }
        Ok(Self { tls, hello })
    }

    /// Attacks through one connection, until the server closes it.
    pub async fn attack(&self, attack: Attack, port: u16) -> io::Result<()> {
        let socket = TcpStream::connect((HOST, port)).await?;
        let text = &[b'a'; 100];
        let Self { tls, hello } = self;
        match attack {
            Attack::Silence => send(socket, &[], &[]).await,
            Attack::PartialHello => send(socket, &hello[..hello.len() - 1], &[]).await,
            Attack::MaximalHello => {
                let mut record = vec![22, 3, 1, 0x40, 0, 1, 0, 0xff, 0];
                record.resize(5 + 0x4000, 0);
                send(socket, &record.repeat(2)[..32_000], &[]).await
            }
            Attack::CompleteHello => send(socket, hello, &[]).await,
            Attack::SlowHello => send(socket, &[], hello).await,
            Attack::SlowHttp1Head => {
                send(tls.connect_http1(HOST, socket).await?, b"GET / HTTP/1.1\r\na: ", text).await
            }
            Attack::SlowHttp1Body => {
                let head = b"PUT /kv/a HTTP/1.1\r\nhost: a\r\ncontent-length: 4096\r\n\r\n";
                send(tls.connect_http1(HOST, socket).await?, head, text).await
            }
            Attack::SlowHttp2Head => send(tls.connect(HOST, socket).await?, OPENING, PUT).await,
            Attack::SlowEstablished => {
                let settings_ack = b"\0\0\0\x04\x01\0\0\0\0";
                send(tls.connect(HOST, socket).await?, &[OPENING, settings_ack].concat(), PUT).await
            }
            Attack::SlowHttp2Body => {
                send(tls.connect(HOST, socket).await?, &[OPENING, PUT].concat(), text).await
            }
        }
    }
}

/// Sends `first` at once, and `rest` at one byte per second. Returns when the stream ends.
pub async fn send(
    stream: impl AsyncRead + AsyncWrite,
    first: &[u8],
    rest: &[u8],
) -> io::Result<()> {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let write = async {
        for part in [first].into_iter().chain(rest.chunks(1)) {
            writer.write_all(part).await?;
            writer.flush().await?;
            sleep(Duration::from_secs(1)).await;
        }
        std::future::pending().await
    };
    let mut sink = tokio::io::sink();
    tokio::select! {
        failed = write => failed,
        read = tokio::io::copy(&mut reader, &mut sink) => read.map(drop),
    }
}
