//! Tests of the translation, without processes.

use std::collections::BTreeSet;

use super::*;
use crate::settings::serve_flags;

/// Translates a line as a shell would run it. Returns the arguments and the warnings.
fn run(line: &str) -> Result<(String, Vec<String>)> {
    let variables = line.split(' ').map_while(|word| word.split_once('='));
    let environment: Environment = variables.map(|(name, it)| (name.into(), it.into())).collect();
    let arguments = line.split(' ').skip(environment.len()).map(OsString::from).collect();
    let Invocation::Command(arguments, compatibility) =
        translate(arguments, environment, &serve_flags())?
    else {
        bail!("the line requests the version");
    };
    Ok((arguments[1..].join(" ".as_ref()).into_string().unwrap(), compatibility.warnings))
}

fn run_with_file(line: &str, text: &str) -> Result<(String, Vec<String>)> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    run(&line.replace("PATH", file.path().to_str().unwrap()))
}

#[test]
fn the_table_agrees_with_the_flags_of_serve() {
    let (serve, mut names) = (serve_flags(), BTreeSet::new());
    for (flag, rule) in flags::all() {
        assert!(names.insert(flag.name), "{flag:?} appears twice");
        let is_translated = ["config-file", "feature-gates"].contains(&flag.name);
        let is_known = is_translated || own_flag(&serve, flag.name).is_some();
        assert_eq!(is_known, rule == Rule::Honoured, "{flag:?}");
    }
}

#[test]
fn command_lines_and_variables_become_flags_of_serve() {
    for (line, expected) in [
        ("etcd --auth-token=", "serve --auth-token= --log-format=json"),
        ("/bin/etcd", "serve --log-format=json"),
        ("quorate -name a -name=b --data-dir= --", "serve --log-format=json --name=b"),
        ("QUORATE_LOG_FORMAT=text etcd -force-new-cluster", "serve --force-new-cluster=true"),
        ("quorate serve --force-new-cluster=F", "serve --force-new-cluster=false"),
        ("quorate serve -quota-backend-bytes -1", "serve --quota-backend-bytes=-1"),
        ("quorate --log-level warn serve --name get", "serve --log-level=warn --name=get"),
        ("ETCD_NAME=a ETCD_DATA_DIR= QUORATE_NAME= quorate serve", "serve --name=a"),
        ("ETCD_NAME=a quorate serve --name b", "serve --name=b"),
        ("ETCD_NAME=a QUORATE_NAME=a quorate serve", "serve --name=a"),
        ("ETCD_NAME=a QUORATE_NAME=b quorate serve --name c", "serve --name=c"),
        ("quorate serve --auto-tls=0 --pre-vote --proxy off", "serve --auto-tls=false"),
        (
            "ETCD_ROOT_PASSWORD_FILE=a quorate serve --config-file /dev/null",
            "serve --log-format=json --root-password-file=a",
        ),
        (
            "ETCD_EXPERIMENTAL_WARNING_UNARY_REQUEST_DURATION=1s quorate serve",
            "serve --warning-unary-request-duration=1s",
        ),
        ("quorate serve --accept-data-loss", "serve --accept-data-loss=true"),
        // These lines do not start a member.
        ("etcd --force-new-cluster false", "serve false"),
        ("etcd --name a -nmae=b", "serve --nmae"),
        ("etcd -- --name=a", "serve -- --name=a"),
        ("ETCD_AUTO_TLS=true etcd put --name -x", "put --name -x"),
        ("quorate --log-level warn", "--log-level warn"),
        ("quorate --endpoints=a:1", "--endpoints=a:1"),
        ("quorate", ""),
    ] {
        assert_eq!(run(line).unwrap(), (expected.to_owned(), vec![]), "{line}");
    }
}

#[test]
fn an_ignored_setting_causes_one_warning() {
    for (line, expected) in [
        ("ETCD_MAX_WALS=1 etcd --max-wals 2 --max-wals 3", "--max-wals is ignored: "),
        ("etcd --enable-v2=true", "--enable-v2 is ignored: "),
        ("ETCD_ROOT_PASSWORD=a etcd", "ETCD_ROOT_PASSWORD is ignored: "),
        ("ETCD_PRE_VOTE=false etcd", "ETCD_PRE_VOTE is ignored: "),
        ("ETCD_CONFIG=a ETCD_VERSION=3 etcd", "ETCD_CONFIG, ETCD_VERSION are ignored: "),
        ("ETCD_DATA_DIR=a quorate serve --config b", "ETCD_DATA_DIR is ignored: "),
        ("etcd --feature-gates AllBeta=true,LeaseCheckpoint=false", "AllBeta in --feature-gates"),
    ] {
        let (_, warnings) = run(line).unwrap();
        assert!(matches!(&warnings[..], [only] if only.starts_with(expected)), "{warnings:?}");
    }
}

#[test]
fn lease_checkpoints_are_enabled_by_the_gate_or_the_old_flag() {
    for line in [
        "etcd -feature-gates LeaseCheckpoint=1 -feature-gates LeaseCheckpointPersist=true",
        "etcd --experimental-enable-lease-checkpoint",
    ] {
        let (arguments, warnings) = run(line).unwrap();
        assert!(arguments.contains("--enable-lease-checkpoint=true"), "{arguments}");
        assert!(warnings.is_empty(), "{warnings:?}");
    }
}

#[test]
fn a_refused_setting_is_named_without_its_value() {
    for (line, expected) in [
        ("etcd --root-password secret", "use --root-password-file"),
        ("etcd --discovery-srv secret", "list the members in --initial-cluster"),
        ("etcd --feature-gates Typo=true", "Typo in --feature-gates is unknown"),
        ("etcd --feature-gates LeaseCheckpoint", "use LeaseCheckpoint=true or false"),
        ("ETCD_DATA_DIR=secret QUORATE_DATA_DIR=b etcd", "and QUORATE_DATA_DIR differ"),
        ("etcd --cert-file", "--cert-file has no value"),
        ("etcd --config a --config-file b", "remove one of them"),
        ("etcd grpc-proxy start", "with etcd's binary"),
    ] {
        let error = run(line).unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("secret"), "{line}: {error}");
    }
}

#[test]
fn the_file_replaces_the_flags_and_variables_of_etcd() {
    let line = "ETCD_CONFIG_FILE=PATH ETCD_CORS=* etcd --data-dir a --client-timeout 9";
    let text = "Name: 7\nlog-outputs: [stdout, b]\nenable-grpc-gateway: no\ntypo: 1\n\
                quota-backend-bytes: 8.589934592e+09\nwatch-progress-notify-interval: 5000000000";
    let (arguments, warnings) = run_with_file(line, text).unwrap();
    assert_eq!(
        arguments,
        "serve --client-timeout=9 --enable-grpc-gateway=false --log-format=json \
         --log-outputs=stdout,b --name=7 --quota-backend-bytes=8589934592 \
         --watch-progress-notify-interval=5000000000ns"
    );
    let [replaced, unknown] = &warnings[..] else { panic!("{warnings:?}") };
    assert!(replaced.starts_with("ETCD_CORS, --data-dir are ignored"), "{replaced}");
    assert!(unknown.starts_with("'typo' in "), "{unknown}");
}

#[test]
fn the_security_sections_become_flags() {
    let text = "auth-token:\nclient-transport-security: {cert-file: a, allowed-cn: [b, c]}\n\
                peer-transport-security: {auto-tls: on, allowed-hostname: [d], client-key-file: e}";
    assert_eq!(
        run_with_file("etcd --config-file PATH", text).unwrap().0,
        "serve --cert-file=a --client-cert-allowed-cn=b,c --log-format=json --peer-auto-tls=true \
         --peer-cert-allowed-hostname=d --peer-client-key-file=e"
    );
}

#[test]
fn invalid_files_are_refused() {
    for (text, expected) in [
        ("peer-transport-security:\n  ca-file: a", "unknown TLS setting"),
        ("discovery-config:\n  token: a", "discovery is not supported"),
        ("peer-transport-security: {trusted-ca-file: a}\npeer-trusted-ca-file: ''", "contradicts"),
        ("<<: {data-dir: a}", "merge keys"),
        ("data-dir: {a: b}", "use a plain value"),
        ("name = 'a'", "pass TOML to --config"),
        ("name: a\ncors: b: c", "line 2"),
    ] {
        let error = format!("{:#}", run_with_file("etcd --config-file PATH", text).unwrap_err());
        assert!(error.contains(expected), "{text}: {error}");
    }
}
