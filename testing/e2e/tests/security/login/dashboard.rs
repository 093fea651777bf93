//! The dashboard's login form in a real browser.

use quorate_cluster::clients::browser::Browser;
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
fn the_page_asks_for_a_login_and_keeps_it_during_a_failover() {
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

    first.kill();
    wait_for_text(browser, "the member that this page came from does not answer");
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
    assert_eq!(browser.errors(), [""; 0]);
}
