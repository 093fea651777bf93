//! Typed state machines with the mistakes that users make most often.
//!
//! All queries of [`Pool`] return a set, because each type of answer compiles the simulator again.

use std::collections::HashSet;
use std::panic::catch_unwind;

use quorate_replica::typed::StateMachine;
use quorate_sim::simulate;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Pool {
    free: HashSet<u64>,
    #[serde(skip)]
    issued: u64,
}

#[derive(Debug, Serialize, Deserialize)]
enum Change {
    Add(u64),
    /// Removes a number, which depends on the order of the set.
    TakeAny,
}

impl StateMachine for Pool {
    type Command = Change;
    type Reply = Option<u64>;

    fn apply(&mut self, change: Change) -> Option<u64> {
        self.issued += 1;
        match change {
            Change::Add(number) => self.free.replace(number),
            Change::TakeAny => self.free.take(&self.free.iter().next().copied()?),
        }
    }
}

fn report(run: fn()) -> String {
    *catch_unwind(run).expect_err("the bug is found").downcast().expect("it has a message")
}

#[test]
fn a_hash_set_and_a_skipped_field_are_harmless_while_nothing_depends_on_them() {
    simulate(Pool::default, |random| Change::Add(random.below(50)), |pool| pool.free.clone());
}

#[test]
fn the_report_names_the_field_that_the_snapshot_omits() {
    let report = report(|| {
        simulate(
            Pool::default,
            |random| Change::Add(random.below(50)),
            |pool| HashSet::from([pool.issued]),
        );
    });
    assert!(report.contains("likely cause: the snapshot omits a part of the state"), "{report}");
    assert!(report.contains("turns `issued: 1` into `issued: 0`"), "{report}");
}

#[test]
fn the_report_names_the_order_of_a_hash_set() {
    let report = report(|| {
        let change = |number| if number < 10 { Change::TakeAny } else { Change::Add(number) };
        simulate(Pool::default, |random| change(random.below(50)), |_| HashSet::<u64>::new());
    });
    assert!(report.contains("likely cause: the state machine is not deterministic"), "{report}");
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Lossy;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Receipt {
    #[serde(skip)]
    number: u8,
}

impl StateMachine for Lossy {
    type Command = ();
    type Reply = Receipt;

    fn apply(&mut self, (): ()) -> Receipt {
        Receipt { number: 7 }
    }
}

#[test]
fn a_reply_that_a_retry_cannot_receive_is_found() {
    let report = report(|| _ = simulate(|| Lossy, |_| (), |_| ()));
    let expected = "a retry cannot receive Value { value: Receipt { number: 7 }";
    assert!(report.contains(expected), "{report}");
}
