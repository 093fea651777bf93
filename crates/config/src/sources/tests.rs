//! Tests of the sources and of their precedence, without processes.

use std::collections::BTreeSet;
use std::fs;

use super::etcd::flags::{self, CONFIG_FILE, FEATURE_GATES, Rule};
use super::*;

/// Splits a line as a shell would, into the leading variables and the arguments.
fn split(line: &str) -> (Environment, Vec<OsString>) {
    let variables = line.split_whitespace().map_while(|word| word.split_once('='));
    let environment: Environment =
        variables.map(|(name, value)| (name.into(), value.into())).collect();

    let arguments = line.split_whitespace().skip(environment.len()).map(OsString::from).collect();
    (environment, arguments)
}

/// Reads the sources of a line that starts a member. The result may have problems.
pub(crate) fn read(line: &str) -> Result<Configuration, Problem> {
    let (environment, arguments) = split(line);
    let Invocation::Member(member) = Invocation::of(arguments)? else {
        panic!("{line} starts no member");
    };
    Configuration::read(member, &environment)
}

/// Reads the sources of a line that starts a member, and fails if they have a problem.
pub(crate) fn run(line: &str) -> Result<Configuration, Problems> {
    let configuration = read(line)?;
    configuration.problems.clone().into_result(configuration)
}

/// Runs a line in which `PATH` stands for a file with this name and text.
pub(crate) fn with_file(line: &str, name: &str, text: &str) -> Result<Configuration, Problems> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(name);
    fs::write(&path, text).unwrap();

    run(&line.replace("PATH", path.to_str().unwrap()))
}

/// Returns a cluster file with the member `n1`. The shared `settings` begin in line 2.
pub(crate) fn with_settings(settings: &str) -> String {
    let member = "name = 'n1'\npeer = '127.0.0.1:2380'\nclient = '127.0.0.1:2379'";
    format!("[settings]\n{settings}\n[[member]]\n{member}")
}

/// Returns the settings of `member` in one of quorate's files.
pub(crate) fn settings(name: &str, text: &str, member: Option<&str>) -> Result<Settings, Problems> {
    let member = member.map(|member| format!("--member {member}")).unwrap_or_default();
    let configuration = with_file(&format!("quorate serve --config PATH {member}"), name, text)?;
    Ok(configuration.flags.settings)
}

/// Returns the only problem of an invalid file, without the directory of the path.
pub(crate) fn load_error(name: &str, text: &str, member: Option<&str>) -> String {
    let member = member.map(|member| format!("--member {member}")).unwrap_or_default();
    let configuration = with_file(&format!("quorate serve --config PATH {member}"), name, text);

    let error = configuration.and_then(Configuration::plan).unwrap_err().to_string();
    assert_eq!(error.lines().count(), 1, "{error}");
    error[error.find(name).unwrap()..].to_owned()
}

/// Asserts that a configuration has the values that clap parses from `expected`.
fn assert_values(mut configuration: Configuration, expected: &str) {
    let command = serve_command().no_binary_name(true).mut_args(|flag| flag.env(None::<&str>));
    let matches = command.try_get_matches_from(expected.split_whitespace()).unwrap();
    let flags = ServeFlags::from_arg_matches(&matches).unwrap();
    let logging = Logging::from_arg_matches(&matches).unwrap();

    configuration.flags.settings.has_etcd_defaults = false;
    assert_eq!(format!("{:?}", configuration.flags), format!("{flags:?}"), "{expected}");
    assert_eq!(format!("{:?}", configuration.logging), format!("{logging:?}"), "{expected}");
}

#[test]
fn the_table_agrees_with_the_flags_of_serve() {
    let serve = serve_command();
    let mut names = BTreeSet::new();

    for (flag, rule) in flags::all() {
        assert!(names.insert(flag.name), "{flag:?} appears twice");

        let is_translated = [CONFIG_FILE, FEATURE_GATES].contains(&flag.name);
        let is_known = is_translated || own_flag(&serve, flag.name).is_some();
        assert_eq!(is_known, rule == Rule::Honoured, "{flag:?}");
    }
}

#[test]
fn command_lines_and_variables_become_settings() {
    for (line, expected) in [
        ("etcd --auth-token=", "--auth-token= --log-format=json"),
        ("/bin/etcd", "--log-format=json"),
        ("quorate /usr/local/bin/etcd", "--log-format=json"),
        ("quorate --data-dir=/var/lib/etcd", "--log-format=json --data-dir=/var/lib/etcd"),
        ("quorate etcd -name=a", "--log-format=json --name=a"),
        ("etcd --log-level debug", "--log-format=json --log-level=info,quorate=debug"),
        ("quorate -name a -name=b --data-dir= --", "--log-format=json --name=b"),
        ("QUORATE_LOG_FORMAT=text etcd -force-new-cluster", "--force-new-cluster=true"),
        ("quorate serve --force-new-cluster=F", "--force-new-cluster=false"),
        ("quorate serve -quota-backend-bytes -1", "--quota-backend-bytes=-1"),
        ("quorate --log-level warn serve --name get", "--log-level=warn --name=get"),
        ("ETCD_NAME=a ETCD_DATA_DIR= QUORATE_NAME= quorate serve", "--name=a"),
        ("ETCD_NAME=a quorate serve --name b", "--name=b"),
        ("ETCD_NAME=a QUORATE_NAME=a quorate serve", "--name=a"),
        ("ETCD_NAME=a QUORATE_NAME=b quorate serve --name c", "--name=c"),
        ("QUORATE_MAX_TXN_OPS=many quorate serve --max-txn-ops 5", "--max-txn-ops=5"),
        ("QUORATE_ROOT_PASSWORD=a quorate serve", "--root-password=a"),
        ("quorate serve --auto-tls=0 --pre-vote --proxy off", "--auto-tls=false"),
        (
            "ETCD_ROOT_PASSWORD_FILE=a quorate serve --config-file /dev/null",
            "--log-format=json --root-password-file=a",
        ),
        (
            "ETCD_EXPERIMENTAL_WARNING_UNARY_REQUEST_DURATION=1s quorate serve",
            "--warning-unary-request-duration=1s",
        ),
        ("quorate serve --accept-data-loss", "--accept-data-loss=true"),
    ] {
        let configuration = run(line).unwrap();
        assert!(configuration.warnings.is_empty(), "{line}: {:?}", configuration.warnings);
        assert_values(configuration, expected);
    }
}

#[test]
fn a_member_has_the_defaults_of_etcd_without_serve_or_with_its_file() {
    let settings = |line| run(line).unwrap().flags.settings;

    assert!(settings("etcd --name a").has_etcd_defaults);
    assert!(settings("quorate serve --config-file /dev/null").has_etcd_defaults);
    assert!(!settings("etcd serve --name a").has_etcd_defaults);
    assert_eq!(settings("etcd --wal-dir a").etcd_wal_dir, Some("a".into()));
}

#[test]
fn other_lines_are_left_to_clap() {
    for (line, expected) in [
        ("etcd --force-new-cluster false", "serve false"),
        ("etcd --name a -nmae=b", "serve --nmae"),
        ("etcd -- --name=a", "serve -- --name=a"),
        ("ETCD_AUTO_TLS=true etcd put --name -x", "put --name -x"),
        ("quorate --log-level warn", "--log-level warn"),
        ("quorate --endpoints=a:1", "--endpoints=a:1"),
        ("quorate", ""),
    ] {
        let (_, arguments) = split(line);
        let Ok(Invocation::Other(arguments)) = Invocation::of(arguments) else { panic!("{line}") };
        assert_eq!(arguments[1..].join(" ".as_ref()), expected, "{line}");
    }
}

#[test]
fn an_address_to_join_gets_the_scheme_of_the_member() {
    for (flags, expected) in [("", "http://a:1"), ("--certs certs/n4", "https://a:1")] {
        let line = format!("quorate serve --join a:1,http://b:1,https://c:1, {flags}");
        let plan = run(&line).unwrap().plan().unwrap();
        assert_eq!(plan.join_urls, [expected, "http://b:1", "https://c:1"]);
    }
}

#[test]
fn a_join_contradicts_a_founding() {
    let plan = |flags: &str| run(&format!("quorate serve {flags}")).unwrap().plan();

    let joining = plan("--join http://a:1/,http://b:1 --initial-cluster-state existing").unwrap();
    assert_eq!(joining.join_urls, ["http://a:1", "http://b:1"]);
    assert!(joining.config.start.joins && joining.config.node.listens_without_peers);

    for (flags, expected) in [
        ("--join ftp://a:1", "--join: 'ftp://a:1' is not a URL"),
        ("--join http://a:1 --initial-cluster-state new", "starts a new one"),
        ("--join http://a:1 --initial-restore file", "starts a new one"),
        ("--initial-restore-allow-partial", "set --initial-restore too"),
        ("--initial-restore-at 7", "set --initial-restore too"),
        ("--bump-revision 7", "accepts only 0"),
        ("--bump-revision 0 --initial-restore file", "no effect on --initial-restore"),
    ] {
        let error = plan(flags).unwrap_err().to_string();
        assert!(error.contains(expected), "{flags}: {error}");
    }
}

#[test]
fn an_ignored_setting_causes_one_warning() {
    for (line, expected) in [
        ("ETCD_MAX_WALS=1 etcd --max-wals 2 --max-wals 3", "--max-wals is ignored: "),
        ("etcd --enable-v2=true", "--enable-v2 is ignored: "),
        ("etcd --wal-dir a", "--wal-dir is ignored: "),
        ("etcd --max-request-bytes 33554432", "--max-request-bytes is lowered to 15728640"),
        ("ETCD_ROOT_PASSWORD=a etcd", "ETCD_ROOT_PASSWORD is ignored: "),
        ("ETCD_PRE_VOTE=false etcd", "ETCD_PRE_VOTE is ignored: "),
        ("ETCD_CONFIG=a ETCD_VERSION=3 etcd", "ETCD_CONFIG, ETCD_VERSION are ignored: "),
        ("ETCD_DATA_DIR=a quorate serve --name n1 --config PATH", "ETCD_DATA_DIR is ignored: "),
        ("etcd --feature-gates AllBeta=true,LeaseCheckpoint=false", "AllBeta in --feature-gates"),
    ] {
        let warnings = with_file(line, "c.toml", &with_settings("")).unwrap().warnings;
        assert!(matches!(&warnings[..], [only] if only.starts_with(expected)), "{warnings:?}");
    }
}

#[test]
fn lease_checkpoints_are_enabled_by_the_gate_or_the_old_flag() {
    for line in [
        "etcd -feature-gates LeaseCheckpoint=1 -feature-gates LeaseCheckpointPersist=true",
        "etcd --experimental-enable-lease-checkpoint",
    ] {
        let Configuration { flags, warnings, .. } = run(line).unwrap();
        assert_eq!(flags.settings.enable_lease_checkpoint, Some(true));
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
fn a_value_with_the_wrong_syntax_is_a_usage_error() {
    for (line, cause) in [
        ("QUORATE_ELECTION_TIMEOUT=soon etcd", "QUORATE_ELECTION_TIMEOUT: invalid value 'soon'"),
        ("quorate serve --auto-compaction-retention 1d", "invalid value '1d' for --auto-comp"),
        ("quorate serve --member a", "--member requires a cluster file"),
    ] {
        let problem = run(line).unwrap_err().into_iter().next().unwrap();
        assert!(problem.cause.starts_with(cause) && problem.is_usage_error(), "{problem}");
        assert_eq!(problem.cause.lines().count(), 1, "{problem}");
    }
}

#[test]
fn a_problem_names_the_origin_of_its_value() {
    for (line, yaml, expected) in [
        ("etcd --election-timeout 4", "", "--election-timeout is 4 ms"),
        ("ETCD_ELECTION_TIMEOUT=4 etcd", "", "ETCD_ELECTION_TIMEOUT: election-timeout is 4 ms"),
        ("ETCD_AUTO_TLS=maybe etcd", "", "ETCD_AUTO_TLS: invalid value 'maybe' for auto-tls; use"),
        ("QUORATE_LOG_LEVEL=loud etcd", "", "QUORATE_LOG_LEVEL: invalid log-level 'loud'"),
        ("etcd --config-file PATH", "max-txn-ops: a", "e.yml: invalid value 'a' for max-txn-ops"),
        ("etcd --config-file PATH", "cors: a", "e.yml: cors: 'a' is not a valid origin"),
        (
            "ETCD_ELECTION_TIMEOUT=200 etcd --heartbeat-interval 90",
            "",
            "ETCD_ELECTION_TIMEOUT: election-timeout is 200 ms, less than three times --heartbeat",
        ),
    ] {
        let problems = with_file(line, "e.yml", yaml).and_then(Configuration::plan).unwrap_err();
        assert!(problems.to_string().contains(expected), "{line}: {problems}");
    }
}

#[test]
fn a_missing_file_and_a_taken_port_name_their_origins() {
    let plan = |line: &str| run(line).unwrap().plan().unwrap();

    let error = plan("QUORATE_ROOT_PASSWORD_FILE=lost etcd").load().unwrap_err().to_string();
    assert!(error.starts_with("QUORATE_ROOT_PASSWORD_FILE: "), "{error}");

    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let line = format!("ETCD_LISTEN_CLIENT_URLS=http://{} etcd", taken.local_addr().unwrap());
    let error = plan(&line).bind().unwrap_err().to_string();
    assert!(error.starts_with("ETCD_LISTEN_CLIENT_URLS: "), "{error}");
}

#[test]
fn the_settings_of_the_log_are_validated_with_the_others() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("logs")).unwrap();

    let faulty_settings = |flags: &str| {
        let invoked = Invoked {
            arguments: flags.split_whitespace().map(OsString::from).collect(),
            root: root.path().into(),
            working_directory: root.path().into(),
            ..Invoked::default()
        };
        let problems = Configuration::of_etcd(&invoked).unwrap().plan().unwrap_err();
        problems.into_iter().filter_map(|problem| problem.setting).collect::<Vec<_>>()
    };

    assert_eq!(faulty_settings("--cors a --log-outputs stdout,default,a,/logs/a"), ["cors"]);
    for output in ["lost/a", "logs"] {
        let flags = format!("--cors a --log-level loud --log-outputs {output}");
        assert_eq!(faulty_settings(&flags), ["log-level", "log-outputs", "cors"]);
    }
    assert!(!root.path().join("a").exists());
}

#[test]
fn the_default_of_a_faulty_value_causes_no_second_problem() {
    let configuration = read("etcd --election-timeout 9ss --heartbeat-interval 900").unwrap();
    assert_eq!(configuration.plan().unwrap_err().iter().count(), 1);
}

#[test]
fn the_validation_returns_each_independent_problem_once() {
    let line = "etcd --discovery-srv a --lease-duration soon --clock-drift-max 5 --cors a \
                --heartbeat-interval 900 --client-timeout 1 --tls-min-version TLS1.1 --certs a \
                --listen-client-urls http://a:1 --listen-peer-urls http://a:2 --initial-cluster b";
    let problems = read(line).unwrap().plan().unwrap_err();

    let settings: Vec<_> = problems.into_iter().filter_map(|problem| problem.setting).collect();
    assert_eq!(
        settings.join(" "),
        "discovery-srv lease-duration initial-cluster heartbeat-interval client-timeout cors \
         tls-min-version certs"
    );
}

#[test]
fn a_rehearsal_continues_with_defaults_and_reports_the_files() {
    let line = "--no-such-flag secret --heartbeat-interval 900 --auth-token jwt \
                --listen-client-urls https://a:1 --cert-file lost.crt --key-file lost.key";
    let invoked = Invoked {
        arguments: format!("--name a {line}").split_whitespace().map(OsString::from).collect(),
        environment: [("QUORATE_CERTS".into(), "of-a-client".into())].into(),
        ..Invoked::default()
    };

    let mut configuration = Configuration::of_etcd(&invoked).unwrap();
    let data_dir = tempfile::tempdir().unwrap();
    assert!(configuration.rehearse(data_dir.path()).is_some());

    let text = configuration.problems.to_string();
    let expected = ["--no-such-flag", "--heartbeat-interval", "--auth-token", "lost."];
    assert_eq!(text.lines().count(), expected.len(), "{text}");
    assert!(text.lines().zip(expected).all(|(line, part)| line.contains(part)), "{text}");
}

#[test]
fn the_file_replaces_the_flags_and_variables_of_etcd() {
    let line = "ETCD_CONFIG_FILE=PATH ETCD_CORS=* etcd --data-dir a --client-timeout 9";
    let text = "Name: 7\nlog-outputs: [stdout, b]\nenable-grpc-gateway: no\ntypo: 1\n\
                quota-backend-bytes: 8.589934592e+09\nwatch-progress-notify-interval: 5000000000";
    let configuration = with_file(line, "etcd.yml", text).unwrap();

    let [replaced, unknown] = &configuration.warnings[..] else { panic!("{configuration:?}") };
    assert!(replaced.starts_with("ETCD_CORS, --data-dir are ignored"), "{replaced}");
    assert!(unknown.starts_with("'typo' in "), "{unknown}");

    assert_values(
        configuration,
        "--client-timeout=9 --enable-grpc-gateway=false --log-format=json --log-outputs=stdout,b \
         --name=7 --quota-backend-bytes=8589934592 --watch-progress-notify-interval=5s",
    );
}

#[test]
fn the_security_sections_become_settings() {
    let text = "auth-token:\nclient-transport-security: {cert-file: a, allowed-cn: [b, c]}\n\
                peer-transport-security: {auto-tls: on, allowed-hostname: [d], client-key-file: e}";
    assert_values(
        with_file("etcd --config-file PATH", "etcd.yml", text).unwrap(),
        "--cert-file=a --client-cert-allowed-cn=b,c --log-format=json --peer-auto-tls=true \
         --peer-cert-allowed-hostname=d --peer-client-key-file=e",
    );
}

#[test]
fn the_keys_and_values_that_etcd_accepts_have_its_meaning() {
    for (text, expected, warnings) in [
        ("name: a\nname: a", "--name=a", 0),
        ("name: a\nname: b", "--name=b", 1),
        ("name: a\nname:", "", 1),
        ("name: a\nName: b\nexperimental-name: c", "--name=a", 2),
        ("name: a\n---\nname: [", "--name=a", 0),
        ("<<: [{name: a}, {name: b, data-dir: c}]", "--name=a --data-dir=c", 0),
        (
            "peer-transport-security: {<<: {auto-tls: on}, auto-tls: off}",
            "--peer-auto-tls=false",
            0,
        ),
        ("client-transport-security: {cert-file: a}\ncert-file: ''", "--cert-file=a", 1),
        ("client-transport-security: {data-dir: a, skip-client-san-verification: true}", "", 2),
        ("peer-transport-security: {peer-key-file: a}", "--peer-key-file=a", 0),
        ("1: a\nenable-v2: {a: b}\nenable-log-rotation: true\ndiscovery-user: a", "", 4),
        ("name: NULL\nmax-txn-ops: 1_000", "--max-txn-ops=1000", 0),
        ("host-whitelist: c:1,d", "--host-whitelist=d", 1),
        ("self-signed-cert-validity: 2000", "--self-signed-cert-validity=1000", 1),
        ("election-timeout: 5", "--election-timeout=10", 1),
        ("watch-progress-notify-interval: 48h", "--watch-progress-notify-interval=24h", 1),
        ("watch-progress-notify-interval: -1", "--watch-progress-notify-interval=0", 1),
        (
            "auto-compaction-mode: revision\nauto-compaction-retention: 5m",
            "--auto-compaction-mode=revision --auto-compaction-retention=300000000000",
            1,
        ),
    ] {
        let configuration = with_file("etcd --config-file PATH", "etcd.yml", text).unwrap();
        assert_eq!(configuration.warnings.len(), warnings, "{text}: {:?}", configuration.warnings);
        assert_values(configuration, &format!("--log-format=json {expected}"));
    }
}

#[test]
fn invalid_files_are_refused() {
    for (text, expected) in [
        ("peer-transport-security:\n  ca-file: a", "unknown TLS setting"),
        ("discovery-config:\n  token: a", "discovery is not supported"),
        ("peer-transport-security: {client-crl-file: a}", "unknown TLS setting"),
        (
            "peer-transport-security: {trusted-ca-file: ''}\npeer-trusted-ca-file: a",
            "protect nothing",
        ),
        ("client-cert-auth: true\nclient-cert-auth: false", "protect nothing"),
        ("peer-transport-security: {key-file: a}\npeer-transport-security: {}", "protect nothing"),
        ("<<: a", "a value of << is not a YAML mapping"),
        ("a: &a [*a]", "inside its own anchor"),
        ("data-dir: {a: b}", "use a plain value"),
        ("name = 'a'", "pass a cluster file to --config"),
        ("name: a\ncors: b: c", "line 2"),
    ] {
        let error = with_file("etcd --config-file PATH", "etcd.yml", text).unwrap_err();
        assert!(error.to_string().contains(expected), "{text}: {error}");
    }
}

/// URLs whose password contains `hunter`.
const URLS_WITH_PASSWORDS: [&str; 9] = [
    "http://ann:hunter@h:1",
    "https://hunter@h:1",
    "s3://KEY:a/hunter+b/c@bucket/path",
    "s3:KEY:hunter@bucket",
    "S3:KEY:hunter@bucket",
    "file://ann:hunter@h/path",
    "http://ann:hunter,b@c@h:1",
    "http://h:1,unix:///a,http://ann:hunter@h:2",
    "n1=http://h:1,n2=http://ann:hunter@h:2",
];

/// Returns everything that a member would keep or report, if `PATH` is a file with this text.
fn outcome(line: &str, text: &str) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();

    format!("{:?}", read(&line.replace("PATH", file.path().to_str().unwrap())))
}

#[test]
fn no_setting_keeps_or_shows_the_password_in_a_url() {
    let serve = serve_command();
    let own = serve.get_arguments().filter_map(clap::Arg::get_long);
    let mut names = BTreeSet::from_iter(own.chain(flags::all().map(|(flag, _)| flag.name)));

    // These two are never shown. The first is a password, and only an import opens the second.
    names.remove("root-password");
    names.remove("wal-dir");

    for (name, url) in names.into_iter().zip(URLS_WITH_PASSWORDS.into_iter().cycle()) {
        let variable = name.to_uppercase().replace('-', "_");
        for (line, text) in [
            (format!("quorate serve --{name}={url}"), String::new()),
            (format!("QUORATE_{variable}={url} quorate serve"), String::new()),
            (format!("ETCD_{variable}={url} etcd"), String::new()),
            ("etcd --config-file PATH".to_owned(), format!("{name}: '{url}'")),
            (
                "quorate serve --member n1 --config PATH".to_owned(),
                with_settings(&format!("{name} = '{url}'")),
            ),
        ] {
            let outcome = outcome(&line, &text);
            assert!(!outcome.contains("hunter"), "{line} {text}: {outcome}");
        }
    }
}

#[test]
fn the_refusal_of_a_password_names_its_setting() {
    for url in URLS_WITH_PASSWORDS.into_iter().chain(["ann:hunter@h:1"]) {
        let error = run(&format!("QUORATE_JOIN={url} quorate serve")).unwrap_err().to_string();
        assert!(error.starts_with("QUORATE_JOIN: join has a URL with a user name"), "{error}");
    }

    for text in [
        "[[member]]\nname = 'n1'\npeer = 'ann:hunter@h:1'\nclient = 'h:2'",
        "member = 'http://ann:hunter@h:1'",
        r#"{"addresses": ["http://ann:hunter@h:1"]}"#,
    ] {
        let error = load_error("cluster", text, None);
        assert!(error.starts_with("cluster, line 1: ") && !error.contains("hunter"), "{error}");
    }
}

#[test]
fn an_at_sign_outside_of_credentials_is_accepted() {
    for flags in [
        "--data-dir=/var/lib/quorate@12:00/a@b",
        "--initial-restore=backup-12:00@host.snap",
        "--initial-restore=file:///backups/12:00@host",
        "--backup-url=s3://bucket/12:00@host",
        "--listen-client-urls=http://h:1,unix:///run/a@1,unixs://a:1@b,unix:@a",
        "--initial-cluster=a@x=http://h:1,b@x=http://h:2,c@x=unix:c@x",
        "--initial-cluster-token=a:b@c",
    ] {
        run(&format!("quorate serve {flags}")).unwrap();
    }
    run("QUORATE_ROOT_PASSWORD=a://b:c@d quorate serve").unwrap();
}
