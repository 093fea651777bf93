//! The page tokens of listings, which carry the number of remaining keys.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quorate_servers::{Cluster, Member};
use serde_json::Value;

use super::client::{DONE, ask, check};

/// The keys under `k/`, in order. Some sort between their predecessor and its token's position.
const KEYS: [&str; 8] = [
    "k/a",
    "k/a\0",
    "k/a\0\0\0\0\0\0\0\0",
    "k/a\0b",
    "k/b",
    "k/c, which is longer than a trailer",
    "k/d",
    "k/e",
];

async fn put_all(member: &Member, keys: &[&str]) {
    let pairs: Value = keys.iter().map(|key| (*key, 1)).collect();
    check(member, "PUT /kv", Some(&pairs.to_string()), DONE).await;
}

async fn page(member: &Member, query: &str) -> Value {
    let answer = ask(member, "GET", &format!("/kv?{query}"), None).await;
    assert_eq!(answer.status, 200, "{query}: {answer:?}");
    answer.json()
}

fn next(page: &Value) -> &str {
    page["next"].as_str().expect("there is more")
}

fn keys(page: &Value) -> Vec<&str> {
    page["pairs"].as_array().unwrap().iter().map(|pair| pair["key"].as_str().unwrap()).collect()
}

#[tokio::test(start_paused = true)]
async fn each_page_has_the_next_keys_and_the_exact_count_while_keys_change() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];

    for limit in 1..=3 {
        ask(member, "DELETE", "/kv?prefix=k/", None).await;
        put_all(member, &KEYS).await;
        let mut listed = page(member, &format!("prefix=k/&limit={limit}")).await;
        ask(member, "DELETE", "/kv?prefix=k/", None).await;
        put_all(member, &["k/b", "k/bb", "k/z"]).await;

        for first in (0..KEYS.len()).step_by(limit) {
            let end = KEYS.len().min(first + limit);
            assert_eq!(keys(&listed), KEYS[first..end]);
            assert_eq!(listed["count"], KEYS.len() - first);
            assert_eq!(listed["more"], end < KEYS.len());
            if end == KEYS.len() {
                break;
            }

            // A member of 0.4.0 continues after all bytes that follow the revision.
            let token = URL_SAFE_NO_PAD.decode(next(&listed)).unwrap();
            assert!((KEYS[end - 1].as_bytes()..KEYS[end].as_bytes()).contains(&&token[8..]));

            let query = format!("prefix=k/&limit={limit}&page={}", next(&listed));
            listed = page(member, &query).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_token_without_the_count_of_this_listing_gets_an_exact_one() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    put_all(member, &[&KEYS[..], &["l"]].concat()).await;

    let first = page(member, "prefix=k/&limit=6").await;
    let token = URL_SAFE_NO_PAD.decode(next(&first)).unwrap();
    let key_end = 8 + KEYS[5].len();
    assert!(key_end < token.len(), "the token has a count");

    let count = async |query: &str, token: &[u8]| {
        let query = format!("{query}&limit=1&page={}", URL_SAFE_NO_PAD.encode(token));
        page(member, &query).await["count"].take()
    };
    assert_eq!(count("prefix=k/", &token).await, 2);
    assert_eq!(count("prefix=k/&count_only=true", &token).await, 2);
    assert_eq!(count("prefix=", &token).await, 3, "the prefix is another one");
    assert_eq!(count("prefix=k/", &token[..key_end]).await, 2, "the token is from 0.4.0");

    for position in key_end..token.len() {
        let mut damaged = token.clone();
        damaged[position] ^= 0x80;
        assert_eq!(count("prefix=k/", &damaged).await, 2, "byte {position} is damaged");
    }
}
