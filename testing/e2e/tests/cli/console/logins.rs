//! What the page knows about a user ends with that user's login.

use serde_json::json;

use super::Console;

/// A JavaScript expression that is true if the page has a name that only root may read.
const HAS_SECRET: &str = "document.body.textContent.includes('secret')";

fn start_as(user: &str) -> Console {
    let mut console = Console::start(&[]);
    console.fill(0);
    console.log_in(user);
    console
}

#[test]
#[ignore = "needs Chromium"]
fn the_back_button_shows_nothing_of_a_user_who_has_logged_out() {
    let mut console = start_as("root");
    console.activate("footer", "/cluster");
    console.see("#viewer", "\"members\"");
    assert_eq!(console.browser.text("location.protocol"), "http:");
    console.activate("#viewer", "Close");

    // A page from the back/forward cache is visible before it can ask a member.
    console.go("keys");
    console.see("#keys", "secret");
    console.browser.value(&format!("onpageshow = () => window.hadSecret = {HAS_SECRET}"));

    let second_page = format!("{}/?again", console.cluster.members[0].client_url());
    console.browser.open(&second_page);
    console.activate("header", "Log out");
    console.browser.wait_for("document.querySelector('#login-submit:enabled')");

    console.browser.back();
    console.see("#login:not([hidden])", "Log in");
    assert_eq!(console.browser.value(&format!("{HAS_SECRET} || !!window.hadSecret")), false);
    assert_eq!(console.browser.errors(), [""; 0]);
}

#[test]
#[ignore = "needs Chromium"]
fn a_late_response_does_not_reach_the_next_user() {
    let mut console = start_as("root");
    console.put("secret/latest", "", 0);
    console.see("#log-table", "secret/latest");

    console.hold_response("cluster");
    console.once_held("document.getElementById('logout').click()");
    console.log_in("ann");

    // The page polls again only after it has handled the late response.
    console.hold_response("cluster");
    console.browser.value("deliver()");
    console.once_held("null");
    assert_eq!(console.browser.value(HAS_SECRET), false);
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_follows_a_change_of_its_users_roles() {
    let mut console = start_as("ann");
    console.see("#log-hint", "Only users with the role root");

    console.call("auth/user/grant", &json!({ "user": "ann", "role": "root" }));
    console.put("secret/latest", "", 0);
    console.see("#log-table:not([hidden])", "secret/latest");

    console.call("auth/user/revoke", &json!({ "name": "ann", "role": "root" }));
    console.see("#log-hint", "Only users with the role root");
    assert_eq!(console.browser.value(HAS_SECRET), false);

    console.call("auth/disable", &json!({}));
    console.browser.wait_for("document.querySelector('#log-table td')?.checkVisibility()");
    assert_eq!(console.browser.errors(), [""; 0]);
}

#[test]
#[ignore = "needs Chromium"]
fn a_logout_without_an_answer_warns_that_the_token_may_be_valid() {
    let mut console = start_as("root");
    console.cluster.members[0].kill();

    console.activate("header", "Log out");
    console.see("#login-error", "Your token may stay valid");
}
