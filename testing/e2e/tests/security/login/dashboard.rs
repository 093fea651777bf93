//! The dashboard's login form in a real browser.

use std::time::{Duration, Instant};

use quorate_harness::clients::browser::Browser;
use quorate_harness::clients::http::Request;
use quorate_harness::process::{Process, WAIT_MAX, quorate, run_command};
use quorate_harness::{Member, ports};
use serde_json::json;

use super::{PASSWORD, change, start, status, token};

fn submit(browser: &mut Browser, name: &str, password: &str) {
    browser.wait_for("document.querySelector('#login-submit:enabled')?.checkVisibility()");
    browser.value("document.getElementById('login-name').select() ?? true");
    for (text, key) in [(name, "Tab"), (password, "Enter")] {
        browser.call("Input.insertText", json!({ "text": text }));
        browser.press(key);
    }
}

fn wait_for_text(browser: &mut Browser, text: &str) {
    browser.wait_for(&format!("document.body.innerText.includes({text:?})"));
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_asks_for_a_login_and_sends_it_to_no_other_member() {
    let mut browser = Browser::start();
    let browser = &mut browser;
    let mut cluster = start(3);
    let [first, second, _] = &mut cluster.members[..] else { unreachable!() };
    let root = token(first, "root", PASSWORD);
    let ann = json!({ "name": "ann", "password": "another secret" });
    change(first, &root, "user/add", &ann);

    browser.open(&first.client_url());
    submit(browser, "ann", "wrong");
    wait_for_text(browser, "the user name or the password is wrong");
    submit(browser, "ann", "another secret");
    for text in ["Only users with the role root", "n2", "n3"] {
        wait_for_text(browser, text);
    }
    assert_eq!(browser.text("document.getElementById('user').innerText"), "ann");
    browser.value("document.querySelector('footer a').click()");
    wait_for_text(browser, r#""members""#);

    change(second, &root, "user/changepw", &ann);
    wait_for_text(browser, "Your login has ended");
    submit(browser, "root", PASSWORD);
    browser.wait_for("document.querySelector('#log-table td')?.checkVisibility()");

    let held = browser.text("sessionStorage.getItem('quorate-token')");
    assert_eq!(status(second, &held), 200);
    browser.value("document.getElementById('logout').click() ?? true");
    browser.wait_for("document.querySelector('#login-submit:enabled')?.checkVisibility()");
    // The read makes the member apply the logout.
    assert_eq!([status(second, &root), status(second, &held)], [200, 401]);
    assert_eq!(browser.value("document.querySelectorAll('#log-table td').length"), 0);
    assert_eq!(browser.text("sessionStorage.length + document.cookie"), "0");

    // The browser would report each attempt to reach another member as a violation of the policy.
    submit(browser, "root", PASSWORD);
    wait_for_text(browser, "seen by n1");
    first.kill();
    wait_for_text(browser, "This address does not answer");
    assert_eq!(browser.errors(), [""; 0]);
}

#[test]
#[ignore = "needs Chromium"]
fn a_member_that_cannot_check_logins_says_that_it_has_no_leader() {
    let mut browser = Browser::start();
    let mut cluster = start(3);
    cluster.members.iter_mut().for_each(Member::kill);
    cluster.members[0].start();

    let member = &cluster.members[0];
    let begun = Instant::now();
    while Request::new("GET", "/").send(member.client_port).is_err() {
        assert!(begun.elapsed() < WAIT_MAX, "the member must serve its page");
        std::thread::sleep(Duration::from_millis(20));
    }

    browser.open(&member.client_url());
    wait_for_text(&mut browser, "runs, but has no leader");
    assert_eq!(browser.text("document.title"), "No leader · quorate");
}

#[test]
#[ignore = "needs Chromium"]
fn the_buttons_of_dev_end_with_the_login_of_root() {
    let directory = tempfile::tempdir().unwrap();
    let ports = [(); 3].map(|()| ports::free_pair().to_string());
    let mut command = quorate(&["dev", "--client-ports", &ports.join(",")]);
    let dev = Process::spawn(command.current_dir(directory.path()));
    dev.stdout.wait_for("ready after");

    let url = format!("http://127.0.0.1:{}", ports[0]);
    for line in ["user add root:secret", "user add ann:secret", "auth enable"] {
        let mut command = quorate(&["--endpoints", &url, "--command-timeout=1m"]);
        let outcome = run_command(command.args(line.split(' ')));
        assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
    }

    let mut browser = Browser::start();
    browser.open(&url);
    submit(&mut browser, "root", "secret");
    for state in ["stopped", "running"] {
        let button = format!("document.getElementById('dev3-{state}')");
        browser.wait_for(&button);
        browser.value(&format!("{button}.click()"));
        browser.wait_for(&format!("{button}.ariaPressed === 'true'"));
    }

    browser.value("document.getElementById('logout').click()");
    submit(&mut browser, "ann", "secret");
    wait_for_text(&mut browser, "Only users with the role root");
    assert_eq!(browser.value("document.querySelectorAll('.faults button').length"), 0);
    assert!(!browser.text("document.body.innerText").contains("Try a fault"));
    assert_eq!(browser.errors(), [""; 0]);
}

#[test]
#[ignore = "needs Chromium and libnss3-tools"]
fn the_page_of_dev_survives_the_stop_of_each_member_with_users_and_tls() {
    let directory = tempfile::tempdir().unwrap();
    let command = |line: &str| {
        let mut command = quorate(&[]);
        command.args(line.split(' ')).current_dir(directory.path());
        command
    };
    let run = |line: &str| {
        let outcome = run_command(&mut command(line));
        assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
    };

    let ports = [(); 3].map(|()| ports::free_pair().to_string());
    let dev = Process::spawn(command("dev --certs certs --client-ports").arg(ports.join(",")));
    dev.stdout.wait_for("ready after");

    let url = format!("https://127.0.0.1:{}", ports[0]);
    for line in ["user add root --no-password", "auth enable"] {
        run(&format!("{line} --certs certs/root --endpoints {url} --command-timeout 1m"));
    }

    let mut browser = Browser::start_with_certificate(&directory.path().join("certs/root"));
    browser.open(&url);
    for (stopped, next) in [("dev1", "dev2"), ("dev2", "dev3"), ("dev3", "dev1")] {
        wait_for_text(&mut browser, "Healthy");
        run(&format!("dev stop {stopped}"));
        wait_for_text(&mut browser, &format!("seen by {next}"));
        wait_for_text(&mut browser, "Degraded");
        run("dev start");
    }

    assert_eq!(browser.text("document.getElementById('user').innerText"), "root");
    assert_eq!(browser.errors(), [""; 0]);
}
