//! The rules that decide how a member starts, for the library, the server and `quorate dev`.
//!
//! [`select_rule`] maps the [`Facts`] to a [`Rule`], which has one [`Action`]. If a rule needs a
//! missing answer, the function returns the [`Question`]. The caller obtains that answer, and calls
//! again. It also calls again after a restore, an import or a wait.
//!
//! `docs/internals/start.md` has one row for each rule. A *founder* is one of the initial members,
//! which *found* (bootstrap) a cluster together.
//!
//! **Invariants**
//! - Data is deleted only if a cluster with a quorum lists this member's URL. The data must also
//!   belong to a removed member, or be the unused result of `--initial-restore`.
//! - A damaged log is quarantined only if the other members have a quorum without it.
//! - No member founds a cluster while any fact shows that its cluster already exists.
//! - A forgotten `--force-new-cluster` never forks a cluster that the member has seen continue.
//! - All progress is stored on disk, so a start can be interrupted at any point and repeated.

mod directory;
mod facts;
#[cfg(test)]
mod tests;

pub use self::directory::{
    FirstStart, allow_force, check_markers, contents, discard, has_restore, is_empty, is_restoring,
    prepare_restore, restore, unused_restore,
};
pub use self::facts::{
    Answers, Begun, Directory, Facts, Force, Founders, Listing, Markers, Mode, OtherVoter,
    Question, Restore, Settings,
};

/// The next step of a start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Open a blank log, and elect the first leader with the other founders.
    Found,
    /// Open the existing log, with the identity that is stored in the directory.
    Resume,
    /// Resume, and apply `--force-new-cluster` although the previous start has had it too.
    ForceAgain,
    /// Empty the directory, and adopt the id that the running cluster lists for this member.
    Join,
    /// Open a blank log as a founder, but wait for the leader of the existing cluster.
    Rejoin,
    /// Write the backup of `--initial-restore` into the directory.
    Restore,
    /// Convert etcd's database.
    Import,
    /// Move the damaged log aside, and catch up from the leader with an empty one.
    Quarantine,
    /// Keep the damaged log. It then opens only if this member is the only voter, and a checkpoint
    /// covers the damage.
    Keep,
    /// Ask again after a pause.
    Wait(Delay),
    /// Fail, and keep all data.
    Refuse(Refusal),
}

impl Action {
    /// Returns whether the member opens its existing log.
    #[must_use]
    pub const fn is_resume(self) -> bool {
        matches!(self, Self::Resume | Self::ForceAgain)
    }
}

/// The reason for a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delay {
    /// The member was removed, and has not been added again yet.
    Removed,
    /// The member has begun to join a cluster that now has no quorum.
    ClusterDown,
    /// A newer archive exists, and some founders have not answered.
    FoundersDown,
}

/// The reason for a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// See [`Directory::Unidentified`].
    NoIdentity,
    /// See [`Directory::Foreign`].
    ForeignData,
    /// See [`Markers::prevent_start`].
    Marked,
    /// See [`Restore::Mismatched`].
    OtherRestore,
    /// See [`Answers::has_better_survivor`].
    BetterSurvivor,
    /// See [`Answers::is_replaced`].
    Replaced,
    /// See [`Markers::is_left_behind`] and [`OtherVoter::Forced`].
    LeftBehind,
    /// `--force-new-cluster` is set, but the directory has no data.
    NothingToForce,
    /// See [`Settings::is_listed`].
    UnknownName,
    /// The member should join a cluster, but no cluster lists it.
    NotAdded,
    /// The member would found a cluster, but its directory has the remains of earlier data.
    Remains,
    /// The member would found a cluster, but its continuous backup has a newer archive.
    Archive,
}

/// The rule that applies to a start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rule {
    /// The number of its row in `docs/internals/start.md`.
    pub number: u8,
    /// The action that the rule prescribes.
    pub action: Action,
}

/// Returns the first rule that applies.
///
/// # Errors
/// Returns the question that must be answered first, if the choice depends on a missing answer.
pub fn select_rule(facts: &Facts) -> Result<Rule, Question> {
    match facts.directory {
        Directory::Etcd => rule(1, Action::Import),
        Directory::Unidentified => refuse(2, Refusal::NoIdentity),
        Directory::Foreign => refuse(3, Refusal::ForeignData),
        Directory::Data { markers, restore } => with_data(facts, markers, restore),
        Directory::Empty { begun, has_remains } => without_data(facts, begun, has_remains),
        Directory::Damaged => with_damaged_log(facts),
    }
}

/// Selects the rule for a directory that has this member's data.
fn with_data(facts: &Facts, markers: Markers, restore: Restore) -> Result<Rule, Question> {
    let Facts { settings, answers, .. } = facts;
    let has_force_flag = settings.force != Force::No;

    // A removed member gives up its data only for the cluster that has removed it. Another cluster
    // may use the same URLs, but would lack this member's writes.
    if markers.is_removed && settings.waits_if_removed && !has_force_flag {
        return after_removal(answers.cluster.ok_or(Question::Cluster)? == Listing::AddedAgain);
    }

    if markers.prevent_start(has_force_flag) {
        return refuse(6, Refusal::Marked);
    }

    // Discard an unused `--initial-restore` if the cluster turns out to be running. This happens if
    // the member lost its disk while its peers were down, and they now reject its restored state.
    // A manual restore is kept, because the operator means it to replace the running cluster.
    let may_be_obsolete = restore == Restore::Provisional && settings.restores && !has_force_flag;
    if may_be_obsolete && is_listed(answers)? {
        return rule(7, Action::Join);
    }

    // Refuse if the settings list other members than the restore did. Hosts that were each restored
    // as a single member would otherwise silently become separate clusters.
    if restore == Restore::Mismatched {
        return refuse(8, Refusal::OtherRestore);
    }

    let compares_logs = settings.force == Force::Checked && !markers.is_forced;
    if compares_logs && answers.has_better_survivor.ok_or(Question::Survivors)? {
        return refuse(9, Refusal::BetterSurvivor);
    }

    // Refuse if a restored or forced cluster has replaced this member. Otherwise several members
    // with old data could form a second quorum.
    let expects_cluster = settings.mode != Mode::New && !has_force_flag;
    if expects_cluster && answers.is_replaced.ok_or(Question::Replacement)? {
        return refuse(10, Refusal::Replaced);
    }

    if has_force_flag && markers.is_forced {
        return with_repeated_flag(markers, answers.other_voter.ok_or(Question::OtherVoter)?);
    }

    rule(11, Action::Resume)
}

/// Selects the rule for a `--force-new-cluster` that has already taken effect.
///
/// The flag may have been forgotten, so it is normally ignored. But one of two voters has every
/// committed entry, and the other cannot commit without it. Cluster managers rely on that, and
/// force a new cluster after each failure of the other node.
const fn with_repeated_flag(markers: Markers, other_voter: OtherVoter) -> Result<Rule, Question> {
    match other_voter {
        OtherVoter::NoPair | OtherVoter::Running => rule(11, Action::Resume),
        OtherVoter::Silent if !markers.is_left_behind => rule(26, Action::ForceAgain),
        // The other voter has committed without this member, and may only be slow to start.
        OtherVoter::Silent | OtherVoter::Forced => refuse(27, Refusal::LeftBehind),
    }
}

/// Selects the rule for an empty directory.
fn without_data(facts: &Facts, begun: Begun, has_remains: bool) -> Result<Rule, Question> {
    let Facts { settings, answers, .. } = facts;

    if settings.force != Force::No {
        return refuse(12, Refusal::NothingToForce);
    }

    // A removed member waits until it is added again. This check comes before `--join`, with which
    // the member would add itself and so undo its removal.
    if begun == Begun::Removed && settings.waits_if_removed {
        return after_removal(is_listed(answers)?);
    }

    // The initial members must include this one, unless `--join` fetches them from the cluster.
    if !settings.is_listed && settings.mode != Mode::Join {
        return refuse(13, Refusal::UnknownName);
    }
    if settings.mode == Mode::Join && !answers.is_added {
        return Err(Question::Addition);
    }

    if settings.mode == Mode::New && !begun.knows_cluster() {
        return as_founder(facts, has_remains);
    }

    match (answers.cluster.ok_or(Question::Cluster)?, begun) {
        (Listing::Listed | Listing::AddedAgain, _) => rule(14, Action::Join),
        (Listing::Silent, Begun::Joining) => rule(15, Action::Wait(Delay::ClusterDown)),
        // Continue an interrupted founding, which cannot finish without this member. Scripts pass
        // `existing` as soon as a data directory exists, even if no cluster was founded yet.
        (Listing::Silent, Begun::Founding) if settings.mode == Mode::Existing => {
            as_founder(facts, has_remains)
        }
        (Listing::Silent | Listing::Unlisted, _) => refuse(16, Refusal::NotAdded),
    }
}

/// Selects the rule for an empty member that is configured to found a cluster.
fn as_founder(facts: &Facts, has_remains: bool) -> Result<Rule, Question> {
    let Facts { settings, answers, .. } = facts;

    // Join a running cluster instead of restoring. `--initial-restore` usually stays in the
    // settings, so a member that has lost its disk still has the flag.
    if settings.restores && is_listed(answers)? {
        return rule(17, Action::Join);
    }

    if has_remains && !settings.restores {
        return refuse(18, Refusal::Remains);
    }

    // A newer archive shows that the cluster has existed before. Ask the peers before refusing,
    // because a founder that has only lost its own disk must be able to return to them.
    if settings.checks_archive && answers.has_newer_archive.ok_or(Question::Archive)? {
        return match answers.founders.ok_or(Question::Founders)? {
            Founders::HaveData => rule(19, Action::Rejoin),
            Founders::Unknown => rule(20, Action::Wait(Delay::FoundersDown)),
            Founders::AllBlank => refuse(21, Refusal::Archive),
        };
    }

    // Before a sole founder restores, check whether members that were added later still have data.
    // It needs no other vote, so it would otherwise start a second cluster beside theirs.
    let needs_no_vote = settings.restores && !settings.has_peers;
    if needs_no_vote && answers.founders.ok_or(Question::Founders)? == Founders::HaveData {
        return rule(19, Action::Rejoin);
    }

    if settings.restores { rule(22, Action::Restore) } else { rule(23, Action::Found) }
}

/// Selects the rule for a log that has failed to open because it is damaged.
fn with_damaged_log(facts: &Facts) -> Result<Rule, Question> {
    let Facts { settings, answers, .. } = facts;

    // Give up the log only if the cluster works without it. Otherwise it may have the last copy of
    // a committed entry. A forced cluster has no other source than this log.
    if settings.force == Force::No && answers.has_quorum_of_others.ok_or(Question::Quorum)? {
        return rule(24, Action::Quarantine);
    }

    rule(25, Action::Keep)
}

const fn after_removal(is_added_again: bool) -> Result<Rule, Question> {
    if is_added_again { rule(4, Action::Join) } else { rule(5, Action::Wait(Delay::Removed)) }
}

fn is_listed(answers: &Answers) -> Result<bool, Question> {
    let listing = answers.cluster.ok_or(Question::Cluster)?;
    Ok(matches!(listing, Listing::Listed | Listing::AddedAgain))
}

const fn rule(number: u8, action: Action) -> Result<Rule, Question> {
    Ok(Rule { number, action })
}

const fn refuse(number: u8, refusal: Refusal) -> Result<Rule, Question> {
    rule(number, Action::Refuse(refusal))
}
