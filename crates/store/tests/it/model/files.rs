//! The comparison with the model, while values move into files at random moments.

use proptest::prelude::*;
use quorate_proto::etcdserverpb::WatchCreateRequest;
use quorate_store::{ReplyMode, Store, ValueLimits, View, Write, is_read_only};

use super::check_all_history;
use super::naive::Model;
use super::watchers::Image;
use crate::command::Command;
use crate::fixture::read_events;
use crate::requests::{Step, steps};
use crate::snapshot::{bytes, through_backup};
use crate::values::checkpoints::{Captured, Checkpoints};

/// The background work between two steps.
#[derive(Clone, Copy, Debug)]
enum Work {
    Nothing,
    /// Captures a checkpoint, or writes the captured one.
    Checkpoint,
    /// Drops the captured checkpoint, as if it had failed.
    Fail,
    /// Frees some compacted versions, or removes flushed values from memory.
    Free,
}

fn work() -> impl Strategy<Value = Vec<Work>> {
    let one = prop_oneof![
        3 => Just(Work::Nothing),
        6 => Just(Work::Checkpoint),
        1 => Just(Work::Fail),
        3 => Just(Work::Free),
    ];
    prop::collection::vec(one, 1..40)
}

fn limits() -> impl Strategy<Value = ValueLimits> {
    let cache_bytes = prop::sample::select(&[0, 400, 1 << 20][..]);

    (0_usize..3, 1_usize..40, 1_u64..40, cache_bytes).prop_map(
        |(inline_bytes_max, block_bytes, file_bytes, cache_bytes)| ValueLimits {
            inline_bytes_max,
            block_bytes,
            file_bytes,
            unflushed_bytes_max: 10 * file_bytes,
            cache_bytes,
        },
    )
}

/// A store with files, and the model.
struct Run {
    store: Store,
    model: Model,
    views: Vec<(View, Model)>,
    checkpoints: Checkpoints,
    /// The captured checkpoint, with the model at that time.
    captured: Option<(Captured, Model)>,
}

impl Run {
    fn step(&mut self, step: &Step) -> Result<(), TestCaseError> {
        let Self { store, model, views, .. } = self;
        let reader = store.reader();

        match step {
            Step::Apply(command) => {
                let may_read = write_of(command).is_some_and(|write| reader.may_read_files(write));
                let reads = reader.activity().file_reads.value();

                let reply = command.apply(store, ReplyMode::Reply);
                prop_assert_eq!(reply, Some(model.apply(command)), "{:?}", command);
                prop_assert!(may_read || reads == reader.activity().file_reads.value());
            }
            Step::Range(request) => {
                prop_assert_eq!(reader.range(request), model.range(request), "{:?}", request);
                for (view, model) in views {
                    prop_assert_eq!(view.range(request), model.range(request));
                }
            }
            Step::Txn(request) if is_read_only(request) => {
                prop_assert_eq!(reader.txn(request), model.read_txn(request), "{:?}", request);
            }
            Step::Hold => views.push((reader.view(), model.clone())),
            Step::Drop(at) if *at < views.len() => drop(views.remove(*at)),
            Step::Txn(_) | Step::Drop(_) => {}
        }
        Ok(())
    }

    /// Does some work. Each written checkpoint must restore the state that it has captured.
    fn work(&mut self, work: Work) -> Result<(), TestCaseError> {
        match (work, self.captured.take()) {
            (Work::Checkpoint, None) => {
                let captured = self.checkpoints.capture(&mut self.store);
                self.captured = Some((captured, self.model.clone()));
            }
            (Work::Checkpoint, Some((captured, model))) => {
                self.checkpoints.write(captured, &mut self.store);
                let restored = self.checkpoints.restore(self.store.reader().value_limits());
                check_all_history(|request| restored.reader().range(request), &model)?;
            }
            (Work::Fail, _) => {}
            (Work::Free, captured) => {
                self.captured = captured;
                self.store.free_compacted();
            }
            (Work::Nothing, captured) => self.captured = captured,
        }
        Ok(())
    }
}

fn write_of(command: &Command) -> Option<Write<'_>> {
    match command {
        Command::Put(request) => Some(Write::Put(request)),
        Command::DeleteRange(request) => Some(Write::DeleteRange(request)),
        Command::Txn(request) => Some(Write::Txn(request)),
        Command::Compact(_) | Command::LeaseGrant(_) | Command::LeaseRevoke(_) => None,
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 300,
        failure_persistence: None,
        ..Default::default()
    })]

    /// No reply, read, event or snapshot depends on where the values are.
    #[test]
    fn value_files_change_no_result(steps in steps(), works in work(), limits in limits()) {
        let mut run = Run {
            store: Store::with_value_limits(limits),
            model: Model::new(),
            views: Vec::new(),
            checkpoints: Checkpoints::default(),
            captured: None,
        };
        let mut in_memory = Store::with_value_limits(limits);
        let reader = run.store.reader();

        let mut image = Image::new("\0".into(), "\0".into());
        let mut stream = reader.watch();
        let range_end = "\0".into();
        let all = WatchCreateRequest { range_end, prev_kv: true, ..Default::default() };
        stream.create(&all).unwrap();

        for (step, work) in steps.iter().zip(works.iter().cycle()) {
            run.step(step)?;
            if let Step::Apply(command) = step {
                command.apply(&mut in_memory, ReplyMode::NoReply);
                image.apply(&read_events(&reader, &mut stream), &run.model)?;
            }
            run.work(*work)?;
        }

        for (view, model) in run.views.drain(..) {
            check_all_history(|request| view.range(request), &model)?;
        }
        prop_assert_eq!(run.store.state_hash(), in_memory.state_hash());
        prop_assert!(reader.view().records().eq(in_memory.reader().view().records()));
        prop_assert_eq!(bytes(&run.store), bytes(&in_memory));

        let copy = through_backup(&run.store);
        prop_assert!(copy.reader().view().records().eq(in_memory.reader().view().records()));
        prop_assert_eq!(bytes(&copy), bytes(&in_memory));

        // The store updates its sizes with each change. After a last checkpoint, they must equal
        // the sizes that a restore computes from scratch.
        for work in [Work::Fail, Work::Checkpoint, Work::Checkpoint] {
            run.work(work)?;
        }
        while run.store.free_compacted() {}
        let restored = run.checkpoints.restore(limits);
        let [own, counted] = [&run.store, &restored].map(Store::status);

        prop_assert_eq!(own.large, counted.large);
        prop_assert_eq!(own.large_live, counted.large_live);
        prop_assert_eq!(own.usage_live, counted.usage_live);
        prop_assert_eq!(own.large.memory, 0);
        prop_assert_eq!(reader.files_status(), restored.reader().files_status());
        prop_assert_eq!(reader.files_status().damaged_files, 0);
    }
}
