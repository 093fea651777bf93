//! Deltas: incremental, merged, and combined from different members.

use std::io::{Cursor, Read};

use proptest::prelude::*;
use quorate_store::{Delta, RestoreError, Snapshot};

use super::{bytes, inline_store, written};
use crate::fixture::Fixture;
use crate::requests::{Step, steps};

/// Encoded deltas, each with its last revision. A delta has the changes since the one before it.
type Deltas = Vec<(i64, Vec<u8>)>;

fn readers(deltas: Deltas) -> Vec<Box<dyn Read + Send>> {
    let reader = |(_, bytes)| -> Box<dyn Read + Send> { Box::new(Cursor::new(bytes)) };
    deltas.into_iter().map(reader).collect()
}

/// Returns the revision at which the deltas end, or 0 without deltas.
fn end(deltas: &Deltas) -> i64 {
    deltas.last().map_or(0, |(revision, _)| *revision)
}

/// Appends the delta of a snapshot. It replaces and includes the last `merged` deltas.
fn extend(deltas: &mut Deltas, snapshot: Snapshot, merged: usize) {
    let stored = end(deltas);
    let revision = snapshot.view().revision();
    let earlier = readers(deltas.split_off(deltas.len().saturating_sub(merged)));
    let mut bytes = Vec::new();
    snapshot.into_delta(earlier, stored).unwrap().read_to_end(&mut bytes).unwrap();
    deltas.push((revision, bytes));
}

/// Appends a delta with the changes since the last one.
fn checkpoint(fixture: &mut Fixture, deltas: &mut Deltas) {
    extend(deltas, fixture.store.checkpoint(end(deltas)), 0);
}

/// Returns the whole snapshot of the state that the deltas restore.
fn load(deltas: Deltas, head: &[u8]) -> Result<Vec<u8>, RestoreError> {
    let mut store = inline_store();
    store.restore_deltas(readers(deltas), &mut &*head).map(|()| bytes(&store))
}

/// A member that writes each checkpoint some commands after it has captured it.
struct Member {
    fixture: Fixture,
    deltas: Deltas,
    captured: Option<Snapshot>,
}

impl Member {
    fn new() -> Self {
        Self { fixture: Fixture::of(inline_store()), deltas: Deltas::new(), captured: None }
    }

    /// Writes a checkpoint. If whole deltas are compacted, a base replaces them: one delta with
    /// the keys at the compacted revision.
    fn write(&mut self, snapshot: Snapshot, merged: usize) {
        let compacted = snapshot.view().status().compacted;
        let base = snapshot.base();
        extend(&mut self.deltas, snapshot, merged);

        if let Some(mut base) = base.filter(|_| self.deltas[0].0 <= compacted) {
            let mut content = Vec::new();
            base.read_to_end(&mut content).unwrap();
            self.deltas.retain(|(revision, _)| compacted < *revision);
            self.deltas.insert(0, (compacted, content));
        }
    }
}

/// Returns the receiver's deltas that it can reuse, followed by those that it needs from the
/// sender. Returns `None` if the reusable ones end before the sender's first one does.
fn combine(receiver: &Deltas, sender: &Deltas, sender_compacted: i64) -> Option<Deltas> {
    // A receiver reuses no delta that was written at a later compacted revision than the sender's
    // checkpoint. Such a delta can be a base, which covers early revisions but lacks versions that
    // the sender still has.
    let is_earlier = |bytes: &[u8]| Delta::open(bytes).unwrap().compacted() <= sender_compacted;
    let earlier = receiver.iter().take_while(|(_, bytes)| is_earlier(bytes));
    let mut combined = Vec::from_iter(earlier.cloned());
    combined.retain(|(revision, _)| *revision < end(sender));

    let reused_end = end(&combined);
    if reused_end < sender[0].0 {
        return None;
    }
    combined.extend(sender.iter().filter(|(revision, _)| reused_end < *revision).cloned());
    Some(combined)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 500,
        failure_persistence: None,
        ..Default::default()
    })]

    /// Two members write checkpoints at different times, while later commands are applied.
    #[test]
    fn deltas_of_any_members_restore_the_same_history(
        steps in steps(),
        choices in prop::collection::vec((0..4_usize, 0..6_usize), 64),
    ) {
        let mut members = [Member::new(), Member::new()];

        for (step, &(chosen, merged)) in steps.iter().zip(choices.iter().cycle()) {
            let Step::Apply(command) = step else { continue };
            for member in &mut members {
                member.fixture.apply(command);
            }

            // For about every second command, one of the members captures a checkpoint, or writes
            // the one that it has captured.
            let Some(member) = members.get_mut(chosen) else { continue };
            let Some(snapshot) = member.captured.take() else {
                member.captured = Some(member.fixture.store.checkpoint(end(&member.deltas)));
                continue;
            };
            let head = snapshot.head();
            let expected = written(&snapshot);
            let compacted = snapshot.view().status().compacted;
            // Most checkpoints merge no earlier delta.
            member.write(snapshot, merged.saturating_sub(3));

            let own = &members[chosen].deltas;
            prop_assert_eq!(&load(own.clone(), &head).unwrap(), &expected);
            if let Some(combined) = combine(&members[1 - chosen].deltas, own, compacted) {
                prop_assert_eq!(&load(combined, &head).unwrap(), &expected);
            }
        }
    }
}

#[test]
fn the_estimate_of_a_base_omits_the_history_and_the_large_values() {
    const SMALL_BYTES: usize = 500;
    const LARGE_BYTES: usize = 10_000;
    const LATER_PUTS: usize = 10;
    let small = "v".repeat(SMALL_BYTES);
    let mut fixture = Fixture::with(&[("small", &small)]);
    let revision = fixture.put("large", &"v".repeat(LARGE_BYTES));
    fixture.compact(revision).unwrap();
    for _ in 0..LATER_PUTS {
        fixture.put("small", &small);
    }

    let snapshot = fixture.store.snapshot();
    let estimate = snapshot.base_bytes_estimate();
    let bytes = std::io::copy(&mut snapshot.base().unwrap(), &mut std::io::sink()).unwrap();

    assert!((bytes / 2..2 * bytes).contains(&estimate), "{estimate} of {bytes}");
}

#[test]
fn a_compacted_tombstone_is_retained_until_a_delta_has_it() {
    let mut fixture = Fixture::with(&[("gone", "1")]);
    let mut deltas = Deltas::new();
    checkpoint(&mut fixture, &mut deltas);

    fixture.delete("gone", "");
    let revision = fixture.put("kept", "2");
    fixture.compact(revision).unwrap();

    // This checkpoint fails, so the next one must still find the tombstone.
    drop(fixture.store.checkpoint(end(&deltas)));
    while fixture.store.free_compacted() {}
    checkpoint(&mut fixture, &mut deltas);
    let head = fixture.store.checkpoint(end(&deltas)).head();
    assert_eq!(load(deltas, &head).unwrap(), bytes(&fixture.store));

    while fixture.store.free_compacted() {}
    assert_eq!(fixture.store.status().versions, 1);
    assert!(!fixture.store.snapshot().can_continue(2), "the tombstone was freed");
}

#[test]
fn a_delta_has_only_the_changes_and_none_may_be_missing() {
    let mut fixture = Fixture::of(inline_store());
    let mut deltas = Deltas::new();

    for key in ["a", "b", "a"] {
        fixture.put(key, &"v".repeat(100_000));
        checkpoint(&mut fixture, &mut deltas);
    }
    // Each delta has one value, and a few bytes of metadata.
    assert!(deltas.iter().all(|(_, bytes)| bytes.len() < 100_100));

    let head = fixture.store.snapshot().head();
    for missing in 0..deltas.len() {
        let mut others = deltas.clone();
        others.remove(missing);
        assert!(matches!(load(others, &head), Err(RestoreError::Mismatch(_))), "{missing}");
    }

    // A merge of the last two deltas loses nothing.
    extend(&mut deltas, fixture.store.snapshot(), 2);
    assert_eq!(load(deltas, &head).unwrap(), bytes(&fixture.store));
}

#[test]
fn deltas_of_different_histories_are_rejected() {
    for diverged in [[("a", "1"), ("c", "1")], [("a", "wrong"), ("b", "1")]] {
        let mut correct = Fixture::with(&[("a", "1"), ("b", "1")]);

        // The first delta is from a store with another history than that of the second one.
        let mut deltas = Deltas::new();
        checkpoint(&mut Fixture::with(&diverged), &mut deltas);
        correct.put("b", "2");
        checkpoint(&mut correct, &mut deltas);

        let head = correct.store.snapshot().head();
        assert!(matches!(load(deltas, &head), Err(RestoreError::Mismatch(_))));
    }
}

#[test]
fn a_merged_later_delta_keeps_its_compacted_tombstones() {
    let mut fixture = Fixture::with(&[("gone", "1")]);
    let mut deltas = Deltas::new();
    checkpoint(&mut fixture, &mut deltas);

    fixture.delete("gone", "");
    checkpoint(&mut fixture, &mut deltas);

    let revision = fixture.put("kept", "2");
    fixture.compact(revision).unwrap();

    // The merged delta must keep the tombstone, or the key from the first delta would reappear.
    extend(&mut deltas, fixture.store.snapshot(), 1);

    assert_eq!(load(deltas, &fixture.store.snapshot().head()).unwrap(), bytes(&fixture.store));
}

#[test]
fn a_delta_has_no_version_from_before_its_first_revision() {
    let mut delta = Vec::new();
    let fixture = Fixture::with(&[("a", ""), ("b", ""), ("c", "")]);
    fixture.store.snapshot().write_after(3, &mut delta).unwrap();

    // Change the revision of the only version from 4 to 3. The lowest bit marks a tombstone.
    let stamp = delta.len() - 9;
    assert_eq!(delta[stamp - 1..=stamp], [b'c', 4 << 1]);
    delta[stamp] = 3 << 1;

    let (_, mut batches) = Delta::open(&delta[..]).unwrap().replace(());
    let error = batches.next().unwrap().unwrap_err();
    assert!(error.to_string().ends_with("a version has an invalid revision"), "{error}");
    assert!(batches.next().is_none());
}

#[test]
fn a_delta_can_be_decoded_ahead_in_bounded_batches() {
    let mut fixture = Fixture::of(inline_store());
    let mut deltas = Deltas::new();
    for key in 0..10 {
        fixture.put(&key.to_string(), &"v".repeat(100_000));
    }
    fixture.compact(5).unwrap();
    checkpoint(&mut fixture, &mut deltas);

    // Separate the header from the decoder, and decode all batches before the load.
    let (delta, decoder) = Delta::open(&deltas[0].1[..]).unwrap().replace(());
    let batches: Vec<_> = decoder.collect();
    assert_eq!(delta.compacted(), 5);
    assert_eq!(batches.len(), 4, "a batch has three of the ten values");

    let (delta, ()) = delta.replace(batches.into_iter());
    let head = fixture.store.snapshot().head();
    let mut store = inline_store();
    let is_durable = false;
    let values = store.values_in(Default::default(), is_durable);
    store.replace(quorate_store::load(vec![delta], &mut &head[..], values).unwrap());
    assert!(bytes(&store) == bytes(&fixture.store));
}

#[test]
fn a_store_that_was_restored_from_deltas_can_continue_them() {
    let mut fixture = Fixture::with(&[("gone", "1")]);
    let mut deltas = Deltas::new();
    checkpoint(&mut fixture, &mut deltas);

    let head = fixture.store.snapshot().head();
    let whole = bytes(&fixture.store);

    // A store that was restored from one whole snapshot has no deltas, so it retains no tombstones.
    for (earlier, last, can_continue) in [(deltas, head, true), (Deltas::new(), whole, false)] {
        let mut copy = Fixture::new();
        copy.store.restore_deltas(readers(earlier), &mut &last[..]).unwrap();

        copy.delete("gone", "");
        let revision = copy.put("kept", "2");
        copy.compact(revision).unwrap();

        assert_eq!(copy.store.snapshot().can_continue(2), can_continue);
    }
}

#[test]
fn overlapping_deltas_are_merged_unless_a_later_one_is_whole_or_less_compacted() {
    let mut fixture = Fixture::with(&[("a", "1"), ("a", "2")]);
    let after = |fixture: &Fixture, stored| {
        let mut bytes = Vec::new();
        fixture.store.snapshot().write_after(stored, &mut bytes).unwrap();
        bytes
    };
    let first = vec![(3, after(&fixture, 0))];
    fixture.put("a", "3");
    let later = after(&fixture, 2);
    let whole = after(&fixture, 0);

    // Both `first` and `later` contain revision 3. A whole snapshot cannot follow a delta.
    assert_eq!(load(first.clone(), &later).unwrap(), whole);
    assert!(matches!(load(first, &whole), Err(RestoreError::Mismatch(_))));

    // `later` was written before this compaction, so it cannot follow a delta from after it.
    fixture.compact(3).unwrap();
    assert!(matches!(load(vec![(4, after(&fixture, 0))], &later), Err(RestoreError::Mismatch(_))));
}

#[test]
fn a_version_must_continue_its_key_in_the_earlier_delta() {
    let mut deleted = Fixture::with(&[("a", "1"), ("b", "1")]);
    deleted.delete("a", "");
    let changed = Fixture::with(&[("a", "1"), ("b", "1"), ("a", "2")]);
    let created = Fixture::with(&[("b", "1"), ("b", "2"), ("a", "1")]);

    // The earlier delta lacks the deleted key, has another version of the changed key, or already
    // has the created key.
    for (earlier, later) in [(["c", "b"], deleted), (["a", "a"], changed), (["a", "b"], created)] {
        let first = bytes(&Fixture::with(&earlier.map(|key| (key, "1"))).store);
        let mut last = Vec::new();
        later.store.snapshot().write_after(3, &mut last).unwrap();

        let error = load(vec![(3, first)], &last).unwrap_err();
        assert!(error.to_string().ends_with("the history of a key has a gap"), "{error}");
    }
}

#[test]
fn a_long_history_of_one_key_is_decoded_and_merged_in_parts() {
    let mut fixture = Fixture::of(inline_store());
    fixture.put("a", "");

    let mut deltas = Deltas::new();
    checkpoint(&mut fixture, &mut deltas);

    for merged in [0, 1] {
        for _ in 0..10 {
            fixture.put("hot", &"v".repeat(100_000));
        }
        let snapshot = fixture.store.checkpoint(end(&deltas));
        extend(&mut deltas, snapshot, merged);
    }

    let (_, batches) = Delta::open(&deltas[1].1[..]).unwrap().replace(());
    assert_eq!(batches.count(), 7, "a batch has three of the twenty values");
    assert_eq!(load(deltas, &fixture.store.snapshot().head()).unwrap(), bytes(&fixture.store));
}

#[test]
fn the_copies_of_a_long_key_are_split_between_batches() {
    let mut fixture = Fixture::of(inline_store());
    for _ in 0..10 {
        fixture.put(&"k".repeat(100_000), "");
    }

    let snapshot = bytes(&fixture.store);
    let (_, batches) = Delta::open(&snapshot[..]).unwrap().replace(());

    assert_eq!(batches.count(), 4, "a batch has three of the ten versions");
}
