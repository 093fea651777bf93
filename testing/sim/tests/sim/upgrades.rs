//! Tests of a user's state machine in clusters whose members run different programs.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use quorate_replica::typed::StateMachine;
use quorate_sim::{Kind, Options, Profile};
use serde::{Deserialize, Serialize};

const UPGRADES: Profile = Profile::Only(Kind::Upgrade);

/// A sum. Since version 3, it can be cleared.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Sum {
    total: u64,
    was_cleared: bool,
}

#[derive(Debug, Serialize, Deserialize)]
enum Change {
    Add(u64),
    Clear,
}

impl StateMachine for Sum {
    type Command = Change;
    type Reply = u64;

    const VERSION: u32 = 3;

    fn apply(&mut self, change: Change) -> u64 {
        match change {
            Change::Add(amount) => self.total += amount,
            Change::Clear => *self = Self { total: 0, was_cleared: true },
        }
        self.total
    }

    fn digest(&self) -> u64 {
        self.total + 1
    }

    fn version_of(change: &Change) -> u32 {
        if let Change::Clear = change { 3 } else { 0 }
    }
}

#[test]
fn the_newest_command_of_a_typed_state_machine_runs_with_and_without_an_upgrade() {
    let change = |amount| if amount == 0 { Change::Clear } else { Change::Add(amount) };
    let options = |profile| Options::seeds(4).seconds(4).profile(profile);

    for profile in [Profile::Only(Kind::Restart), UPGRADES] {
        let has_seen_clear = AtomicBool::new(false);
        let query = |sum: &Sum| {
            has_seen_clear.fetch_or(sum.was_cleared, Relaxed);
            sum.total
        };

        options(profile).simulate(Sum::default, |random| change(random.below(9)), query);

        assert!(has_seen_clear.into_inner(), "{profile:?}");
    }

    // The clients cannot write at all before the upgrade.
    options(UPGRADES).simulate(Sum::default, |_| Change::Clear, |_| ());
}
