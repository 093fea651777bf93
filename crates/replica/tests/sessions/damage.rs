//! Tests of session snapshots, both valid and damaged.

use proptest::prelude::*;
use quorate_replica::RawStateMachine;
use quorate_replica::sessions::{Limits, SessionError, Sessions};

use crate::rig::{Client, HeaderExt, Ledger, Rig, SMALL, keyed, reply};

/// Returns a table with an eviction, acknowledged replies and an oversized reply.
fn with_sessions() -> Rig {
    let mut rig = Rig::new(SMALL);
    for client in 1..=4 {
        rig.send(Client(client).request(1).since(rig.at), "first")
            .expect("the request is accepted");
        rig.send(Client(client).request(3).acknowledging(1).since(rig.at), "third")
            .expect("the request is accepted");
    }
    rig.send(Client(4).request(4).acknowledging(1), &"x".repeat(50))
        .expect("the request is accepted");
    rig
}

/// Returns [`with_sessions`] after more idempotency keys than the table can store.
fn with_sessions_and_keys() -> Rig {
    let mut rig = with_sessions();
    for (key, body) in (11..).zip(["first", "second", &"x".repeat(50), "fourth", "fifth"]) {
        rig.send(keyed(key), body).expect("the key is new");
    }
    rig
}

#[test]
fn a_restored_machine_behaves_like_the_original() {
    let mut old = with_sessions();
    let mut new = Rig::new(SMALL);

    new.restore_from(&old);
    assert_eq!(new.bytes(), old.bytes());
    assert_eq!(new.machine.full_digest(), old.machine.full_digest());
    assert_eq!(new.machine.table().reply_bytes(), old.machine.table().reply_bytes());

    let mut send_to_both = |header, body: &str| {
        let old_answer = old.send(header, body);
        let new_answer = new.send(header, body);
        assert_eq!(new_answer, old_answer);
        new_answer
    };

    let cached = send_to_both(Client(4).request(3).acknowledging(1), "third");
    assert_eq!(cached, Ok(reply(8, b"third")));

    let oversized = send_to_both(Client(4).request(4).acknowledging(1), &"x".repeat(50));
    assert_eq!(oversized, Err(SessionError::ReplyTooLarge { sequence: 4 }));

    let evicted = send_to_both(Client(1).request(3).acknowledging(1).since(1), "third");
    assert!(matches!(evicted, Err(SessionError::Expired { .. })));

    // Both evict the same session for a new client.
    send_to_both(Client(9).request(1), "new").unwrap();
    let evicted = send_to_both(Client(2).request(3).acknowledging(1).since(3), "third");
    assert!(matches!(evicted, Err(SessionError::Expired { .. })));
    assert_eq!(new.bytes(), old.bytes());
}

/// The reply that pushes a client over its byte limit need not have the highest sequence number. A
/// snapshot of such a session is valid.
#[test]
fn a_client_whose_last_reply_was_out_of_order_is_restored() {
    let limits = Limits { client_bytes_max: 700, reply_bytes_max: 200, ..SMALL };
    let mut old = Rig::new(limits);
    let mut new = Rig::new(limits);
    for (sequence, body) in [(5, "a".into()), (6, "b".into()), (3, "c".repeat(195))] {
        old.send(Client(1).request(sequence), &body).unwrap();
    }
    let answer = old.send(Client(1).request(7), "d");
    assert_eq!(answer, Err(SessionError::Full));

    new.restore_from(&old);
    assert_eq!(new.bytes(), old.bytes());
}

/// Commands applied after a snapshot was created do not change its bytes.
#[test]
fn a_snapshot_ignores_later_commands() {
    let mut rig = with_sessions();
    let before = rig.bytes();
    let write = rig.machine.snapshot();

    rig.send(Client(4).request(5).acknowledging(4), "later").unwrap();
    rig.send(Client(7).request(1), "later").unwrap();
    let mut written = Vec::new();
    write(&mut written).unwrap();

    assert_eq!(written, before);
}

#[test]
fn the_digest_covers_the_session_table() {
    let digest = |rig: &Rig| rig.machine.full_digest();

    let mut one = with_sessions();
    let mut other = with_sessions();
    assert_eq!(digest(&one), digest(&other));

    // The ledgers receive the same command, but the session tables differ.
    one.send(Client(4).request(5).acknowledging(4), "same").unwrap();
    other.send(Client(5).request(5).acknowledging(4), "same").unwrap();
    assert_ne!(digest(&one), digest(&other));
}

#[test]
fn the_digest_covers_the_inner_state_machine() {
    let digest = |rig: &Rig| rig.machine.full_digest();
    // These commands have no session, so only the ledgers differ.
    let mut one = with_sessions();
    let mut other = with_sessions();
    one.apply("one".into()).unwrap();
    other.apply("other".into()).unwrap();
    assert_ne!(digest(&one), digest(&other));
}

#[test]
fn a_truncated_snapshot_changes_nothing() {
    let whole = with_sessions_and_keys().bytes();
    let mut rig = Rig::new(SMALL);
    rig.send(Client(8).request(1), "mine").unwrap();
    let before = rig.bytes();

    // Truncate only within the session data. The ledger follows it, and would accept a truncation
    // between two of its entries.
    let ledger = with_sessions_and_keys().machine.machine().entries.clone();
    let ledger_bytes: usize = ledger.iter().map(|entry| size_of::<u32>() + entry.len()).sum();
    for length in 0..whole.len() - ledger_bytes {
        rig.machine.restore(&mut &whole[..length]).unwrap_err();
        assert_eq!(rig.bytes(), before, "after {length} bytes");
    }

    // If the ledger rejects its truncated part, the session table stays unchanged too.
    rig.machine.restore(&mut &whole[..whole.len() - 1]).unwrap_err();
    assert_eq!(rig.bytes(), before);
}

#[test]
fn other_limits_and_versions_are_rejected() {
    const VERSION_OFFSET: usize = 8;
    let bytes = with_sessions().bytes();
    let rejection = |limits: Limits, bytes: &[u8]| {
        let mut machine = Sessions::with_limits(Ledger::default(), limits);
        machine.restore(&mut &bytes[..]).unwrap_err().to_string()
    };

    assert!(rejection(Limits::STANDARD, &bytes).contains("different limits"));

    for version in [1, 2, 4] {
        let mut other = bytes.clone();
        other[VERSION_OFFSET] = version;
        assert!(rejection(SMALL, &other).contains(&format!("format {version} is not format 3")));
    }

    let bytes = with_sessions_and_keys().bytes();
    let other = Limits { keys_max: 5, ..SMALL };
    assert!(rejection(other, &bytes).contains("different limits"));

    assert!(rejection(SMALL, b"something else").contains("not a session snapshot"));
}

/// Members of different releases compare digests, so this value must never change.
#[test]
fn the_digest_is_stable_across_releases() {
    let mut rig = with_sessions_and_keys();

    // Use large numbers, so that the digest depends on all their bytes. One request is a retry.
    let client = u128::MAX / 7;
    for sequence in [u64::MAX / 3, u64::MAX / 3, u64::MAX / 3 + 1] {
        rig.at += u64::MAX / 5;
        rig.send(Client(client).request(sequence).acknowledging(sequence - 1), &"x".repeat(30))
            .unwrap();
    }
    rig.send(Client(client).request(1), "old").unwrap_err();

    assert_eq!(rig.machine.full_digest(), 0xdbde_cf73_f731_5ff9);
}

/// The highest index at which an evicted session was used, in the snapshots of [`encode`].
const EVICTED_THROUGH: u64 = 5;

/// A session in a snapshot. Its client has acknowledged sequence number 1.
#[derive(Clone, Copy, Debug)]
struct Session {
    client: u128,
    last_used: u64,
    floor: u64,
    /// The sequence number and the length of each reply.
    replies: &'static [(u64, usize)],
}

impl Session {
    /// Returns a valid session without replies.
    fn idle(client: u64) -> Self {
        Self { floor: EVICTED_THROUGH, ..Self::with_replies(client, &[]) }
    }

    fn with_replies(client: u64, replies: &'static [(u64, usize)]) -> Self {
        Self { client: client.into(), last_used: EVICTED_THROUGH + client, floor: 0, replies }
    }
}

/// Returns a snapshot without keys, in the format of docs/internals/snapshots.md.
fn encode(limits: Limits, sessions: &[Session]) -> Vec<u8> {
    // The magic, the format version and five limits.
    const HEADER_BYTES: usize = 8 + 4 + 5 * 8;
    const HASH: u64 = 0;
    const ACKNOWLEDGED: u64 = 1;
    const FINGERPRINT: u64 = 0;
    const REPLY_IS_CACHED: u8 = 1;
    const KEY_COUNT: u64 = 0;
    let put = |out: &mut Vec<u8>, numbers: &[u64]| {
        out.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
    };

    let mut out = Rig::new(limits).bytes()[..HEADER_BYTES].to_vec();
    put(&mut out, &[EVICTED_THROUGH, HASH, sessions.len() as u64]);

    for Session { client, last_used, floor, replies } in sessions {
        out.extend(client.to_le_bytes());
        put(&mut out, &[*last_used, ACKNOWLEDGED, *floor, replies.len() as u64]);
        for (sequence, length) in *replies {
            put(&mut out, &[*sequence, FINGERPRINT]);
            out.push(REPLY_IS_CACHED);
            put(&mut out, &[*length as u64]);
            out.extend(vec![7; *length]);
        }
    }

    put(&mut out, &[limits.keys_max, limits.key_bytes_max, HASH, KEY_COUNT]);
    [&out[..], b"\nsesend\n"].concat()
}

/// Restores a snapshot with these sessions. A client may have 550 bytes of replies, and all clients
/// together 600. Each reply is charged 256 bytes in addition to its length.
fn restore(sessions: &[Session]) -> std::io::Result<()> {
    let limits = Limits { client_bytes_max: 550, bytes_max: 600, ..SMALL };
    Rig::new(limits).machine.restore(&mut &encode(limits, sessions)[..])
}

#[track_caller]
fn assert_rejected(sessions: &[Session], reason: &str) {
    let error = restore(sessions).expect_err("the snapshot is invalid");
    assert!(error.to_string().contains(reason), "{error}");
}

#[test]
fn a_snapshot_that_violates_an_invariant_is_rejected() {
    let [first, second] = [1, 2].map(Session::idle);
    assert_rejected(&[second, first], "sessions are not in order");

    let same_client = Session { last_used: 9, floor: 0, ..first };
    assert_rejected(&[first, same_client], "sessions are not in order");

    let same_index = Session { last_used: first.last_used, floor: 0, ..second };
    assert_rejected(&[first, same_index], "at the same index");

    let evicted = Session { last_used: EVICTED_THROUGH, floor: 0, ..first };
    assert_rejected(&[evicted], "inconsistent with the eviction index");

    let high_floor = Session { floor: EVICTED_THROUGH + 1, ..first };
    assert_rejected(&[high_floor], "inconsistent with the eviction index");

    let acknowledged_reply = Session::with_replies(1, &[(1, 0)]);
    assert_rejected(&[acknowledged_reply], "replies of a session are not in order");

    let repeated_reply = Session::with_replies(1, &[(3, 0), (3, 0)]);
    assert_rejected(&[repeated_reply], "replies of a session are not in order");
}

#[test]
fn a_snapshot_that_exceeds_a_limit_is_rejected() {
    restore(&[1, 2, 3].map(Session::idle)).unwrap();
    assert_rejected(&[1, 2, 3, 4].map(Session::idle), "too many sessions");

    let four_replies = Session::with_replies(1, &[(2, 0), (3, 0), (4, 0), (5, 0)]);
    assert_rejected(&[four_replies], "too many replies");

    let large_reply = Session::with_replies(1, &[(2, 41)]);
    assert_rejected(&[large_reply], "a reply is too large");

    // Without its largest reply, a session must be below the client's limit. A single session may
    // exceed the total limit.
    let below_limit = Session::with_replies(1, &[(2, 18), (3, 40), (4, 19)]);
    let at_limit = Session::with_replies(1, &[(2, 19), (3, 40), (4, 19)]);
    restore(&[below_limit]).unwrap();
    assert_rejected(&[at_limit], "exceed the size limit");

    // In two sessions, two replies fit into the total limit, but three do not.
    let two = [Session::with_replies(1, &[(2, 40)]), Session::with_replies(2, &[(2, 40)])];
    let three = [Session::with_replies(1, &[(2, 0), (3, 0)]), Session::with_replies(2, &[(2, 0)])];
    restore(&two).unwrap();
    assert_rejected(&three, "exceed the total size limit");
}

proptest! {
    /// A damaged snapshot is either rejected or yields a working table. It never causes a panic.
    #[test]
    fn a_flipped_bit_never_causes_a_panic(position: prop::sample::Index, bit in 0..8_u8) {
        let mut bytes = with_sessions_and_keys().bytes();
        let position = position.index(bytes.len());
        bytes[position] ^= 1 << bit;

        let mut rig = Rig::new(SMALL);
        if rig.machine.restore(&mut &bytes[..]).is_ok() {
            rig.at = 1 << 40;
            assert_eq!(rig.bytes(), bytes);

            // Use the table with known and new clients. Any answer is fine, as long as nothing
            // panics.
            for client in 1..10 {
                rig.send(Client(client).request(3).acknowledging(1), "third").ok();
                rig.send(Client(client).request(1 << 60).acknowledging(1 << 59), "late").ok();
                rig.send(keyed(10 + client), "fifth").ok();
            }
        }
    }
}
