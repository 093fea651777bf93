//! A refused action or a failed request changes nothing, and its banner ends with its cause.

use super::address::SCREEN;
use super::{CLUSTER, PLAIN, Page};

impl Page {
    /// Lets `passing` requests to the simulator succeed, and fails the next one.
    fn fail_request(&mut self, passing: usize) {
        self.browser.value(&format!(
            "{{
                const original = fetch;
                let passing = {passing};
                window.fetch = async (...request) => {{
                    if (0 < passing--) return original(...request);
                    window.fetch = original;
                    throw new TypeError('lost');
                }};
            }}"
        ));
    }

    /// Asserts that `input` causes an error with this text, and has no other effect.
    #[track_caller]
    fn refuses(&mut self, input: impl FnOnce(&mut Self), error: &str) {
        let before = [self.link(), self.text(SCREEN)];
        input(self);
        assert!(self.text("#error").contains(error), "{}", self.text(SCREEN));
        self.shows_all_parts();

        self.click("#close-banner");
        assert_eq!([self.link(), self.text(SCREEN)], before);
    }
}

#[test]
#[ignore = "needs Chromium"]
fn a_refused_action_keeps_the_lesson_and_the_later_actions() {
    let mut page = Page::start(PLAIN, None);
    for link in ["lesson=replication", "seed=1&members=3&do=500000.stop.2&at=400000"] {
        page.open(link);
        page.refuses(|page| page.click("#heal"), "That changes no link");
    }

    page.open("lesson=election&stage=2");
    page.refuses(|page| page.click("#add"), "Only a running leader");
    assert_eq!(page.browser.errors(), [""; 0]);
}

#[test]
#[ignore = "needs Chromium"]
fn a_failed_request_keeps_the_run_and_the_history() {
    let mut page = Page::start(PLAIN, None);
    page.open(CLUSTER);
    page.act("stop.2", "n2 syncs its disk and stops");
    let own = page.text(SCREEN);

    // Each of these buttons sends two requests.
    for button in ["#next", "#add"] {
        for passing in 0..2 {
            page.fail_request(passing);
            page.refuses(|page| page.click(button), "does not respond");
        }
    }

    page.click("#next");
    page.fail_request(0);
    page.refuses(|page| page.travel("back"), "does not respond");
    page.travel("back");
    assert_eq!(page.text(SCREEN), own);
}

#[test]
#[ignore = "needs Chromium"]
fn a_banner_ends_with_its_cause() {
    let mut page = Page::start(PLAIN, None);
    page.open(CLUSTER);
    page.fail_request(0);
    page.click("#step");
    assert!(page.text("#error").contains("does not respond"));
    page.click("#step");
    assert_eq!(page.text("#error"), "");

    // The longest run is over after an hour. It is quick if its only member is down.
    page.open("seed=1&members=1&do=500000.stop.1&at=3600000000");
    page.click("#heal");
    assert!(page.text("#error").contains("This run is over"));
    page.seek(400_000);
    assert_eq!(page.text("#error"), "");
}
