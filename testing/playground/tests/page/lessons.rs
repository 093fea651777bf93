//! A lesson's text fits the moment on the screen, and only the visitor's choice ends the lesson.

use std::env;

use super::{CLUSTER, PLAIN, PROGRAM, Page};

fn start_with_planted_bugs() -> Page {
    let program = env::var(PROGRAM).expect("this test needs 'cargo playground test'");
    Page::start(&program, None)
}

#[test]
#[ignore = "needs Chromium"]
fn the_timeline_ends_with_the_lesson() {
    let mut page = Page::start(PLAIN, None);
    page.open("lesson=replication");

    page.seek(1_000_000);
    assert_eq!(page.text("#lesson-position"), "5 of 5");
    page.seek(0);
    assert_eq!(page.text("#lesson-position"), "1 of 5");
}

#[test]
#[ignore = "needs Chromium"]
fn a_question_stays_until_the_run_has_answered_it() {
    let mut page = Page::start(PLAIN, None);
    page.open("lesson=repair&stage=4");
    let question = page.text("#lesson-text");

    page.click("#step");
    assert_eq!(page.text("#lesson-text"), question);
    page.survives_reload();
    page.causes("#step", "no entry 6 of term 3");
    assert!(page.text("#lesson-text").contains("That is the hint"));

    // The button Next skips no answer.
    page.click("#step");
    page.click("#next");
    assert!(page.text("#lesson-text").contains("so nextIndex[n2] is 5"));
}

#[test]
#[ignore = "needs Chromium"]
fn a_double_click_presses_no_button_of_the_next_run() {
    let mut page = Page::start(PLAIN, None);
    page.open(CLUSTER);

    page.click_repeatedly("#next", 2);
    assert_eq!(page.text("#lesson-position"), "1 of 6");

    // Within a lesson, each click counts.
    page.click_repeatedly("#next", 2);
    assert_eq!(page.text("#lesson-position"), "3 of 6");

    page.click_repeatedly("#leave", 2);
    assert_eq!(page.text("#lesson-title"), "Your own cluster");
}

#[test]
#[ignore = "needs Chromium and planted bugs"]
fn a_broken_rule_in_force_again_ends_the_run_at_its_refusal() {
    let mut page = start_with_planted_bugs();
    page.open("lesson=second-vote-granted&rule=kept&stage=3&at=1069488");

    let newest = page.text("#steps li:nth-child(-n + 6)");
    assert!(newest.contains("n1 refuses n3 its vote, because it has voted for n2"), "{newest}");
    assert_eq!(page.text("#variables .term"), "2\n2\n2");
}

#[test]
#[ignore = "needs Chromium and planted bugs"]
fn a_broken_rule_can_be_switched_both_ways_after_a_fault_of_the_visitor() {
    let mut page = start_with_planted_bugs();
    page.open("lesson=ack-before-sync");
    page.act("stop.3", "n3 syncs its disk and stops");
    let broken = page.text("#lesson h2, #steps li");

    page.click("#toggle-rule");
    page.survives_reload();
    assert_eq!(page.text("#lesson-position"), " · the rule is in force");
    assert_eq!(page.text("#steps .warning"), "");

    page.click("#toggle-rule");
    assert_eq!(page.text("#lesson h2, #steps li"), broken);
}
