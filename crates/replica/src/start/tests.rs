//! The promises of a start, for every combination of facts.

use std::collections::BTreeMap;

use quorate_log::Choices;

use super::*;

/// The outcome of one start, in which each question has a fixed answer.
struct Case {
    /// The facts with all answers, including those that the member has not requested.
    world: Facts,
    /// The questions that the member has asked, in their order.
    questions: Vec<Question>,
    rule: Rule,
}

fn pick<T: Copy, const N: usize>(choices: &mut Choices, values: [T; N]) -> T {
    values[choices.pick(N)]
}

fn flag(choices: &mut Choices) -> bool {
    pick(choices, [false, true])
}

fn any_markers(choices: &mut Choices) -> Markers {
    let is_forced = flag(choices);
    Markers {
        is_removed: flag(choices),
        is_diverged: flag(choices),
        is_superseded: flag(choices),
        is_forced,
        // Only a forced member writes or reads this marker.
        is_left_behind: is_forced && flag(choices),
    }
}

fn any_directory(choices: &mut Choices) -> Directory {
    let without_fields =
        [Directory::Etcd, Directory::Unidentified, Directory::Foreign, Directory::Damaged];

    match choices.pick(3) {
        0 => pick(choices, without_fields),
        1 => Directory::Empty {
            begun: pick(choices, [Begun::Nothing, Begun::Founding, Begun::Joining, Begun::Removed]),
            has_remains: flag(choices),
        },
        _ => Directory::Data {
            markers: any_markers(choices),
            restore: pick(choices, [Restore::Settled, Restore::Provisional, Restore::Mismatched]),
        },
    }
}

fn any_world(choices: &mut Choices) -> Facts {
    let settings = Settings {
        mode: pick(choices, [Mode::New, Mode::Existing, Mode::Join]),
        force: pick(choices, [Force::No, Force::Checked, Force::Unchecked]),
        is_listed: flag(choices),
        has_peers: flag(choices),
        restores: flag(choices),
        waits_if_removed: flag(choices),
        checks_archive: flag(choices),
    };

    // Only a damaged log leads to `Question::Quorum`, as `run` asserts. Varying its answer for
    // other directories would only double the number of cases.
    let directory = any_directory(choices);
    let has_quorum_of_others = (directory == Directory::Damaged).then(|| flag(choices));

    // Likewise, only a forced directory leads to `Question::OtherVoter`.
    let voters = [OtherVoter::NoPair, OtherVoter::Running, OtherVoter::Forced, OtherVoter::Silent];
    let other_voter = is_forced(directory).then(|| pick(choices, voters));

    let listings = [Listing::Silent, Listing::Unlisted, Listing::Listed, Listing::AddedAgain];
    let answers = Answers {
        is_added: true,
        cluster: Some(pick(choices, listings)),
        has_newer_archive: Some(flag(choices)),
        founders: Some(pick(choices, [Founders::HaveData, Founders::AllBlank, Founders::Unknown])),
        is_replaced: Some(flag(choices)),
        has_better_survivor: Some(flag(choices)),
        other_voter,
        has_quorum_of_others,
    };

    Facts { directory, settings, answers }
}

fn is_forced(directory: Directory) -> bool {
    matches!(directory, Directory::Data { markers, .. } if markers.is_forced)
}

/// Answers each question from `world`, until a rule applies. No question may be asked twice.
fn run(world: Facts) -> Case {
    let mut facts = Facts { answers: Answers::default(), ..world };
    let mut questions = Vec::new();

    loop {
        let question = match select_rule(&facts) {
            Ok(rule) => return Case { world, questions, rule },
            Err(question) => question,
        };
        assert!(!questions.contains(&question), "{facts:?} repeats {question:?}");
        questions.push(question);

        let known = &mut facts.answers;
        match question {
            Question::Addition => known.is_added = true,
            Question::Cluster => known.cluster = world.answers.cluster,
            Question::Archive => known.has_newer_archive = world.answers.has_newer_archive,
            Question::Founders => known.founders = world.answers.founders,
            Question::Replacement => known.is_replaced = world.answers.is_replaced,
            Question::Survivors => known.has_better_survivor = world.answers.has_better_survivor,
            Question::OtherVoter => {
                assert!(is_forced(world.directory));
                known.other_voter = world.answers.other_voter;
            }
            Question::Quorum => {
                assert_eq!(world.directory, Directory::Damaged);
                known.has_quorum_of_others = world.answers.has_quorum_of_others;
            }
        }
    }
}

/// Calls `check` for every combination of a directory, settings and answers.
fn for_each_case(mut check: impl FnMut(Case)) {
    let mut choices = Choices::first();
    loop {
        check(run(any_world(&mut choices)));
        if !choices.advance() {
            return;
        }
    }
}

/// Returns whether a cluster with a quorum lists the member's URL.
fn is_listed_in(world: &Facts) -> bool {
    is_listed(&world.answers) == Ok(true)
}

/// Returns whether any fact shows that the cluster of an empty member already exists.
fn has_evidence_of_cluster(world: &Facts, begun: Begun) -> bool {
    let Facts { settings, answers, .. } = world;

    let should_join = match settings.mode {
        Mode::New => false,
        Mode::Existing => begun != Begun::Founding,
        Mode::Join => true,
    };
    let sees_archive = settings.checks_archive && answers.has_newer_archive == Some(true);

    begun.knows_cluster() || settings.force != Force::No || should_join || sees_archive
}

#[test]
fn only_data_that_a_running_cluster_does_not_need_is_replaced() {
    for_each_case(|Case { world, rule, .. }| {
        let Facts { directory, settings, answers } = world;

        let is_allowed = match (rule.action, directory) {
            (Action::Join, Directory::Empty { .. }) => is_listed_in(&world),
            (Action::Join, Directory::Data { markers, restore }) => {
                let waits_for_addition = markers.is_removed && settings.waits_if_removed;
                let has_unused_restore = restore == Restore::Provisional && settings.restores;

                (waits_for_addition && answers.cluster == Some(Listing::AddedAgain))
                    || (has_unused_restore && is_listed_in(&world))
            }
            (Action::Quarantine, Directory::Damaged) => answers.has_quorum_of_others == Some(true),
            // These actions replace no data.
            (Action::Found | Action::Rejoin | Action::Restore, Directory::Empty { .. })
            | (Action::Import, Directory::Etcd)
            | (Action::Resume | Action::ForceAgain, Directory::Data { .. })
            | (Action::Keep, Directory::Damaged)
            | (Action::Wait(_) | Action::Refuse(_), _) => true,
            (_, _) => false,
        };

        assert!(is_allowed, "{rule:?} for {world:?}");
    });
}

#[test]
fn no_empty_cluster_is_founded_if_any_fact_points_to_earlier_data() {
    for_each_case(|Case { world, rule, .. }| {
        let Directory::Empty { begun, has_remains } = world.directory else { return };
        if rule.action != Action::Found {
            return;
        }

        assert!(!has_evidence_of_cluster(&world, begun), "{world:?}");
        assert!(!has_remains, "{world:?}");
        assert!(!world.settings.restores, "{world:?}");
    });
}

#[test]
fn no_backup_is_restored_if_any_fact_points_to_an_existing_cluster() {
    for_each_case(|Case { world, rule, .. }| {
        let Directory::Empty { begun, .. } = world.directory else { return };
        if rule.action != Action::Restore {
            return;
        }

        assert!(!has_evidence_of_cluster(&world, begun), "{world:?}");
        assert!(!is_listed_in(&world), "{world:?}");

        // A sole founder needs no vote, so a member with data could not stop it later.
        if !world.settings.has_peers {
            assert_ne!(world.answers.founders, Some(Founders::HaveData), "{world:?}");
        }
    });
}

#[test]
fn a_member_with_sound_data_resumes_whatever_its_settings_and_even_if_nobody_answers() {
    let sound = Directory::Data { markers: Markers::default(), restore: Restore::Settled };

    for_each_case(|Case { world, rule, questions }| {
        let Answers { is_replaced, has_better_survivor, .. } = world.answers;
        let has_peer_objected = is_replaced == Some(true) || has_better_survivor == Some(true);
        if world.directory != sound || has_peer_objected {
            return;
        }

        assert_eq!(rule.action, Action::Resume, "{world:?}");
        assert!(!questions.contains(&Question::Addition), "{world:?}");
    });
}

#[test]
fn marked_data_never_returns_to_its_cluster() {
    for_each_case(|Case { world, rule, .. }| {
        let Directory::Data { markers, .. } = world.directory else { return };
        if !rule.action.is_resume() {
            return;
        }

        assert!(!markers.is_diverged, "{world:?}");

        // Superseded data may only start a new cluster, which needs a flag that is not yet applied.
        if markers.is_superseded {
            assert_ne!(world.settings.force, Force::No, "{world:?}");
            assert!(!markers.is_forced, "{world:?}");
        }
    });
}

#[test]
fn a_repeated_force_flag_is_obeyed_only_if_the_other_of_two_voters_is_silent_and_has_not_left() {
    for_each_case(|Case { world, rule, .. }| {
        let Directory::Data { markers, restore } = world.directory else { return };
        let repeats_flag = markers.is_forced && world.settings.force != Force::No;
        let is_usable =
            !markers.is_diverged && !markers.is_superseded && restore != Restore::Mismatched;
        if !repeats_flag || !is_usable {
            return assert_ne!(rule.action, Action::ForceAgain, "{world:?}");
        }

        // Neither `--accept-data-loss` nor any other answer matters.
        let expected = match world.answers.other_voter.unwrap() {
            OtherVoter::Silent if !markers.is_left_behind => Action::ForceAgain,
            OtherVoter::Silent | OtherVoter::Forced => Action::Refuse(Refusal::LeftBehind),
            OtherVoter::Running | OtherVoter::NoPair => Action::Resume,
        };
        assert_eq!(rule.action, expected, "{world:?}");
    });
}

#[test]
fn a_member_that_forces_a_cluster_keeps_its_damaged_log() {
    for_each_case(|Case { world, rule, .. }| {
        if world.directory == Directory::Damaged && world.settings.force != Force::No {
            assert_eq!(rule.action, Action::Keep, "{world:?}");
        }
    });
}

#[test]
fn an_archive_affects_only_a_member_that_would_begin_a_cluster() {
    for_each_case(|Case { mut world, rule, .. }| {
        // Repeat the start without an archive, and skip the cases in which that changes nothing.
        world.answers.has_newer_archive = Some(false);
        let without_archive = run(world).rule;
        if rule == without_archive {
            return;
        }

        assert!(matches!(without_archive.action, Action::Found | Action::Restore), "{world:?}");

        // The archive causes a refusal exactly if no founder can have the data.
        let is_refused = matches!(rule.action, Action::Refuse(_));
        let are_all_blank = world.answers.founders == Some(Founders::AllBlank);
        assert_eq!(is_refused, are_all_blank, "{world:?}");
    });
}

#[test]
fn the_reference_has_one_row_for_each_rule() {
    let mut actions = BTreeMap::new();
    for_each_case(|Case { rule, .. }| {
        let first_action = *actions.entry(rule.number).or_insert(rule.action);
        assert_eq!(first_action, rule.action, "rule {} has two actions", rule.number);
    });

    let mut expected_rows = Vec::new();
    for (number, action) in actions {
        expected_rows.push((number, first_word(&format!("{action:?}"))));
    }

    assert_eq!(documented_rules(), expected_rows);
}

/// Returns the number of each rule in the reference, and the first word of its action.
fn documented_rules() -> Vec<(u8, String)> {
    let page = include_str!("../../../../docs/internals/start.md");

    let mut rows = Vec::new();
    for line in page.lines() {
        let cells = Vec::from_iter(line.split('|').map(str::trim));
        let ["", number, _condition, action, ""] = cells[..] else { continue };
        let Ok(number) = number.parse() else { continue };

        // The page uses etcd's word for `Action::Found`.
        let action = action.replace("bootstrap", "found").replace("force again", "forceagain");
        rows.push((number, first_word(&action)));
    }
    rows
}

fn first_word(text: &str) -> String {
    text.chars().take_while(char::is_ascii_alphabetic).collect::<String>().to_lowercase()
}

#[test]
fn a_read_error_does_not_hide_an_unfinished_join() {
    let disk = quorate_log::MemDisk::new();
    let contacts = vec!["http://peer:2380".to_owned()];
    FirstStart { name: "n2".to_owned(), contacts }.write(&disk).unwrap();

    let first_sector = 0;
    disk.break_sector("first-start", first_sector);
    let read = FirstStart::read(&disk);

    // With `Ok(None)`, the member would forget its join, and could found a second cluster.
    assert!(read.is_err(), "{read:?}");
}
