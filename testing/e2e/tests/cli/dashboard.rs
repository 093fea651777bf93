//! The dashboard at `/`: its HTTP responses, and its behaviour in a real browser during a failover.

use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use quorate_harness::clients::browser::{Browser, Screenshots};
use quorate_harness::clients::http::Request;
use quorate_harness::clients::writer::Writer;
use quorate_harness::process::{Process, WAIT_MAX, quorate};
use quorate_harness::{Cluster, Member, ports};
use quorate_proto::etcdserverpb::LeaseGrantRequest;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use rustix::process::Signal;
use serde_json::{Value, json};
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
        assert!(policy.ends_with("connect-src 'self'"), "{policy}");
        assert!(policy.contains("frame-ancestors 'none'"), "{policy}");
    }
    let post = Request::new("POST", "/").body("").send(port).unwrap();
    assert_eq!(post.status, 405);
    let missing = Request::new("GET", "/dashboard/none.js").send(port).unwrap();
    assert_eq!(missing.status, 404);
}

/// Waits until a member knows the names and URLs of all members. Each publishes its own when ready.
fn wait_for_names(member: &Member) {
    let begun = Instant::now();
    let is_known =
        |member: &Value| member["client_urls"][0].is_string() && !member["status"].is_null();
    while !cluster_at(member)["members"].as_array().unwrap().iter().all(is_known) {
        assert!(begun.elapsed() < WAIT_MAX, "{}", cluster_at(member));
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Returns a member's response to `GET /cluster`.
fn cluster_at(member: &Member) -> Value {
    let answer = Request::new("GET", "/cluster").send(member.client_port).unwrap();
    assert_eq!(answer.status, 200, "{answer:?}");
    assert_eq!(answer.header("content-type"), Some("application/json"));
    answer.json()
}

#[test]
fn a_member_collects_the_status_of_all_members() {
    let mut cluster = Cluster::start(3);
    wait_for_names(&cluster.members[0]);
    let seen = cluster_at(&cluster.members[0]);
    let members = seen["members"].as_array().unwrap();
    let names: Vec<_> = members.iter().map(|member| member["name"].as_str().unwrap()).collect();
    assert_eq!(names, ["n1", "n2", "n3"]);
    assert_eq!(seen["asked"], members[0]["id"]);
    for (member, index) in members.iter().zip(0..) {
        assert_eq!(member["status"]["id"], member["id"], "{member}");
        assert_eq!(member["client_urls"][0], cluster.members[index].client_url());
        assert!(member.get("error").is_none(), "{member}");
    }
    let leaders = members.iter().filter(|member| member["status"]["role"] == "Leader").count();
    assert_eq!(leaders, 1, "{seen}");

    // One member is killed and one hangs. The third must report both promptly.
    cluster.members[1].kill();
    cluster.members[2].process().pause();
    let mut seen = cluster_at(&cluster.members[0]);
    // The previous result is cached briefly, and the first cause is the lost connection.
    let begun = Instant::now();
    while !seen["members"][1]["error"].to_string().contains("Connection refused")
        || !seen["members"][2]["error"].is_string()
    {
        assert!(begun.elapsed() < WAIT_MAX, "{seen}");
        seen = cluster_at(&cluster.members[0]);
    }
    assert!([1, 2].iter().all(|index| seen["members"][index]["status"].is_null()), "{seen}");
    assert_eq!(seen["members"][0]["status"]["name"], "n1");
    cluster.members[2].process().signal(Signal::CONT);
}

/// The status includes keys from the log, so other origins must not read it.
#[test]
fn an_advertised_url_is_not_an_allowed_origin() {
    let cluster = Cluster::start(3);
    wait_for_names(&cluster.members[0]);
    let port = cluster.members[0].client_port;
    for path in ["/cluster", "/status", "/health"] {
        let request = Request::new("GET", path).header("origin", &cluster.members[2].client_url());
        let answer = request.send(port).unwrap();
        assert_eq!(answer.header("vary"), Some("origin"), "{path}");
        assert_eq!(answer.header("access-control-allow-origin"), None, "{path}");
    }
}

/// A JavaScript expression for the roles in the table, in member order.
const ROLES: &str = "[...document.querySelectorAll('#member-table tbody tr')] \
                     .map((line) => line.dataset.role)";

/// Returns a JavaScript expression for the text of an element.
pub(crate) fn text_of(id: &str) -> String {
    format!("document.getElementById('{id}').textContent")
}

/// Returns a JavaScript expression for the value of the figure whose name begins with `name`.
pub(crate) fn figure(name: &str) -> String {
    format!(
        "[...document.querySelectorAll('.figure')] \
         .find((row) => row.textContent.startsWith('{name}'))?.querySelector('strong').textContent"
    )
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_follows_the_death_of_a_leader() {
    let mut browser = Browser::start();
    let runtime = Runtime::new().unwrap();
    let mut cluster = Cluster::start_slow(3);
    wait_for_names(&cluster.members[0]);
    let leader = runtime.block_on(cluster.leader());
    let queried = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let writer = Writer::start(&runtime, &cluster);
    let screenshots = Screenshots::open();
    browser.size(1200, 1320);
    let address = format!("{}/", cluster.members[queried].client_url());
    browser.open(&address);

    browser.wait_for(&format!(
        "{ROLES}.length === 3 && {ROLES}.filter((role) => role === 'leader').length === 1 \
         && {ROLES}[{leader}] === 'leader'"
    ));
    browser.wait_for(&format!("{} === 'Healthy'", text_of("health-word")));
    browser
        .wait_for("document.querySelector('#log-table tr[data-committed] td').textContent === '*'");
    browser.wait_for(&format!("{} === '1'", figure("Tolerated failures")));
    for name in ["Requests", "Latency"] {
        browser.wait_for(&format!("parseFloat({}) > 0", figure(name)));
    }
    browser.wait_for(&format!("{}?.endsWith('%')", figure("Space")));
    let _watch = runtime.block_on(watch_and_grant_leases(&cluster.members[other]));
    let cells = format!("document.querySelector('#watcher-table tbody').rows[{other}].cells");
    browser
        .wait_for(&format!("[...{cells}].slice(1).map((c) => c.textContent).join() === '1,0,0,2'"));
    is_usable_by_keyboard(&mut browser);
    let span = browser.text("document.querySelector('#spans [aria-current]').textContent");
    assert_eq!(span, "10 min", "the charts of a young cluster would be nearly empty");
    picture_of_console(&screenshots, &mut browser, &cluster.members[queried]);
    screenshots.settle(90);

    // Pause the leader first. After a kill, the failover would be too fast to observe.
    cluster.members[leader].process().pause();
    browser.wait_for(&format!("{ROLES}[{leader}] === 'down'"));
    browser.wait_for(&format!("{} === 'No leader'", text_of("health-word")));
    assert_banner_repeats_nothing(&mut browser);
    cluster.members[leader].kill();
    browser.wait_for(&format!(
        "{ROLES}.filter((role) => role === 'leader').length === 1 && {ROLES}[{leader}] === 'down'"
    ));
    browser.wait_for(&format!("{} === 'Degraded'", text_of("health-word")));
    // New events are also announced to screen readers.
    browser.wait_for(&format!("{} !== ''", text_of("news")));
    is_explained_after_a_reload(&mut browser, &address, &cluster.members[leader].name);
    screenshots.settle(30);
    browser.colours("dark");
    screenshots.keep(&mut browser, "dashboard-after-dark");
    a_tap_explains_a_period(&mut browser);

    assert_eq!(browser.errors(), [""; 0]);
    writer.stop(&runtime);
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_shows_an_alarm_instead_of_healthy() {
    let mut browser = Browser::start();
    let mut cluster = Cluster::new(1);
    cluster.members[0].flags.push("--quota-backend-bytes=100000".to_owned());
    cluster.start_all();
    let member = &cluster.members[0];
    browser.open(&format!("{}/", member.client_url()));
    browser.wait_for(&format!("{} === 'Healthy'", text_of("health-word")));
    let value = format!("{{\"value\":\"{}\"}}", "x".repeat(60_000));
    for key in ["/kv/a", "/kv/b", "/kv/c"] {
        Request::new("PUT", key).body(value.clone()).send(member.client_port).unwrap();
    }
    browser.wait_for(&format!("{}.includes('n1 exceeds its quota')", text_of("findings")));
    assert_eq!(browser.text(&text_of("health-word")), "Writes fail");
    assert_eq!(browser.text("document.getElementById('health').dataset.health"), "writes_fail");
    assert!(browser.text(&text_of("health-cause")).contains("NOSPACE"));
    assert_eq!(browser.errors(), [""; 0]);
}

/// Asserts that a new page shows the loss of the leader `lost`, although it has not seen it.
fn is_explained_after_a_reload(browser: &mut Browser, address: &str, lost: &str) {
    browser.open("about:blank");
    browser.open(address);

    browser.wait_for(&format!("{}.includes('{lost} does not respond')", text_of("findings")));
    browser.wait_for(&format!("{} === '0'", figure("Tolerated failures")));

    // The loss and the failover each have a mark. A slow failover is marked as a problem.
    let marks = "document.querySelectorAll('#figures .event:is(.period, .problem)')";
    browser.wait_for(&format!("{marks}.length >= 2"));

    let problems = "[...document.querySelectorAll('#events .problem span')]";
    browser
        .wait_for(&format!("{problems}.some((event) => event.textContent.startsWith('{lost}'))"));
    browser.wait_for(&format!("{}.includes('without a leader')", text_of("events")));
}

/// Taps the start of a period among the events, and asserts that its explanation stays.
fn a_tap_explains_a_period(browser: &mut Browser) {
    let explanation = browser.text(&format!(
        "{{
            const figures = document.getElementById('figures');
            const {{ x }} = figures.querySelector('.event:is(.period, .problem)')
                .getBoundingClientRect();
            const tap = {{ pointerType: 'touch', clientX: x + 0.1 }};
            figures.dispatchEvent(new PointerEvent('pointerdown', tap));
            figures.dispatchEvent(new PointerEvent('pointerleave', tap));
            {}
        }}",
        text_of("figures-hint")
    ));
    assert!(explanation.starts_with(char::is_numeric), "no event's time is in {explanation:?}");
}

/// Grants two leases, and returns the connection of one idle watcher.
async fn watch_and_grant_leases(member: &Member) -> TcpStream {
    let mut leases = LeaseClient::new(member.channel());
    for id in [1, 2] {
        leases.lease_grant(LeaseGrantRequest { id, ttl: 600 }).await.unwrap();
    }
    let mut watch = TcpStream::connect(("127.0.0.1", member.client_port)).unwrap();
    watch.write_all(b"GET /watch?prefix=idle HTTP/1.1\r\nhost: test\r\n\r\n").unwrap();
    watch
}

/// Asserts that the keyboard reaches every control in a logical order, with a visible focus.
fn is_usable_by_keyboard(browser: &mut Browser) {
    let mut path = Vec::new();
    while path.len() < 18 {
        browser.press("Tab");
        let focused =
            browser.text("document.activeElement.id || document.activeElement.textContent");

        // This button depends on the number of events.
        if !focused.starts_with("Show all") {
            path.push(focused);
        }
    }
    let expected = [
        "Skip to the content",
        "pause",
        "Overview",
        "Keys",
        "Leases",
        "Locks",
        "Topics",
        "Users",
        "Usage",
        "Alarms and backups",
        "10 min",
        "1 h",
        "1 d",
        "figures",
        "n1",
        "n2",
        "n3",
        "/cluster",
    ];
    assert_eq!(path, expected);
    let outline = "getComputedStyle(document.activeElement).outlineStyle";
    assert_eq!(browser.text(outline), "solid", "the focus can be seen");

    browser.value("document.getElementById('figures').focus()");
    browser.press("ArrowLeft");
    assert!(browser.text(&text_of("figures-time")).starts_with("at "), "the cursor has a time");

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

/// Saves a screenshot of a key with a history, if screenshots are enabled.
fn picture_of_console(screenshots: &Screenshots, browser: &mut Browser, member: &Member) {
    if screenshots.folder().is_none() {
        return;
    }
    for pool in [5, 20] {
        let body =
            json!({ "shop/db": { "host": "db1.example.com", "pool": pool }, "shop/open": true });
        Request::new("PUT", "/kv").body(body.to_string()).send(member.client_port).unwrap();
    }

    let overview = browser.text("location.hash");
    browser.size(1200, 700);
    browser.value("location.hash = 'keys?prefix=shop/&key=shop/db'");
    browser.wait_for("document.querySelector('#history mark')");
    let height = browser.value("document.documentElement.scrollHeight").as_u64().unwrap();
    browser.size(1200, height.try_into().unwrap());
    screenshots.keep(browser, "console-keys-light");

    browser.size(1200, 1320);
    browser.value(&format!("location.hash = '{overview}'"));
}

/// Asserts that no sentence of the banner appears again, even as the beginning of a longer one.
fn assert_banner_repeats_nothing(browser: &mut Browser) {
    let banner =
        browser.text(&format!("{} + ' ' + {}", text_of("health-why"), text_of("health-cause")));
    for sentence in banner.split_terminator(". ") {
        assert_eq!(banner.matches(sentence).count(), 1, "{banner}");
    }
}

#[test]
fn serve_has_no_controls() {
    let status = Request::new("GET", "/status").send(Cluster::start(1).members[0].client_port);
    assert_eq!(status.unwrap().json().get("controls_url"), None);
}

/// A JavaScript expression for the name of the leader.
const LEADER: &str = "document.querySelector('tr[data-role=leader] button')?.textContent";

/// Returns a JavaScript expression that is true if the banner shows this health.
pub(crate) fn health(state: &str) -> String {
    format!("document.getElementById('health').dataset.health === '{state}'")
}

/// Starts `quorate dev` with a member at each port, and opens its dashboard.
pub(crate) fn open_dev(browser: &mut Browser, ports: &[u16], data_dir: &Path) -> Process {
    let list: Vec<_> = ports.iter().map(u16::to_string).collect();
    let mut command = quorate(&["dev", "--election-timeout=2s", "--client-ports", &list.join(",")]);
    command.arg(format!("--members={}", ports.len()));
    let dev = Process::spawn(command.arg("--data-dir").arg(data_dir));
    dev.stdout.wait_for("ready after");

    browser.open(&format!("http://127.0.0.1:{}/", ports[0]));
    dev.stdout.wait_for(&format!("open {} in a browser", browser.text("location.href")));
    dev
}

/// Presses the button for a member's state, and waits until the member has it.
pub(crate) fn set(browser: &mut Browser, name: &str, state: &str) {
    let button = format!("document.getElementById('{name}-{state}')");
    browser.wait_for(&button);
    browser.value(&format!("{button}.click()"));
    browser.wait_for(&format!("{button}.ariaPressed === 'true'"));
}

#[test]
#[ignore = "needs Chromium"]
fn the_first_screen_of_dev_follows_the_death_of_a_leader() {
    let mut browser = Browser::start();
    browser.size(1440, 900);
    let directory = tempfile::tempdir().unwrap();
    let ports = [(); 5].map(|()| ports::free_pair());
    let _dev = open_dev(&mut browser, &ports, directory.path());
    let screenshots = Screenshots::open();

    browser.wait_for(&health("healthy"));
    assert_eq!(browser.text(&text_of("leader-leases")), "Leader leases are off");
    screenshots.settle(14);

    let first = browser.text(LEADER);
    set(&mut browser, &first, "stopped");
    browser.wait_for(&format!("![undefined, '{first}'].includes({LEADER})"));
    browser.wait_for(&health("degraded"));
    assert_banner_repeats_nothing(&mut browser);

    for id in ["member-table", "dev5-stopped", "timeline"] {
        let is_on_screen = browser.value(&format!(
            "(({{ height, bottom, right }}) => height > 0 && bottom <= 900 && right <= 1440) \
             (document.getElementById('{id}').getBoundingClientRect())"
        ));
        assert_eq!(is_on_screen, true, "{id}");
    }

    // The picture shows the stopped member falling behind, and ends above the log.
    browser.size(1440, 815);
    let survivor = if first == "dev1" { ports[1] } else { ports[0] };
    for body in [r#"{"x": 3}"#, r#"{"y": 7}"#, r#"{"greeting": "hello"}"#] {
        Request::new("PUT", "/kv").body(body).send(survivor).unwrap();
    }
    screenshots.settle(10);
    screenshots.keep(&mut browser, "dashboard-dev-light");
    assert_eq!(browser.errors(), [""; 0]);
}

#[test]
#[ignore = "needs Chromium"]
fn the_dashboard_of_dev_stops_starts_and_isolates_members() {
    let mut browser = Browser::start();
    let directory = tempfile::tempdir().unwrap();
    let ports = [(); 3].map(|()| ports::free_pair());
    let _dev = open_dev(&mut browser, &ports, directory.path());
    browser.wait_for(&health("healthy"));
    let first = browser.text(LEADER);
    set(&mut browser, &first, "isolated");
    browser.wait_for(&format!("![undefined, '{first}'].includes({LEADER})"));
    browser.wait_for(&format!("{}.includes('{first} does not follow')", text_of("findings")));
    ["dev2", "dev1", "dev3"].into_iter().for_each(|name| set(&mut browser, name, "stopped"));
    assert!(ports.iter().all(|port| TcpStream::connect(("127.0.0.1", *port)).is_err()));
    browser.wait_for(&health("no_answer"));
    // This member did not serve the page, and cannot apply its log, which has the names.
    set(&mut browser, "dev2", "running");
    browser.wait_for(&format!("/dev\\d, dev\\d do not respond/.test({})", text_of("health-why")));
    ["dev1", "dev3"].into_iter().for_each(|name| set(&mut browser, name, "running"));
    browser.wait_for(&health("healthy"));
    assert_eq!(browser.errors(), [""; 0]);
}
