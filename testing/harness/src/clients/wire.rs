//! Raw bytes on a connection, and the check that a member has survived them.

use std::time::Duration;

use quorate_client::{Client, PutOptions, RangeOptions};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// The member's timeout for the start of a request, plus a margin for a busy machine.
pub const SILENCE_MAX: Duration = Duration::from_secs(25);

/// A connection over TCP or a Unix socket.
pub trait Connection: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection for S {}

/// Sends bytes, and returns everything received until the server closes the connection.
pub async fn exchange(connection: impl Connection, bytes: &[u8]) -> Vec<u8> {
    let (mut reader, mut writer) = tokio::io::split(connection);
    let mut answer = Vec::new();

    // If the server closes the connection early, the write and the read may fail.
    let both = async { tokio::join!(writer.write_all(bytes), reader.read_to_end(&mut answer)) };
    assert!(timeout(SILENCE_MAX, both).await.is_ok(), "the connection is still open");
    answer
}

/// Asserts that a write and a read succeed.
pub async fn assert_serves(client: &Client) {
    client.put("after", "all", PutOptions::new()).await.expect("it serves");
    let answer = client.get("after", RangeOptions::new()).await.expect("it serves");
    assert_eq!(answer.kvs[0].value, "all");
}
