//! The dashboard at `/`: what is served, and what a real browser makes of it while a leader dies.

#![expect(clippy::unwrap_used, reason = "the helpers of a test are a test too")]

#[cfg(test)]
mod support;

use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;
use support::browser::{Album, Browser};
use support::cluster::{Cluster, Member};
use support::http::Request;
use support::process::PATIENCE;
use support::writer::Writer;
use tokio::runtime::Runtime;

#[test]
fn the_page_is_served_with_its_headers() {
    let cluster = Cluster::start(1);
    let port = cluster.members[0].client_port;
    for (path, kind) in [
        ("/", "text/html; charset=utf-8"),
        ("/dashboard/app.js", "text/javascript; charset=utf-8"),
        ("/dashboard/model.js", "text/javascript; charset=utf-8"),
        ("/dashboard/charts.js", "text/javascript; charset=utf-8"),
        ("/dashboard/style.css", "text/css; charset=utf-8"),
        ("/dashboard/icon.svg", "image/svg+xml"),
    ] {
        let answer = Request::new("GET", path).send(port).unwrap();
        assert_eq!(answer.status, 200, "{path}");
        assert_eq!(answer.header("content-type"), Some(kind), "{path}");
        assert_eq!(answer.header("cache-control"), Some("no-cache"), "{path}");
        assert_eq!(answer.header("x-content-type-options"), Some("nosniff"), "{path}");
        let policy = answer.header("content-security-policy").unwrap();
        assert!(policy.starts_with("default-src 'none'; script-src 'self';"), "{policy}");
        assert!(policy.contains("frame-ancestors 'none'"), "{policy}");
    }
    let post = Request::new("POST", "/").body("").send(port).unwrap();
    assert_eq!(post.status, 405);
    let missing = Request::new("GET", "/dashboard/none.js").send(port).unwrap();
    assert_eq!(missing.status, 404);
}

/// Waits until a member knows the names and URLs of all: each says its own once it is ready.
fn until_introduced(member: &Member) {
    let begun = Instant::now();
    let is_known = |member: &Value| member["name"] != "" && !member["status"].is_null();
    while !cluster_at(member)["members"].as_array().unwrap().iter().all(is_known) {
        assert!(begun.elapsed() < PATIENCE, "{}", cluster_at(member));
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// What `/cluster` says at a member.
fn cluster_at(member: &Member) -> Value {
    let answer = Request::new("GET", "/cluster").send(member.client_port).unwrap();
    assert_eq!(answer.status, 200, "{answer:?}");
    assert_eq!(answer.header("content-type"), Some("application/json"));
    answer.json()
}

#[test]
fn a_member_gathers_what_all_members_say() {
    let mut cluster = Cluster::start(3);
    until_introduced(&cluster.members[0]);
    let seen = cluster_at(&cluster.members[0]);
    let members = seen["members"].as_array().unwrap();
    let names: Vec<_> = members.iter().map(|member| member["name"].as_str().unwrap()).collect();
    assert_eq!(names, ["n1", "n2", "n3"]);
    assert_eq!(seen["asked"], members[0]["id"]);
    for (member, place) in members.iter().zip(0..) {
        assert_eq!(member["status"]["id"], member["id"], "{member}");
        assert_eq!(member["client_urls"][0], cluster.members[place].client_url());
        assert!(member.get("error").is_none(), "{member}");
    }
    let leaders = members.iter().filter(|member| member["status"]["role"] == "Leader").count();
    assert_eq!(leaders, 1, "{seen}");

    // One is dead and one hangs: the third says so, and soon.
    cluster.members[1].kill();
    cluster.members[2].process().signal(Signal::STOP);
    let mut seen = cluster_at(&cluster.members[0]);
    // What was gathered just before is given out for a moment.
    while !seen["members"][1]["status"].is_null() || !seen["members"][2]["status"].is_null() {
        seen = cluster_at(&cluster.members[0]);
    }
    let cause = |place: usize| seen["members"][place]["error"].as_str().unwrap();
    assert!(cause(1).contains("Connection refused"), "{seen}");
    assert!(cause(2).contains("did not answer within 1s"), "{seen}");
    assert_eq!(seen["members"][0]["status"]["name"], "n1");
    cluster.members[2].process().signal(Signal::CONT);
}

/// The log shows keys, so not every page that somebody has open may read it.
#[test]
fn only_pages_of_members_may_read_what_members_say() {
    let cluster = Cluster::start(3);
    until_introduced(&cluster.members[0]);
    let port = cluster.members[0].client_port;
    for path in ["/cluster", "/status", "/health"] {
        let allowed = |origin: &str| {
            let answer = Request::new("GET", path).header("origin", origin).send(port).unwrap();
            assert_eq!(answer.header("vary"), Some("origin"), "{path}");
            answer.header("access-control-allow-origin").map(str::to_owned)
        };
        let sibling = cluster.members[2].client_url();
        assert_eq!(allowed(&sibling), Some(sibling), "{path}");
        assert_eq!(allowed("http://elsewhere.example"), None, "{path}");
    }
}

/// The roles in the table, by the places of the members.
const ROLES: &str = "[...document.querySelectorAll('#member-table tbody tr')] \
                     .map((line) => line.dataset.role)";

/// The text of an element.
fn text_of(id: &str) -> String {
    format!("document.getElementById('{id}').textContent")
}

#[test]
fn the_page_follows_the_death_of_a_leader() {
    let Some(mut browser) = Browser::start() else {
        println!("skipped: there is no Chromium; install it, or name it in QUORATE_TEST_CHROMIUM");
        return;
    };
    let runtime = Runtime::new().unwrap();
    let mut cluster = Cluster::start_slow(3);
    until_introduced(&cluster.members[0]);
    let leader = runtime.block_on(cluster.leader());
    let (asked, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let writer = Writer::start(&runtime, &cluster);
    let album = Album::open();
    browser.size(1200, 1450);
    browser.open(&format!("{}/", cluster.members[asked].client_url()));

    browser.wait_for(&format!(
        "{ROLES}.length === 3 && {ROLES}.filter((role) => role === 'leader').length === 1 \
         && {ROLES}[{leader}] === 'leader'"
    ));
    browser.wait_for(&format!("{} === 'Healthy'", text_of("health-word")));
    browser
        .wait_for("document.querySelector('#log-table tr[data-committed] td').textContent === '*'");
    for plot in ["throughput", "latency"] {
        browser.wait_for(&format!("document.querySelector('#{plot} .line')"));
        browser.wait_for(&format!("parseFloat({}) > 0", text_of(&format!("{plot}-now"))));
    }
    is_usable_by_keyboard(&mut browser);
    album.settle(50);
    pictures(&album, &mut browser, "before");

    // It hangs first: a death would be noticed at once, and another elected before one could look.
    cluster.members[leader].process().signal(Signal::STOP);
    browser.wait_for(&format!("{ROLES}[{leader}] === 'down'"));
    browser.wait_for(&format!("{} === 'No leader'", text_of("health-word")));
    album.settle(1);
    pictures(&album, &mut browser, "during");
    cluster.members[leader].kill();
    browser.wait_for(&format!(
        "{ROLES}.filter((role) => role === 'leader').length === 1 && {ROLES}[{leader}] === 'down'"
    ));
    browser.wait_for(&format!("{} === 'Degraded'", text_of("health-word")));
    let events = browser.text(&text_of("elections"));
    assert!(events.contains("does not answer."), "{events}");
    assert!(events.contains("without a leader."), "{events}");
    // It is said aloud, too.
    let news = browser.text(&text_of("news"));
    assert!(news.contains("leads in term"), "{news}");
    album.settle(8);
    pictures(&album, &mut browser, "after");

    // The member that the page came from dies: the page goes on with the last one.
    cluster.members[asked].kill();
    browser.wait_for(&format!(
        "{}.startsWith('seen by {},')",
        text_of("seen-from"),
        cluster.members[other].name
    ));
    browser.wait_for(&format!("{} === 'No leader'", text_of("health-word")));
    cluster.members[other].kill();
    browser.wait_for(&format!("{} === 'No member answers'", text_of("health-word")));
    assert_eq!(browser.complaints(), [""; 0]);
    writer.stop(&runtime);
}

/// Whoever has no mouse gets everywhere, in an order that makes sense, and sees where they are.
fn is_usable_by_keyboard(browser: &mut Browser) {
    let mut path = Vec::new();
    for _ in 0..9 {
        browser.press("Tab");
        let focused = "document.activeElement.id || document.activeElement.textContent";
        path.push(browser.text(focused));
    }
    let expected = [
        "Skip to the members",
        "pause",
        "n1",
        "n2",
        "n3",
        "elections",
        "throughput",
        "latency",
        "/cluster",
    ];
    assert_eq!(path, expected);
    let outline = "getComputedStyle(document.activeElement).outlineStyle";
    assert_eq!(browser.text(outline), "solid", "the focus can be seen");

    browser.value("document.querySelector('#member-table button').focus()");
    for (key, name) in [("ArrowDown", "n2"), ("ArrowUp", "n1"), ("ArrowUp", "n3")] {
        browser.press(key);
        assert_eq!(browser.text("document.activeElement.textContent"), name, "{key}");
        let title = browser.text(&text_of("log-title"));
        assert_eq!(title, format!("Latest log entries on {name}"));
    }
    browser.value("document.getElementById('pause').focus()");
    browser.press("Enter");
    assert_eq!(browser.text(&text_of("pause")), "Resume");
    browser.press("Enter");
    browser.wait_for(&format!("{} === 'Pause'", text_of("pause")));
    browser.value("document.activeElement.blur()");
}

/// Keeps pictures of the page in light and in dark, if somebody wants them.
fn pictures(album: &Album, browser: &mut Browser, moment: &str) {
    if album.folder().is_none() {
        return;
    }
    for colours in ["light", "dark"] {
        browser.colours(colours);
        album.keep(browser, &format!("dashboard-{moment}-{colours}"));
    }
    browser.colours("light");
}
