//! The commands `user`, `role` and `auth`, and the exchange of JSON Web Tokens with etcd.

use std::path::Path;
use std::process::Command;

use quorate_harness::clients::http::Request;
use quorate_harness::process::quorate;
use quorate_harness::programs::{require_etcd, require_openssl};
use serde_json::{Value, json};

use super::ctl::Ctl;
use crate::servers::Servers;

/// Runs each command at another member than the previous one.
pub(super) fn users_and_roles(all: &Ctl, servers: &Servers) {
    let steps = [
        ("auth enable", Err("root user does not exist")),
        ("user add root:first", Ok("User root created")),
        ("user add ann:second", Ok("User ann created")),
        ("user add robot --no-password", Ok("User robot created")),
        ("role add shop", Ok("Role shop created")),
        ("role grant-permission shop readwrite shop/ --prefix", Ok("Role shop updated")),
        ("user grant-role ann shop", Ok("is granted")),
        ("auth enable", Ok("Authentication Enabled")),
        ("auth status", Ok("Status: true")),
        ("--user ann:first put shop/a 1", Err("invalid user ID or password")),
        ("--user robot:first put shop/a 1", Err("no password user")),
        ("--user ann:second put shop/a 1", Ok("OK")),
        ("--user ann:second user get ann --detail", Ok("[shop/, shop0)")),
        ("--user ann:second user get root", Err("permission denied")),
        ("--user ann:second role get root", Err("permission denied")),
        ("--user root:first user list", Ok("ann\nrobot\nroot\n")),
        ("--user root:first role list", Ok("root\nshop\n")),
        ("--user root:first user passwd ann --interactive=false", Ok("Password updated")),
        ("--user root:first role revoke-permission shop shop/ --prefix", Ok("is revoked")),
        ("--user ann:third put shop/a 1", Err("permission denied")),
        ("--user root:first auth disable", Ok("Authentication Disabled")),
        ("user revoke-role ann shop", Ok("is revoked")),
        ("role delete shop", Ok("Role shop deleted")),
        ("user delete ann", Ok("User ann deleted")),
    ];
    for ((line, expected), url) in steps.into_iter().zip(servers.urls.iter().cycle()) {
        let arguments = Vec::from_iter(line.split(' '));
        let (output, text) = match expected {
            Ok(text) => (all.at(url).stdout_with_input(&arguments, "third\n"), text),
            Err(text) => (all.at(url).fails(&arguments), text),
        };
        assert!(output.contains(text), "{line}: {output}");
    }
}

/// `QUORATE_TEST_SIGN_METHODS` selects other methods, such as `RS512,ES384`.
#[tokio::test]
#[ignore = "needs etcd and OpenSSL 3"]
async fn etcd_and_quorate_accept_each_others_json_web_tokens() {
    let etcd = require_etcd();
    require_openssl();

    let methods = std::env::var("QUORATE_TEST_SIGN_METHODS");
    for method in methods.as_deref().unwrap_or("HS256,RS256,PS384,ES512,EdDSA").split(',') {
        let directory = tempfile::tempdir().unwrap();
        generate_keys(directory.path(), method);
        let start = async |command: &dyn Fn() -> Command, keys: &str| {
            let prepare = |_: &[String]| {
                let mut command = command();
                command.current_dir(&directory).arg("--bcrypt-cost=4");
                command.arg(format!("--auth-token=jwt,sign-method={method},{keys}"));
                command
            };
            let servers = Servers::prepared(1, prepare).await;
            for path in ["auth/user/add", "auth/user/grant", "auth/enable"] {
                call(&servers, "", path).unwrap();
            }
            servers
        };
        let ours = start(&|| quorate(&["serve"]), "priv-key=private").await;
        let theirs = start(&|| Command::new(&etcd), "priv-key=private").await;
        let token = |servers| call(servers, "", "auth/authenticate").unwrap()["token"].take();
        let tokens = [&theirs, &ours].map(|servers| token(servers).as_str().unwrap().to_owned());
        for (servers, token) in [&ours, &theirs].into_iter().zip(&tokens) {
            call(servers, token, "kv/put").expect(method);
            let forged = format!("{}AAAA", &token[..token.len() - 4]);
            assert!(call(servers, &forged, "kv/put").unwrap_err().contains("invalid auth token"));
            call(servers, token, "auth/role/add").unwrap();
            assert!(call(servers, token, "kv/put").unwrap_err().contains("auth store is old"));
            for path in ["auth/user/list", "lease/grant", "maintenance/status"] {
                call(servers, token, path).unwrap();
            }
        }
        call(&ours, &tokens[0], "auth/user/changepw").unwrap();
        assert!(call(&ours, &tokens[0], "auth/disable").unwrap_err().contains("auth store is old"));
        if !method.starts_with("HS") {
            let verifier = start(&|| quorate(&["serve"]), "pub-key=public").await;
            call(&verifier, &tokens[0], "kv/put").expect(method);
            assert!(call(&verifier, "", "auth/authenticate").unwrap_err().contains("verify-only"));
        }
    }
}

/// Writes the files `private` and `public`. Together, the methods cover all formats of keys.
fn generate_keys(directory: &Path, method: &str) {
    let private = match method.split_at(2) {
        ("RS", _) => "genrsa -traditional -out private 2048",
        ("PS", _) => "genpkey -algorithm RSA -out private",
        ("ES", "256") => "ecparam -genkey -noout -name prime256v1 -out private",
        ("ES", "384") => "ecparam -genkey -noout -name secp384r1 -out private",
        ("ES", _) => "ecparam -genkey -noout -name secp521r1 -out private",
        _ => "genpkey -algorithm ED25519 -out private",
    };
    let public = match method.starts_with("PS") {
        true => "req -x509 -subj /CN=tokens -key private -out public",
        false => "pkey -pubout -in private -out public",
    };
    for line in [private, public] {
        let output = Command::new("openssl").current_dir(directory).args(line.split(' ')).output();
        assert!(output.as_ref().unwrap().status.success(), "{output:?}");
    }
}

/// Calls the gateway. One body suits all paths, because unknown fields are ignored.
fn call(servers: &Servers, token: &str, path: &str) -> Result<Value, String> {
    let body =
        json!({ "name": "root", "user": "root", "role": "root", "password": "p", "key": "YQ==" });
    let request = Request::new("POST", &format!("/v3/{path}")).header("authorization", token);
    let port = servers.urls[0].rsplit(':').next().unwrap().parse().unwrap();
    let answer = request.body(body.to_string()).send(port).unwrap();
    if answer.status == 200 { Ok(answer.json()) } else { Err(format!("{path}: {}", answer.body)) }
}
