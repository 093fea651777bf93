//! A valid sample, and changes to it that the checks must reject.

use super::*;

fn pair(key: Key, value: Value, created: i64, modified: i64, version: i64) -> Pair {
    Pair { key, value, created, modified, version }
}

struct Sample {
    operations: Vec<Operation>,
    side_revisions: BTreeSet<i64>,
    stream: Stream,
}

impl Sample {
    /// Returns a history with the revisions 2 to 5, of which 3 and 4 were not acknowledged.
    fn new() -> Self {
        let first = pair(0, 10, 2, 2, 1);
        let last = pair(5, 13, 3, 5, 2);
        let swapped = [pair(0, 11, 2, 3, 2), pair(5, 11, 3, 3, 1)];
        let read = |at, revision, pairs: &[Pair]| {
            let request = Request::Range { first: 0, end: KEYS, at, serializable: false };
            (request, Some(Response::Range { revision, pairs: pairs.to_vec() }))
        };
        let put = |key, value, revision, previous| {
            (Request::Put { key, value }, Some(Response::Put { revision, previous }))
        };
        let steps = [
            put(0, 10, 2, None),
            (Request::Swap { key: 0, expected: 2, value: 11, also: Some(5) }, None),
            (Request::Put { key: 1, value: 12 }, None),
            (Request::Delete { first: 0, end: 2 }, None),
            put(5, 13, 5, Some(swapped[1].clone())),
            (Request::Delete { first: 0, end: 2 }, None),
            read(Some(3), 5, &swapped),
            read(Some(4), 5, &swapped[1..]),
            (Request::Compact { revision: 3 }, Some(Response::Compact { revision: 5 })),
            read(None, 5, std::slice::from_ref(&last)),
        ];
        let operations = (0..).step_by(10).zip(steps).map(|(invoked, (request, response))| {
            let returned = |response| Outcome::Returned { at: invoked + 5, response };
            let outcome = response.map_or(Outcome::Unknown { effect: None }, returned);
            Operation { client: 0, invoked, request, outcome }
        });
        let event = |revision, key, pair: Option<&Pair>, previous: Option<&Pair>| Event {
            revision,
            key,
            pair: pair.cloned(),
            previous: previous.cloned(),
        };
        let events = [
            event(2, 0, Some(&first), None),
            event(3, 0, Some(&swapped[0]), Some(&first)),
            event(3, 5, Some(&swapped[1]), None),
            event(4, 0, None, Some(&swapped[0])),
            event(5, 5, Some(&last), Some(&swapped[1])),
        ];
        let notifications = [(2, 0..1), (3, 1..3), (3, 3..3), (5, 3..5)]
            .map(|(revision, range)| Notification { revision, events: events[range].to_vec() });
        let stream = Stream { notifications: notifications.into(), ..Stream::new(0, 0..KEYS, 2) };
        Self { operations: operations.collect(), side_revisions: BTreeSet::new(), stream }
    }

    fn answer(&mut self, operation: usize, response: Response) {
        let operation = &mut self.operations[operation];
        operation.outcome = Outcome::Returned { at: operation.invoked + 5, response };
    }

    fn events(&mut self, notification: usize) -> &mut Vec<Event> {
        &mut self.stream.notifications[notification].events
    }

    fn check(&mut self) -> Result<()> {
        check(&mut self.operations, &self.side_revisions, std::slice::from_ref(&self.stream))
    }
}

#[track_caller]
fn rejects<T>(message: &str, change: impl FnOnce(&mut Sample) -> T) {
    let mut sample = Sample::new();
    change(&mut sample);
    let error = format!("{:#}", sample.check().expect_err("the sample is invalid"));
    assert!(error.contains(message), "{error}");
}

#[test]
fn reads_identify_the_unknown_writes_that_were_applied() {
    let mut sample = Sample::new();
    sample.check().unwrap();
    for (operation, effect) in [(1, Some(3)), (2, None), (3, Some(4)), (5, None)] {
        assert_eq!(sample.operations[operation].outcome, Outcome::Unknown { effect });
    }
}

#[test]
fn a_side_key_explains_only_a_revision_without_another_change() {
    let observe_sixth = |sample: &mut Sample| {
        sample.answer(9, Response::Range { revision: 6, pairs: vec![pair(5, 13, 3, 5, 2)] });
        sample.stream.notifications.push(Notification { revision: 6, events: Vec::new() });
    };
    rejects("no write created revision 6", observe_sixth);

    let mut sample = Sample::new();
    observe_sixth(&mut sample);
    sample.side_revisions.insert(6);
    sample.check().unwrap();

    rejects("also created", |it| it.side_revisions.insert(5));
    rejects("not linearizable", |it| it.side_revisions.insert(4));
}

#[test]
fn a_stale_read_is_rejected() {
    let stale = Response::Range { revision: 2, pairs: vec![pair(0, 10, 2, 2, 1)] };
    rejects("though it was invoked at 90", |it| it.answer(9, stale));
}

#[test]
fn a_lost_write_is_rejected() {
    rejects("it missed key 5", |it| it.answer(9, Response::Range { revision: 5, pairs: vec![] }));
    let reused = Response::Put { revision: 5, previous: None };
    rejects("also created", |it| it.answer(2, reused));
}

#[test]
fn a_rejected_write_that_was_applied_is_rejected() {
    rejects("no write created revision 3", |it| it.operations[1].outcome = Outcome::Rejected);
}

#[test]
fn a_write_that_was_applied_twice_is_rejected() {
    let again = Response::Range { revision: 5, pairs: vec![pair(0, 11, 2, 4, 3)] };
    rejects("no write created revision 4", |it| it.answer(7, again));
}

#[test]
fn a_deletion_before_its_request_is_rejected() {
    rejects("though it was invoked at 50", |it| it.operations.remove(3));
}

#[test]
fn a_gap_in_a_watch_is_rejected() {
    rejects("instead of Some(Event { revision: 2", |it| it.stream.notifications.remove(0));
    rejects("reached revision 3 without", |it| it.stream.notifications.remove(1));
    rejects("instead of Some(Event { revision: 4", |it| it.events(3).remove(0));
    rejects("reached revision 5 without", |it| it.events(3).pop());
}

#[test]
fn a_repeated_or_reordered_event_is_rejected() {
    rejects("instead of None", |it| *it.events(2) = it.events(1).clone());
    rejects("instead of Some(Event { revision: 4", |it| it.events(3).reverse());
}

#[test]
fn a_split_revision_is_rejected() {
    rejects("reached revision 3 without", |it| *it.events(2) = it.events(1).split_off(1));
}

#[test]
fn an_event_with_wrong_contents_is_rejected() {
    rejects("instead of", |it| it.events(0)[0].pair = Some(pair(0, 99, 2, 2, 1)));
    rejects("instead of", |it| it.events(1)[0].previous = None);
    rejects("instead of None", |it| it.stream.keys = 0..5);
}

#[test]
fn wrong_progress_is_rejected() {
    rejects("went back", |it| it.stream.notifications[2].revision = 2);
    rejects("reached revision 4 without", |it| it.stream.notifications[2].revision = 4);
    rejects("5 is the last", |it| it.stream.notifications[3].revision = 6);
}

#[test]
fn only_a_compaction_excuses_missing_history() {
    let mut sample = Sample::new();
    sample.stream.notifications.truncate(1);
    sample.stream.compacted = Some(3);
    sample.check().unwrap();
    assert_eq!(sample.stream.next(), 4);
    rejects("was cancelled at revision 6", |it| it.stream.compacted = Some(3));
    rejects("was cancelled at revision 2", |it| {
        it.stream.notifications.clear();
        it.stream.compacted = Some(4);
    });

    let start_without_previous = |sample: &mut Sample| {
        sample.stream.start = 3;
        sample.stream.notifications.remove(0);
        sample.events(0)[0].previous = None;
    };
    let mut sample = Sample::new();
    start_without_previous(&mut sample);
    sample.check().unwrap();
    rejects("instead of", |it| {
        start_without_previous(it);
        it.operations.remove(8)
    });
}
