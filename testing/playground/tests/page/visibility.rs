//! A laptop's window shows what a lesson asks about, and no link or message is a dead end.

use std::process::Command;
use std::{env, fs};

use super::{CLUSTER, PLAIN, PROGRAM, Page};

/// The inner sizes of a browser's window on common laptops.
const WINDOWS: [(u32, u32); 2] = [(1366, 650), (1280, 720)];

/// The script that lists the important parts that are not entirely in view.
const HIDDEN_PARTS: &str = "{
    const parts = `#lesson, #stage, #controls, #requests, #properties, #variables, #logs .entry,
        #data, #tallies, #next-rules[open] .cited, #flights, #steps, #steps li:first-child`;

    const isInside = (inner, outer) =>
        outer.left - 1 <= inner.left && inner.right <= outer.right + 1
        && outer.top - 1 <= inner.top && inner.bottom <= outer.bottom + 1;
    const isVisible = (part) => {
        const area = part.getBoundingClientRect();
        const frame = part.parentElement.closest('[tabindex]') ?? document.body;
        const card = part.closest('.card');
        return isInside(area, new DOMRect(0, 0, innerWidth, innerHeight))
            && [frame, card].every((outer) => isInside(area, outer.getBoundingClientRect()));
    };
    [...document.querySelectorAll(parts)].filter((part) => !isVisible(part))
        .map((part) => part.id || part.textContent).join(' | ')
}";

impl Page {
    #[track_caller]
    pub(super) fn shows_all_parts(&mut self) {
        for (width, height) in WINDOWS {
            self.browser.size(width, height);
            let place = self.text("#lesson h2");
            assert_eq!(self.browser.text(HIDDEN_PARTS), "", "{place}, at {width} × {height}");
        }
    }

    fn shows_each_stage(&mut self, lesson: &str) {
        self.browser.size(WINDOWS[0].0, WINDOWS[0].1);
        self.open(&format!("lesson={lesson}"));
        self.shows_all_parts();

        while self.text("#next") == "Next" {
            self.click("#next");
            self.shows_all_parts();
        }
    }
}

#[test]
#[ignore = "needs Chromium"]
fn a_low_window_shows_each_stage_of_each_lesson() {
    let mut page = Page::start(PLAIN, None);
    for name in page.lessons() {
        page.shows_each_stage(&name);
    }
}

#[test]
#[ignore = "needs Chromium and planted bugs"]
fn each_broken_rule_ends_in_view_with_its_cause_and_its_function() {
    let program = env::var(PROGRAM).expect("this test needs 'cargo playground test'");
    let mut page = Page::start(&program, None);

    for [name, _] in page.broken_rules() {
        page.shows_each_stage(&name);

        let steps = page.text("#steps li");
        for jargon in ["digest", "@", "checker", "operation", "{"] {
            assert!(!steps.contains(jargon), "{name}: {jargon:?} is in {steps}");
        }
        assert!(page.text("#steps .violation").contains("was last broken at"), "{steps}");

        // Both links lead to a function that the bug changes.
        page.click("#show-patch");
        let removed = page.text("pre .removed");
        for link in ["#steps .violation button", "#show-rule"] {
            page.click(link);
            let function = page.text("pre");
            let mut lines = removed.lines().map(|line| line.trim_start_matches(['-', ' ']));
            assert!(lines.any(|line| 20 < line.len() && function.contains(line)), "{name}");
        }
    }
}

#[test]
#[ignore = "needs Chromium"]
fn ten_keys_are_all_shown_and_leave_the_logs_in_view() {
    let mut page = Page::start(PLAIN, None);
    page.browser.size(1280, 720);
    let puts = String::from_iter((0..10).map(|key| format!("~500000.ask.1.put.key{key}.1")));
    page.open(&format!("seed=1&members=5&do=21000.timeout.1{puts}&at=3000000"));

    assert_eq!(page.text("#data dd").matches("key").count(), 10);
    let hidden = page.browser.text(HIDDEN_PARTS);
    assert!(!hidden.contains("key9") && !hidden.contains("data"), "{hidden}");
}

#[test]
#[ignore = "needs Chromium"]
fn an_election_of_seven_moves_no_button_and_hides_no_list() {
    let mut page = Page::start(PLAIN, None);
    page.browser.size(WINDOWS[0].0, WINDOWS[0].1);
    let actions = (1..=7).map(|number| format!("~500000.isolate.{number}"));
    let link = format!("seed=1&members=7&do=21000.timeout.1{}", String::from_iter(actions));

    let place = "document.getElementById('skip').getBoundingClientRect().top";
    page.open(&format!("{link}&end=3000000&at=400000"));
    let before = page.browser.value(place);

    page.seek(3_000_000);
    assert_eq!(page.text("#tallies b").lines().count(), 7);
    assert_eq!(page.browser.value(place), before);

    // So many tallies have to scroll.
    let hidden = page.browser.text(HIDDEN_PARTS);
    assert_eq!(hidden.replace("tallies", ""), "");
}

#[test]
#[ignore = "needs Chromium"]
fn a_lagging_log_names_its_end_in_view() {
    let mut page = Page::start(PLAIN, None);
    page.browser.size(WINDOWS[0].0, WINDOWS[0].1);

    // The log ends within the columns, and then before them.
    for count in [18, 40] {
        let puts = "~500000.ask.1.put.x.1".repeat(count);
        page.open(&format!("seed=1&members=3&do=21000.timeout.1~500000.stop.3{puts}&at=5000000"));

        let last_cell = "#logs .down td:last-child";
        assert_eq!(page.text(last_cell), "ends at 2");
        let is_in_view = format!(
            "document.querySelector('{last_cell}').getBoundingClientRect().right < innerWidth"
        );
        assert_eq!(page.browser.value(&is_in_view), true);
    }
}

#[test]
#[ignore = "needs Chromium"]
fn no_message_covers_the_texts_of_a_new_leader() {
    const COVERED: &str = "{
        const all = (selector) => [...document.querySelectorAll(selector)];
        const overlap = (one, other) => one.left < other.right && other.left < one.right
            && one.top < other.bottom && other.top < one.bottom;
        const messages = all('.message').map((node) => node.getBoundingClientRect());
        all('.member.leader text')
            .filter((text) => messages.some((area) => overlap(area, text.getBoundingClientRect())))
            .map((text) => text.textContent).join()
    }";

    let mut page = Page::start(PLAIN, None);
    page.browser.size(WINDOWS[0].0, WINDOWS[0].1);
    page.prefer("light", "no-preference");

    // Each of these stages ends with an election, whose winner has just sent its messages.
    for stage in ["election&stage=5", "crash&stage=3", "repair&stage=4", "old-entry&stage=3"] {
        page.open(&format!("lesson={stage}&at=99000000"));
        assert_ne!(page.text(".message"), "", "{stage}");
        assert_eq!(page.browser.text(COVERED), "", "{stage}");
    }
}

#[test]
#[ignore = "needs Chromium"]
fn the_list_of_steps_returns_to_a_new_one() {
    let mut page = Page::start(PLAIN, None);
    page.open("lesson=crash");
    let position = "document.getElementById('steps').scrollTop";

    page.with("#steps", "it.scrollTop = 100");
    assert_eq!(page.browser.value(position), 100);
    page.click("#next");
    assert_eq!(page.browser.value(position), 0);
}

#[test]
#[ignore = "needs Chromium"]
fn a_partition_needs_two_sides() {
    let mut page = Page::start(PLAIN, None);
    page.open(CLUSTER);
    page.click("#partition");
    for number in 1..=5 {
        page.click(&format!("#side-{number}"));
    }

    page.click("#split");
    assert!(page.text("#split-problem").contains("two sides"));
    assert_eq!(page.browser.text("location.hash.slice(1)"), CLUSTER);
}

#[test]
#[ignore = "needs Chromium"]
fn an_error_can_be_closed() {
    let mut page = Page::start(PLAIN, None);
    page.open("lesson=repair&stage=11");
    assert!(page.text("#error").contains("no stage 11"));

    page.click("#close-banner");
    assert_eq!(page.browser.value("document.getElementById('banner').checkVisibility()"), false);
}

#[test]
#[ignore = "needs Chromium"]
fn the_guide_is_a_page_and_no_file_is_missing() {
    let mut page = Page::start(PLAIN, None);
    let missing = "performance.getEntriesByType('resource')
        .filter((file) => 400 <= file.responseStatus).map((file) => file.name).join()";
    assert_eq!(page.browser.text(missing), "");

    let guide = page.browser.text("document.querySelector('nav a').href");
    page.browser.open(&guide);
    assert_eq!(page.text("h1"), "The playground");
    assert!(page.text("td code").contains("nextIndex[]"));
}

#[test]
fn only_an_export_into_the_documentation_site_links_to_it() {
    let site = tempfile::tempdir().unwrap();
    let export = || {
        let directory = site.path().join("playground");
        assert!(Command::new(PLAIN).arg("--export").arg(&directory).status().unwrap().success());
        fs::read_to_string(directory.join("index.html")).unwrap()
    };
    assert!(export().contains("href=\"guide.html\""));

    fs::create_dir(site.path().join("docs")).unwrap();
    fs::write(site.path().join("docs/playground.html"), "").unwrap();
    fs::write(site.path().join("index.html"), "").unwrap();
    assert!(export().contains("href=\"../docs/playground.html\""));
}
