//! The files in `deploy/`, as processes. These tests need no containers.

use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::symlink;
use std::process::Command;

use quorate_harness::process::{Process, quorate, run_command};
use quorate_harness::programs::program;
use yaml_rust2::Yaml;

use super::files::{strings, yaml};
use super::{READY, Site};

const IMAGE: &str = include_str!("../../../../../deploy/Dockerfile");
const COMPOSE: &str = include_str!("../../../../../deploy/compose.yaml");
const COMPOSE_TLS: &str = include_str!("../../../../../deploy/compose.tls.yaml");

/// Returns the command of a container, which has the image's defaults and these `NAME=value`.
fn in_image(site: &Site, host: &str, line: &str, variables: &str) -> Command {
    let defaults = IMAGE.split("QUORATE_DEFAULTS=").nth(1).unwrap().split('"').nth(1).unwrap();
    let defaults = format!("QUORATE_DEFAULTS={}", defaults.replace('\\', ""));

    // A failure shows that the link exists, from an earlier container.
    symlink(program(), site.directory.path().join("quorate")).ok();
    let variables: Vec<_> = variables.split_whitespace().chain([defaults.as_str()]).collect();
    site.command(host, line, &variables)
}

/// Starts members with the image's variables and their own, enables users, and runs the image's
/// health check.
fn start(site: &Site, hosts: [&str; 3], variables: impl Fn(&str) -> String) -> [Process; 3] {
    let command = |host, line: &str| in_image(site, host, line, &variables(host));
    let members = hosts.map(|host| Process::spawn(&mut command(host, "quorate serve")));
    for member in &members {
        member.stderr.wait_for(READY);
    }
    for line in ["user add root --no-password", "user grant-role root root", "auth enable"] {
        let outcome = site.client(hosts[0], 2379, &line.split(' ').collect::<Vec<_>>());
        assert_eq!(outcome.code, Some(0), "{outcome:?}");
    }
    site.assert_one_store(&hosts);
    let check = yaml(IMAGE.lines().find_map(|line| line.split_once(" CMD ")).unwrap().1);
    assert_eq!(
        check,
        yaml(COMPOSE)["x-member"]["healthcheck"]["test"]
            .as_vec()
            .map(|test| Yaml::Array(test[1..].into()))
            .unwrap()
    );
    for host in hosts {
        let outcome = run_command(&mut command(host, &strings(&check).join(" ")));
        assert_eq!(outcome.code, Some(0), "{outcome:?}");
        assert_eq!(site.http_status(host, 2381, "/metrics"), 200);
        assert_eq!(site.http_status(host, 2381, "/kv/key"), 404);
        let refused = run_command(&mut command(host, "quorate probe https://localhost:2379"));
        assert!(refused.stderr.contains("certificate"), "{refused:?}");
    }
    members
}

/// Returns a line `NAME=value` for each entry of a map, including merged maps.
fn assignments(map: &Yaml) -> String {
    let line = |(name, value): (&Yaml, &Yaml)| match name.as_str().unwrap() {
        "<<" => assignments(value),
        name => format!("{name}={}\n", value.as_str().unwrap()),
    };
    map.as_hash().unwrap().iter().map(line).collect()
}

/// Compose builds its services in parallel, and two exports of one tag can collide.
#[test]
fn only_one_service_builds_the_image() {
    let file = yaml(COMPOSE);
    let builds = |service: &&Yaml| {
        [&service["build"], &service["<<"]["build"]].iter().any(|build| !build.is_badvalue())
    };
    assert_eq!(file["services"].as_hash().unwrap().values().filter(builds).count(), 1);
}

#[test]
fn compose_is_healthy_under_mutual_tls() {
    let mut site = Site::quorate();
    let hosts = ["n1", "n2", "n3"];
    let home = site.home("administrator");
    let members = hosts.map(|host| format!("{host}=127.0.0.1"));
    run_command(quorate(&["certs", "create"]).args(members).current_dir(&home));
    for host in hosts {
        fs::rename(home.join("certs").join(host), site.home(host).join("tls")).unwrap();
    }
    site.client_flags = vec![format!("--certs={}/certs/root", home.display())];
    start(&site, hosts, |host| {
        [COMPOSE, COMPOSE_TLS]
            .map(|file| assignments(&yaml(file)["services"][host]["environment"]))
            .concat()
    });
}

/// Returns the command of a container with the image's variables, and with `settings`.
fn container(site: &Site, host: &str, settings: &str) -> Command {
    in_image(site, host, "etcd serve", settings)
}

fn start_ready(command: &mut Command) -> Process {
    let member = Process::spawn(command);
    member.stderr.wait_for(READY);
    member
}

/// Asserts that a health check of a container succeeds.
fn assert_healthy(site: &Site, check: &str, variables: &str) {
    let outcome = run_command(&mut in_image(site, "n1", check, variables));
    assert_eq!(outcome.code, Some(0), "{check}: {outcome:?}");
}

/// The command and the health check are those of Milvus. The entry point precedes the command.
#[test]
fn a_command_for_the_image_of_etcd_starts_a_member() {
    let site = Site::quorate();
    let variables = "ETCD_AUTO_COMPACTION_MODE=revision ETCD_AUTO_COMPACTION_RETENTION=1000";
    let line = "quorate etcd -advertise-client-urls=http://n1:2379 -listen-client-urls \
                http://0.0.0.0:2379 --data-dir volume";
    let _member = start_ready(&mut in_image(&site, "n1", line, variables));

    site.assert_one_store(&["n1"]);
    assert!(site.home("n1").join("volume/member").is_dir());
    assert_healthy(&site, "quorate etcdctl endpoint health --endpoints http://n1:2379", variables);
}

/// The variables are those of APISIX. `data` stands for the directory in Bitnami's image.
#[test]
fn the_data_stays_in_the_volume_of_bitnami() {
    let site = Site::quorate();
    let variables = "ETCD_ENABLE_V2=true ALLOW_NONE_AUTHENTICATION=yes \
        ETCD_ADVERTISE_CLIENT_URLS=http://n1:2379 ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379";
    let with_directory = format!("{variables} ETCD_DATA_DIR=/bitnami/etcd/data");

    let member = start_ready(&mut in_image(&site, "n1", "quorate serve", &with_directory));
    site.assert_one_store(&["n1"]);
    drop(member);

    let _member = start_ready(&mut in_image(&site, "n1", "quorate serve", variables));
    site.assert_has_key("n1");
    assert_healthy(&site, "quorate probe", variables);
}

#[test]
fn the_health_check_follows_the_flags_of_the_member() {
    let site = Site::quorate();
    let moved = "quorate serve --listen-client-urls http://0.0.0.0:9378";

    // In the last case, the user's own port displaces the default metrics URL.
    for flags in ["--listen-metrics-urls http://0.0.0.0:9379", "--listen-peer-urls http://n1:2381"]
    {
        let _member = start_ready(&mut in_image(&site, "n1", &format!("{moved} {flags}"), ""));
        assert_healthy(&site, "quorate probe", "");
    }
    assert_eq!(run_command(&mut in_image(&site, "n1", "quorate probe", "")).code, Some(1));
}

#[test]
#[ignore = "needs etcd"]
fn a_join_changes_nothing_in_etcd() {
    let etcd = Site::etcd();
    let member =
        etcd.start("n1", "etcd --initial-cluster default=http://n1:2380", &super::DEFAULT_URLS);
    member.stderr.wait_for(READY);

    let site = Site::quorate();
    let url = etcd.localize("n1", "http://n1:2379");
    let refused = run_command(container(&site, "n2", "QUORATE_NAME=n2").args(["--join", &url]));
    assert!(refused.stderr.contains("docs/operating/from-etcd.md"), "{refused:?}");
    assert_eq!(etcd.client("n1", 2379, &["member", "list"]).stdout.lines().count(), 1);
}

#[test]
fn a_single_member_has_no_peer_port_until_it_grows() {
    let site = Site::quorate();
    let url = |host| site.localize(host, &format!("http://{host}:2380"));
    let has_peer_port = || TcpStream::connect(("127.0.0.1", site.port("n1", 2380))).is_ok();
    let add = |name: &str, url: &str| {
        site.client("n1", 2379, &["member", "add", name, "--peer-urls", url])
    };

    let mut first = start_ready(&mut container(&site, "n1", ""));
    site.assert_one_store(&["n1"]);
    assert!(!has_peer_port());
    let refused = add("n2", &url("n2"));
    assert!(refused.stderr.contains("has no peer port"), "{refused:?}");
    first.kill();

    // The membership still has the default URL. Nobody dials these two addresses of other hosts.
    let advertised = ("QUORATE_INITIAL_ADVERTISE_PEER_URLS", "http://192.0.2.1:2380");
    let mut first = start_ready(container(&site, "n1", "").envs([advertised]));
    assert!(has_peer_port());
    let refused = add("n2", "http://192.0.2.2:2380");
    assert!(refused.stderr.contains("quorate member update default"), "{refused:?}");

    let mut founders = format!("default={}", url("n1"));
    let _others = ["n2", "n3"].map(|host| {
        assert_eq!(add(host, &url(host)).code, Some(0));
        founders += &format!(",{host}={}", url(host));

        let mut command = container(&site, host, &format!("QUORATE_NAME={host}"));
        start_ready(command.args([
            "--initial-cluster-state=existing",
            "--initial-cluster",
            &founders,
        ]))
    });

    // The data lists peers now, so the member listens even without any peer setting.
    first.kill();
    let mut first = start_ready(&mut container(&site, "n1", ""));
    assert!(has_peer_port());
    site.assert_one_store(&["n1", "n2", "n3"]);

    // After the loss of its disk, it needs a peer setting to hear its cluster.
    first.kill();
    let new_disk = ("QUORATE_DATA_DIR", site.home("n1").join("new-disk"));
    let mut command = container(&site, "n1", "");
    command.envs([new_disk]).env("QUORATE_INITIAL_ADVERTISE_PEER_URLS", url("n1"));
    let _first = start_ready(&mut command);
    site.assert_one_store(&["n1", "n2", "n3"]);
}
