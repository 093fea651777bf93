//! The address reproduces the screen, and the back button returns to the previous run.

use std::env;

use super::{CLUSTER, IDLE, PLAIN, PROGRAM, Page};

/// The parts of the page that a link must reproduce.
pub(super) const SCREEN: &str =
    "#error, #lesson h2, #lesson-text, #clock, #hash, #state, #steps li";

impl Page {
    pub(super) fn link(&mut self) -> String {
        self.browser.text("location.hash.slice(1)")
    }

    /// Loads the address again. Unlike `Page.reload`, this returns only once the page is new.
    fn reload(&mut self) {
        let link = self.link();
        self.open(&link);
    }

    #[track_caller]
    pub(super) fn survives_reload(&mut self) {
        let before = self.text(SCREEN);
        self.reload();
        assert_eq!(self.text(SCREEN), before, "{}", self.link());
    }

    /// Presses the browser's button `back` or `forward`, and waits for the run of that entry.
    pub(super) fn travel(&mut self, direction: &str) {
        // The page has added its listener earlier, so it is busy by the time that this one runs.
        self.browser.value(&format!(
            "new Promise((done) => {{
                addEventListener('hashchange', () => done(true), {{ once: true }});
                history.{direction}();
            }})"
        ));
        self.browser.wait_for(IDLE);
    }

    /// Plays, and stops n2 without a pause. The page stays busy.
    fn stop_member_during_play(&mut self) {
        self.browser.value("document.getElementById('play').click()");
        self.browser.value("document.getElementById('member-2').onclick()");
        self.browser.wait_for("document.querySelector('#menu:popover-open')");
        self.browser.value("document.querySelector('#menu [data-action=\"stop.2\"]').click()");
        self.browser.wait_for("document.querySelector('#member-2.down')");
    }
}

#[test]
#[ignore = "needs Chromium"]
fn a_reload_during_play_keeps_the_actions_and_the_time() {
    for mut page in Page::all() {
        page.open(CLUSTER);
        page.stop_member_during_play();
        assert!(page.link().contains(".stop.2&at="), "{}", page.link());

        // The time in the address follows the clock.
        let link = page.link();
        page.browser.wait_for(&format!("location.hash !== '#{link}'"));
        assert_eq!(page.text("#play"), "Pause");

        page.reload();
        assert_eq!(page.text("#member-2 .role"), "down");
        assert_ne!(page.text("#clock"), "0.500 s");
        assert_eq!(page.browser.errors(), [""; 0]);
    }
}

#[test]
#[ignore = "needs Chromium"]
fn a_reload_keeps_the_moment_of_a_lesson() {
    for mut page in Page::all() {
        page.open("lesson=repair");
        for _ in 1..7 {
            page.click("#next");
        }
        page.survives_reload();
        assert_eq!(page.text("#lesson-position"), "7 of 10");

        // A step leads into the middle of the next stage.
        page.click("#step");
        page.survives_reload();
        page.click("#share");
        assert_eq!(
            page.browser.value("document.getElementById('link').value === location.href"),
            true
        );

        page.click("#close");
        page.click("#next");
        assert_eq!(page.text("#lesson-position"), "8 of 10");
        assert_eq!(page.browser.errors(), [""; 0]);
    }
}

#[test]
#[ignore = "needs Chromium and planted bugs"]
fn a_broken_rule_stays_broken_or_in_force_after_a_reload() {
    env::var(PROGRAM).expect("this test needs planted bugs; run 'cargo playground test'");

    for mut page in Page::all() {
        page.open("lesson=ack-before-sync&stage=3");
        page.survives_reload();
        assert_ne!(page.text("#properties .violated"), "");

        page.click("#toggle-rule");
        page.click("#next");
        page.survives_reload();
        assert_eq!(page.text("#lesson-position"), "2 of 3 · the rule is in force");
        assert_eq!(page.browser.errors(), [""; 0]);
    }
}

#[test]
#[ignore = "needs Chromium"]
fn the_back_button_returns_to_the_visitors_run() {
    let mut page = Page::start(PLAIN, None);
    page.open(CLUSTER);
    page.act("stop.2", "n2 syncs its disk and stops");
    let own = page.text(SCREEN);

    // The stages of a lesson share one entry of the history.
    page.click("#next");
    page.click("#next");
    let lesson = page.text(SCREEN);
    page.travel("back");
    assert_eq!(page.text(SCREEN), own);
    page.travel("forward");
    assert_eq!(page.text(SCREEN), lesson);
    page.travel("back");

    // A run that plays must not write its address over that of the earlier one.
    page.click("#open-new");
    page.click("#new-3");
    page.stop_member_during_play();
    page.travel("back");
    assert_eq!(page.text(SCREEN), own);

    // An action after a rewind discards the later ones.
    page.seek(400_000);
    page.act("stop.3", "n3 syncs its disk and stops");
    page.travel("back");
    assert!(page.link().ends_with(".stop.2&at=400000"), "{}", page.link());
}

#[test]
#[ignore = "needs Chromium"]
fn a_reload_after_a_rewind_keeps_the_end_of_the_timeline() {
    let mut page = Page::start(PLAIN, None);
    page.open("seed=1&members=3&do=500000.stop.2&at=3000000");
    page.seek(400_000);

    page.survives_reload();
    assert_eq!(page.browser.text("document.getElementById('timeline').max"), "3000000");
}

#[test]
#[ignore = "needs Chromium"]
fn a_link_with_an_encoded_tilde_opens_its_run() {
    let mut page = Page::start(PLAIN, None);
    let link = "seed=1&members=3&do=21000.timeout.1~500000.stop.2&at=600000";
    page.open(link);
    let expected = page.text(SCREEN);

    page.open(&link.replace('~', "%7E"));
    assert_eq!(page.text(SCREEN), expected);
    assert_eq!(page.link(), link);
}
