//! `quorate status --watch` on a terminal, while a leader dies.

use quorate_harness::clients::browser::{Browser, Screenshots};
use quorate_harness::clients::screen::{Palette, Screen};
use quorate_harness::clients::writer::Writer;
use quorate_harness::process::run;
use quorate_harness::{Cluster, Member, ports};
use tokio::runtime::Runtime;

/// Returns a member's row of the table.
fn line<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let is_its = |line: &&str| {
        let mut words = line.trim_matches(['│', ' ', '▸']).split_whitespace();
        words.next() == Some(name) && words.next().is_some_and(|sign| "◆●▲✕".contains(sign))
    };
    text.lines().find(is_its)
}

/// Returns true if the table shows the member in this role.
fn is(text: &str, member: &Member, role: &str) -> bool {
    line(text, &member.name).is_some_and(|line| line.contains(role))
}

#[test]
#[ignore = "needs util-linux's script"]
fn the_screen_follows_the_death_of_a_leader() {
    let runtime = Runtime::new().unwrap();
    let mut cluster = Cluster::start_slow(3);
    let leader = runtime.block_on(cluster.leader());
    let queried = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let writer = Writer::start(&runtime, &cluster);
    let endpoint = format!("127.0.0.1:{}", cluster.members[queried].client_port);
    let arguments = ["status", "--watch", "--interval", "100ms", "--endpoints", &endpoint];
    let mut screen = Screen::start(&arguments, 80, 24);

    let [n1, n2, n3] = &cluster.members[..] else { panic!("there are three") };
    screen.wait_for("a healthy cluster", |text| {
        let roles = [n1, n2, n3].map(|member| is(text, member, "Leader"));
        text.contains("Healthy:")
            && text.contains("All 3 members respond.")
            && roles.iter().filter(|leads| **leads).count() == 1
            && roles[leader]
    });
    screen.wait_for("entries that are committed", |text| {
        let log = format!("Latest log entries on {}", cluster.members[queried].name);
        text.contains(&log)
            && text.lines().any(|line| line.starts_with("│* ") && line.contains("put"))
    });
    screen.wait_for("a throughput", |text| text.contains(" entries/s"));
    let screenshots = Screenshots::open();
    screenshots.settle(25);
    keep(&screenshots, &screen);

    // Pause the leader first. After a kill, the failover would be too fast to observe.
    cluster.members[leader].process().pause();
    screen.wait_for("the dead leader", |text| {
        is(text, &cluster.members[leader], "Down") && text.contains("No leader:")
    });
    cluster.members[leader].kill();
    screen.wait_for("another leader", |text| {
        let leads = |index: usize| is(text, &cluster.members[index], "Leader");
        (leads(queried) || leads(other)) && text.contains("Degraded:")
    });

    // If the polled member also dies, the display fails over to the last one, which has no leader.
    cluster.members[queried].kill();
    screen.wait_for("the last member's view", |text| {
        text.contains(&format!("seen by {}", cluster.members[other].name))
            && text.contains("Start a majority of the voters.")
    });
    screen.press("\r");
    screen.wait_for("the member view", |text| text.contains("Events") && !text.contains("ROLE"));
    screen.press("q");
    assert!(screen.end().success());
    writer.stop(&runtime);
}

/// Saves a screenshot, if screenshots are enabled.
fn keep(screenshots: &Screenshots, screen: &Screen) {
    if screenshots.folder().is_none() {
        return;
    }

    let page = serde_json::to_string(&screen.html(&Palette::DARK)).unwrap();
    let mut browser = Browser::start();
    browser.value(&format!("document.documentElement.innerHTML = {page}; null"));

    let size = browser
        .value("(({ offsetWidth: x, offsetHeight: y }) => [x, y])(document.querySelector('pre'))");
    let side = |index: usize| u32::try_from(size[index].as_u64().unwrap()).unwrap();
    browser.size(side(0), side(1));
    screenshots.keep(&mut browser, "watch-before-dark");
}

#[test]
#[ignore = "needs util-linux's script"]
fn an_unreachable_cluster_is_shown_and_the_terminal_restored() {
    let endpoint = format!("127.0.0.1:{}", ports::free());
    let mut screen = Screen::start(&["status", "--watch", "--endpoints", &endpoint], 100, 30);
    screen.wait_for("that nobody answers", |text| {
        text.contains("No member answers:") && text.contains(&endpoint)
    });
    // Press Escape.
    screen.press("\x1b");
    assert!(screen.end().success());
}

#[test]
fn watch_requires_a_terminal() {
    for arguments in [&["status", "--watch"][..], &["status", "--watch", "-w", "json"]] {
        let outcome = run(arguments);
        assert_eq!((outcome.code, &*outcome.stdout), (Some(1), ""), "{outcome:?}");
        assert_eq!(outcome.stderr.lines().count(), 1, "{outcome:?}");
        assert!(outcome.stderr.contains("--watch draws"), "{outcome:?}");
    }
    // --interval requires --watch.
    assert_eq!(run(&["status", "--interval", "1s"]).code, Some(2));
}
