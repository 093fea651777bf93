//! Each deployment file starts both quorate and etcd. Only hosts, ports and paths are replaced.

use std::fs;
use std::os::unix::net::UnixDatagram;

use quorate_harness::clients::http::Request;
use quorate_harness::pki;
use quorate_harness::process::{Process, WAIT_MAX};
use quorate_tls::TlsConfig;
use quorate_tls::pki::{Authority, LIFETIME, Subject, Usage, Validity};
use rustix::process::Signal;
use yaml_rust2::{Yaml, YamlLoader};

use super::{DEFAULT_URLS, READY, Site, test_with_both};

pub(super) fn yaml(text: &str) -> Yaml {
    YamlLoader::load_from_str(text).unwrap().remove(0)
}

pub(super) fn strings(list: &Yaml) -> Vec<&str> {
    list.as_vec().unwrap().iter().map(|item| item.as_str().unwrap()).collect()
}

/// Creates the certificates and keys that the fixtures name. Returns the settings of a client.
fn create_keys(site: &Site) -> TlsConfig {
    let path = |name| site.home("keys").join(name);
    let validity = Validity::from_now(LIFETIME);
    let authority = Authority::new("etcd-ca", validity).unwrap();
    fs::write(path("ca.crt"), authority.cert_pem()).unwrap();
    let member = Subject { usage: Usage::Peer, ..Subject::server("node", &["127.0.0.1"]) };
    for (subject, cert, key) in [
        (&member, "server.crt", "server.key"),
        (&member, "peer.crt", "peer.key"),
        (&member, "unused.crt", "jwt-token.pem"),
        (&Subject::client("kube-apiserver-etcd-client"), "client.crt", "client.key"),
    ] {
        authority.issue(subject, validity).unwrap().write(&path(cert), &path(key)).unwrap();
    }
    TlsConfig::mutual(path("ca.crt"), path("client.crt"), path("client.key"))
}

/// Waits until a member is ready, and checks that quorate logged exactly these warnings about its
/// settings.
fn await_ready(site: &Site, member: &Process, ignored: &[&str]) {
    member.stderr.wait_for(READY);
    if site.is_quorate {
        let mut warnings = member.stderr.lines();
        warnings.retain(|line| line.contains(" ignored: "));
        assert_eq!(warnings.len(), ignored.len(), "{warnings:#?}");
        for name in ignored {
            assert!(warnings.iter().any(|line| line.contains(name)), "{name}: {warnings:#?}");
        }
    }
}

test_with_both!(systemd_unit);
fn systemd_unit(site: Site) {
    let machine_id = "0f1e2d3c4b5a69788796a5b4c3d2e1f0";
    let unit = include_str!("../../fixtures/etcd/etcd.service").replace("%m", machine_id);
    let values = |key| unit.lines().filter_map(move |line| line.strip_prefix(key));
    let variables: Vec<_> = values("Environment=").chain(DEFAULT_URLS).collect();
    let mut command = site.command("host", values("ExecStart=").next().unwrap(), &variables);
    let mut start = |socket| {
        let socket = site.home("host").join(socket);
        let systemd = UnixDatagram::bind(&socket).unwrap();
        systemd.set_read_timeout(Some(WAIT_MAX)).unwrap();
        let member = Process::spawn(command.env("NOTIFY_SOCKET", socket));
        await_ready(&site, &member, &[]);
        let mut state = [0; 64];
        let length = systemd.recv(&mut state).unwrap();
        assert_eq!(&state[..length], b"READY=1");
        member
    };
    let mut member = start("first");
    site.assert_one_store(&["host"]);
    member.stderr.wait_for("published");
    member.stderr.wait_for("enabled capabilities for version");
    assert!(site.client("host", 2379, &["member", "list"]).stdout.contains(machine_id));
    member.signal(Signal::TERM);
    member.wait(WAIT_MAX);
    assert!(site.home("host").join("data").is_dir());
    let _member = start("second");
    site.assert_has_key("host");
}

test_with_both!(kubeadm_static_pod);
fn kubeadm_static_pod(mut site: Site) {
    let pod = yaml(include_str!("../../fixtures/etcd/kubeadm-pod.yaml"));
    let container = &pod["spec"]["containers"][0];
    site.client_flags = pki::flags(&create_keys(&site));
    let member = site.start("node", &strings(&container["command"]).join(" "), &[]);
    await_ready(&site, &member, &["InitialCorruptCheck", "--snapshot-count"]);
    site.assert_one_store(&["node", "192.0.2.10"]);
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
        let get = &container[probe]["httpGet"];
        let port = get["port"].as_i64().unwrap().try_into().unwrap();
        assert_eq!(site.http_status("node", port, get["path"].as_str().unwrap()), 200);
    }
    for path in ["/metrics", "/health?exclude=NOSPACE&serializable=true"] {
        assert_eq!(site.http_status("node", 2381, path), 200, "{path}");
    }
    for path in ["/", "/kv/key", "/status", "/v3/kv/range"] {
        assert_eq!(site.http_status("node", 2381, path), 404, "{path}");
    }
}

test_with_both!(compose_file);
fn compose_file(site: Site) {
    let file = yaml(include_str!("../../fixtures/etcd/compose.yaml"));
    let hosts = ["etcd1", "etcd2", "etcd3"];
    let members = hosts.map(|host| {
        let service = &file["services"][host];
        let line = service["command"].as_str().unwrap();
        site.start(host, line, &strings(&service["environment"]))
    });
    for member in &members {
        await_ready(&site, member, &["ETCD_SNAPSHOT_COUNT"]);
    }
    site.assert_one_store(&hosts);
    let page = Request::new("GET", "/metrics").send(site.port("etcd1", 2379)).unwrap().body;
    let has_quota = page.contains("etcd_server_quota_backend_bytes 67108864\n");
    assert!(has_quota || !site.is_quorate, "{page}");
}

test_with_both!(helm_chart_environment);
fn helm_chart_environment(site: Site) {
    let file = include_str!("../../fixtures/etcd/bitnami.env");
    let pods = ["etcd-0", "etcd-1", "etcd-2"];
    create_keys(&site);
    let members = pods.map(|pod| {
        let file = file.replace("$(MY_POD_NAME)", pod);
        let variables = file.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        site.start(pod, "etcd", &variables.collect::<Vec<_>>())
    });
    for member in &members {
        await_ready(&site, member, &["ETCD_SERVICE_HOST", "ETCD_ROOT_PASSWORD"]);
    }
    site.assert_one_store(&pods);
    assert_eq!(site.http_status("etcd-0", 2379, "/livez"), 200);
}

test_with_both!(sample_configuration_file);
fn sample_configuration_file(site: Site) {
    let ignored = [
        "ETCD_DATA_DIR, --name",
        "cipher-suites",
        "discovery-fallback",
        "enable-pprof",
        "max-wals",
        "snapshot-count",
        "tls-max-version",
        "tls-min-version",
    ];
    let mut text = include_str!("../../fixtures/etcd/etcd.conf.yml").to_owned();
    if !site.is_quorate {
        // In etcd, the default of this key has a fixed port, which must be replaced too.
        let default = "initial-cluster: default=http://localhost:2380";
        text = text.replace("initial-cluster:", default);
    }
    fs::write(site.home("host").join("etcd.yml"), site.localize("host", &text)).unwrap();
    let line = "etcd --config-file etcd.yml --name other";
    let member = site.start("host", line, &["ETCD_DATA_DIR=other"]);
    await_ready(&site, &member, &ignored);
    site.assert_one_store(&["host"]);
    assert!(site.home("host").join("default.etcd").is_dir());
}
