//! Generates rolling upgrades, rollbacks and finalizations.

use crate::faults::NEWEST;
use crate::schedule::{Action, Fault, Random, Settings};
use crate::world::Time;

/// Returns the faults of a run with upgrades, and sets its delay of the finalization.
pub(super) fn draw_upgrades(settings: &mut Settings, random: &mut Random) -> Vec<Fault> {
    // Short runs must also complete an upgrade.
    let unit = settings.election_timeout.min(settings.duration / 10).max(16);
    if random.below(3) > 0 {
        settings.upgrade_delay = random.magnitude(unit / 4, 8 * unit);
    }

    let mut plan = Plan { faults: Vec::new(), at: 0, unit, members: settings.all(), random };
    if plan.random.below(2) == 0 {
        for member in 1..=plan.members {
            let program = plan.random.index(4);
            plan.install(member, program);
        }
    }

    let mut program = 0;
    while program < NEWEST {
        let next = NEWEST.min(program + 1 + plan.random.index(2));
        plan.at += plan.random.below(6 * unit);
        plan.roll(next, plan.members);

        if plan.random.below(2) == 0 {
            // The rollback may precede the finalization, or come too late.
            plan.at += plan.random.below(3 * unit);
            let count = 1 + plan.random.index(plan.members);
            plan.roll(program, count);
            plan.roll(next, plan.members);
        }

        program = next;
    }

    plan.faults.retain(|fault| fault.at < settings.duration);
    plan.faults
}

struct Plan<'a> {
    faults: Vec<Fault>,
    at: Time,
    /// The scale of all times.
    unit: Time,
    members: usize,
    random: &'a mut Random,
}

impl Plan<'_> {
    /// Gives `count` members a program, one after the other. The operator may try to finalize
    /// meanwhile.
    fn roll(&mut self, program: usize, count: usize) {
        let first = self.random.index(self.members);
        let began = self.at;
        let pace = self.random.magnitude(self.unit / 16, self.unit);

        for step in 0..count {
            self.at += 1 + self.random.below(pace);
            self.install(1 + (first + step) % self.members, program);
        }

        if self.random.below(2) == 0 {
            let at = self.random.between(began, self.at);
            let lasting = self.at - at + self.random.magnitude(self.unit, 8 * self.unit);
            let down = self.random.below(2) * self.random.magnitude(1000, 1000 + 4 * self.unit);
            let action = Action::Finalize { lasting, down, salt: self.salt() };
            self.faults.push(Fault { at, action });
        }
    }

    fn install(&mut self, member: usize, program: usize) {
        let down = self.random.magnitude(1000, 1000 + self.unit);
        let action = Action::Upgrade { member, program, down, salt: self.salt() };
        self.faults.push(Fault { at: self.at, action });
    }

    fn salt(&mut self) -> u32 {
        u32::try_from(self.random.below(1 << 32)).expect("32 bits")
    }
}
