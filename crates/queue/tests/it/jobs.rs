//! The rules in the life of a job.

use quorate_proto::v1::{
    AckRequest, AppendRequest, CreateTopicRequest, DeadReason, DeleteTopicRequest, ExtendRequest,
    Message, MessageState, NackRequest, PurgeRequest, RedriveRequest, TakeRequest, TopicSettings,
    TransactRequest, UpdateTopicRequest,
};
use quorate_queue::check::{ERROR_BYTES_MAX, MESSAGES_MAX};
use quorate_queue::{Caller, EXPIRED_TEXT, Error, INTERRUPTED_TEXT, ReplyMode, Topics};

use crate::command::{
    at, batch, bytes_of, deliver, expire, load_whole, nack_of, send, take_of, with_deliveries,
    with_topic,
};

/// A call that names a delivery of the topic `t`, and returns whether it was accepted.
type Call = fn(&mut Topics, u64) -> bool;

fn ack(topics: &mut Topics, delivery: u64) -> bool {
    let request = AckRequest { topic: "t".into(), deliveries: vec![delivery] };
    topics.ack(&request).unwrap().unknown.is_empty()
}

fn extend(topics: &mut Topics, delivery: u64) -> bool {
    let deliveries = vec![delivery];
    let request =
        ExtendRequest { topic: "t".into(), deliveries, ack_within_ms: 50, is_exclusive: true };
    topics.extend(&request, at(0)).unwrap().unknown.is_empty()
}

fn nack(topics: &mut Topics, delivery: u64) -> bool {
    topics.nack(&nack_of(delivery, "failed"), at(0)).unwrap().unknown.is_empty()
}

fn transact(topics: &mut Topics, delivery: u64) -> bool {
    let acks = vec![AckRequest { topic: "t".into(), deliveries: vec![delivery] }];
    let request = TransactRequest { acks, ..TransactRequest::default() };
    topics.transact::<Error>(&request, at(0), || Ok(true)).is_ok()
}

fn redrive(topics: &mut Topics, ids: Vec<u64>, time_ms: u64) -> u64 {
    topics
        .redrive(&RedriveRequest { topic: "t".into(), max: 0, ids, after_id: 0 }, at(time_ms))
        .unwrap()
        .moved
}

fn messages(topics: &Topics) -> Vec<Message> {
    topics.reader().list("t", None, 0, u32::MAX).unwrap().messages
}

fn ids_in(topics: &Topics, state: Option<MessageState>) -> Vec<u64> {
    let listed = topics.reader().list("t", state, 0, u32::MAX).unwrap().messages;
    listed.iter().map(|message| message.id).collect()
}

fn length(topics: &Topics) -> u64 {
    topics.reader().length("t").unwrap()
}

/// Ticks as early as the topics ask, until nothing is due. Returns the times of the ticks.
fn tick_until_idle(topics: &mut Topics) -> Vec<u64> {
    let mut times = Vec::new();
    while let Some(due_ms) = topics.reader().next_tick_ms() {
        assert!(times.len() < 100, "the ticks do not end: {times:?}");
        topics.tick(at(due_ms));
        times.push(due_ms);
    }
    times
}

fn aging() -> TopicSettings {
    TopicSettings { max_age_ms: Some(1000), ..TopicSettings::default() }
}

/// Runs the steps of one message, which may have three deliveries. Returns their numbers.
fn play(steps: &str) -> (Topics, Vec<u64>) {
    let mut topics = with_topic(with_deliveries(3));
    send(&mut topics, 1, 0);

    let mut deliveries = Vec::new();
    for step in steps.split(' ') {
        match step {
            "take" => deliveries.push(deliver(&mut topics, 1)[0].delivery),
            "expire" => expire(&mut topics),
            "nack" => assert!(nack(&mut topics, *deliveries.last().unwrap())),
            _ => assert_eq!((step, redrive(&mut topics, Vec::new(), 0)), ("redrive", 1)),
        }
    }
    (topics, deliveries)
}

#[test]
fn each_delivery_can_do_exactly_what_its_history_allows() {
    const CALLS: [Call; 4] = [ack, extend, nack, transact];
    const ALL: [bool; 4] = [true; 4];
    const ONLY_ACK: [bool; 4] = [true, false, false, false];
    const NONE: [bool; 4] = [false; 4];

    for (steps, expected) in [
        ("take", &[ALL][..]),
        ("take expire", &[ALL]),
        ("take nack", &[NONE]),
        ("take nack take", &[NONE, ALL]),
        ("take expire take", &[ONLY_ACK, ALL]),
        ("take expire nack take", &[NONE, ALL]),
        ("take expire take nack take", &[ONLY_ACK, NONE, ALL]),
        ("take expire take expire take nack", &[ONLY_ACK, ONLY_ACK, NONE]),
        ("take expire take expire take expire", &[ONLY_ACK, ONLY_ACK, ALL]),
        ("take expire take expire take expire redrive", &[NONE, NONE, NONE]),
        ("take expire take expire take expire redrive take", &[NONE, NONE, NONE, ALL]),
    ] {
        let (topics, deliveries) = play(steps);

        // All other numbers must be unknown, including the reserved ones and those of timers.
        for number in 0..topics.last_delivery() + 2 {
            let position = deliveries.iter().position(|delivery| *delivery == number);
            let allowed = position.map_or(NONE, |position| expected[position]);

            let restarted = || load_whole(&bytes_of(&topics)).unwrap();
            assert_eq!(CALLS.map(|call| call(&mut play(steps).0, number)), allowed, "{steps}");
            assert_eq!(CALLS.map(|call| call(&mut restarted(), number)), allowed, "{steps}");
        }
    }
}

#[test]
fn a_delivery_outlasts_64_others_in_constant_space() {
    let mut topics = with_topic(TopicSettings::default());
    send(&mut topics, 1, 0);
    let usage = topics.usage();
    let snapshot_bytes = bytes_of(&topics).len();

    let mut deliveries = Vec::new();
    for _ in 0..1000 {
        deliveries.push(deliver(&mut topics, 1)[0].delivery);
        expire(&mut topics);

        let snapshot = bytes_of(&topics);
        assert!(topics.usage() == usage && snapshot.len() < snapshot_bytes + 40);

        let early = deliveries[deliveries.len().saturating_sub(65)];
        assert!(ack(&mut load_whole(&snapshot).unwrap(), early), "{}", deliveries.len());
    }
}

#[test]
fn a_restored_cluster_reuses_no_reserved_number() {
    let (mut topics, deliveries) = play("take expire take expire");
    topics.skip_deliveries(1000);

    assert!(1000 < deliver(&mut topics, 1)[0].delivery);
    assert!(ack(&mut topics, deliveries[1]));
}

#[test]
fn the_timer_before_an_extension_has_no_effect() {
    let (mut topics, _) = play("take");
    assert!(extend(&mut topics, 1));
    topics.redeliver(&[1], at(0));
    assert_eq!(length(&topics), 0);

    topics.redeliver(&[2], at(0));
    assert_eq!(length(&topics), 1);
}

#[test]
fn a_job_that_always_expires_does_not_starve_the_next_one() {
    let mut topics = with_topic(TopicSettings::default());
    send(&mut topics, 2, 0);

    let mut ids = Vec::new();
    for _ in 0..5 {
        ids.push(deliver(&mut topics, 1)[0].id);
        expire(&mut topics);
    }
    assert_eq!(ids, [1, 1, 1, 1, 2]);
}

#[test]
fn a_crash_counts_only_against_a_job_that_ran_exclusively() {
    let shared = TakeRequest { is_shared: true, ..take_of(4) };

    for (max_deliveries, expected_crashes) in [(1, 2), (2, 2), (3, 3), (6, 6)] {
        let mut topics = with_topic(with_deliveries(max_deliveries));
        send(&mut topics, 4, 0);

        // The first job always kills the worker, which also holds the other three.
        let mut crashes = 0;
        while ids_in(&topics, Some(MessageState::Dead)).is_empty() {
            let taken = topics.take(&shared, at(0), ReplyMode::Reply).unwrap().messages;
            let poison = taken.iter().find(|message| message.id == 1).unwrap();
            if poison.must_run_exclusively {
                assert!(extend(&mut topics, poison.delivery));
            }

            expire(&mut topics);
            crashes += 1;
            assert!(crashes <= expected_crashes);
        }

        assert_eq!(crashes, expected_crashes);
        assert_eq!(ids_in(&topics, Some(MessageState::Dead)), [1]);
    }
}

/// Lets the only message die for a reason.
fn kill(topics: &mut Topics, reason: DeadReason) {
    let delivery = deliver(topics, 1)[0].delivery;
    let is_permanent = reason == DeadReason::PermanentFailure;
    topics.nack(&NackRequest { is_permanent, ..nack_of(delivery, "failed") }, at(0)).unwrap();

    if reason == DeadReason::MaxDeliveries {
        deliver(topics, 1);
        expire(topics);
    }
    tick_until_idle(topics);
}

#[test]
fn a_dead_message_keeps_its_id_and_its_error_unless_it_is_discarded() {
    let settings = TopicSettings { max_deliveries: Some(2), ..aging() };

    for (reason, error) in [
        (DeadReason::PermanentFailure, "failed"),
        (DeadReason::MaxDeliveries, EXPIRED_TEXT),
        (DeadReason::MaxAge, "failed"),
    ] {
        let mut topics = with_topic(settings);
        send(&mut topics, 1, 0);
        kill(&mut topics, reason);
        assert_eq!(messages(&topics)[0].dead_reason(), reason);
        assert_eq!(deliver(&mut topics, 1), []);

        assert_eq!(redrive(&mut topics, vec![2], 5000), 0);
        assert_eq!(redrive(&mut topics, vec![1, 1], 5000), 1);
        assert_eq!(topics.reader().next_tick_ms(), Some(6000), "the age begins again");
        let again = deliver(&mut topics, 1).remove(0);
        assert_eq!((again.id, again.delivery_count, again.last_error.as_str()), (1, 1, error));

        let mut topics = with_topic(TopicSettings { discard_dead: Some(true), ..settings });
        send(&mut topics, 1, 0);
        kill(&mut topics, reason);
        assert_eq!(messages(&topics), []);
    }
}

#[test]
fn a_long_error_is_cut_between_two_characters() {
    let (mut topics, _) = play("take");
    topics.nack(&nack_of(1, &"€".repeat(1000)), at(0)).unwrap();
    assert_eq!(messages(&topics)[0].last_error, "€".repeat(ERROR_BYTES_MAX / 3));
}

#[test]
fn a_purge_removes_exactly_its_selection() {
    let request = |all, state: Option<MessageState>, ids: &[u64]| PurgeRequest {
        topic: "t".into(),
        all,
        state: state.map(Into::into),
        ids: ids.to_vec(),
    };

    for (request, kept) in [
        (request(true, None, &[]), Ok(&[][..])),
        (request(false, Some(MessageState::Dead), &[]), Ok(&[2, 3, 4])),
        (request(false, Some(MessageState::Running), &[]), Ok(&[1, 3, 4])),
        (request(false, Some(MessageState::Waiting), &[]), Ok(&[1, 2, 4])),
        (request(false, Some(MessageState::Delayed), &[]), Ok(&[1, 2, 3])),
        (request(false, None, &[4, 2, 4, 9]), Ok(&[1, 3])),
        (request(false, Some(MessageState::Dead), &[1, 2]), Ok(&[2, 3, 4])),
        (request(false, None, &[]), Err(Error::InvalidPurge)),
        (request(true, None, &[1]), Err(Error::InvalidPurge)),
        (PurgeRequest { state: Some(9), ..request(false, None, &[]) }, Err(Error::InvalidPurge)),
    ] {
        let (mut topics, _) = play("take expire take nack take nack");
        send(&mut topics, 2, 0);
        send(&mut topics, 1, 500);
        let running = deliver(&mut topics, 1)[0].delivery;

        let purged = topics.purge(&request).map(|response| response.purged);
        assert_eq!(purged, kept.map(|kept| 4 - kept.len() as u64), "{request:?}");
        let kept = kept.unwrap_or(&[1, 2, 3, 4]);
        assert_eq!(ids_in(&topics, None), kept);

        assert_eq!(ack(&mut topics, 1), kept.contains(&1));
        assert_eq!(transact(&mut topics, running), kept.contains(&2));
        assert_eq!(topics.reader().next_tick_ms().is_some(), kept.contains(&4));
        assert_eq!(topics.reader().topic("t").unwrap().settings, Some(with_deliveries(3)));
        assert_eq!(topics.append(&batch("t", 1, 1), at(0)).unwrap().first_id, 5);
    }
}

#[test]
fn a_purge_by_state_removes_a_bounded_part_and_counts_the_rest() {
    use MessageState::{Dead, Delayed, Running, Waiting};

    for state in [Waiting, Delayed, Running, Dead] {
        let mut topics = with_topic(aging());
        for count in [MESSAGES_MAX, 2] {
            send(&mut topics, count, u64::from(state == Delayed));
            match state {
                Running => drop(deliver(&mut topics, u32::MAX)),
                Dead => topics.tick(at(1000)),
                Waiting | Delayed => {}
            }
        }

        let state_only =
            PurgeRequest { topic: "t".into(), state: Some(state.into()), ..Default::default() };
        let first = topics.purge(&state_only).unwrap();
        assert_eq!((first.purged, first.remaining), (10_000, 2), "{state:?}");
        assert_eq!(ids_in(&topics, Some(state)), [10_001, 10_002], "{state:?}");

        let listed = topics.purge(&PurgeRequest { ids: vec![10_001], ..state_only }).unwrap();
        assert_eq!((listed.purged, listed.remaining), (1, 0), "{state:?}");
    }
}

#[test]
fn a_new_topic_reuses_no_id_of_a_deleted_or_lost_one() {
    for skipped in [0, 1000] {
        let mut topics = with_topic(TopicSettings::default());
        send(&mut topics, 7, 0);
        topics.delete(&DeleteTopicRequest { topic: "t".into() }, Caller::Anyone).unwrap();

        let mut topics = load_whole(&bytes_of(&topics)).unwrap();
        topics.skip_ids(|_| skipped);
        let create = CreateTopicRequest { topic: "t".into(), settings: None };
        topics.create(&create, Caller::Anyone).unwrap();
        assert_eq!(topics.append(&batch("t", 1, 1), at(0)).unwrap().first_id, 8 + skipped);
    }
}

#[test]
fn a_delay_counts_from_the_time_of_its_send() {
    let mut topics = with_topic(TopicSettings::default());
    topics.append(&AppendRequest { delay_ms: 100, ..batch("t", 1, 1) }, at(500)).unwrap();

    topics.tick(at(599));
    assert_eq!(tick_until_idle(&mut topics), [600]);
    assert_eq!(length(&topics), 1);
}

#[test]
fn a_delay_must_end_before_its_message_expires() {
    let mut topics = with_topic(aging());
    let mut append = |delay_ms| {
        let request = AppendRequest { delay_ms, ..batch("t", 1, 1) };
        topics.append(&request, at(0)).map(drop)
    };

    assert_eq!(append(1000), Err(Error::Delay));
    assert_eq!(append(999), Ok(()));
}

#[test]
fn a_tick_handles_a_bounded_number_of_messages_and_later_ones_the_rest() {
    for (settings, delay_ms) in [(TopicSettings::default(), 1000), (aging(), 0)] {
        let mut topics = with_topic(settings);
        send(&mut topics, MESSAGES_MAX, delay_ms);
        send(&mut topics, 1, delay_ms);
        assert_eq!(tick_until_idle(&mut topics), [1000, 1000]);
    }
}

#[test]
fn a_tick_begins_with_the_earliest_end_of_an_age_in_any_topic() {
    let mut topics = with_topic(aging());
    let create = CreateTopicRequest { topic: "u".into(), settings: Some(aging()) };
    topics.create(&create, Caller::Anyone).unwrap();
    topics.append(&batch("u", 1, 1), at(0)).unwrap();
    topics.append(&batch("t", MESSAGES_MAX, 1), at(1)).unwrap();

    topics.tick(at(2000));
    assert_eq!(topics.reader().length("u"), Ok(0));
    assert_eq!(topics.reader().next_tick_ms(), Some(1001));
}

#[test]
fn the_next_tick_follows_the_maximum_age_and_ends_with_the_topic() {
    let mut topics = with_topic(TopicSettings::default());
    send(&mut topics, 1, 0);

    for (max_age_ms, due_ms) in
        [(2000, Some(2000)), (0, None), (1000, Some(1000)), (3000, Some(3000))]
    {
        let settings = Some(TopicSettings { max_age_ms: Some(max_age_ms), ..Default::default() });
        topics.update(&UpdateTopicRequest { topic: "t".into(), settings }, Caller::Anyone).unwrap();
        assert_eq!(topics.reader().next_tick_ms(), due_ms);
        assert_eq!(load_whole(&bytes_of(&topics)).unwrap().reader().next_tick_ms(), due_ms);
    }

    topics.delete(&DeleteTopicRequest { topic: "t".into() }, Caller::Anyone).unwrap();
    assert_eq!(topics.reader().next_tick_ms(), None);
}

#[test]
fn no_take_returns_a_message_that_is_too_old_even_before_a_tick() {
    let mut topics = with_topic(aging());
    send(&mut topics, MESSAGES_MAX, 0);
    send(&mut topics, 1, 0);
    let young = topics.append(&batch("t", 1, 1), at(1)).unwrap().first_id;

    let mut take = || topics.take(&take_of(9), at(1000), ReplyMode::Reply).unwrap().messages;
    assert_eq!(take(), [], "the work of one take is bounded");
    assert_eq!(Vec::from_iter(take().iter().map(|message| message.id)), [young]);
}

#[test]
fn an_old_job_may_finish_and_needs_no_ticks() {
    let mut topics = with_topic(aging());
    send(&mut topics, 2, 0);
    deliver(&mut topics, 2);
    assert_eq!(topics.reader().next_tick_ms(), None);

    topics.tick(at(5000));
    assert_eq!(ids_in(&topics, Some(MessageState::Running)), [1, 2]);
    topics.redeliver(&[2], at(5000));
    assert_eq!(ids_in(&topics, Some(MessageState::Dead)), [2]);
}

#[test]
fn a_transaction_whose_keys_fail_leaves_the_topics_unchanged() {
    let (mut topics, _) = play("take");
    let before = bytes_of(&topics);

    let acks = vec![AckRequest { topic: "t".into(), deliveries: vec![1] }];
    let request = TransactRequest { txn: None, acks, appends: vec![batch("t", 1, 1)] };
    for outcome in [Ok(false), Err(Error::Discarded)] {
        let reply = topics.transact(&request, at(0), || outcome);
        assert_eq!(reply, outcome.map(|_| Vec::new()));
        assert_eq!(bytes_of(&topics), before);
    }
}

#[test]
fn a_job_that_expires_repeatedly_loses_its_position_even_if_it_becomes_dead() {
    for max_deliveries in [4, 5] {
        let mut topics = with_topic(with_deliveries(max_deliveries));
        send(&mut topics, 2, 0);

        let mut delivery = 0;
        for _ in 0..4 {
            delivery = deliver(&mut topics, 1)[0].delivery;
            expire(&mut topics);
        }

        let request = NackRequest { is_unprocessed: true, ..nack_of(delivery, "") };
        topics.nack(&request, at(0)).unwrap();
        assert_eq!(ids_in(&topics, Some(MessageState::Waiting)), [2, 1], "{max_deliveries}");
    }
}

#[test]
fn an_interruption_is_no_failure_unless_the_job_must_not_start_twice() {
    let unprocessed = NackRequest { is_unprocessed: true, ..nack_of(1, "") };
    let interrupted = NackRequest { is_interrupted: true, ..nack_of(1, "") };
    let delayed = NackRequest { delay_ms: 5, ..interrupted.clone() };

    for (max_deliveries, request, expected, waiting) in [
        (0, &interrupted, (MessageState::Waiting, 0, ""), &[1, 2][..]),
        (2, &interrupted, (MessageState::Waiting, 0, ""), &[1, 2]),
        (2, &delayed, (MessageState::Delayed, 0, ""), &[2]),
        (1, &interrupted, (MessageState::Dead, 1, INTERRUPTED_TEXT), &[2]),
        (1, &delayed, (MessageState::Dead, 1, INTERRUPTED_TEXT), &[2]),
        (1, &unprocessed, (MessageState::Waiting, 0, ""), &[1, 2]),
    ] {
        let mut topics = with_topic(with_deliveries(max_deliveries));
        send(&mut topics, 2, 0);
        deliver(&mut topics, 1);
        topics.nack(request, at(0)).unwrap();

        let restored = load_whole(&bytes_of(&topics)).unwrap();
        let job = restored.reader().message("t", 1).unwrap().unwrap();
        let found = (job.state(), job.delivery_count, &*job.last_error);
        assert_eq!(found, expected, "{max_deliveries}, {request:?}");
        assert_eq!(ids_in(&restored, Some(MessageState::Waiting)), waiting, "{request:?}");
    }
}

#[test]
fn an_interruption_does_not_use_up_the_last_of_several_deliveries() {
    let (mut topics, deliveries) = play("take nack take nack take");
    let request = NackRequest { is_interrupted: true, ..nack_of(deliveries[2], "") };
    topics.nack(&request, at(0)).unwrap();

    let again = deliver(&mut topics, 1).remove(0);
    assert_eq!((again.delivery_count, &*again.last_error), (3, "failed"));
}
