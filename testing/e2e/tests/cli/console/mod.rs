//! The dashboard's console in a real browser, as root and as a user with one role.
//!
//! `QUORATE_TEST_CONSOLE_KEYS` sets the number of keys in the store. The default is 3,000.

mod drafts;
mod expiry;
mod logins;
mod outcomes;
mod purges;

use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_harness::Cluster;
use quorate_harness::clients::browser::Browser;
use quorate_harness::clients::http::Request;
use serde_json::{Value, json};

const PASSWORD: &str = "first secret";
const KEYS_PER_TRANSACTION: usize = 1_000;
/// Markup that would report an error if it ran.
const HOSTILE: &str = "<img src=x onerror=console.error(1)><script>console.error(2)<script>";
const VIEWS: [&str; 9] = [
    "",
    "keys?key=app/db/host",
    "leases",
    "locks",
    "topics",
    "topics?topic=jobs",
    "users",
    "usage",
    "alarms",
];

/// The leases of a lock's holder, of its waiter, and of a key that only root may read.
const HOLDER: u64 = 0x11;
const WAITER: u64 = 0x12;
const SECRET: u64 = 0x13;

#[test]
#[ignore = "needs Chromium"]
fn root_and_a_user_with_one_role_do_every_task() {
    let mut console = Console::start(&[]);
    let setting = std::env::var("QUORATE_TEST_CONSOLE_KEYS").ok();
    let keys = setting.map_or(3_000, |text| text.parse().expect("a number of keys"));
    console.fill(keys);
    for user in ["root", "ann"] {
        console.log_in(user);
        browse(&mut console, keys);
        search(&mut console, keys);
        edit(&mut console, &format!("app/edited/{user}"));

        // These long tasks need no other permission than an edit, so root omits them.
        if user == "ann" {
            revert(&mut console, "app/edited/ann");
            preserve_values(&mut console);
        }

        list_leases_and_locks(&mut console);
        list_the_rest(&mut console);
        if user == "root" {
            see_everything(&mut console);
        } else {
            see_one_role(&mut console);
        }
        fit_the_screen(&mut console);
        console.activate("header", "Log out");
        console.browser.wait_for("!document.body.textContent.includes('app/')");
    }
    assert_eq!(console.browser.errors(), [""; 0]);
}

#[test]
#[ignore = "needs Chromium"]
fn the_history_has_times() {
    let mut console = Console::start(&[]);
    console.log_in("root");
    console.put("key", "value", 0);
    console.go("keys?key=key");
    console.see("#history time", ":");
}

#[test]
#[ignore = "needs Chromium"]
fn json_is_indented_without_loss_and_not_broken_without_a_warning() {
    const STORED: &str = r#"{"n":12345678901234567890123,"n":["a,\":{",{}]}"#;
    const INDENTED: &str = "{\n  \"n\": 12345678901234567890123,\n  \"n\": [\n    \
                            \"a,\\\":{\",\n    {}\n  ]\n}";
    const BROKEN: &str = r#"{"db": {"pool": 5,}"#;

    let mut console = Console::start(&[]);
    console.log_in("root");
    console.put("key", STORED, 0);
    console.go("keys?key=key");
    console.see("#key", "JSON, indented");
    assert_eq!(console.browser.text("document.querySelector('#key pre').textContent"), INDENTED);
    console.activate("#key", "Show as stored");
    console.see("#key pre", STORED);

    console.activate("#key", "Edit");
    console.activate("dialog", "Indent JSON");
    assert_eq!(console.browser.text("document.querySelector('textarea').value"), INDENTED);

    // A second press of the same button must not pass the warning.
    for _ in 0..2 {
        console.save(BROKEN);
        console.see("dialog:not([aria-busy]) #change-error", "is valid JSON, but yours is not");
        assert_eq!(console.get("key")["value"], base64(STORED));
    }
    console.activate("dialog", "Save invalid JSON");
    console.see("#key pre", BROKEN);
    assert_eq!(console.browser.errors(), [""; 0]);
}

#[test]
#[ignore = "needs Chromium"]
fn alarms_and_a_failing_backup_are_shown() {
    let folder = tempfile::tempdir().unwrap();
    let target = folder.path().join("archive");
    std::fs::create_dir(&target).unwrap();
    let flag = format!("--backup-url={}", target.display());
    let mut console = Console::start(&[flag]);
    console.log_in("root");
    console.go("alarms");
    console.see("#backups", "The backup was last up to date");
    console.see("#health-word", "Healthy");
    console.see("#backups", "archive");
    console.see("#alarms", "No alarm is active.");

    // A file instead of the directory makes every upload fail.
    std::fs::rename(&target, folder.path().join("moved")).unwrap();
    std::fs::write(&target, "").unwrap();
    console.put("key", "value", 0);
    console.see("#backups .findings", "backup");
    console.see("#backups", "The last error");
    console.see("#health-word", "Degraded");

    console.fill(0);
    console.activate("header", "Log out");
    console.log_in("ann");
    console.see("#backups td", "hidden");

    let id = console.call("maintenance/status", &json!({}))["header"]["member_id"].take();
    let alarm = json!({ "action": "ACTIVATE", "memberID": id, "alarm": "NOSPACE" });
    console.call("maintenance/alarm", &alarm);
    console.see("#alarms", "n1 NOSPACE");
    console.see("#health-word", "Writes fail");
    assert_eq!(console.browser.errors(), [""; 0]);
}

#[test]
#[ignore = "needs Chromium"]
fn topics_show_their_figures_and_hostile_messages_stay_text() {
    let mut console = Console::start(&[]);
    console.log_in("root");

    // The name has the characters that end or shorten a path.
    let topic = format!("{HOSTILE}/../?#%");
    let settings = json!({ "max_deliveries": 1 });
    console.send("PUT", "/topic", &json!({ "topic": topic, "settings": settings }));
    let append = |messages: &[String], delay_ms: u64| {
        let body = json!({ "topic": topic, "messages": messages, "delay_ms": delay_ms });
        console.send("PUT", "/messages?encoding=base64", &body);
    };
    append(&[base64("poison"), base64(HOSTILE), base64(b"\xff\x00")], 0);
    append(&vec![base64("x".repeat(2_000)); 60], 3_600_000);

    let take = json!({ "topic": topic, "max": 2, "ack_within_ms": 3_600_000 });
    let delivery =
        console.send("POST", "/take?encoding=base64", &take)["messages"][0]["delivery"].take();
    console.send(
        "POST",
        "/nack",
        &json!({ "topic": topic, "delivery": delivery, "error": HOSTILE }),
    );
    console.see("#findings", "has dead letters: 1");

    console.go("usage");
    console.see("#quota", HOSTILE);
    console.go("topics");
    console.see("#topics", &format!("{topic} 1 60 1 1"));
    console.see("#topics", "max. deliveries 1");

    console.activate("#topics", "<img");
    for text in ["Message 2 running 1", HOSTILE, "Message 3 waiting 0", r"\xff\x00", "4 delayed"] {
        console.see("#messages", text);
    }
    fit_each_width(&mut console);
    console.activate("#messages", "Next page");
    console.activate("#messages", "Message 63");
    console.see("#message", "2,000 bytes");
    fit_each_width(&mut console);

    console.activate("#message", "All messages");
    console.activate("#messages", "Dead");
    console.see("#messages", "Purge all dead letters");
    console.see("#messages", "Message 1 dead too many deliveries 1");
    console.see("#messages", &format!("{HOSTILE} poison"));
    fit_each_width(&mut console);
    redrive_and_purge(&mut console, &topic);

    console.activate("header", "Log out");
    console.browser.wait_for("!document.body.textContent.includes('onerror')");
    assert_eq!(console.browser.errors(), [""; 0]);
}

/// Presses each button of a topic, and checks its waiting, delayed, running and dead messages.
fn redrive_and_purge(console: &mut Console, topic: &str) {
    let batch = json!({ "topic": topic, "messages": [1, 2] });
    console.send("PUT", "/messages", &batch);
    let take = json!({ "topic": topic, "max": 3, "ack_within_ms": 3_600_000 });
    for message in console.send("POST", "/take", &take)["messages"].as_array().unwrap() {
        console.send("POST", "/nack", &json!({ "topic": topic, "delivery": message["delivery"] }));
    }

    for (path, answer, counts) in [
        (&["Purge all dead"][..], "Cancel", "0 60 1 4"),
        (&["Message 1", "Redrive message 1"], "Redrive", "1 60 1 3"),
        (&["All messages", "Message 3", "Purge message 3"], "Purge", "1 60 1 2"),
        (&["All messages", "Dead", "Redrive all dead"], "Redrive", "3 60 1 0"),
        (&["Delayed", "Purge all delayed"], "Purge", "3 0 1 0"),
        (&["All", "Purge all messages"], "Purge", "0 0 0 0"),
    ] {
        for label in path {
            console.activate(":is(#message, #messages)", label);
        }
        console.see("#confirm", topic);
        console.activate("#confirm", answer);
        console.browser.wait_for("!document.querySelector('dialog[open]')");
        console.see("#topic", &format!("{topic} {counts}"));
    }
}

/// Walks the tree with the keyboard, turns a page, and follows the changes of another client.
fn browse(console: &mut Console, keys: usize) {
    console.go("keys");
    console.browser.value("document.querySelector('.tree').focus()");
    console.press(&["ArrowDown", "ArrowRight"]);
    console.see(".tree", HOSTILE);
    console.press(&["ArrowDown", "ArrowDown", "ArrowRight"]);
    console.see(".tree", "host");
    console.press(&["ArrowDown", "Enter"]);
    console.see("#key", "db1.example.com");

    console.activate(".tree", "many/");
    console.see(".tree", "0000049");
    let shown = console.browser.text("document.querySelector('.tree').textContent");
    assert!(shown.replace(',', "").contains(&format!("many/{keys} keys")), "{shown}");
    console.activate(".tree", "Next page");
    console.see(".tree", "0000099");
    console.browser.wait_for("document.querySelectorAll('.tree a').length < 70");

    // The address alone reproduces the view.
    let address = console.browser.text("location.href");
    console.browser.open("about:blank");
    console.browser.open(&address);
    console.see(".tree", "0000099");
    console.see("#key", "db1.example.com");

    console.put("app/many/0000050-new", "", 0);
    console.see(".tree", "0000050-new");
    console.call("kv/deleterange", &json!({ "key": base64("app/many/0000050-new") }));
    console.browser.wait_for(&format!("!{}.includes('0000050-new')", text_of(".tree")));
}

fn search(console: &mut Console, keys: usize) {
    let last = format!("app/many/{:07}", keys - 1);
    console.go("keys");
    console.type_into("[name=prefix]", &last);
    console.press(&["Enter"]);
    console.see(".tree", &format!("{:07} 1 B", keys - 1));
    console.go("keys");
    console.type_into("[name=find]", "DB/HO");
    console.press(&["Enter"]);
    console.see(".tree", "app/db/host");
}

/// Creates and edits a key. The second edit conflicts with the write of another client.
fn edit(console: &mut Console, key: &str) {
    console.go("keys");
    console.activate("#keys", "New key");
    console.type_into("#change-key", key);
    console.save("first");
    console.see("#key", "first");
    console.activate("#key", "Edit");
    console.save("second");
    console.see("#key", "second");

    console.activate("#key", "Edit");
    console.put(key, "theirs", 0);
    console.see("#key", "theirs");
    console.save("mine");
    console.see("#change-error", "Someone else has changed this key");
    console.see("#change-details ins", "theirs");
    assert_eq!(console.browser.text("document.querySelector('textarea').value"), "mine");
    assert_eq!(console.get(key)["value"], base64("theirs"));
    console.activate("dialog", "Overwrite");
    console.see("#key", "mine");
}

/// Reverts the key that [`edit`] has written, then deletes and restores it.
fn revert(console: &mut Console, key: &str) {
    console.see("#history li del", "theirs");
    console.see("#history li ins", "mine");
    console.activate("#history li:nth-child(4)", "Revert");
    console.activate("dialog", "Revert");
    console.see("#key", "first");

    console.activate("#key", "Delete");
    console.activate("dialog", "Delete");
    console.see("#history li", "deleted");
    assert_eq!(console.get(key), Value::Null);
    assert_eq!(console.browser.text("document.activeElement.id"), "console");
    console.go(&format!("keys?prefix={key}"));
    console.activate("#keys", "History of the key");
    console.activate("#history li:nth-child(2)", "Revert");
    console.activate("dialog", "Revert");
    console.see("#key", "first");
    console.see("#history li:nth-child(2)", "deleted");
}

/// Types one letter into each value. All other bytes and the lease must stay.
fn preserve_values(console: &mut Console) {
    let values = [
        HOSTILE.into(),
        b"\r\none\r\ntwo\r\n".to_vec(),
        b"one\r\ntwo\nthree\r\\x41".to_vec(),
        "\u{feff}{\"n\": 12345678901234567890123, \"s\": \"\u{a0}\u{202e}\\x41\"}".into(),
        Vec::from_iter(0..=u8::MAX),
        "a line of a large value\n".repeat(5_000).into(),
    ];
    for (index, value) in values.iter().enumerate() {
        // A URL's path cannot name this key.
        let key = [format!("app/edited/../{index}").as_bytes(), b"\xff"].concat();
        console.put(&key, value, HOLDER);
        console.go(&format!("keys?key=app/edited/../{index}%5Cxff"));
        console.activate("#key", "Edit");
        console.browser.call("Input.insertText", json!({ "text": "Z" }));
        console.activate("dialog", "Save");
        console.see("#history mark", "Z");
        let stored = console.get(&key);
        assert!(stored["value"] == base64([b"Z", &value[..]].concat()), "value {index} differs");
        assert_eq!(stored["lease"], HOLDER.to_string());
    }
}

fn list_leases_and_locks(console: &mut Console) {
    console.go("locks");
    console.see("#locks td:nth-child(2)", "worker-17 lease 0000000000000011");
    console.see("#locks td:nth-child(4)", "worker-18 lease 0000000000000012");
    console.activate("#locks", "0000000000000012");
    console.see("#lease", "app/lock/12");

    console.go("leases");
    console.see("#leases", "app/lock/12");
    let left = "document.querySelector('#leases progress').value";
    let before = console.browser.value(left);
    console.browser.wait_for(&format!("{left} < {before} - 1000"));
}

fn list_the_rest(console: &mut Console) {
    console.go("topics");
    console.see("#topics", "jobs 1 0 0 0");
    console.activate("#topics", "jobs");
    console.see("#messages", "Message 1 waiting");
    console.go("users");
    console.see("#users", "ann app");
    console.see("#roles", "read and write: app/…");
    console.go("usage");
    console.see("#quota", "jobs");
    console.activate("#usage", "app/");
    console.see("#usage td", "app/");
    console.see("#usage", "app/many/");
    console.see("#load", "The requests to this member");
    console.go("alarms");
    console.see("#alarms", "No alarm is active.");
    console.see("#backups", "--backup-url");
}

fn see_everything(console: &mut Console) {
    for view in ["keys", "leases", "topics", "usage"] {
        console.go(view);
        console.see("#console", "secret");
    }
    console.go("leases");
    console.activate("#leases", "Next page");
    console.see("#leases", "51 to 63 of 63");
}

fn see_one_role(console: &mut Console) {
    for view in VIEWS.into_iter().skip(1).chain(["keys?find=e"]) {
        console.go(view);
        let text = console.browser.text(&text_of("#console"));
        assert!(!text.contains("secret") && !text.contains("Purge"), "{view}: {text}");
        assert_eq!(console.browser.text(&text_of("#console .error")), "", "{view}");
    }
    console.go("keys?key=motd");
    console.see("#key", "You may read this key, but not change it.");
    console.go("keys?key=secret/key");
    console.see("#key", "Your roles do not allow");
}

fn fit_the_screen(console: &mut Console) {
    for view in VIEWS {
        console.go(view);
        fit_each_width(console);
    }
}

/// Asserts that the view is not wider than the screen, and that no table is wider than its section.
fn fit_each_width(console: &mut Console) {
    let wide = "[...document.querySelectorAll('html, section')] \
                .filter((part) => part.clientWidth < part.scrollWidth).length";
    for (width, colours) in [(390, "dark"), (1_100, "light")] {
        console.browser.size(width, 800);
        console.browser.colours(colours);
        console.browser.wait_for(&format!("innerWidth === {width} && {wide} === 0"));
    }
}

fn base64(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}

/// Returns a JavaScript expression for the visible text of an element, with single spaces.
fn text_of(selector: &str) -> String {
    format!("(document.querySelector({selector:?})?.innerText ?? '').replace(/\\s+/g, ' ')")
}

/// A browser with the page of a member that has users.
struct Console {
    browser: Browser,
    cluster: Cluster,
    /// The token of root, for the requests of another client.
    token: String,
}

impl Console {
    fn start(flags: &[String]) -> Self {
        let mut browser = Browser::start();
        let mut cluster = Cluster::new(1);
        let member = &mut cluster.members[0];
        let file = member.data_dir.with_extension("password");
        std::fs::write(&file, PASSWORD).unwrap();
        member.flags.extend_from_slice(flags);
        member.flags.extend([
            format!("--root-password-file={}", file.display()),
            format!("--max-txn-ops={KEYS_PER_TRANSACTION}"),
            "--bcrypt-cost=4".to_owned(),
            "--auth-token-ttl=3600".to_owned(),
        ]);
        cluster.start_all();
        let member = &cluster.members[0];
        let login = json!({ "name": "root", "password": PASSWORD }).to_string();
        let answer = Request::new("POST", "/login").body(login).send(member.client_port).unwrap();
        let token = format!("Bearer {}", answer.json()["token"].as_str().unwrap());
        browser.size(1_100, 800);
        browser.open(&member.client_url());
        Self { browser, cluster, token }
    }

    fn start_as_root() -> Self {
        let mut console = Self::start(&[]);
        console.log_in("root");
        console
    }

    /// Creates the user `ann`, whose role covers `app/`, and the data of all views.
    fn fill(&self, keys: usize) {
        self.call("auth/role/add", &json!({ "name": "app" }));
        for perm in [
            json!({ "permType": "READWRITE", "key": base64("app/"), "range_end": base64("app0") }),
            json!({ "key": base64("motd") }),
            json!({ "key": base64("/quorate/topics/jobs") }),
        ] {
            self.call("auth/role/grant", &json!({ "name": "app", "perm": perm }));
        }
        self.call("auth/user/add", &json!({ "name": "ann", "password": PASSWORD }));
        self.call("auth/user/grant", &json!({ "user": "ann", "role": "app" }));
        for id in [HOLDER, WAITER, SECRET].into_iter().chain(900..960) {
            self.call("lease/grant", &json!({ "ID": id, "TTL": 7_200 }));
        }
        for lease in [HOLDER, WAITER] {
            self.put(format!("app/lock/{lease:x}"), format!("worker-{lease}"), lease);
        }
        self.put("secret/key", "", SECRET);
        self.put("motd", "hello", 0);
        self.put("app/db/host", "db1.example.com", 0);
        self.put(format!("app/{HOSTILE}"), HOSTILE, 0);
        for topic in ["jobs", "secret"] {
            self.send("PUT", "/topic", &json!({ "topic": topic }));
            self.send("PUT", "/message", &json!({ "topic": topic, "message": 1 }));
        }
        for first in (0..keys).step_by(KEYS_PER_TRANSACTION) {
            let indexes = first..keys.min(first + KEYS_PER_TRANSACTION);
            let pairs = indexes.map(|index| (format!("app/many/{index:07}"), json!(1)));
            self.send("PUT", "/kv", &Value::Object(pairs.collect()));
        }
    }

    fn send(&self, method: &str, path: &str, body: &Value) -> Value {
        let request = Request::new(method, path).header("authorization", &self.token);
        let answer = request.body(body.to_string()).send(self.cluster.members[0].client_port);
        let answer = answer.unwrap();
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
        answer.json()
    }

    fn call(&self, path: &str, body: &Value) -> Value {
        self.send("POST", &format!("/v3/{path}"), body)
    }

    fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: u64) {
        self.call("kv/put", &json!({ "key": base64(key), "value": base64(value), "lease": lease }));
    }

    fn get(&self, key: impl AsRef<[u8]>) -> Value {
        self.call("kv/range", &json!({ "key": base64(key) }))["kvs"][0].clone()
    }

    fn log_in(&mut self, user: &str) {
        self.browser.wait_for("document.querySelector('#login-submit:enabled')?.checkVisibility()");
        self.type_into("#login-name", user);
        self.type_into("#login-password", PASSWORD);
        self.press(&["Enter"]);
        self.see("#user", user);
    }

    /// Opens a view, and waits until it is drawn.
    fn go(&mut self, view: &str) {
        self.browser.value(&format!(
            "new Promise((done) => {{
                const address = new URL('#{view}', location).href;
                if (address === location.href) return done();
                onhashchange = (event) => event.newURL === address && done();
                location.assign(address);
            }})"
        ));
        self.browser.wait_for("!document.querySelector('[aria-busy]')");
    }

    /// Waits until the first element that matches `selector` contains a text.
    fn see(&mut self, selector: &str, text: &str) {
        self.browser.wait_for(&format!("{}.includes({text:?})", text_of(selector)));
    }

    fn press(&mut self, keys: &[&str]) {
        for key in keys {
            self.browser.press(key);
        }
    }

    /// Presses Enter on the first link or button within `scope` whose text begins with `label`.
    fn activate(&mut self, scope: &str, label: &str) {
        let control = format!(
            "[...document.querySelectorAll('{scope} :is(a, button)')] \
             .find((one) => one.checkVisibility() && one.textContent.startsWith({label:?}))"
        );
        self.browser.wait_for(&format!("!document.querySelector('[aria-busy]') && {control}"));
        self.browser.value(&format!("{control}.focus()"));
        self.press(&["Enter"]);
    }

    /// Replaces the text of a field.
    fn type_into(&mut self, selector: &str, text: &str) {
        let field = format!("document.querySelector({selector:?})");
        self.browser.value(&format!("{field}.focus(), {field}.select()"));
        self.browser.call("Input.insertText", json!({ "text": text }));
    }

    /// Opens the editor of an existing key.
    fn open_editor(&mut self, key: &str) {
        self.go(&format!("keys?key={key}"));
        self.activate("#key", "Edit");
    }

    /// Lets the next request for `path` reach the member, but holds its response. In the page,
    /// `deliver()` then passes it on, and `lose()` fails the request.
    fn hold_response(&mut self, path: &str) {
        self.browser.value(&format!(
            "{{
                const original = fetch;
                window.fetch = async (url, options) => {{
                    if (!url.endsWith({path:?})) return original(url, options);
                    window.fetch = original;
                    const response = await original(url, options);
                    return new Promise((resolve, reject) => {{
                        window.deliver = () => resolve(response);
                        window.lose = () => reject(new TypeError('lost'));
                        document.body.dataset.held = '';
                    }});
                }};
            }}"
        ));
    }

    /// Waits for the response that [`Self::hold_response`] holds, and runs a script.
    fn once_held(&mut self, script: &str) {
        self.browser.wait_for("'held' in document.body.dataset");
        self.browser.value(&format!("delete document.body.dataset.held, {script}"));
    }

    /// Replaces the value in the editor, and submits it.
    fn save(&mut self, value: &str) {
        self.type_into("#change-value", value);
        self.activate("dialog", "Save");
    }
}
