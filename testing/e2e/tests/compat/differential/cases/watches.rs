//! Hand-written cases for watches.

use quorate_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, WatchCreateRequest};

use crate::differential::build::{all, delete, delete_range, get, op, put, watch};
use crate::differential::calls::Answer;
use crate::differential::session::Session;
use crate::differential::target::Target;

/// Every form of range and every filter, for new events and for replayed ones.
pub(crate) async fn forms(s: &mut Session) {
    for start_revision in [0, s.revision() + 1] {
        for key in ["", "\0", "w1", "w2"] {
            for range_end in ["", "\0", "\0\0", "w1", "w1\0", "x"] {
                s.watch(WatchCreateRequest { start_revision, ..watch(key, range_end) }).await;
            }
        }
        for filters in [&[][..], &[0], &[1], &[0, 1], &[1, 1], &[2, -1], &[9, 0]] {
            for prev_kv in [false, true] {
                let filters = filters.to_vec();
                s.watch(WatchCreateRequest { start_revision, filters, prev_kv, ..watch("w", "x") })
                    .await;
            }
        }
        write(s).await;
    }
    s.reopen().await;
}

/// Chosen, generated, duplicate and reused ids.
pub(crate) async fn ids(s: &mut Session) {
    for _ in 0..2 {
        for watch_id in [1, 0, 0, 2, 1, 4, -1, -1, -2, i64::MAX, i64::MIN, 0, 0] {
            let request = WatchCreateRequest { watch_id, ..watch("w", "x") };
            s.watch(WatchCreateRequest { watch_id, ..watch("x", "w") }).await;
            s.watch(WatchCreateRequest { start_revision: -1, ..request.clone() }).await;
            s.watch(request).await;
        }
        for id in [0, 0, 2, 99, -1, i64::MIN] {
            s.accepted(put("w1", "")).await;
            s.cancel(id).await;
        }
    }
    s.reopen().await;
}

/// Start revisions around the current one, and around a compaction at each kind of write.
pub(crate) async fn revisions(s: &mut Session) {
    let first = s.revision() + 1;
    write(s).await;
    for revision in first..=s.revision() {
        s.send(CompactionRequest { revision, physical: true }).await;
        let starts = (revision - 1..=revision + 1).chain(s.revision()..s.revision() + 4);
        for start_revision in starts.chain([1, i64::MIN, i64::MAX]) {
            s.watch(WatchCreateRequest { start_revision, ..watch("w", "x") }).await;
        }
        s.accepted(put("w4", "1")).await;
        s.accepted(put("w4", "2")).await;
        s.reopen().await;
    }
}

/// Cases in which the responses must be equal one by one.
pub(crate) async fn streams(s: &mut Session) {
    s.scenario(fragments).await;
    s.scenario(ignored_requests).await;
    s.scenario(notification_after_half_close).await;
}

async fn write(s: &mut Session) {
    s.accepted(put("w1", "1")).await;
    s.accepted(put("w1", "2")).await;
    // The events of a revision have the order of the operations.
    s.accepted(all([op(put("w3", "")), op(delete("w1")), op(put("w2", "")), op(put("\0", ""))]))
        .await;
    // These transactions change one key twice in a revision.
    s.accepted(all([op(delete_range("w3", "\0")), op(put("w3", "again"))])).await;
    s.accepted(all([op(put("w3", "briefly")), op(delete_range("w3", "\0"))])).await;
    s.accepted(delete_range("w", "x")).await;
}

async fn fragments(t: &mut Target) -> Vec<Answer> {
    for key in ["f1", "f2", "f3", "f4", "f5"] {
        t.send(put(key, vec![b'v'; 600_000])).await;
    }
    let mut whole = t.watch(watch("f", "g")).await;
    let mut split = t.watch(WatchCreateRequest { fragment: true, ..watch("f", "g") }).await;
    t.send(DeleteRangeRequest { prev_kv: false, ..delete_range("f", "g") }).await;
    let (whole, split) = tokio::join!(whole.answer(), split.answer());
    assert!(matches!(&split, Answer::Watch(parts) if parts.len() > 1), "{}", t.name);
    vec![whole, split]
}

/// An empty request has no response. Neither has a progress request on a stream without watchers,
/// or with a future start revision.
async fn ignored_requests(t: &mut Target) -> Vec<Answer> {
    let start_revision = t.send(get("w1")).await.revision().unwrap() + 1;
    let mut stream = t.watch(watch("w1", "")).await;
    stream.send(None);
    stream.cancel(0);
    stream.request_progress();
    stream.create(WatchCreateRequest { start_revision, ..watch("w1", "") });
    stream.request_progress();
    stream.create(watch("w2", ""));
    let mut answers = vec![stream.answer().await, stream.answer().await, stream.answer().await];
    for value in ["1", "2"] {
        answers.extend([t.send(put("w1", value)).await, stream.answer().await]);
    }
    stream.request_progress();
    answers.push(stream.answer().await);
    answers
}

async fn notification_after_half_close(t: &mut Target) -> Vec<Answer> {
    let mut stream = t.watch(WatchCreateRequest { progress_notify: true, ..watch("w1", "") }).await;
    stream.half_close();
    vec![stream.answer().await, stream.answer().await]
}
