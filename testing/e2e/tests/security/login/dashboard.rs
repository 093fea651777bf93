//! The dashboard's login form in a real browser.

use quorate_harness::clients::browser::Browser;
use quorate_harness::ports;
use quorate_harness::process::{Process, quorate, run_command};
use serde_json::json;

use super::{PASSWORD, change, start, status, token};

/// Clicks a link, cancels the navigation, and returns the generated document.
const FOLLOW_LINK: &str = "new Promise((done) => {
    let shown;
    const create = URL.createObjectURL;
    URL.createObjectURL = (blob) => create(shown = blob);
    navigation.onnavigate = (event) => {
        event.preventDefault();
        done(shown?.text() ?? event.destination.url);
    };
    document.querySelector('footer a').click();
})";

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
    let linked = browser.text(FOLLOW_LINK);
    assert!(linked.contains(r#""members""#), "{linked}");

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
