//! The dashboard's overview in a real browser: its account of the past, its pause and its messages.

use std::fs::{self, File};
use std::time::{Duration, Instant, SystemTime};

use quorate_harness::clients::browser::Browser;
use quorate_harness::clients::http::Request;
use quorate_harness::process::run;
use quorate_harness::{Cluster, Member, ports};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::dashboard::{figure, health, open_dev, set, text_of};

/// The time for which [`start_after_an_outage`] pretends that its member was down.
const DOWNTIME: Duration = Duration::from_mins(5);

/// A JavaScript expression for the texts of the listed events.
const EVENTS: &str =
    "[...document.querySelectorAll('#events li span')].map((event) => event.textContent)";

/// A JavaScript expression for the button that lists all events.
const SHOW_ALL: &str = "document.querySelector('#events button')";

#[test]
#[ignore = "needs Chromium"]
fn an_outage_outlasts_the_restart_of_its_only_witness() {
    let mut browser = Browser::start();
    let mut cluster = Cluster::start(3);
    for member in &cluster.members {
        wait_until_saved(member, "leader");
    }

    let begun = Instant::now();
    cluster.members[0].kill();
    cluster.members[2].kill();
    open(&mut browser, &cluster.members[1]);
    browser.wait_for(&format!("{EVENTS}.some((text) => text.startsWith('n2 has no leader'))"));

    // The missing members could be serving behind a partition.
    let hint = text_of("figures-hint");
    browser.wait_for(&format!("{hint}.includes('record of n1, n3 is unavailable')"));
    let noticed = Instant::now();
    cluster.members[1].stop();
    cluster.members[1].start();

    let shortest = noticed.elapsed();
    cluster.members[0].start();
    cluster.members[0].wait_until_ready();
    let longest = begun.elapsed();

    open(&mut browser, &cluster.members[1]);
    let length =
        format!("{EVENTS}.join().match(/after at least ([\\d.]+) s without a leader/)?.[1]");
    browser.wait_for(&length);

    let seconds: f64 = browser.text(&length).parse().unwrap();
    let possible = shortest.as_secs_f64() - 0.1..longest.as_secs_f64() + 0.1;
    assert!(possible.contains(&seconds), "{seconds} is not in {possible:?}");
    browser.wait_for("document.querySelector('#figures .lost rect')");

    // The record of n3 is still missing.
    Request::new("GET", "/kv?prefix=k").send(cluster.members[1].client_port).unwrap();
    browser.wait_for("document.querySelector('#figures .minimum:not([d=\"\"])')");
    assert!(browser.text(&hint).contains("A dashed line is a minimum"));
    assert_eq!(browser.errors(), [""; 0]);
}

#[test]
#[ignore = "needs Chromium"]
fn the_start_of_an_outage_has_its_own_text_and_no_figures() {
    let mut browser = Browser::start();
    let cluster = start_after_an_outage(0);
    open(&mut browser, &cluster.members[0]);
    browser.wait_for("document.querySelectorAll('#figures .lost rect').length > 100");
    assert!(browser.text(&text_of("figures")).contains("no backup"));

    // The events before the kill are further away than a hundredth of the period.
    let explanation = browser.text(&format!(
        "{{
            const marks = [...document.querySelectorAll('#figures .event.problem')];
            const {{ x, width }} = marks[0].getBoundingClientRect();
            const pointer = new PointerEvent('pointermove', {{ clientX: x + width / 10 }});
            document.getElementById('figures').dispatchEvent(pointer);
            {}
        }}",
        text_of("figures-hint")
    ));
    assert!(explanation.contains(" or earlier to "), "{explanation}");
    assert!(explanation.contains("No leader.") && !explanation.contains("has started"));

    assert_eq!(browser.text(&figure("Tolerated failures")), "outage");
    assert_eq!(browser.text(&figure("Requests")), "–");
    let figures = browser.text(&text_of("figures"));
    assert!(!figures.contains("no backup") && !figures.contains("no requests"), "{figures}");
    assert_eq!(browser.errors(), [""; 0]);
}

#[test]
#[ignore = "needs Chromium"]
fn a_list_of_events_is_whole_or_says_that_it_is_cut() {
    let mut browser = Browser::start();
    let cluster = start_after_an_outage(1000);
    let member = &cluster.members[0];
    open(&mut browser, member);

    browser.wait_for(SHOW_ALL);
    browser.value(&format!("{SHOW_ALL}.click()"));
    browser.wait_for(&format!("{EVENTS}.length === 1000"));
    assert!(browser.text(&format!("{EVENTS}.at(-1)")).contains("on an empty data directory"));
    assert!(browser.text(&text_of("events")).contains("may be missing, because a member keeps"));

    let warning = |arguments: &[&str]| {
        run(&[&["events", "--endpoints", &member.client_url()], arguments].concat()).stderr
    };
    assert!(warning(&["--since=1h"]).contains("the list is cut; use --limit 1000"));
    assert!(warning(&["--limit=1000"]).contains("may be missing"));
    assert_eq!(warning(&["--since=4m"]), "");
}

#[test]
#[ignore = "needs Chromium"]
fn a_paused_page_names_the_time_of_its_data_and_loads_no_other() {
    let mut browser = Browser::start();
    let mut cluster = Cluster::start(1);
    open(&mut browser, &cluster.members[0]);
    browser.wait_for(&format!("{}?.endsWith('%')", figure("Space")));

    cluster.members[0].kill();
    browser.wait_for("document.querySelector('body[data-stale] #figures[data-stale]')");
    let opacity = browser.value(
        "[...document.querySelectorAll(':has(.figure), .figure:first-child')] \
         .reduce((product, node) => product * getComputedStyle(node).opacity, 1)",
    );
    assert!(opacity.as_f64() >= Some(0.75), "stale charts are dimmed twice: {opacity}");

    // The pause begins an hour after the last answer.
    browser.value("{ const { now } = Date; Date.now = () => now() + 3_600_000; }");
    browser.value("document.getElementById('pause').click()");
    browser.wait_for(&health("paused"));
    let minute = "new Date(Date.now()).toTimeString().slice(0, 5)";
    let banner = browser.text(&text_of("health-why"));
    assert!(banner.contains("as it was at") && !banner.contains(&browser.text(minute)), "{banner}");

    assert_eq!(browser.value("document.querySelectorAll('#spans [href]').length"), 0);
    let requests = browser.value(
        "new Promise((done) => {
            const paths = [];
            const { fetch: send } = window;
            window.fetch = (path, options) => paths.push(path) && send(path, options);
            addEventListener('hashchange', () => done(paths));
            location.hash = '?span=86400';
        })",
    );
    assert_eq!(requests, json!([]));
    assert_eq!(browser.errors(), [""; 0]);
}

#[test]
#[ignore = "needs Chromium"]
fn a_stop_in_dev_is_no_fault_and_an_error_ends_with_its_cause() {
    let mut browser = Browser::start();
    let directory = tempfile::tempdir().unwrap();
    let ports = [(); 3].map(|()| ports::free_pair());
    let _dev = open_dev(&mut browser, &ports, directory.path());
    browser.wait_for(&format!("{} && document.getElementById('dev3-stopped')", health("healthy")));

    browser.value(
        "window.send = fetch;
         window.fetch = (url, options) =>
            (url.startsWith('http') ? Promise.reject(new Error()) : send(url, options));
         document.getElementById('dev3-stopped').click()",
    );
    browser.wait_for(&format!("{}.includes('does not answer')", text_of("fault-error")));
    browser.value("window.fetch = send");
    browser.wait_for(&format!("{} === ''", text_of("fault-error")));

    set(&mut browser, "dev3", "stopped");
    browser.wait_for("document.querySelector('tr[data-stopped] .role')?.textContent === 'Stopped'");

    // The leader records the silence before it lowers this figure.
    let is_noticed = async || {
        let figures = Request::new("GET", "/figures").send(ports[0]).ok()?.json();
        (figures["points"].as_array()?.last()?["tolerated_failures"] == 0).then_some(())
    };
    Runtime::new().unwrap().block_on(quorate_harness::wait_for("the silence", is_noticed));
    browser.value("import('./dashboard/past.js').then((past) => past.loadPast())");

    browser.wait_for(&format!("{EVENTS}.includes('dev3 has stopped.')"));
    let events = browser.text(&format!("{EVENTS}.join().split('dev3 has stopped.')[0]"));
    assert!(!events.contains("dev3 does not respond"), "{events}");

    fits_a_phone(&mut browser);
    assert_eq!(browser.errors(), [""; 0]);
}

/// Asserts that a phone has buttons for a finger, and shows where long names differ.
fn fits_a_phone(browser: &mut Browser) {
    browser.size(360, 740);
    let height_min = browser.value(
        "Math.min(...[...document.querySelectorAll('#overview button, #pause, #spans a')] \
         .map((button) => button.getBoundingClientRect().height))",
    );
    assert!(height_min.as_f64() >= Some(44.0), "{height_min}");
    assert_eq!(browser.value("document.documentElement.scrollWidth"), 360);

    let names = ["production-quorate-0", "production-quorate-1"];
    let shown = browser.value(&format!(
        "import('./dashboard/charts.js').then(({{ drawLanes }}) => {{
            const lanes = {}.map((name) => ({{ name, segments: [] }}));
            const place = document.getElementById('timeline');
            drawLanes(place, {{ lanes, now: 0, span: 1000, words: '' }});
            return [...place.querySelectorAll('.name')].map((name) => name.textContent);
        }})",
        json!(names)
    ));
    assert_eq!(shown, json!(names));
}

fn open(browser: &mut Browser, member: &Member) {
    browser.open("about:blank");
    browser.open(&format!("{}/", member.client_url()));
}

/// Waits until a member's file has an event of this kind, and returns its events.
fn wait_until_saved(member: &Member, kind: &str) -> Vec<Value> {
    let read = async || {
        let file = fs::read(member.files().join("events.json")).ok()?;
        let events: Vec<Value> = serde_json::from_slice(&file).ok()?;
        events.iter().any(|event| event["kind"] == kind).then_some(events)
    };
    Runtime::new().unwrap().block_on(quorate_harness::wait_for("a saved event", read))
}

/// Starts a member that has recorded `changes` changes of users, and was killed [`DOWNTIME`] ago.
fn start_after_an_outage(changes: usize) -> Cluster {
    let mut cluster = Cluster::start(1);
    let member = &mut cluster.members[0];
    let mut events = wait_until_saved(member, "leader");
    member.kill();

    // The test cannot wait that long, so the member's record moves into the past.
    let last_ms = events.last().unwrap()["at_ms"].clone();
    let change =
        |number| json!({ "at_ms": last_ms, "kind": "user", "subject": format!("{number}") });
    events.extend((0..changes).map(change));
    for event in &mut events {
        event["at_ms"] = json!(event["at_ms"].as_u64().unwrap() - DOWNTIME.as_secs() * 1000);
    }

    let path = member.files().join("events.json");
    fs::write(&path, json!(events).to_string()).unwrap();
    File::open(path).unwrap().set_modified(SystemTime::now() - DOWNTIME).unwrap();

    member.start();
    member.wait_until_ready();
    cluster
}
