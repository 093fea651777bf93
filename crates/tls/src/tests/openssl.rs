//! Files that OpenSSL creates or verifies.

use std::fs;
use std::process::Command;

use super::{Fixture, assert_refused, connect, load};
use crate::{Certificate, Tls, TlsConfig, Version};

/// Runs a script in a new fixture. Returns nothing if OpenSSL 3 is missing.
fn prepare(script: &str) -> Option<Fixture> {
    let version = Command::new("openssl").arg("version").output();
    if !version.is_ok_and(|output| output.stdout.starts_with(b"OpenSSL 3")) {
        eprintln!("skipped: this test needs OpenSSL 3; install the package openssl");
        return None;
    }
    let fixture = Fixture::new();
    let mut shell = Command::new("sh");
    let output = shell.args(["-ec", script]).current_dir(&fixture.temporary).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Some(fixture)
}

#[tokio::test]
async fn all_key_formats_work_with_an_intermediate_and_a_bundle() {
    let script = r"
        openssl genrsa -traditional -out pkcs1.key 2048
        openssl pkey -in pkcs1.key -out pkcs8.key
        openssl ecparam -genkey -name secp384r1 -out p384.key
        openssl ecparam -genkey -name secp521r1 -out p521.key
        openssl genpkey -algorithm ed25519 -out ed25519.key
        openssl req -x509 -key pkcs1.key -subj /CN=top -out top.crt
        openssl req -x509 -key p521.key -subj /CN=middle -CA top.crt -CAkey pkcs1.key -out mid.crt
        cat top.crt >> root/ca.crt
        for name in pkcs1 pkcs8 p384 p521 ed25519; do
            openssl req -x509 -key $name.key -subj /CN=$name -CA mid.crt -CAkey p521.key -text \
                -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:localhost > $name.crt
            cat mid.crt >> $name.crt
        done
        printf '[ca]\ndefault_ca=ca\ndatabase=index\ndefault_md=sha256\n' > ca.cnf
        touch index
        ca='openssl ca -config ca.cnf -cert top.crt -keyfile pkcs1.key'
        $ca -revoke mid.crt
        $ca -gencrl -crl_nextupdate 20200101000000Z | openssl crl -outform DER -out crl.der";
    let Some(fixture) = prepare(script) else { return };
    for name in ["pkcs1", "pkcs8", "p384", "p521", "ed25519"] {
        for max_version in [Some(Version::Tls12), None] {
            let tls = load(&TlsConfig { max_version, ..fixture.presenting(name) });
            connect(&tls, &tls).await.expect(name);
        }
    }
    let client = fixture.presenting("p384");
    let server = TlsConfig { crl_file: Some(fixture.path("crl.der")), ..client.clone() };
    assert_refused(&server, &client, ["revoked"; 2]).await;
}

#[tokio::test]
async fn a_self_signed_ca_works_only_if_it_is_in_the_ca_file() {
    let script = "openssl req -x509 -newkey ed25519 -nodes -keyout own.key -out own.crt \
        -subj /CN=own -addext subjectAltName=DNS:localhost";
    let Some(fixture) = prepare(script) else { return };
    let own = fixture.presenting("own");
    assert_refused(&fixture.server(), &own, ["untrusted CA", "refused"]).await;
    fs::copy(fixture.path("own.crt"), fixture.path("root/ca.crt")).unwrap();
    connect(&load(&own), &load(&own)).await.unwrap();
    let misnamed = TlsConfig { server_name: Some("other".into()), ..own.clone() };
    assert_refused(&own, &misnamed, ["refused", "not valid for the host"]).await;
}

#[tokio::test]
async fn a_trusted_certificate_signs_only_if_its_extensions_allow_it() {
    let script = r"
        new='openssl req -x509 -newkey ed25519 -nodes'
        issue() {
            $new -keyout by.key -out by.crt -subj /CN=$1 -addext $2
            cat by.crt >> n1/ca.crt
            $new -keyout $1.key -out $1.crt -subj /CN=root -CA by.crt -CAkey by.key \
                -addext basicConstraints=CA:FALSE
        }
        issue valid keyUsage=keyCertSign
        issue user basicConstraints=CA:FALSE
        issue lists keyUsage=cRLSign
        issue servers extendedKeyUsage=serverAuth";
    let Some(fixture) = prepare(script) else { return };
    connect(&load(&fixture.server()), &load(&fixture.presenting("valid"))).await.unwrap();
    for name in ["user", "lists", "servers"] {
        assert_refused(&fixture.server(), &fixture.presenting(name), ["trusted CA"; 2]).await;
    }
}

#[test]
fn version_1_is_explained() {
    let script = "openssl req -newkey ed25519 -nodes -keyout old.key -subj /CN=old -out old.csr
        openssl req -x509v1 -config /dev/null -key old.key -subj /CN=old -out old.crt ||
        openssl x509 -req -in old.csr -key old.key -out old.crt";
    let Some(fixture) = prepare(script) else { return };
    assert!(Certificate::read(&fixture.path("old.crt")).unwrap().is_version_1);
    assert!(Tls::load(fixture.presenting("old")).unwrap_err().to_string().contains("version 1"));
}

#[test]
fn our_files_pass_strict_verification() {
    prepare(
        "verify='openssl verify -x509_strict -crl_check -CAfile n1/ca.crt -CRLfile n1/crl.pem'
        $verify -purpose sslserver -verify_ip 127.0.0.1 n1/server.crt
        $verify -purpose sslclient root/client.crt",
    );
}
