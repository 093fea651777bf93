//! The frozen encodings of entries and saved replies.
//!
//! Logs and snapshots contain these bytes, and members of different releases exchange them. Add a
//! row for each new operation, and never change an existing row.

use std::fmt::Write;

use quorate_auth::{Command as Users, PasswordHash};
use quorate_proto::authpb::Permission;
use quorate_proto::entry::{
    AckAndTake, ActivateAlarm, BackupProgress, BackupSettings, BumpRevision, ClearAlarm,
    DeactivateAlarm, Empty, Increment, LeasedTxn, LeasedTxnResponse, NewLease, PauseWrites,
    Publish, RaiseAlarm, TrimSessions,
};
use quorate_proto::etcdserverpb::{self as etcd, ResponseHeader};
use quorate_proto::lessor::Expiry;
use quorate_proto::v1;
use quorate_raft::Index;
use quorate_replica::Release;
use quorate_replica::sessions::{ClientId, RequestHeader, SavedReply};
use quorate_state::{Entry, Error, Principal, Response, Saved, TakeWait};

use crate::fixture::{put, user};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").unwrap();
        text
    })
}

/// Returns an entry of each kind, with its encoding.
pub(crate) fn entries() -> Vec<(Entry, &'static str)> {
    [basic_entries(), job_entries(), entries_of_0_5(), entries_of_0_6()].concat()
}

/// Returns the entries that need the cluster version 0.6.
fn entries_of_0_6() -> Vec<(Entry, &'static str)> {
    use etcd::request_op::Request::{RequestExpiringPut, RequestIncrement};

    let txn_of = |request| {
        let success = vec![etcd::RequestOp { request: Some(request) }];
        Entry::new(etcd::TxnRequest { success, ..Default::default() })
    };
    let increment = etcd::TxnIncrement { key: "k".into(), by: 2, ttl: 0 };
    let put = etcd::ExpiringPut { key: "k".into(), value: "v".into(), ttl: 5, prev_kv: true };

    let bounds = etcd::compare::TargetUnion::Counter(etcd::CounterBounds::of(0..=3));
    let compare = vec![etcd::Compare { target_union: Some(bounds), ..Default::default() }];
    let txn = Some(etcd::TxnRequest { compare, ..Default::default() });

    let grant = Entry::new(NewLease { ttl: 2, random: 0 });
    vec![
        (txn_of(RequestIncrement(increment)), "320a 1208 a20605 0a016b 1002"),
        (
            Entry { lease_seed: Some(9), ..txn_of(RequestExpiringPut(put)) },
            "980109 320f 120d aa060a 0a016b 120176 1805 2001",
        ),
        (
            Entry::new(v1::TransactRequest { txn, ..Default::default() }),
            "ba030b 0a09 0a07 a20604 0800 1003",
        ),
        (Entry { exact_ttl: Some(1), ..grant }, "900101 4a0b 0802 790000000000000000"),
    ]
}

/// Returns the entries that need the cluster version 0.5.
fn entries_of_0_5() -> Vec<(Entry, &'static str)> {
    let request = v1::IncrementRequest { key: "k".into(), by: 2, ttl: 5 };
    let grant = Entry::new(NewLease { ttl: 5, random: 0 });
    let take = v1::TakeRequest { topic: "t".into(), max: 2, ack_within_ms: 3, is_shared: true };
    vec![
        (
            Entry::new(AckAndTake { take, deliveries: vec![7, 8] }),
            "da030f 0a09 0a0174 1002 1803 2001 12020708",
        ),
        (
            Entry::new(Increment { request, random: 1 }),
            "d20312 0a07 0a016b 1002 1805 790100000000000000",
        ),
        (Entry { lease_start_ms: Some(9), ..grant }, "880109 4a0b 0805 790000000000000000"),
    ]
}

#[test]
fn no_member_proposes_an_entry_before_its_release() {
    for (entry, _) in [basic_entries(), job_entries()].concat() {
        assert_eq!(entry.release(), Release::FIRST, "{entry:?}");
    }
    for (entry, _) in entries_of_0_5() {
        assert_eq!(entry.release(), Release::V0_5, "{entry:?}");
    }
    for (entry, _) in entries_of_0_6() {
        assert_eq!(entry.release(), Release::V0_6, "{entry:?}");
    }
}

/// Returns the entries that are not a part of jobs.
fn basic_entries() -> Vec<(Entry, &'static str)> {
    let topic = || "t".to_owned();
    let write = || Entry::new(put("k", 0));
    let take = || v1::TakeRequest { topic: topic(), max: 7, ack_within_ms: 0, is_shared: false };
    let key = RequestHeader::of_key(ClientId::new(1 << 64 | 2));
    let session = RequestHeader { sequence: 5, acknowledged: 3, since: Some(Index::ZERO), ..key };
    let append = v1::AppendRequest { topic: topic(), messages: vec!["m".into()], delay_ms: 0 };
    let ack = v1::AckRequest { topic: topic(), deliveries: vec![7] };
    let leased = LeasedTxn { ttl: 5, txn: Default::default(), random: 1 };
    let permission = Some(Permission { perm_type: 1, key: "k".into(), range_end: "".into() });
    vec![
        (write(), "2203 0a016b"),
        (Entry { principal: Principal::System, ..write() }, "0a00 2203 0a016b"),
        (
            Entry { session: Some(key), ..write() },
            "1a16 090100000000000000 110200000000000000 1800 2000  2203 0a016b",
        ),
        (
            Entry { principal: user("ann", 9), session: Some(session), ..write() },
            "1207 0a03616e6e 1009  1a18 090100000000000000 110200000000000000 1805 2003 2800  \
             2203 0a016b",
        ),
        (
            Entry { session: Some(key), saved_bytes_max: Some(128), ..write() },
            "1a19 090100000000000000 110200000000000000 1800 2000 388001  2203 0a016b",
        ),
        (Entry::new(etcd::DeleteRangeRequest::default()), "2a00"),
        (Entry::new(etcd::TxnRequest::default()), "3200"),
        (
            Entry {
                steps_reserved: Some(300),
                time: Some(7),
                ..Entry::new(etcd::TxnRequest::default())
            },
            "70ac02 7807 3200",
        ),
        (Entry::new(etcd::CompactionRequest { revision: 5, physical: false }), "3a02 0805"),
        (Entry::new(etcd::LeaseGrantRequest { ttl: 5, id: 7 }), "4204 0805 1007"),
        (Entry::new(NewLease { ttl: 5, random: 0 }), "4a0b 0805 790000000000000000"),
        (Entry::new(leased), "520d 0805 1200 790100000000000000"),
        (Entry::new(etcd::LeaseRevokeRequest { id: 7 }), "5a02 0807"),
        (Entry::new(Expiry { term: 1, ..Expiry::default() }), "6202 0801"),
        (Entry::new(v1::CreateTopicRequest { topic: topic(), settings: None }), "a20103 0a0174"),
        (Entry::new(append), "b20106 0a0174 12016d"),
        (Entry::new(take()), "ba0105 0a0174 1007"),
        (Entry::new(TakeWait(take())), "c20105 0a0174 1007"),
        (Entry::new(ack), "ca0106 0a0174 120107"),
        (Entry::new(v1::Redelivery { deliveries: vec![7] }), "d20103 0a0107"),
        (Entry::new(v1::DeleteTopicRequest { topic: topic() }), "aa0103 0a0174"),
        (
            Entry::new(Users::UserAdd {
                user: "u".into(),
                password_hash: Some(Default::default()),
            }),
            "f2010d 0803 120175 1a00 2200 3000 3800",
        ),
        (
            Entry::new(Users::RoleGrantPermission { role: "r".into(), permission }),
            "f20112 080a 1200 1a0172 2a05080112016b 3000 3800",
        ),
        (Entry::new(Publish { id: 7, ..Default::default() }), "c20204 0807 1200"),
        (
            Entry::new(RaiseAlarm { member: 7, quota: 9, is_disk: true, is_explicit: false }),
            "ca0208 0807 1009 1801 2000",
        ),
        (Entry::new(ClearAlarm { member: 7 }), "d20202 0807"),
        (Entry::new(ActivateAlarm { member: 7 }), "da0202 0807"),
        (Entry::new(DeactivateAlarm { member: 7 }), "e20202 0807"),
        (Entry::new(TrimSessions { bytes_max: 9 }), "ea0202 0809"),
        (quorate_state::Operation::PauseWrites(PauseWrites { growth_max: 7 }).into(), "f202020807"),
        (Entry::new(BackupSettings { member: 7, ..Default::default() }), "820302 0807"),
        (
            Entry::new(BackupProgress { term: 7, ..Default::default() }),
            "8a0320 0807 121c 090000000000000000 110000000000000000 1800 2000 2800 3800 4800",
        ),
        (Entry::new(BumpRevision { floor: 7, is_forced: true }), "920304 0807 1001"),
    ]
}

/// Returns the entries for jobs.
fn job_entries() -> Vec<(Entry, &'static str)> {
    let topic = || "t".to_owned();
    let settings = Some(v1::TopicSettings {
        max_deliveries: Some(3),
        discard_dead: Some(true),
        max_bytes: Some(5),
        max_age_ms: Some(7),
    });
    let cleared = Some(v1::TopicSettings { max_bytes: Some(0), ..Default::default() });
    let create = v1::CreateTopicRequest { topic: topic(), settings: cleared };
    let update = v1::UpdateTopicRequest { topic: topic(), settings };

    let append =
        |delay_ms| v1::AppendRequest { topic: topic(), messages: vec!["m".into()], delay_ms };
    let delayed = Entry {
        topics_usage_max: Some(9),
        time: Some(7),
        topics_time_ms: Some(8),
        ..Entry::new(append(5))
    };

    let extend = v1::ExtendRequest {
        topic: topic(),
        deliveries: vec![7],
        ack_within_ms: 9,
        is_exclusive: true,
    };
    let nack = v1::NackRequest {
        topic: topic(),
        deliveries: vec![7],
        delay_ms: 5,
        is_unprocessed: true,
        error: "e".into(),
        is_permanent: true,
        is_interrupted: true,
    };
    let transact = v1::TransactRequest {
        txn: Some(etcd::TxnRequest::default()),
        acks: vec![v1::AckRequest { topic: topic(), deliveries: vec![7] }],
        appends: vec![append(0)],
    };
    let redrive = v1::RedriveRequest { topic: topic(), max: 7, ids: vec![5], after_id: 3 };
    let purge = v1::PurgeRequest { topic: topic(), all: true, state: Some(0), ids: vec![5] };

    vec![
        (Entry::new(create), "a20107 0a0174 1202 1800"),
        (delayed, "6809 7807 800108 b20108 0a0174 12016d 1805"),
        (Entry::new(update), "9a030d 0a0174 1208 0803 1805 2007 2801"),
        (Entry::new(extend), "a2030a 0a0174 120107 1809 2001"),
        (Entry::new(nack), "aa0311 0a0174 120107 1805 2001 2a0165 3001 3801"),
        (Entry::new(redrive), "b2030a 0a0174 1007 1a0105 2003"),
        (Entry::new(transact), "ba0312 0a00 1206 0a0174 120107 1a06 0a0174 12016d"),
        (Entry::new(v1::Tick {}), "c20300"),
        (Entry::new(purge), "ca030a 0a0174 1001 1800 220105"),
    ]
}

#[test]
fn the_encoding_of_entries_is_frozen() {
    for (entry, expected) in entries() {
        assert_eq!(hex(&entry.encode()), expected.replace(' ', ""), "{entry:?}");
        assert_eq!(Entry::decode(&entry.encode()), Ok(entry));
    }
}

/// Returns the encoding of a reply in a session, and checks that it is loaded unchanged.
fn saved(reply: Result<Response, Error>) -> String {
    let reply = Saved(reply);
    let mut bytes = Vec::new();
    reply.save(&mut bytes);
    assert_eq!((reply.saved_len(), Saved::load(&bytes)), (bytes.len(), Some(reply)));
    hex(&bytes)
}

#[test]
fn the_encoding_of_saved_responses_is_frozen() {
    let header = Some(ResponseHeader { revision: 7, ..Default::default() });
    let leased = LeasedTxnResponse { lease: 1, txn: Default::default() };
    let failed = v1::Message { id: 1, sent_at: 5, last_error: "e".into(), ..Default::default() };
    let taken = v1::TakeResponse { messages: vec![failed] };
    for (response, expected) in [
        (Response::Put(etcd::PutResponse { header, prev_kv: None }), "0a04 0a021807"),
        (Response::DeleteRange(Default::default()), "1200"),
        (Response::Txn(Default::default()), "1a00"),
        (Response::Compact(Default::default()), "2200"),
        (Response::LeaseGrant(Default::default()), "2a00"),
        (Response::LeasedTxn(leased), "320b 090100000000000000 1200"),
        (Response::LeaseRevoke(Default::default()), "3a00"),
        (Response::CreateTopic(Default::default()), "4200"),
        (Response::DeleteTopic(Default::default()), "4a00"),
        (Response::Append(Default::default()), "5200"),
        (Response::Take(Default::default()), "5a00"),
        (Response::TakeWait(Default::default()), "6200"),
        (Response::Ack(Default::default()), "6a00"),
        (Response::Done(Empty {}), "7200"),
        (Response::Take(taken), "5a09 0a07 0801 2805 320165"),
        (Response::UpdateTopic(Default::default()), "7a00"),
        (Response::Extend(Default::default()), "820100"),
        (Response::Nack(Default::default()), "8a0100"),
        (Response::Redrive(Default::default()), "920100"),
        (Response::Transact(Default::default()), "9a0100"),
        (Response::Purge(Default::default()), "ca0100"),
        (Response::Increment(Default::default()), "d20100"),
        (Response::AckAndTake(Default::default()), "da0100"),
    ] {
        assert_eq!(saved(Ok(response)), expected.replace(' ', ""));
    }
}

#[test]
fn the_encoding_of_saved_errors_is_frozen() {
    let store = "Compacted DuplicateKey EmptyKey FutureRevision InvalidSortOption KeyNotFound \
        LeaseNotFound LeaseProvided Malformed TooManyOps ValueProvided WritesInRead ReplyTooLarge \
        TooDeep LeaseExists LeaseTtlTooLarge TooCostly NotAnInteger Overflow";
    let queue = "Exists NotFound EmptyName LongName NoMessages TooManyMessages MessageTooLarge \
        TooManyTopics AckTime AckCount TooManyIds Delay MaxAge InvalidNack \
        InvalidPurge SizeLimitNeedsRoot TopicFull TopicsFull DeliveryLost TooManyTopicOps";
    let auth = "RootUserNotFound RootRoleNotGranted UserExists UserEmpty UserNotFound RoleExists \
        RoleNotFound RoleEmpty AuthFailed NoPasswordUser PermissionNotGiven PermissionDenied \
        RoleNotGranted PermissionNotGranted NotEnabled InvalidToken InvalidManagement OldRevision \
        Full Malformed";
    for (key, names, errors) in [
        ("a001", store, &quorate_store::Error::ALL.map(Error::Store)[..]),
        ("a801", queue, &quorate_queue::Error::ALL.map(Error::Queue)),
        ("b001", auth, &quorate_auth::Error::ALL.map(Error::Auth)),
        ("b801", auth, &quorate_auth::Error::ALL.map(Error::Denied)),
    ] {
        assert_eq!(names.split(' ').count(), errors.len());
        for (number, (name, error)) in names.split(' ').zip(errors).enumerate() {
            assert!(format!("{error:?}").ends_with(&format!("({name})")), "{error:?}");
            assert_eq!(saved(Err(*error)), format!("{key}{number:02x}"));
        }
    }
    assert_eq!(saved(Err(Error::NoSpace)), "c20100");
}

#[test]
fn an_invalid_saved_reply_is_rejected() {
    for bytes in
        [&b""[..], b"\x0a", b"\xfa\x7f\0", b"\xa0\x01\x7f", b"\x72\0\xa0\x01\0", b"\x0a\x01\xff"]
    {
        assert_eq!(Saved::load(bytes), None, "{bytes:?}");
    }
}

#[test]
fn the_debug_output_of_an_entry_has_no_hash() {
    let password_hash = PasswordHash::from_bcrypt(&b"$2".repeat(30));
    let text = format!("{:?}", Entry::new(Users::ResetRoot { password_hash }));
    assert!(text.contains("RESET_ROOT") && !text.contains("$2"), "{text}");
}
