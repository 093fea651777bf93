//! Histories that the model must accept or refuse.

use quorate_auth::{Command as Auth, Identity, ROOT};
use quorate_proto::entry::{ActivateAlarm, Empty};
use quorate_proto::v1::{
    AckRequest, AckResponse, AppendRequest, AppendResponse, CreateTopicRequest, Redelivery,
    TakeRequest, TakeResponse,
};
use quorate_raft::{Index, Term};
use quorate_replica::sessions::{ClientId, RequestHeader};
use quorate_replica::{RawStateMachine, ReplyMode};
use quorate_state::Response as Applied;

use super::*;

/// Applies entries to the real state machine, and checks their history. Returns the verdict after
/// `forge` has changed the last reply.
fn check(entries: &[Entry], forge: impl Fn(&mut Reply)) -> Result<(), String> {
    let mut state = ServerState::default();
    let mut replies = Vec::new();
    for (index, entry) in (1..).zip(entries) {
        let index = Index::new(index);
        let term = Term::new(1);
        let body = entry.encode();
        let command = quorate_replica::Command {
            index,
            term,
            incarnation: 1,
            body,
            reply_mode: ReplyMode::Reply,
        };
        state.apply(&[command], &mut replies);
    }

    forge(replies.last_mut().unwrap());

    let operations = (1..).zip(entries).zip(replies).map(|((at, entry), reply)| Operation {
        client: 0,
        invoked: at,
        request: Request::Command(entry.clone().into()),
        outcome: Outcome::Returned { at, response: Response::Reply(reply) },
        index: Some(at),
    });
    ServerWorkload::default()
        .check(History { operations: operations.collect(), applied: Vec::new() })
}

/// Asserts that the real history passes, and that it fails with a forged last reply.
#[track_caller]
fn is_detected(entries: &[Entry], forge: impl Fn(&mut Reply)) {
    assert_eq!(check(entries, |_| ()), Ok(()));
    let error = check(entries, forge).unwrap_err();
    assert!(error.contains("the model expects"), "{error}");
}

fn create() -> Entry {
    Entry::new(CreateTopicRequest { topic: "t".into(), settings: None })
}

fn append() -> Entry {
    let messages = vec!["a".into(), "b".into()];
    Entry::new(AppendRequest { topic: "t".into(), messages, delay_ms: 0 })
}

fn take(ack_within_ms: u64) -> Entry {
    Entry::new(TakeRequest { topic: "t".into(), max: 2, ack_within_ms, is_shared: false })
}

/// Returns a function that changes the messages of a reply.
fn taken(change: impl Fn(&mut TakeResponse)) -> impl Fn(&mut Reply) {
    move |reply| {
        let Ok(Applied::Take(taken)) = reply else { panic!("{reply:?}") };
        change(taken);
    }
}

#[test]
fn lost_and_reordered_messages_are_detected() {
    let entries = [create(), append(), take(0)];
    is_detected(&entries, taken(|it| it.messages.truncate(1)));
    is_detected(&entries, taken(|it| it.messages.reverse()));
}

#[test]
fn a_lost_redelivery_and_an_ignored_late_acknowledgement_are_detected() {
    let redeliver = Entry::new(Redelivery { deliveries: vec![1] });
    let mut entries = vec![create(), append(), take(1), redeliver, take(1)];
    is_detected(&entries, taken(|it| it.messages.clear()));

    // The first delivery still counts, although its message was delivered again.
    entries.push(Entry::new(AckRequest { topic: "t".into(), deliveries: vec![1, 2] }));
    is_detected(&entries, |reply| *reply = Ok(Applied::Ack(AckResponse { unknown: vec![1] })));
}

#[test]
fn a_write_during_an_alarm_is_detected() {
    let entries = [create(), Entry::new(ActivateAlarm { member: 1 }), append()];
    is_detected(&entries, |reply| *reply = Ok(Applied::Append(AppendResponse::default())));
}

#[test]
fn a_change_without_the_rights_is_detected() {
    let add = |user: &str| Auth::UserAdd { user: user.into(), password_hash: None };
    let grant = Auth::UserGrantRole { user: ROOT.into(), role: ROOT.into() };
    let mut entries = Vec::from([add(ROOT), add("u"), grant, Auth::Enable].map(Entry::new));

    let principal = Principal::User(Identity { user: "u".into(), revision: 4 });
    entries.push(Entry { principal, ..Entry::new(Auth::Disable) });
    is_detected(&entries, |reply| *reply = Ok(Applied::Done(Empty {})));
}

#[test]
fn a_retry_that_is_applied_again_is_detected() {
    let once = Entry { session: Some(RequestHeader::of_key(ClientId::new(1))), ..create() };
    let entries = [once.clone(), once];
    is_detected(&entries, |reply| *reply = Err(Error::Queue(quorate_queue::Error::Exists)));
}
