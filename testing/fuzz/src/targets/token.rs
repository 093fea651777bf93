//! Tokens, certificates, and the commands for users and roles. The first byte selects the decoder.

use std::fs;
use std::sync::LazyLock;
use std::time::Duration;

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use quorate_server::TokenProvider;
use quorate_tls::Certificate;
use quorate_tls::pki::{Authority, Subject, Validity};
use serde_json::Value;

use super::{join, request, split, tagged, with_directory};
use crate::state;

const TOKEN: u8 = 0;
const SIGNED: u8 = 1;
const CERTIFICATE: u8 = 2;
const COMMANDS: u8 = 3;

const SECRET: [u8; 32] = [b'k'; 32];

static JWT: LazyLock<TokenProvider> = LazyLock::new(|| {
    with_directory(|directory| {
        let file = directory.join("key");
        fs::write(&file, SECRET).expect("the directory is writable");
        let options = format!("jwt,sign-method=HS256,priv-key={}", file.display());
        options.parse().expect("the options are valid")
    })
});

pub(super) fn run(input: &[u8]) -> bool {
    match input {
        [TOKEN, rest @ ..] => token(&String::from_utf8_lossy(rest)),
        [SIGNED, rest @ ..] => signed(&split(rest)),
        [CERTIFICATE, rest @ ..] => certificate(rest),
        [COMMANDS, rest @ ..] => request::writes(rest),
        _ => false,
    }
}

fn token(token: &str) -> bool {
    if JWT.is_plausible(token) {
        let signed = token.rsplit_once('.').map(|(message, _)| sign(message));
        assert_eq!(signed.as_deref(), Some(token), "only the correct signature is accepted");
        return true;
    }
    TokenProvider::default().is_plausible(token)
}

/// Signs a header and claims, so that they reach the parser behind the signature.
fn signed(parts: &[&[u8]]) -> bool {
    let message = encode(parts);
    assert!(!JWT.is_plausible(&format!("{message}.")), "no header replaces the signature");
    if !JWT.is_plausible(&sign(&message)) {
        return false;
    }
    let [header, claims] = parts else { panic!("a token has {} parts", parts.len()) };
    let field = |json, name| serde_json::from_slice::<Value>(json).ok()?.get(name).cloned();
    assert!(field(header, "alg").is_none_or(|name| name == "HS256"), "the algorithm is fixed");
    // These two times are in the years 2001 and 2286.
    let time = |name| field(claims, name)?.as_f64();
    assert!(time("exp").is_none_or(|end| 1e9 < end), "an expired token is rejected");
    assert!(time("nbf").is_none_or(|start| start < 1e10), "a future token is rejected");
    true
}

fn encode(parts: &[&[u8]]) -> String {
    Vec::from_iter(parts.iter().map(|part| URL_SAFE_NO_PAD.encode(part))).join(".")
}

fn sign(message: &str) -> String {
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &SECRET), message.as_bytes());
    format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
}

fn certificate(der: &[u8]) -> bool {
    let body = STANDARD.encode(der);
    let pem = format!("-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n");
    let read = with_directory(|directory| {
        let file = directory.join("certificate");
        fs::write(&file, pem).expect("the directory is writable");
        Certificate::read(&file)
    });
    let Ok(certificate) = read else { return false };
    assert_ne!(certificate.common_name(), Some(""), "an empty name is no user");
    assert!(certificate.not_after() >= std::time::UNIX_EPOCH, "the expiry can be printed");
    if certificate.is_valid_for("127.0.0.1") {
        let is_listed = certificate.hosts().iter().any(|host| host.ends_with("127.0.0.1"));
        assert!(is_listed, "only a listed address matches");
    }
    true
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let claims = br#"{"exp":9e9,"nbf":1,"revision":3,"username":"u"}"#;
    let parts: [&[u8]; 2] = [br#"{"alg":"HS256","typ":"JWT"}"#, claims];
    vec![
        tagged(TOKEN, "0f".repeat(24)),
        tagged(TOKEN, sign(&encode(&parts))),
        tagged(SIGNED, join(parts)),
        tagged(CERTIFICATE, issue().expect("a certificate can be issued")),
        tagged(COMMANDS, join(state::user_commands())),
    ]
}

fn issue() -> anyhow::Result<Vec<u8>> {
    let validity = Validity::from_now(Duration::from_secs(1));
    let subject = Subject::peer("n1", &["localhost", "127.0.0.1"]);
    let pem = Authority::new("ca", validity)?.issue(&subject, validity)?.cert_pem;
    Ok(STANDARD.decode(String::from_iter(pem.lines().filter(|line| !line.starts_with('-'))))?)
}
