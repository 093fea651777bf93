//! The promises of a start, for every combination of facts.

use std::collections::BTreeMap;

use quorate_log::Choices;

use super::*;

/// A start in a world in which each question has a fixed answer.
struct Case {
    /// The facts with all answers, including those that the member has not requested.
    world: Facts,
    questions: Vec<Question>,
    rule: Rule,
}

fn pick<T: Copy, const N: usize>(choices: &mut Choices, values: [T; N]) -> T {
    values[choices.pick(N)]
}

fn flag(choices: &mut Choices) -> bool {
    pick(choices, [false, true])
}

fn any_directory(choices: &mut Choices) -> Directory {
    match choices.pick(3) {
        0 => pick(choices, [Directory::Etcd, Directory::Unidentified, Directory::Foreign]),
        1 => Directory::Empty {
            begun: pick(choices, [Begun::Nothing, Begun::Founding, Begun::Joining, Begun::Removed]),
            has_remains: flag(choices),
        },
        _ => Directory::Data {
            markers: Markers {
                is_removed: flag(choices),
                is_diverged: flag(choices),
                is_superseded: flag(choices),
                is_forced: flag(choices),
            },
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

    let listings = [Listing::Silent, Listing::Unlisted, Listing::Listed, Listing::AddedAgain];
    let answers = Answers {
        is_added: true,
        cluster: Some(pick(choices, listings)),
        has_newer_archive: Some(flag(choices)),
        founders: Some(pick(choices, [Founders::HaveData, Founders::AllBlank, Founders::Unknown])),
        is_replaced: Some(flag(choices)),
        has_better_survivor: Some(flag(choices)),
    };

    Facts { directory: any_directory(choices), settings, answers }
}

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
        }
    }
}

fn for_each_case(mut check: impl FnMut(Case)) {
    let mut choices = Choices::first();
    loop {
        check(run(any_world(&mut choices)));
        if !choices.advance() {
            return;
        }
    }
}

#[test]
fn only_data_that_a_running_cluster_does_not_need_is_replaced() {
    for_each_case(|Case { world, rule, .. }| {
        let is_listed = is_listed(&world.answers) == Ok(true);
        let is_allowed = match (rule.action, world.directory) {
            (Action::Join, Directory::Empty { .. }) => is_listed,
            (Action::Join, Directory::Data { markers, restore }) => {
                let is_added_again = world.answers.cluster == Some(Listing::AddedAgain);
                markers.is_removed && world.settings.waits_if_removed && is_added_again
                    || restore == Restore::Provisional && world.settings.restores && is_listed
            }
            (Action::Found | Action::Rejoin | Action::Restore, Directory::Empty { .. })
            | (Action::Import, Directory::Etcd)
            | (Action::Resume, Directory::Data { .. })
            | (Action::Wait(_) | Action::Refuse(_), _) => true,
            (_, _) => false,
        };
        assert!(is_allowed, "{rule:?} for {world:?}");
    });
}

#[test]
fn no_cluster_begins_beside_evidence_of_the_real_one() {
    for_each_case(|Case { world, rule, .. }| {
        let Facts { directory, settings, answers } = world;
        let Directory::Empty { begun, has_remains } = directory else { return };

        let has_evidence = begun.knows_cluster()
            || settings.force != Force::No
            || settings.mode == Mode::Join
            || settings.mode == Mode::Existing && begun != Begun::Founding
            || settings.checks_archive && answers.has_newer_archive == Some(true);

        if rule.action == Action::Found {
            assert!(!has_evidence && !has_remains && !settings.restores, "{world:?}");
        } else if rule.action == Action::Restore {
            assert!(!has_evidence && is_listed(&answers) == Ok(false), "{world:?}");
            let is_called = answers.founders == Some(Founders::HaveData);
            assert!(settings.has_peers || !is_called, "{world:?}");
        }
    });
}

#[test]
fn a_member_with_sound_data_resumes_whatever_its_settings_and_even_if_nobody_answers() {
    let sound = Directory::Data { markers: Markers::default(), restore: Restore::Settled };

    for_each_case(|Case { world, rule, questions }| {
        let Answers { is_replaced, has_better_survivor, .. } = world.answers;
        if world.directory == sound && [is_replaced, has_better_survivor] == [Some(false); 2] {
            assert_eq!(rule.action, Action::Resume, "{world:?}");
            assert!(!questions.contains(&Question::Addition), "{world:?}");
        }
    });
}

#[test]
fn marked_data_never_returns_to_its_cluster() {
    for_each_case(|Case { world, rule, .. }| {
        if let Directory::Data { markers, .. } = world.directory
            && rule.action == Action::Resume
        {
            let forks = world.settings.force != Force::No && !markers.is_forced;
            assert!(!markers.is_diverged && (forks || !markers.is_superseded), "{world:?}");
        }
    });
}

#[test]
fn an_archive_affects_only_a_member_that_would_begin_a_cluster() {
    for_each_case(|Case { mut world, rule, .. }| {
        world.answers.has_newer_archive = Some(false);
        let without_archive = run(world).rule;
        if rule == without_archive {
            return;
        }

        assert!(matches!(without_archive.action, Action::Found | Action::Restore), "{world:?}");
        let is_refused = matches!(rule.action, Action::Refuse(_));
        assert_eq!(is_refused, world.answers.founders == Some(Founders::AllBlank), "{world:?}");
    });
}

#[test]
fn the_reference_has_one_row_for_each_rule() {
    let mut rules = BTreeMap::new();
    for_each_case(|Case { rule, .. }| {
        assert_eq!(*rules.entry(rule.number).or_insert(rule.action), rule.action);
    });

    let page = include_str!("../../../../docs/reference/start.md");
    let mut rows = Vec::new();
    for line in page.lines() {
        if let ["", number, _, action, ""] = Vec::from_iter(line.split('|').map(str::trim))[..]
            && let Ok(number) = number.parse::<u8>()
        {
            // The page uses etcd's word for `Action::Found`.
            let action = action.replace("bootstrap", "found");
            rows.push((number, first_word(&action)));
        }
    }

    let rules = rules.iter().map(|(number, action)| (*number, first_word(&format!("{action:?}"))));
    assert_eq!(rows, Vec::from_iter(rules));
}

fn first_word(text: &str) -> String {
    text.chars().take_while(char::is_ascii_alphabetic).collect::<String>().to_lowercase()
}

#[test]
fn a_read_error_does_not_hide_an_unfinished_join() {
    let disk = quorate_log::MemDisk::new();
    let contacts = vec!["http://peer:2380".to_owned()];
    FirstStart { name: "n2".to_owned(), contacts }.write(&disk).unwrap();

    disk.break_sector("first-start", 0);
    FirstStart::read(&disk).unwrap_err();
}
