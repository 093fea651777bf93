//! Examples from the life of a job, and the costs of the clock.

use quorate_proto::v1::{
    AckRequest, AppendRequest, ExtendRequest, RedriveRequest, Tick, TopicSettings, TransactRequest,
};
use quorate_queue::check::MESSAGES_MAX;
use quorate_queue::{Error, Proposal, Topics};

use crate::command::{batch, bytes_of, deliver, send, tick, with_dead_letters, with_topic};

/// Acknowledges a delivery of the topic `t`, and returns whether it was valid.
fn ack(topics: &mut Topics, delivery: u64) -> bool {
    let request = AckRequest { topic: "t".into(), deliveries: vec![delivery] };
    topics.ack(&request).unwrap().unknown.is_empty()
}

fn length(topics: &Topics) -> u64 {
    topics.reader().length("t").unwrap()
}

/// Ticks as early as the schedule asks, until it is empty. Returns the readings of the ticks.
fn tick_until_idle(topics: &mut Topics) -> Vec<u64> {
    let mut readings = Vec::new();
    loop {
        let schedule = topics.reader().schedule();
        let Some(due_ms) = schedule.due_ms else { return readings };
        assert!(readings.len() < 100, "the ticks do not end: {readings:?}");

        let clock = due_ms.max(schedule.clock.ms + 1);
        tick(topics, clock);
        readings.push(clock);
    }
}

fn aging() -> TopicSettings {
    TopicSettings { max_age_ms: Some(1000), ..with_dead_letters(0) }
}

#[test]
fn a_late_acknowledgement_counts_until_another_take() {
    let mut topics = with_topic(TopicSettings::default());
    send(&mut topics, 2, 0);
    deliver(&mut topics, 2);
    topics.redeliver(&[1, 2]);

    deliver(&mut topics, 1);
    assert!(!ack(&mut topics, 1));
    assert!(ack(&mut topics, 2));
}

#[test]
fn the_timer_before_an_extension_has_no_effect() {
    let mut topics = with_topic(TopicSettings::default());
    send(&mut topics, 1, 0);
    deliver(&mut topics, 1);

    let extend = ExtendRequest { topic: "t".into(), deliveries: vec![1], ack_within_ms: 50 };
    topics.extend(&extend).unwrap();
    topics.redeliver(&[1]);
    assert_eq!(length(&topics), 0);

    topics.redeliver(&[2]);
    assert_eq!(length(&topics), 1);
}

#[test]
fn a_job_that_always_expires_does_not_starve_the_next_one() {
    let mut topics = with_topic(TopicSettings::default());
    send(&mut topics, 2, 0);

    let mut ids = Vec::new();
    for timer in 1..=5 {
        ids.push(deliver(&mut topics, 1)[0].id);
        topics.redeliver(&[timer]);
    }
    assert_eq!(ids, [1, 1, 1, 1, 2]);
}

#[test]
fn a_dead_letter_returns_with_a_new_id_and_without_deliveries() {
    let mut topics = with_topic(with_dead_letters(1));
    send(&mut topics, 1, 0);
    deliver(&mut topics, 1);
    topics.redeliver(&[1]);
    assert_eq!(topics.reader().topic("t").unwrap().dead, 1);

    topics.redrive(&RedriveRequest { topic: "t".into(), max: 0 }).unwrap();
    let message = deliver(&mut topics, 1).remove(0);
    assert_eq!((message.id, message.delivery_count, message.dead_letter), (2, 1, None));
}

#[test]
fn a_delay_begins_at_the_first_tick_that_has_seen_its_message() {
    let mut topics = with_topic(TopicSettings::default());
    let revision = topics.reader().schedule().revision;
    send(&mut topics, 1, 100);

    topics.tick(Tick { previous: 0, clock: 500, revision, term: 1 });
    assert_eq!(tick_until_idle(&mut topics), [501, 602]);
    assert_eq!(length(&topics), 1);
}

#[test]
fn a_delay_must_end_before_its_message_expires() {
    let mut topics = with_topic(aging());
    let mut append = |delay_ms| {
        let request = AppendRequest { delay_ms, ..batch("t", 1, 1) };
        topics.append(&request, Proposal::default()).map(drop)
    };

    assert_eq!(append(1000), Err(Error::Delay));
    assert_eq!(append(999), Ok(()));
}

#[test]
fn the_remaining_delay_falls_with_the_clock() {
    let mut topics = with_topic(TopicSettings::default());
    let reader = topics.reader();
    let remaining_ms = || reader.remaining_delay("t", 1).map(|delay| delay.as_millis());

    send(&mut topics, 1, 500);
    assert_eq!(remaining_ms(), Some(500));

    tick(&mut topics, 1000);
    tick(&mut topics, 1401);
    assert_eq!(remaining_ms(), Some(100));

    tick(&mut topics, 1501);
    assert_eq!(remaining_ms(), None);
}

#[test]
fn a_tick_handles_a_bounded_number_of_messages_and_later_ones_the_rest() {
    for (settings, delay_ms, target) in [(TopicSettings::default(), 1000, "t"), (aging(), 0, "d")] {
        let mut topics = with_topic(settings);
        send(&mut topics, MESSAGES_MAX, delay_ms);
        send(&mut topics, 1, delay_ms);

        assert_eq!(tick_until_idle(&mut topics).last(), Some(&1003));
        assert_eq!(topics.reader().length(target).map(usize::try_from), Ok(Ok(MESSAGES_MAX + 1)));
    }
}

#[test]
fn an_old_job_may_finish_and_needs_no_more_ticks() {
    let mut topics = with_topic(aging());
    send(&mut topics, 2, 0);
    deliver(&mut topics, 2);
    assert_eq!(tick_until_idle(&mut topics), [1, 1002]);

    assert!(ack(&mut topics, 1));
    topics.redeliver(&[2]);
    assert_eq!(length(&topics), 0);
    assert_eq!(topics.reader().length("d"), Ok(1));
}

#[test]
fn a_transaction_whose_keys_fail_leaves_the_topics_unchanged() {
    let mut topics = with_topic(TopicSettings::default());
    send(&mut topics, 1, 0);
    deliver(&mut topics, 1);
    let before = bytes_of(&topics);

    let acks = vec![AckRequest { topic: "t".into(), deliveries: vec![1] }];
    let request = TransactRequest { txn: None, acks, appends: vec![batch("t", 1, 1)] };
    for outcome in [Ok(false), Err(Error::Discarded)] {
        let reply = topics.transact(&request, Proposal::default(), || outcome);
        assert_eq!(reply, outcome.map(|_| Vec::new()));
        assert_eq!(bytes_of(&topics), before);
    }
}
