//! Sets up TLS and users as in `docs/operating/security.md`, on loopback and free ports. Then uses
//! each of quorate's clients with the resulting certificates.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_client::{Client, Code, Options, PutOptions};
use quorate_harness::clients::browser::Browser;
use quorate_harness::process::{Process, WAIT_MAX, run_command, without_settings};
use quorate_harness::programs::{program, python};
use quorate_harness::{READY, ports};
use quorate_tls::{Tls, TlsConfig};
use serde_json::json;
use tempfile::TempDir;

const GUIDE: &str = include_str!("../../../../../docs/operating/security.md");
const FIRST_CLUSTER: &str = include_str!("../../../../../docs/operating/cluster.md");

/// The commands that start the cluster of [`FIRST_CLUSTER`] without systemd, and set its variables.
const START: &str = "\
quorate certs create n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3
quorate serve --config cluster.toml --member n1
quorate serve --config cluster.toml --member n2
quorate serve --config cluster.toml --member n3
export QUORATE_ENDPOINTS=https://10.0.0.1:2379,https://10.0.0.2:2379,https://10.0.0.3:2379
export QUORATE_CLIENT_CERTS=certs/root
";

/// Returns the cluster file and the commands of the guide, with loopback addresses and free ports.
fn local_guide() -> String {
    // All members share one directory here.
    let (first_start, _) = FIRST_CLUSTER.split_once("## Add or remove a member").unwrap();
    let cluster_file = blocks(first_start, "toml").replace("/etc/quorate/", "");

    let (setup, _) = GUIDE.split_once("### Passwords").unwrap();
    let commands = with_results_as_comments(&blocks(setup, "console"));

    let mut guide = format!("```toml\n{cluster_file}```\n```sh\n{START}{commands}```\n");
    for host in ["10.0.0.1", "10.0.0.2", "10.0.0.3"] {
        for port in [2379, 2380] {
            let local = format!("127.0.0.1:{}", ports::free());
            guide = guide.replace(&format!("{host}:{port}"), &local);
        }
        guide = guide.replace(host, "127.0.0.1");
    }
    guide
}

/// Returns the lines of all code blocks in a language.
fn blocks(guide: &str, language: &str) -> String {
    let fence = format!("```{language}\n");
    guide.split(fence.as_str()).skip(1).map(|rest| rest.split_once("```").unwrap().0).collect()
}

/// Turns a console's text into one line for each command, in the form of [`Secured::check`].
fn with_results_as_comments(console: &str) -> String {
    let lines = console.split("$ ").skip(1).map(|text| {
        let (command, output) = text.split_once('\n').unwrap();
        match output.trim().strip_prefix("Error: ") {
            Some(error) => format!("{command} # fails: {}\n", error.trim_matches(['…', ' '])),
            None => format!("{command} # prints: {}\n", output.trim()),
        }
    });
    lines.collect::<String>().replace(" # prints: \n", "\n")
}

/// The cluster that the guide leaves.
struct Secured {
    /// The running members. They end before their directory is removed.
    members: Vec<Process>,
    /// The client URLs.
    urls: Vec<String>,
    directory: TempDir,
}

impl Secured {
    /// Runs each command of the guide, and checks its result. Each member also gets `flags`.
    fn by_the_guide(flags: &str) -> Self {
        let guide = local_guide();
        let script = blocks(&guide, "sh");
        assert!(script.split("://").skip(1).all(|rest| rest.starts_with("127.0.0.1:")), "{script}");

        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("cluster.toml"), blocks(&guide, "toml")).unwrap();
        let mut secured = Self { members: Vec::new(), urls: Vec::new(), directory };
        let mut exports = String::new();
        let mut refusals = 0;

        for line in script.lines() {
            if let Some(urls) = line.strip_prefix("export QUORATE_ENDPOINTS=") {
                secured.urls = urls.split(',').map(str::to_owned).collect();
            }

            if line.starts_with("export ") || line.starts_with("unset ") {
                exports += &format!("{line}\n");
            } else if line.starts_with("quorate serve ") {
                let mut shell = secured.shell(&format!("{exports}exec {line} {flags}"));
                secured.members.push(Process::spawn(&mut shell));
            } else {
                refusals += usize::from(line.contains("# fails: "));
                secured.check(&exports, line);
            }
        }

        assert_eq!((secured.members.len(), refusals), (3, 2));
        secured
    }

    fn shell(&self, script: &str) -> Command {
        let mut shell = Command::new("/bin/sh");
        shell.arg("-c").arg(script).stdin(Stdio::null()).current_dir(&self.directory);
        shell.env_clear().env("PATH", Path::new(program()).parent().unwrap());
        without_settings(&mut shell);
        shell
    }

    /// Runs a command, whose comment states its output or its error.
    fn check(&self, exports: &str, line: &str) {
        for member in &self.members {
            member.stderr.wait_for(READY);
        }

        let outcome = run_command(&mut self.shell(&format!("{exports}exec /usr/bin/env {line}")));
        let is_expected = if let Some((_, text)) = line.split_once("# fails: ") {
            outcome.code != Some(0) && outcome.stderr.contains(text)
        } else {
            let (_, text) = line.split_once("# prints: ").unwrap_or_default();
            outcome.code == Some(0) && outcome.stdout.contains(text)
        };
        assert!(is_expected, "{line}: {outcome:?}");
    }

    /// Runs the command line with a client's certificate, like [`Self::check`].
    fn run(&self, client: &str, arguments: &str) {
        let exports = format!("export QUORATE_ENDPOINTS={}\n", self.urls.join(","));
        self.check(&exports, &format!("quorate --certs certs/{client} {arguments}"));
    }

    /// Returns the folder of the application's certificate.
    fn shop(&self) -> PathBuf {
        self.directory.path().join("certs/shop")
    }
}

#[tokio::test]
async fn the_guide_leads_from_nothing_to_mutual_tls_and_users() {
    let secured = Secured::by_the_guide("");
    let passwd = "user passwd root --interactive=false < certs/root/ca.crt";
    secured.run("root", &format!("{passwd} # fails: --no-password"));

    let tls = Tls::load(TlsConfig::client_folder(secured.shop())).unwrap();
    let options = Options::new().tls(tls).connect_timeout(WAIT_MAX).request_timeout(WAIT_MAX);
    let client = Client::connect(secured.urls.clone(), options).unwrap();
    client.put("/shop/rust", "yes", PutOptions::new()).await.unwrap();
    let denial = client.put("greeting", "no", PutOptions::new()).await.unwrap_err();
    assert_eq!(denial.code(), Some(Code::PermissionDenied));
}

#[test]
#[ignore = "needs Chromium, libnss3-tools, and Python with the dependencies of the package"]
fn after_the_guide_a_certificate_is_enough_for_python_and_the_console_but_no_other_page() {
    // This flag allows other pages as much as possible.
    let secured = Secured::by_the_guide("--cors='*'");
    secured.run("root", "role grant-permission shop readwrite --topic orders");
    use_python(&secured);

    let mut browser = Browser::start_with_certificate(&secured.shop());
    use_the_console(&secured, &mut browser);
    fail_to_log_in(&mut browser);
    assert_eq!(browser.errors(), [""; 0]);

    // Another port is another origin. The first member's own page shows that the attacks work.
    attack(&mut browser, &secured.urls[1], &secured.urls[0]);
    secured.run("root", "get /shop/attack/ --prefix --count-only # prints: 0");
    attack(&mut browser, &secured.urls[0], &secured.urls[0]);
    secured.run("root", "get /shop/attack/ --prefix --count-only # prints: 3");
}

const PYTHON: &str = r#"
import asyncio, sys
from quorate import Cluster, DistDict, Lock, PermissionDenied, Queue, aio

certs, *urls = sys.argv[1:]
with Cluster(urls, certs=certs, timeout=60) as cluster:
    d = DistDict(cluster)
    revision = d.transact(set={"/shop/python": "old"})
    with Lock(cluster, "/shop/lock", ttl=600) as lock:
        d.fenced(lock)["/shop/python"] = "new"
    assert d.get("/shop/python", revision=revision) == "old"

    orders = Queue(cluster, "orders")
    orders.put("order")
    assert orders.get() == "order"

    try:
        d.transact(delete=["greeting"])
        sys.exit("the certificate has too many permissions")
    except PermissionDenied:
        pass

async def main():
    async with aio.Cluster(urls, certs=certs, timeout=60) as cluster:
        assert await aio.DistDict(cluster).transact(if_values={"/shop/python": "new"})

asyncio.run(main())
"#;

fn use_python(secured: &Secured) {
    let mut python = python();
    python.args(["-c", PYTHON]).arg(secured.shop()).args(&secured.urls);

    let outcome = run_command(&mut python);
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
}

/// Waits until the first element that matches `selector` shows a text.
fn see(browser: &mut Browser, selector: &str, text: &str) {
    let element = format!("document.querySelector({selector:?})");
    let has_text = format!("{element}.innerText.includes({text:?})");
    browser.wait_for(&format!("{element}?.checkVisibility() && {has_text}"));
}

fn click(browser: &mut Browser, selector: &str) {
    browser.value(&format!("document.querySelector({selector:?}).click()"));
}

fn use_the_console(secured: &Secured, browser: &mut Browser) {
    browser.open(&secured.urls[0]);
    see(browser, "#user", "shop");
    see(browser, "#events", "leads in term");

    browser.value("location.hash = 'keys?key=/shop/open'");
    see(browser, "#history", "yes");
    click(browser, "#key .bar button");
    browser.call("Input.insertText", json!({ "text": "oh " }));
    click(browser, "#change-submit");
    see(browser, "#key pre", "oh yes");
    secured.run("root", "get /shop/open # prints: oh yes");

    browser.value("location.hash = 'topics'");
    see(browser, "#topics", "orders");
}

/// Sends a wrong password. The member still accepts the certificate, which must not hide the error.
fn fail_to_log_in(browser: &mut Browser) {
    click(browser, "#switch-user");
    for (text, key) in [("root", "Tab"), ("wrong", "Enter")] {
        browser.call("Input.insertText", json!({ "text": text }));
        browser.press(key);
    }

    // The button is enabled again after the poll that follows the login.
    see(browser, "#login:has(#login-submit:enabled)", "the password is wrong");
    see(browser, "#login-skip", "Continue as shop");
    click(browser, "#login-skip");
    see(browser, "#topics", "orders");
}

/// A function that writes a key with a request, a WebSocket and a form, and waits for each of them.
const ATTACK: &str = r#"async (target) => {
    const url = `${target}/quorate/v3/kv/put`;
    const put = (name) => JSON.stringify({ key: btoa(`/shop/attack/${name}`), padding: "=" });

    const options = { method: "POST", mode: "no-cors", credentials: "include" };
    await fetch(url, { ...options, body: put("fetch") });

    const socket = new WebSocket(url.replace("https", "wss"));
    socket.onopen = () => socket.send(put("socket"));
    await new Promise((done) => { socket.onmessage = socket.onclose = done; });

    // A form sends `name=value`, and the `=` lies in a field that the gateway ignores.
    const add = (parent, tag, properties) =>
        parent.appendChild(Object.assign(document.createElement(tag), properties));
    const frame = add(document.body, "iframe", { name: "frame" });
    const form = add(document.body, "form", { action: url, method: "post", target: "frame" });
    form.enctype = "text/plain";
    add(form, "input", { name: put("form").slice(0, -3), value: '"}' });
    await new Promise((done) => { frame.onload = done; form.submit(); });
}"#;

/// Writes to the member at the URL `target`, from a page of `origin` that has no security policy.
fn attack(browser: &mut Browser, origin: &str, target: &str) {
    browser.open(&format!("{origin}/version"));
    browser.value(&format!("({ATTACK})({target:?})"));
}
