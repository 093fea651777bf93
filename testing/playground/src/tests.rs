//! Tests of the engine. The broken rules need planted bugs, so the tests of the page cover them.

use std::collections::BTreeSet;

use quorate_sim::Action::CutLeader;
use quorate_sim::{Checker, Profile, Random, Schedule};

use super::*;

fn view(playground: &mut Playground, link: &str) -> view::View {
    match playground.show(link, None) {
        Ok(Response::View(view)) => *view,
        Ok(_) => unreachable!("a link has a view"),
        Err(error) => panic!("{link}: {error}"),
    }
}

/// Returns the view at the first millisecond at which a condition holds.
fn first_view(link: &str, holds: impl Fn(&view::View) -> bool) -> view::View {
    let mut playground = Playground::default();
    let view_at = |at| view(&mut playground, &format!("{link}&at={at}"));
    (0..5 * SECOND).step_by(1000).map(view_at).find(holds).expect("the situation is reached")
}

/// Returns a link with random actions, among them impossible ones and changes of the membership.
fn random_link(seed: u64, count: usize) -> (String, Time) {
    let mut random = Random::new(seed, 1);
    let members = 1 + random.index(7);

    let mut now = 0;
    let mut actions = Vec::new();
    for _ in 0..count {
        now += random.below(2) * random.magnitude(1, SECOND / 2);
        let known = Vec::from_iter(1..=members + 2);
        let member = known[random.index(known.len())];
        let action = match random.below(24) {
            0 => "add".to_owned(),
            1 | 2 => format!("promote.{member}"),
            3 => format!("remove.{member}"),
            4 => format!("retry.{member}.{}", random.below(20)),
            5 => format!("random.{}", ["on", "off"][random.index(2)]),
            _ => action::draw(&mut random, &known),
        };
        actions.push(format!("{now}.{action}"));
    }

    (format!("seed={seed}&members={members}&do={}", actions.join("~")), now)
}

#[test]
fn random_actions_cause_no_panic_and_no_objection() {
    for seed in 0..50 {
        let mut playground = Playground::default();
        let (link, end) = random_link(seed, 200);
        for part in 1..=20 {
            view(&mut playground, &format!("{link}&at={}", end * part / 20));
        }

        let run = playground.run.unwrap();
        let objections =
            Vec::from_iter(run.steps.iter().filter(|step| step.level == Level::Warning));
        assert!(run.violation.is_none(), "seed {seed}: {:?}", run.violation);
        assert!(
            run.warned.is_empty() && objections.is_empty(),
            "seed {seed}: {:?} {objections:?}",
            run.warned
        );
        assert_eq!(run.actions.len(), 200);
    }
}

#[test]
fn a_view_depends_only_on_its_link() {
    let mut playground = Playground::default();
    let (link, end) = random_link(2, 60);
    let mut random = Random::new(0, 0);

    for _ in 0..30 {
        let at = random.below(end);
        playground.show(&format!("{link}&at={}", at / 2), Some(Level::Routine)).ok().unwrap();

        let link = format!("{link}&at={at}");
        let kept = view(&mut playground, &link);
        let new = view(&mut Playground::default(), &link);
        assert_eq!(format!("{kept:?}"), format!("{new:?}"));
    }
}

#[test]
fn a_damaged_link_has_an_error() {
    let link = "seed=1&members=3&do=5.stop.1~7.ask.2.put.x.1&at=9";
    view(&mut Playground::default(), link);

    let changes =
        [("7.", "4."), ("stop", "stomp"), ("=3", "=8"), ("x", "<b>"), ("p.1", "p.0"), ("do", "to")];
    let changed = changes.map(|(old, new)| link.replace(old, new));
    for link in (0..link.len()).map(|end| &link[..end]).chain(changed.iter().map(String::as_str)) {
        let error = Playground::default().show(link, None).err();
        assert!(error.is_some_and(|error| error.starts_with("This link is damaged")), "{link}");
    }
}

/// Returns whether a schedule isolates a leader with a stopped clock for several elections.
fn isolates_stopped_leader(schedule: &Schedule) -> bool {
    let elections = 4 * schedule.settings.election_timeout;
    schedule.faults.iter().any(|fault| {
        let is_long_cut = matches!(
            fault.action,
            CutLeader { inbound: true, outbound: true, late: false, stopped: true, lasting }
                if elections < lasting
        );
        is_long_cut && elections < fault.at && fault.at + elections < schedule.settings.duration
    })
}

#[test]
fn a_failing_seed_opens_before_its_violation() {
    // A link cannot name a script, so select the seeds whose faults cause a stale read.
    let draw = |seed| Schedule::generate(&Profile::LeaseDrift, seed, Some(5 * SECOND));
    let mut schedules = (0..10_000).map(draw).filter(isolates_stopped_leader).take(20);
    let fails = |schedule: Schedule| Some((schedule.seed, quorate_sim::run(&schedule).failure?));
    let (seed, failure) = schedules.find_map(fails).expect("a read is stale");
    assert_eq!(failure.checker, Checker::Linearizability, "{}", failure.message);

    let mut playground = Playground::default();
    let link = format!("seed={seed}&profile=lease-drift&seconds=5");
    let near = view(&mut playground, &format!("{link}&at=violation"));
    assert_eq!((near.violated_at, near.now), (Some(failure.at), failure.at - LEAD_TIME));
    assert!(!near.is_over);

    assert!(view(&mut playground, &format!("{link}&at={}", failure.at)).is_over);
    assert_eq!(playground.run.unwrap().violation.unwrap().message, failure.message);
}

#[test]
fn a_generated_run_has_the_trace_of_the_simulator() {
    let outcome = quorate_sim::run(&Schedule::generate(&Profile::Standard, 3, Some(3 * SECOND)));
    let link = format!("seed=3&profile=standard&seconds=3&at={TIME_MAX}");
    assert_eq!(view(&mut Playground::default(), &link).hash, format!("{:016x}", outcome.hash));
}

#[test]
fn a_tally_has_each_voter_once() {
    // n3 and n4 miss an entry. n2 will refuse n3, n4 will support it, and n1 and n5 are down.
    let link = "seed=1&members=5&do=21000.timeout.1~500000.isolate.3~500000.isolate.4\
                ~500000.ask.1.put.x.1~600000.stop.1~600000.stop.5~600000.heal";

    let mut playground = Playground::default();
    let mut tallies = (600_000..3 * SECOND).step_by(5000).filter_map(|at| {
        let mut view = view(&mut playground, &format!("{link}&at={at}"));
        view.members.swap_remove(2).tally
    });

    let tally = tallies.find(|tally| tally.outstanding == [1, 5]).unwrap();
    assert_eq!(tally.needed, [3]);
    assert!(tally.granted.contains(&3) && tally.refused.contains(&2), "{tally:?}");
    assert_eq!(tally.granted.len() + tally.refused.len(), 3);
}

#[test]
fn a_successful_probe_is_not_explained_as_a_new_append() {
    let cluster = "seed=1&members=3";
    let members = view(&mut Playground::default(), &format!("{cluster}&at=2000000")).members;
    let leader = members.iter().find(|member| member.role == "leader").unwrap();
    let winner = leader.number % 3 + 1;
    let voter = winner % 3 + 1;

    // The voter's timer restarts just before its links return, so it cannot compete.
    let link = format!(
        "{cluster}&do=2000000.stop.{}~2000000.isolate.{voter}~3000000.timeout.{voter}\
         ~3001000.heal~3001000.timeout.{winner}",
        leader.number
    );
    let voted_at = first_view(&link, |view| leader.term < view.members[voter - 1].term).now;

    // This timeout advances the voter's clock during a sync, so its disk seems slow. It then
    // reports the entry of its probe before the sync.
    let link = format!("{link}~{voted_at}.timeout.{voter}");
    let steps = first_view(&link, |view| view.members[winner - 1].commit == 3).steps;
    let has_step = |text: &str| steps.iter().any(|step| step.text.contains(text));

    let votes = format!("voted for it: n{} n{}.", winner.min(voter), winner.max(voter));
    assert!(has_step(&votes), "{steps:?}");
    assert!(has_step(&format!("n{winner} does not send entry 3 again")), "{steps:?}");
    assert!(!has_step("has sent entry 3"), "{steps:?}");
}

#[test]
fn a_cut_of_both_directions_names_both() {
    let link = "seed=1&members=3&do=5.cut.1.2~5.cut.2.1&at=5";
    let steps = view(&mut Playground::default(), link).steps;

    let text = "The link between n1 and n2 loses all messages in both directions.";
    assert!(steps.iter().any(|step| step.text == text), "{steps:?}");
}

#[test]
fn a_partition_with_all_members_on_one_side_claims_no_separation() {
    let link = "seed=1&members=3&do=5.partition.1.2.3&at=5";
    let view = view(&mut Playground::default(), link);

    assert_eq!(view.cuts, [[0; 2]; 0]);
    assert!(view.steps.iter().any(|step| step.text.contains("still reach each other")));
}

#[test]
fn a_partition_names_each_member_once() {
    let link = "seed=1&members=3&do=5.partition.1.1&at=5";
    let steps = view(&mut Playground::default(), link).steps;

    let text = "A partition separates n1 from the others.";
    assert!(steps.iter().any(|step| step.text == text), "{steps:?}");
}

#[test]
fn a_view_objects_only_to_the_last_action() {
    let objection = |actions: &str| {
        view(&mut Playground::default(), &format!("seed=1&members=3&do={actions}&at=5")).objection
    };

    assert_eq!(objection("5.heal").unwrap(), "That changes no link.");
    assert_eq!(objection("5.heal~5.cut.1.2"), None);
}

/// Returns the view at the end of a lesson's stage. The first stage has the number 1.
fn end_of_stage(lesson: &str, stage: usize) -> view::View {
    let recorded = lessons::record(lesson).unwrap();
    let link = format!("{}&at={}", recorded.link, recorded.stages[stage - 1].end);
    view(&mut Playground::default(), &link)
}

#[test]
fn a_joint_membership_tells_a_lost_disk_from_its_replacement() {
    let steps = end_of_stage("recovery", 5).steps;

    let text = "the old voters (n1 n2 the lost n3) and the new ones (n1 n2 n3)";
    assert!(steps.iter().any(|step| step.text.contains(text)), "{steps:?}");
}

#[test]
fn figure_8_shows_the_refusals_that_it_describes() {
    let tally = end_of_stage("old-entry", 6).members.swap_remove(4).tally.unwrap();
    assert!(2 <= tally.refused.len(), "{tally:?}");
}

#[test]
fn the_data_says_what_it_leaves_out() {
    let puts = (0..103).map(|key| format!("~500000.ask.1.put.k{key}.1"));
    let sends = (0..9).map(|_| "~600000.ask.1.send.q.m".to_owned());
    let actions = String::from_iter(puts.chain(sends));
    let link = format!("seed=1&members=1&do=400000.ask.1.create.q{actions}&at=9000000");

    let data = view(&mut Playground::default(), &link).members.swap_remove(0).data;
    assert_eq!(data[100..], ["… and 3 more keys", "q:[m,m,m,m,m,m,m,m,…]"]);
}

#[test]
fn a_start_explains_its_short_timeout() {
    let link = "seed=1&members=3&do=900000.stop.2~900000.isolate.2~900000.start.2&at=900000";
    let steps = view(&mut Playground::default(), link).steps;

    let start = steps.iter().rfind(|step| step.text.starts_with("n2 starts")).unwrap();
    assert!(start.text.contains("its timeouts are shorter"), "{start:?}");
}

#[test]
fn each_lesson_plays_to_its_end() {
    let names = lessons::contents().into_iter().map(|heading| heading.name);
    for name in names.filter(|name| broken_rules().all(|rule| rule != *name)) {
        let recorded = lessons::record(name).unwrap();
        let link = format!("{}&at={}", recorded.link, recorded.stages.last().unwrap().end);

        let mut playground = Playground::default();
        assert!(!view(&mut playground, &link).is_over, "{name}");
        assert_eq!(playground.run.unwrap().warned, BTreeSet::new(), "{name}");
    }
}
