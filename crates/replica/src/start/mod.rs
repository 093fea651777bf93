//! The decision how a member starts, for the library, the server and `quorate dev`.
//!
//! [`select_rule`] maps the [`Facts`] to a [`Rule`], which has one [`Action`]. If a rule needs an
//! answer that is missing, the caller obtains it, and calls again. It also calls again after a
//! restore, an import or a wait. `docs/reference/start.md` has one row for each rule.
//!
//! **Invariants**
//! - Data is deleted only if a cluster with a quorum lists this member's URL, and the data is that
//!   of a removed member, or the unused result of `--initial-restore`.
//! - No member founds a cluster while a fact shows that its real data exists.
//! - No progress is kept in memory only, so a start can end at any point, and be repeated.

mod directory;
mod facts;
#[cfg(test)]
mod tests;

pub use self::directory::{
    FirstStart, check_markers, contents, discard, has_restore, is_empty, is_restoring,
    prepare_restore, restore, unused_restore,
};
pub use self::facts::{
    Answers, Begun, Directory, Facts, Force, Founders, Listing, Markers, Mode, Question, Restore,
    Settings,
};

/// The next step of a start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Open a blank log, and elect the first leader with the other founders.
    Found,
    /// Open the log, under the identity in the directory.
    Resume,
    /// Empty the directory, and take the identity under which the cluster lists this member.
    Join,
    /// Open a blank log as a founder, but wait for the leader of the existing cluster.
    Rejoin,
    /// Write the backup of `--initial-restore` into the directory.
    Restore,
    /// Convert etcd's database.
    Import,
    /// Ask again after a pause.
    Wait(Delay),
    /// Fail, and keep all data.
    Refuse(Refusal),
}

/// The reason for a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delay {
    /// The member was removed, and is not added again yet.
    Removed,
    /// The member has begun to join a cluster that now has no quorum.
    ClusterDown,
    /// An archive exists, and some founders are silent.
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
    /// There is no data from which to force a cluster.
    NothingToForce,
    /// See [`Settings::is_listed`].
    UnknownName,
    /// No cluster lists the member that should join it.
    NotAdded,
    /// The member would found a cluster beside the remains of other data.
    Remains,
    /// The member would found a cluster beside a newer archive.
    Archive,
}

/// The rule that applies to a start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rule {
    /// The number of its row in `docs/reference/start.md`.
    pub number: u8,
    /// Its result.
    pub action: Action,
}

/// Returns the first rule that applies, or the question whose answer that depends on.
pub fn select_rule(facts: &Facts) -> Result<Rule, Question> {
    match facts.directory {
        Directory::Etcd => rule(1, Action::Import),
        Directory::Unidentified => refuse(2, Refusal::NoIdentity),
        Directory::Foreign => refuse(3, Refusal::ForeignData),
        Directory::Data { markers, restore } => with_data(facts, markers, restore),
        Directory::Empty { begun, has_remains } => without_data(facts, begun, has_remains),
    }
}

fn with_data(facts: &Facts, markers: Markers, restore: Restore) -> Result<Rule, Question> {
    let Facts { settings, answers, .. } = facts;
    let has_force_flag = settings.force != Force::No;

    // Another cluster may use the same URLs. Only the one that removed this member has its writes.
    if markers.is_removed && settings.waits_if_removed && !has_force_flag {
        return after_removal(answers.cluster.ok_or(Question::Cluster)? == Listing::AddedAgain);
    }

    if markers.prevent_start(has_force_flag) {
        return refuse(6, Refusal::Marked);
    }

    // The member lost its disk while the others were down, and they now refuse its restored state.
    // An operator's own restore stays, because it is meant to replace the running cluster.
    let may_be_obsolete = restore == Restore::Provisional && settings.restores && !has_force_flag;
    if may_be_obsolete && is_listed(answers)? {
        return rule(7, Action::Join);
    }

    // Hosts that were each restored as a single member would silently become separate clusters.
    if restore == Restore::Mismatched {
        return refuse(8, Refusal::OtherRestore);
    }

    let compares_logs = settings.force == Force::Checked && !markers.is_forced;
    if compares_logs && answers.has_better_survivor.ok_or(Question::Survivors)? {
        return refuse(9, Refusal::BetterSurvivor);
    }

    // After a restore or a forced cluster, members with their old data could form a second quorum.
    let expects_cluster = settings.mode != Mode::New && !has_force_flag;
    if expects_cluster && answers.is_replaced.ok_or(Question::Replacement)? {
        return refuse(10, Refusal::Replaced);
    }

    rule(11, Action::Resume)
}

fn without_data(facts: &Facts, begun: Begun, has_remains: bool) -> Result<Rule, Question> {
    let Facts { settings, answers, .. } = facts;

    if settings.force != Force::No {
        return refuse(12, Refusal::NothingToForce);
    }

    // With `--join`, this member would otherwise undo its own removal.
    if begun == Begun::Removed && settings.waits_if_removed {
        return after_removal(is_listed(answers)?);
    }

    // With `--join`, the cluster supplies the list.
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
        // Scripts pass `existing` once a directory exists, but the founding needs all founders.
        (Listing::Silent, Begun::Founding) if settings.mode == Mode::Existing => {
            as_founder(facts, has_remains)
        }
        (Listing::Silent | Listing::Unlisted, _) => refuse(16, Refusal::NotAdded),
    }
}

fn as_founder(facts: &Facts, has_remains: bool) -> Result<Rule, Question> {
    let Facts { settings, answers, .. } = facts;

    // The flag usually stays in the settings, so it also meets members that have lost their disks.
    if settings.restores && is_listed(answers)? {
        return rule(17, Action::Join);
    }

    if has_remains && !settings.restores {
        return refuse(18, Refusal::Remains);
    }

    // A founder that has lost its disk sees the archive too, and must still return to its peers.
    if settings.checks_archive && answers.has_newer_archive.ok_or(Question::Archive)? {
        return match answers.founders.ok_or(Question::Founders)? {
            Founders::HaveData => rule(19, Action::Rejoin),
            Founders::Unknown => rule(20, Action::Wait(Delay::FoundersDown)),
            Founders::AllBlank => refuse(21, Refusal::Archive),
        };
    }

    // Once it is restored, a sole founder would ignore the members that were added after it.
    let needs_no_vote = settings.restores && !settings.has_peers;
    if needs_no_vote && answers.founders.ok_or(Question::Founders)? == Founders::HaveData {
        return rule(19, Action::Rejoin);
    }

    if settings.restores { rule(22, Action::Restore) } else { rule(23, Action::Found) }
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
