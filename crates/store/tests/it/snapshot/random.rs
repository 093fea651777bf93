//! Random commands, with a restore in the middle.

use proptest::prelude::*;
use quorate_store::{ReplyMode, Store, View};

use super::{bytes, everything, history, inline_store, restore, state, through_backup};
use crate::command::Command;
use crate::requests::{Step, steps};

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 300,
        failure_persistence: None,
        ..Default::default()
    })]

    /// A restored store behaves like the store that wrote the snapshot. Neither its state before
    /// the restore nor the progress of physical compaction matters. Views opened before the restore
    /// do not change.
    #[test]
    fn a_restored_store_behaves_like_the_original(
        before in steps(),
        first in steps(),
        second in steps(),
    ) {
        let mut original = inline_store();
        let mut views = Vec::new();
        // This store applies the same commands, but has no views that delay compaction.
        let mut tidy = inline_store();
        for step in first {
            if let Step::Apply(command) = &step {
                command.apply(&mut tidy, ReplyMode::NoReply);
            }
            do_step(&mut original, &mut views, step);
        }

        // The copy has another history, and views of it, before the restore.
        let mut copy = inline_store();
        let mut old_views = Vec::new();
        for step in before {
            do_step(&mut copy, &mut old_views, step);
        }
        let reader = copy.reader();
        let old: Vec<_> = old_views.iter().map(everything_of).collect();

        let snapshot = bytes(&original);
        prop_assert_eq!(&bytes(&tidy), &snapshot);

        restore(&mut copy, &snapshot).unwrap();
        prop_assert_eq!(state(&copy), state(&original));
        prop_assert_eq!(&bytes(&copy), &snapshot);
        prop_assert_eq!(reader.status(), copy.status());
        let still: Vec<_> = old_views.iter().map(everything_of).collect();
        prop_assert_eq!(still, old);

        // From now on, all stores receive the same steps.
        for step in second {
            if let Step::Apply(command) = &step {
                command.apply(&mut tidy, ReplyMode::NoReply);
                let reply = command.apply(&mut copy, ReplyMode::Reply);
                let expected = command.apply(&mut original, ReplyMode::Reply);
                prop_assert_eq!(reply, expected, "{:?}", command);
                prop_assert_eq!(copy.state_hash(), original.state_hash());
            } else {
                let answer = do_step(&mut original, &mut views, step.clone());
                prop_assert_eq!(do_step(&mut copy, &mut old_views, step), answer);
            }
        }
        prop_assert_eq!(state(&copy), state(&original));
        prop_assert_eq!(&bytes(&copy), &bytes(&original));
        prop_assert_eq!(&bytes(&tidy), &bytes(&original));

        // After physical compaction has finished, the statuses are equal too.
        drop((views, old_views));
        let everywhere = [&mut original, &mut copy, &mut tidy];
        let [first, second, third] = everywhere.map(|store| {
            for _ in 0..1_000 {
                store.free_step();
            }
            store.status()
        });
        prop_assert_eq!(first, second);
        prop_assert_eq!(first, third);
        prop_assert_eq!(through_backup(&original).status(), first);
    }
}

/// Runs one step, and returns its result as a comparable string.
fn do_step(store: &mut Store, views: &mut Vec<View>, step: Step) -> String {
    match step {
        Step::Apply(command) => apply(store, &command),
        Step::Range(request) => format!("{:?}", store.reader().range(&request)),
        Step::Txn(request) => format!("{:?}", store.reader().txn(&request)),
        Step::Hold => {
            views.push(store.reader().view());
            String::new()
        }
        Step::Drop(at) => {
            if at < views.len() {
                views.remove(at);
            }
            String::new()
        }
    }
}

fn apply(store: &mut Store, command: &Command) -> String {
    format!("{:?}", command.apply(store, ReplyMode::Reply))
}

fn everything_of(view: &View) -> String {
    let now = view.range(&everything(0));
    format!("{now:?} {:?}", history(view.status(), |request| view.range(request)))
}
