//! The detection of a password in a URL.
//!
//! quorate takes no credentials from a URL. The readers of the settings and of the command line
//! refuse such a URL, so all later code may show URLs in its messages.

use std::ffi::OsStr;

use crate::Problem;

/// The names of the values that list network addresses, whose scheme may be missing.
const ADDRESS_LISTS: [&str; 3] = ["URLS", "MEMBERS", "HOST:PORT,…"];

/// The schemes of Unix sockets, in whose paths an `@` has no meaning.
const SOCKET_SCHEMES: [&str; 2] = ["unix", "unixs"];

/// Checks the value of a flag.
///
/// # Errors
/// Fails if the value has a URL with a password. The problem names only the flag.
pub fn check_flag(flag: &clap::Arg, value: &OsStr) -> Result<(), Problem> {
    // A secret may have any form, and no message shows it.
    if flag.is_hide_env_values_set() {
        return Ok(());
    }

    let text = value.to_string_lossy();
    let value_name = flag.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str());
    let is_in_address = ADDRESS_LISTS.contains(&value_name) && text.split(',').any(has_user);
    if !is_in_address && !is_in(&text) {
        return Ok(());
    }

    Err(match flag.get_long() {
        Some(name) => refusal(&format!("--{name}")).of(name),
        None => refusal(&format!("the argument {value_name}")),
    })
}

/// Checks a text that is not the value of a flag.
///
/// # Errors
/// Fails if the text has a URL with a password. The problem names only its `source`.
pub fn check(source: &str, text: &str) -> Result<(), Problem> {
    if is_in(text) { Err(refusal(source)) } else { Ok(()) }
}

/// Returns the error of a parser, unless it quotes a URL with a password.
#[must_use]
pub fn unless_quoted(error: &str) -> String {
    if error.lines().any(is_in) {
        refusal("one of the values").to_string()
    } else {
        error.to_owned()
    }
}

/// Returns the problem of a `source` that has a URL with a password.
fn refusal(source: &str) -> Problem {
    Problem::general(
        format!("{source} has a URL with a user name or a password"),
        "remove USER:PASSWORD@; for S3, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and for a \
         login, set QUORATE_USER and QUORATE_PASSWORD",
    )
}

/// Returns whether a text has a URL with a user name or a password.
fn is_in(text: &str) -> bool {
    text.match_indices(':').any(|(colon, _)| {
        let before = &text[..colon];
        let after = &text[colon + 1..];

        // A URL with too few slashes is invalid, but its error would show it.
        let ends_scheme = after.starts_with('/') || before.eq_ignore_ascii_case("s3");
        let is_socket = SOCKET_SCHEMES.iter().any(|scheme| before.ends_with(scheme));
        let has_path = is_socket || after.starts_with("///") && before.ends_with("file");
        ends_scheme && !has_path && begins_with_credentials(after.trim_start_matches('/'))
    })
}

/// Returns whether the text after a scheme begins with `USER@` or `USER:PASSWORD@`.
fn begins_with_credentials(text: &str) -> bool {
    // A password may have commas, so only an item with a scheme ends the URL.
    let mut items = text.split(',');
    let mut url = Vec::from_iter(items.next());
    url.extend(items.take_while(|item| !item.contains(":/") && !is_socket(item)));
    let url = url.join(",");
    let Some((before_at, _)) = url.split_once('@') else { return false };

    // A password may also have slashes. But a bucket's name has no colon, so without a colon, a
    // slash begins a path.
    before_at.split_once('/').is_none_or(|(first, _)| first.contains(':'))
}

/// Returns whether an item of the form `ADDRESS` or `NAME=ADDRESS` has a user in its address.
fn has_user(item: &str) -> bool {
    let address = item.split_once('=').map_or(item, |(_, address)| address);
    address.contains('@') && !is_socket(item)
}

fn is_socket(item: &str) -> bool {
    item.contains("unix:") || item.contains("unixs:")
}
