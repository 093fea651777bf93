//! Floods of HTTP/2 frames, and invalid headers.

use quorate_harness::clients::http2;
use quorate_harness::clients::wire::{assert_serves, exchange};
use quorate_harness::process::WAIT_MAX;
use quorate_servers::Cluster;
use tokio::io::AsyncWriteExt;

/// Asserts that the server ends a connection with ENHANCE_YOUR_CALM after these frames.
async fn ends_the_connection(frames: impl Iterator<Item = u8>) {
    let cluster = Cluster::start(1).await;
    let bytes: Vec<_> = http2::opening().into_iter().chain(frames).collect();
    let answer = exchange(cluster.members[0].connect().await, &bytes).await;

    let has_reason = answer.windows(13).any(|part| part == b"\0\0\0\x0btoo_many_");
    assert!(has_reason, "{}", answer.escape_ascii());
    assert_serves(&cluster.members[0].client(WAIT_MAX)).await;
}

#[tokio::test(start_paused = true)]
async fn rustsec_2024_0332_a_flood_of_continuations_ends_the_connection() {
    let empty = http2::frame(http2::CONTINUATION, 0, 1, &[]).repeat(1000);
    let last = http2::frame(http2::CONTINUATION, http2::END_HEADERS, 1, &[]);
    let frames = [http2::head(1, "/etcdserverpb.KV/Put", &[]), empty, last];
    ends_the_connection(frames.into_iter().flatten()).await;
}

/// Returns the frames of many calls, each followed by a frame of this kind.
fn calls_followed_by(kind: u8, payload: [u8; 4]) -> impl Iterator<Item = u8> {
    (1..4000).step_by(2).flat_map(move |stream| {
        let head = http2::whole_head(stream, "/etcdserverpb.KV/Put");
        [head, http2::frame(kind, 0, stream, &payload)].concat()
    })
}

/// If the cancelled calls were queued, they would reach a limit that ends the connection.
#[tokio::test(start_paused = true)]
async fn rustsec_2023_0034_rapid_resets_are_not_queued() {
    let cluster = Cluster::start(1).await;
    let mut connection = cluster.members[0].connect().await;
    http2::open(&mut connection).await;

    let cancelled = calls_followed_by(http2::RST_STREAM, [0, 0, 0, 8]);
    let bytes: Vec<u8> = cancelled.chain(http2::get(4001, b'k')).collect();
    connection.write_all(&bytes).await.unwrap();
    assert!(http2::has_answer(&mut connection, 4001).await);
}

/// Each window overflows, which forces the server to queue a reset.
#[tokio::test(start_paused = true)]
async fn rustsec_2024_0003_provoked_resets_end_the_connection() {
    ends_the_connection(calls_followed_by(http2::WINDOW_UPDATE, i32::MAX.to_be_bytes())).await;
}

/// etcd clients send invalid values in the HTTP/2 `:authority` header. Like etcd, the member must
/// still answer.
#[tokio::test(start_paused = true)]
async fn an_invalid_authority_is_ignored() {
    let cluster = Cluster::start(1).await;
    let authorities =
        ["#initially=[http://127.0.0.1:2379]", "127.0.0.1:2379,127.0.0.1:22379", "", "/run/q.sock"];
    let mut connection = cluster.members[0].connect().await;
    http2::open(&mut connection).await;

    for (authority, stream) in authorities.into_iter().zip([1, 3, 5, 7]) {
        let mut call = http2::head_to(stream, "/etcdserverpb.KV/Range", authority);
        call.extend(http2::frame(
            http2::DATA,
            http2::END_STREAM,
            stream,
            &[0, 0, 0, 0, 3, 0x0a, 1, b'k'],
        ));
        connection.write_all(&call).await.unwrap();
        assert!(http2::has_answer(&mut connection, stream).await, "{authority:?}");
    }
}
