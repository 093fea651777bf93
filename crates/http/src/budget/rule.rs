//! The rule that decides which holder gives way, once a resource is exhausted.

use super::Owner;

/// The use that a holder makes of a holding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Activity {
    /// A transfer that has reached a limit for [slow clients](crate::slow_clients).
    Stalled,
    /// A holding whose loss interrupts nothing, such as a connection without calls.
    Idle,
    /// A holding that is in use.
    Busy,
}

/// An owner, with the amount that it holds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Party {
    pub(super) owner: Owner,
    pub(super) held: usize,
}

/// The demand of an owner for an exhausted resource.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    pub(super) claimant: Party,
    /// The additional amount that the claimant needs.
    pub(super) amount: usize,
    /// The amount that each owner would hold after an equal division.
    pub(super) fair_share: usize,
}

impl Claim {
    /// Returns true if `holder` must give up a holding with this activity.
    pub(super) fn displaces(self, holder: Party, activity: Activity) -> bool {
        let Self { claimant, amount, fair_share } = self;
        if holder.owner.is_anonymous() {
            return true;
        }
        if claimant.owner.is_anonymous() {
            return false;
        }

        let has_fair_share = fair_share <= holder.held;
        match activity {
            Activity::Stalled => claimant.held < holder.held,
            Activity::Idle => has_fair_share && claimant.held <= holder.held,
            // Owners with equal holdings would otherwise interrupt each other for ever.
            Activity::Busy => has_fair_share && claimant.held.saturating_add(amount) < holder.held,
        }
    }
}
