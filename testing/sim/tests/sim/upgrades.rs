//! Tests of a user's state machine in clusters whose members run different programs.

use std::panic::catch_unwind;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use quorate_replica::typed::StateMachine;
use quorate_sim::{Kind, Options, Profile};
use serde::{Deserialize, Serialize};

const UPGRADES: Profile = Profile::Only(Kind::Upgrade);

/// A sum that multiplies each amount by its version. Since version 3, it can be cleared.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Sum {
    total: u64,
    #[serde(skip)]
    version: u32,
}

#[derive(Debug, Serialize, Deserialize)]
enum Change {
    Add(u64),
    Clear,
}

/// The versions at which a `Sum` has applied a command, as bits.
static VERSIONS: AtomicU32 = AtomicU32::new(0);

impl StateMachine for Sum {
    type Command = Change;
    type Reply = u64;

    const VERSION: u32 = 3;

    fn apply(&mut self, change: Change) -> u64 {
        assert!(Self::version_of(&change) <= self.version, "{change:?} at {}", self.version);
        VERSIONS.fetch_or(1 << self.version, Relaxed);
        self.total = match change {
            Change::Add(amount) => self.total + amount * u64::from(self.version),
            Change::Clear => 0,
        };
        self.total
    }

    fn digest(&self) -> u64 {
        self.total + u64::from(self.version)
    }

    fn version_of(change: &Change) -> u32 {
        if let Change::Clear = change { 3 } else { 0 }
    }

    fn set_version(&mut self, version: u32) {
        self.version = version;
    }
}

#[test]
fn a_typed_state_machine_runs_at_its_version_and_upgrades_from_the_previous_one() {
    let run = |profile| {
        let change = |amount| if amount == 0 { Change::Clear } else { Change::Add(amount) };
        let options = Options::seeds(4).seconds(4).profile(profile);
        options.simulate(Sum::default, |random| change(random.below(9)), |sum| sum.version);
        VERSIONS.swap(0, Relaxed)
    };
    assert_eq!(run(Profile::Only(Kind::Restart)), 0b1000);
    assert_eq!(run(UPGRADES), 0b1100);
    // The clients cannot write at all before the upgrade.
    Options::seeds(4).seconds(4).profile(UPGRADES).simulate(
        Sum::default,
        |_| Change::Clear,
        |_| (),
    );
}

/// A state that changes with each call of `set_version`, although calls may repeat a version.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Migrating(u64);

impl StateMachine for Migrating {
    type Command = ();
    type Reply = u64;

    const VERSION: u32 = 1;

    fn apply(&mut self, (): ()) -> u64 {
        self.0
    }

    fn set_version(&mut self, version: u32) {
        self.0 += u64::from(version);
    }
}

#[test]
fn a_migration_that_runs_twice_is_found() {
    let run = || Options::seeds(1).seconds(1).simulate(Migrating::default, |_| (), |_| ());
    let report: Box<String> = catch_unwind(run).expect_err("it fails").downcast().expect("a text");
    assert!(report.contains("failed: linearizability"), "{report}");
}
