//! Tests of snapshots and of the digest.

use quorate_codec::{FrameWriter, Page};
use quorate_proto::entry::{Publish, RaiseAlarm};
use quorate_replica::RawStateMachine;
use quorate_state::ServerState;

use crate::fixture::{apply, keyed, plain, put, with_messages, written};

#[test]
fn the_digest_covers_the_topics_and_the_alarms() {
    let mut alarmed = ServerState::default();
    apply(
        &mut alarmed,
        &[plain(RaiseAlarm { member: 1, quota: 1, is_disk: false, is_explicit: false })],
    );
    let one = with_messages(vec!["a".into(), "b".into()]);
    let other = with_messages(vec!["b".into(), "a".into()]);
    let digests = [ServerState::default(), alarmed, one, other].map(|state| state.digest());
    assert_eq!(std::collections::BTreeSet::from(digests).len(), digests.len());
}

#[test]
fn a_snapshot_restores_the_whole_state_or_nothing() {
    let mut state = with_messages(vec!["a".into(), "b".into()]);
    let member = |id| plain(Publish { id, name: format!("n{id}"), ..Publish::default() });
    let alarm = plain(RaiseAlarm { member: 7, quota: 1, is_disk: false, is_explicit: false });
    apply(&mut state, &[member(7), member(8), keyed(1, put("k", 0)), alarm]);
    let bytes = written(&state);
    let mut other = with_messages(vec!["before".into()]);
    let before = written(&other);
    for length in 0..bytes.len() {
        other.restore(&mut &bytes[..length]).unwrap_err();
        assert_eq!(written(&other), before, "{length}");
    }
    other.restore(&mut &bytes[..]).unwrap();
    assert_eq!((other.digest(), written(&other)), (state.digest(), bytes));
}

#[test]
fn a_discarded_state_frees_its_messages_and_refuses_to_show_them() {
    let mut state = with_messages(vec!["a".into(), "b".into()]);
    apply(&mut state, &[keyed(1, put("k", 0))]);
    let bytes = written(&state);
    let reader = state.topics().reader();
    let topics = reader.topics();
    assert!(state.discard());
    assert_eq!((reader.topics(), state.sessions().keys()), (topics.clone(), 0));
    assert_eq!(reader.peek(&topics[0].name, 9), Err(quorate_queue::Error::Discarded));
    state.restore(&mut &bytes[..]).unwrap();
    assert_eq!((reader.peek(&topics[0].name, 9).unwrap().len(), written(&state)), (2, bytes));
}

#[test]
fn an_unknown_section_or_version_is_rejected_by_name() {
    for (name, label) in [("future", b"future\x01\0\0\0"), ("topics", b"topics\x09\0\0\0")] {
        let mut frames = FrameWriter::new(Vec::new());
        frames.write(label, &Page::default(), true).unwrap();
        let bytes = frames.into_inner();
        let error = ServerState::default().restore(&mut &bytes[..]).unwrap_err().to_string();
        assert!(error.contains(name) && error.contains("upgrade quorate"), "{error}");
    }
}

#[test]
fn a_store_without_sections_is_rejected() {
    let mut state = ServerState::default();
    let mut bytes = Vec::new();
    let store = state.store().snapshot();
    state.sessions().followed_by(Box::new(move |out| store.write_to(out)))(&mut bytes).unwrap();
    assert!(state.restore(&mut &bytes[..]).unwrap_err().to_string().contains("frame"));
}
