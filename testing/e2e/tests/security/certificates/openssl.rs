//! Files that OpenSSL creates or verifies.

#[path = "../../../../../crates/tls/src/tests/fixture.rs"]
#[expect(dead_code, reason = "the tests of quorate-tls use the rest")]
mod fixture;

use std::process::{Command, Stdio};
use std::{fs, io};

use quorate_harness::pki::changed;
use quorate_harness::programs::require_openssl;
use quorate_harness::wait_for;
use quorate_tls::pki::{Authority, Directory, LIFETIME, Validity};
use quorate_tls::{Tls, TlsConfig, TlsStream, Version};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::task::spawn_blocking;

use self::fixture::{Fixture, assert_refused, connect};

fn load(config: &TlsConfig) -> Tls {
    Tls::load(config.clone()).unwrap()
}

/// Runs a script in a new fixture.
fn prepare(script: &str) -> Fixture {
    require_openssl();

    let fixture = Fixture::new();
    let mut shell = Command::new("sh");
    let output = shell.args(["-ec", script]).current_dir(&fixture.temporary).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    fixture
}

/// Connects OpenSSL's client, and returns its output. Both sides must complete the handshake.
async fn connect_openssl(fixture: &Fixture, server: &Tls, options: &str) -> String {
    let options = format!("-cert root/client.crt -key root/client.key {options}");
    try_connect_openssl(fixture, server, &options).await.expect(&options)
}

/// Returns the output of OpenSSL's client, or the error of the server.
async fn try_connect_openssl(fixture: &Fixture, server: &Tls, options: &str) -> io::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut client = Command::new("openssl");
    client.args(["s_client", "-ign_eof", "-connect", &listener.local_addr().unwrap().to_string()]);
    client.args(options.split(' '));
    client.current_dir(&fixture.temporary).stdin(Stdio::null());
    let mut output = spawn_blocking(move || client.output().unwrap());
    let socket = tokio::select! {
        accepted = listener.accept() => accepted.unwrap().0,
        output = &mut output => panic!("{output:?}"),
    };
    let mut stream = server.accept(socket).await?;
    stream.write_all(b"greeting").await.and(stream.shutdown().await).unwrap();
    let output = String::from_utf8_lossy(&output.await.unwrap().stdout).into_owned();
    assert!(output.contains("greeting"), "{options}: {output}");
    Ok(output)
}

#[tokio::test]
#[ignore = "needs OpenSSL 3"]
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
    let fixture = prepare(script);
    for name in ["pkcs1", "pkcs8", "p384", "p521", "ed25519"] {
        for max_version in [Some(Version::Tls12), None] {
            let tls = load(&changed(fixture.presenting(name), |tls| tls.max_version = max_version));
            connect(&tls, &tls).await.expect(name);
        }
    }
    let client = fixture.presenting("p384");
    let server = changed(client.clone(), |tls| tls.crl_file = Some(fixture.path("crl.der")));
    assert_refused(&server, &client, ["revoked"; 2]).await;
}

#[tokio::test]
#[ignore = "needs OpenSSL 3"]
async fn a_self_signed_ca_works_only_if_it_is_in_the_ca_file() {
    let script = "openssl req -x509 -newkey ed25519 -nodes -keyout own.key -out own.crt \
        -subj /CN=own -addext subjectAltName=DNS:localhost";
    let fixture = prepare(script);
    let own = fixture.presenting("own");
    assert_refused(&fixture.server(), &own, ["trusted CA"; 2]).await;
    fs::copy(fixture.path("own.crt"), fixture.path("root/ca.crt")).unwrap();
    connect(&load(&own), &load(&own)).await.unwrap();
    let misnamed = changed(own.clone(), |tls| tls.server_name = Some("other".into()));
    assert_refused(&own, &misnamed, ["refused", "not valid for the host"]).await;
}

#[tokio::test]
#[ignore = "needs OpenSSL 3"]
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
    let fixture = prepare(script);
    connect(&load(&fixture.server()), &load(&fixture.presenting("valid"))).await.unwrap();
    for name in ["user", "lists", "servers"] {
        assert_refused(&fixture.server(), &fixture.presenting(name), ["trusted CA"; 2]).await;
    }
}

#[tokio::test]
#[ignore = "needs OpenSSL 3"]
async fn version_1_and_other_certificates_that_etcd_accepts_work_in_both_roles() {
    let script = r"
        openssl genrsa -out ca.key 2048
        openssl req -x509 -key ca.key -subj /CN=ca -out root/ca.crt
        issue() {
            openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout $1.key \
                -subj /CN=$1 -out $1.csr
            printf 'subjectAltName=DNS:localhost\n%s' $2 > $1.cnf
            openssl x509 -req -in $1.csr -CA root/ca.crt -CAkey ca.key -extfile $1.cnf -out $1.crt
        }
        issue authority basicConstraints=CA:TRUE
        issue any extendedKeyUsage=anyExtendedKeyUsage
        issue policy certificatePolicies=critical,1.2.3
        issue old
        sign='-CA root/ca.crt -CAkey ca.key -in old.csr -out old.crt'
        openssl req -x509v1 -config /dev/null $sign || openssl x509 -req $sign
        openssl x509 -in old.crt -noout -text | grep 'Version: 1 '
        printf '[ca]\ndefault_ca=ca\ndatabase=index\ndefault_md=sha256\n' > ca.cnf
        touch index
        ca='openssl ca -config ca.cnf -cert root/ca.crt -keyfile ca.key'
        $ca -revoke old.crt
        $ca -gencrl -crldays 1 -out crl.pem";
    let fixture = prepare(script);
    for max_version in [Some(Version::Tls12), None] {
        for name in ["authority", "any", "policy", "old"] {
            // Version 1 cannot name a host.
            let insecure_skip_verify = name == "old";
            let config = fixture.presenting(name);
            let tls = load(&changed(config, |tls| {
                tls.max_version = max_version;
                tls.insecure_skip_verify = insecure_skip_verify;
            }));
            let [server, _] = connect(&tls, &tls).await.expect(name);
            assert_eq!(server.certificate().unwrap().common_name(), Some(name));
        }
    }
    let old = fixture.presenting("old");
    let any = fixture.presenting("any");
    assert_refused(&old, &any, ["refused", "not valid for the host"]).await;
    let revoking = changed(any, |tls| tls.crl_file = Some(fixture.path("crl.pem")));
    assert_refused(&revoking, &old, ["revoked"; 2]).await;
}

#[tokio::test]
#[ignore = "needs OpenSSL 3"]
async fn the_contents_of_a_file_matter_and_not_its_labels() {
    let script = r"
        openssl genrsa -traditional -out pkcs1 2048
        openssl pkey -in pkcs1 -out pkcs8
        openssl req -x509 -key pkcs1 -subj /CN=own -addext subjectAltName=DNS:localhost -out own
        sed 's/CERTIFICATE/X509 &/' own > root/ca.crt
        sed 's/RSA //' pkcs1 > bare.key
        sed 's/PRIVATE/RSA &/' pkcs8 > rsa.key
        sed 's/PRIVATE/ECDSA &/' pkcs8 > unknown.key
        (printf 'Bag Attributes \351\n'; cat own pkcs8) | awk 1 ORS='\r\n' > all.key
        openssl pkey -in pkcs1 -aes128 -passout pass:secret -out locked.key
        for name in bare rsa unknown locked; do cp own $name.crt; done
        cp all.key all.crt";
    let fixture = prepare(script);
    for name in ["bare", "rsa", "unknown", "all"] {
        let tls = load(&fixture.presenting(name));
        connect(&tls, &tls).await.expect(name);
    }
    let error = Tls::load(fixture.presenting("locked")).unwrap_err();
    assert!(error.to_string().contains("without a passphrase"), "{error}");
}

#[tokio::test]
#[ignore = "needs OpenSSL 3"]
async fn weak_keys_and_sha_1_are_named_at_startup_and_in_the_handshake() {
    let script = r"
        openssl req -x509 -newkey rsa:1024 -nodes -keyout weak.key -subj /CN=weak -out weak.crt
        openssl req -x509 -newkey rsa:2048 -nodes -keyout ca.key -subj /CN=ca -sha1 -out ca.crt
        cat weak.crt ca.crt >> n1/ca.crt
        new='openssl req -x509 -subj /CN=leaf -addext basicConstraints=CA:FALSE'
        $new -key weak.key -CA ca.crt -CAkey ca.key -out short.crt
        $new -key root/client.key -CA ca.crt -CAkey ca.key -sha1 -out sha1.crt
        $new -key root/client.key -CA weak.crt -CAkey weak.key -out child.crt
        $new -key root/client.key -CA ca.crt -CAkey ca.key -out good.crt
        cp weak.key short.key
        for name in sha1 child good; do cp root/client.key $name.key; done";
    let fixture = prepare(script);
    let short = "has a weak RSA key of 1024 bits";
    let sha_1 = "is signed with SHA-1";
    let weak_ca =
        changed(fixture.server(), |tls| tls.trusted_ca_file = Some(fixture.path("weak.crt")));
    for (config, text) in [
        (fixture.presenting("short"), short),
        (fixture.presenting("sha1"), sha_1),
        (weak_ca, short),
    ] {
        let error = Tls::load(config).unwrap_err().to_string();
        assert!(error.contains(text), "{error}");
    }
    // The signature of a root does not matter, and a weak root does not disable the others.
    let server = load(&fixture.server());
    connect(&server, &load(&fixture.presenting("good"))).await.unwrap();
    for (name, text) in
        [("short", short), ("sha1", sha_1), ("child", "'CN=weak', which has a weak")]
    {
        // Our own client would refuse to load these files.
        let options = format!("-cert {name}.crt -key {name}.key -cipher DEFAULT:@SECLEVEL=0");
        let error = try_connect_openssl(&fixture, &server, &options).await.unwrap_err().to_string();
        assert!(error.contains(text), "{error}");
    }
}

#[tokio::test]
#[ignore = "needs OpenSSL 3"]
async fn a_client_may_send_any_server_name() {
    let fixture = prepare("");
    let server = load(&fixture.server());
    // The third client must repeat its hello. The fourth one splits it into several records.
    let split = format!("-max_send_frag 512 -alpn {0},{0},{0},h2", "x".repeat(250));
    for options in ["-tls1_2", "-tls1_3", "-groups X448:P-256", &split] {
        for name in ["localhost:2379", "[::1]", "etcd.1", "*.etcd.svc", "127.0.0.1", "localhost"] {
            connect_openssl(&fixture, &server, &format!("{options} -servername {name}")).await;
        }
    }
}

#[tokio::test]
#[ignore = "needs OpenSSL 3"]
async fn a_client_may_offer_only_the_curve_p521() {
    let fixture = prepare("");
    let output = connect_openssl(&fixture, &load(&fixture.server()), "-groups P-521").await;
    assert!(output.contains("521 bits"), "{output}");
}

#[tokio::test]
#[ignore = "needs OpenSSL 3"]
async fn the_handshake_names_all_current_cas_or_none() {
    let fixture = prepare("");
    let server = load(&fixture.server());
    let mut bundle = fs::read_to_string(fixture.path("n1/ca.crt")).unwrap();
    for (added, expected) in [(0..1, 1), (1..2, 2), (2..300, 0)] {
        for number in added {
            let name = format!("added-{number:050}");
            bundle += Authority::new(&name, Validity::from_now(LIFETIME)).unwrap().cert_pem();
        }

        // The rename hides a partly written file, which would cause another reload.
        let reloads = server.reloads();
        fs::write(fixture.path("bundle"), &bundle).unwrap();
        fs::rename(fixture.path("bundle"), fixture.path("n1/ca.crt")).unwrap();
        wait_for("the reload", async || (server.reloads() > reloads).then_some(())).await;

        for version in ["-tls1_2", "-tls1_3"] {
            let output = connect_openssl(&fixture, &server, version).await;
            assert_eq!(output.matches("added-").count(), expected, "{output}");
        }
    }
}

#[test]
#[ignore = "needs OpenSSL 3"]
fn our_files_pass_strict_verification() {
    prepare(
        "verify='openssl verify -x509_strict -crl_check -CAfile n1/ca.crt -CRLfile n1/crl.pem'
        $verify -purpose sslserver -verify_ip 127.0.0.1 n1/server.crt
        $verify -purpose sslclient root/client.crt",
    );
}
