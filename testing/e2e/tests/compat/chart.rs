//! Lints and renders the Helm chart. `compat/run suite chart` also installs it and runs its pods.

use std::fs;
use std::process::Command;

use quorate_harness::process::{Outcome, quorate, run_command};
use quorate_harness::programs::require;
use yaml_rust2::{Yaml, YamlLoader};

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/helm/quorate");

/// Runs helm in the folder of the chart.
fn helm(line: &str) -> Outcome {
    let program = require("QUORATE_TEST_HELM", &["helm"], "install it");
    run_command(Command::new(program).args(line.split_whitespace()).current_dir(CHART))
}

/// The choice of a new installation. Without a cluster, the chart asks for it.
const CLIENT_TLS: &str = "--set auth.client.secureTransport=true";

fn render(flags: &str) -> Vec<Yaml> {
    let outcome = helm(&format!("template quorate . --namespace test {CLIENT_TLS} {flags}"));
    assert_eq!(outcome.code, Some(0), "{}", outcome.stderr);
    YamlLoader::load_from_str(&outcome.stdout).unwrap()
}

/// Returns the `spec` of the first object of a kind.
fn spec<'a>(objects: &'a [Yaml], kind: &str) -> &'a Yaml {
    &objects.iter().find(|object| object["kind"].as_str() == Some(kind)).expect(kind)["spec"]
}

/// Returns the value of a variable in the pods of the first object of a kind.
fn variable<'a>(objects: &'a [Yaml], kind: &str, name: &str) -> Option<&'a str> {
    let variables = spec(objects, kind)["template"]["spec"]["containers"][0]["env"].as_vec()?;
    variables.iter().find(|entry| entry["name"].as_str() == Some(name))?["value"].as_str()
}

#[test]
fn the_chart_has_the_version_of_the_program() {
    let text = fs::read_to_string(format!("{CHART}/Chart.yaml")).unwrap();
    let chart = &YamlLoader::load_from_str(&text).unwrap()[0];
    for key in ["version", "appVersion"] {
        assert_eq!(chart[key].as_str(), Some(env!("CARGO_PKG_VERSION")), "{key}");
    }
}

#[test]
#[ignore = "needs helm"]
fn each_variant_passes_the_lint() {
    for file in fs::read_dir(format!("{CHART}/ci")).unwrap() {
        let name = file.unwrap().file_name();
        let line = format!("lint --strict . --values ci/{}", name.display());
        let outcome = helm(&line);
        assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
    }
}

#[test]
#[ignore = "needs helm"]
fn the_notes_of_a_restored_release_explain_its_password() {
    for is_restored in [false, true] {
        let outcome = helm(&format!(
            "install quorate . --dry-run=client --set startFromSnapshot.enabled={is_restored} \
             --set startFromSnapshot.url=s3://a,startFromSnapshot.at=end {CLIENT_TLS}"
        ));
        assert_eq!(outcome.code, Some(0), "{}", outcome.stderr);
        assert_eq!(outcome.stdout.contains("root keeps its old password"), is_restored);
    }
}

#[test]
#[ignore = "needs helm"]
fn wrong_values_are_rejected() {
    for (value, reason) in [
        ("replicaCount=2", "replicaCount"),
        ("replicas=3", "replicas"),
        ("upgradeDelay=nevr", "upgradeDelay"),
        ("persistence.enabled=false", "persistence"),
        ("auth.client.useAutoTLS=true", "useAutoTLS"),
        ("auth.client.secureTransport=yes", "secureTransport"),
        (
            "auth.client.secureTransport=false,auth.client.enableAuthentication=true",
            "clients need TLS",
        ),
        ("auth.peer.secureTransport=false,auth.peer.existingSecret=own", "peers need TLS"),
        (
            "auth.client.secureTransport=false,auth.peer.secureTransport=false,\
             auth.certManager.enabled=true",
            "nothing to issue",
        ),
        ("auth.rbac.create=false,auth.rbac.rootPassword=secret", "has no effect"),
        ("auth.renewal=1,auth.certManager.enabled=true", "issues no certificate"),
        (
            "auth.client.secureTransport=false,auth.tls.enabled=true",
            "the parent chart connects over TLS",
        ),
        ("image.repository=bitnamilegacy/etcd", "the image is etcd's"),
        ("disasterRecovery.enabled=true", "disasterRecovery"),
        ("service.port=1234", "port"),
        ("startFromSnapshot.enabled=true", "needs one source"),
        ("startFromSnapshot.enabled=true,startFromSnapshot.snapshotFilename=a", "existingClaim"),
        ("startFromSnapshot.enabled=true,startFromSnapshot.url=s3://a", "the same point"),
        ("startFromSnapshot.at=10m", "startFromSnapshot"),
        ("startFromSurvivor.pod=quorate", "startFromSurvivor"),
        ("startFromSurvivor.request=0", "startFromSurvivor"),
        ("metrics.prometheusRule.enabled=true", "set metrics.serviceMonitor.enabled"),
    ] {
        let outcome = helm(&format!("template . {CLIENT_TLS} --set {value}"));
        assert!(outcome.code == Some(1) && outcome.stderr.contains(reason), "{value}: {outcome:?}");
    }
}

#[test]
#[ignore = "needs helm"]
fn the_values_of_a_parent_chart_have_an_effect() {
    let objects = render(
        "--set enabled=true,persistence.enabled=true,auth.rbac.existingSecretPasswordKey= \
         --set global.imageRegistry=mirror,global.defaultStorageClass=fast \
         --set global.imagePullSecrets[0]=first,global.imagePullSecrets[1].name=second",
    );
    let members = spec(&objects, "StatefulSet");
    let hook = spec(&objects, "Job");
    let claim = &members["volumeClaimTemplates"][0]["spec"];
    assert_eq!(claim["storageClassName"].as_str(), Some("fast"));
    for pod in [members, hook].map(|owner| &owner["template"]["spec"]) {
        let secrets = [0, 1].map(|at| pod["imagePullSecrets"][at]["name"].as_str());
        assert_eq!(secrets, [Some("first"), Some("second")]);
        assert!(pod["containers"][0]["image"].as_str().unwrap().starts_with("mirror/quorate:"));
        assert!(format!("{pod:?}").contains("root-password"));
    }
}

/// APISIX, Milvus and Mayastor derive these names from their own values.
#[test]
#[ignore = "needs helm"]
fn the_subchart_etcd_has_the_names_that_its_parent_expects() {
    let parent = tempfile::tempdir().unwrap();
    for folder in ["charts", "templates"] {
        fs::create_dir(parent.path().join(folder)).unwrap();
    }
    run_command(Command::new("cp").args(["-r", CHART]).arg(parent.path().join("charts")));

    let chart = "{apiVersion: v2, name: parent, version: 1.0.0, \
                 dependencies: [{name: quorate, alias: etcd, version: '*'}]}";
    let template = "kind: Client\nspec: {{ template \"common.names.fullname\" .Subcharts.etcd }} \
                    {{ .Values.etcd.clusterDomain }} {{ .Values.etcd.service.port }}";
    fs::write(parent.path().join("Chart.yaml"), chart).unwrap();
    fs::write(parent.path().join("templates/client.yaml"), template).unwrap();

    let outcome = helm(&format!("template r {}", parent.path().display()));
    assert_eq!(outcome.code, Some(0), "{}", outcome.stderr);
    let objects = YamlLoader::load_from_str(&outcome.stdout).unwrap();
    let find = |kind: &str, name: &str| {
        let is_wanted = |object: &&Yaml| {
            object["kind"].as_str() == Some(kind)
                && object["metadata"]["name"].as_str() == Some(name)
        };
        objects.iter().find(is_wanted).expect(name)
    };

    assert_eq!(spec(&objects, "Client").as_str(), Some("r-etcd cluster.local 2379"));
    let listener = variable(&objects, "StatefulSet", "QUORATE_LISTEN_CLIENT_URLS");
    assert_eq!(listener, Some("http://0.0.0.0:2379"));
    assert!(find("Secret", "r-etcd")["data"]["etcd-root-password"].as_str().is_some());
    assert_eq!(
        find("StatefulSet", "r-etcd")["spec"]["serviceName"].as_str(),
        Some("r-etcd-headless")
    );
    for service in ["r-etcd", "r-etcd-headless"] {
        assert_eq!(find("Service", service)["spec"]["ports"][0]["port"].as_i64(), Some(2379));
    }
}

#[test]
#[ignore = "needs helm"]
fn only_the_members_use_the_service_account() {
    let objects = render("--values ci/custom-values.yaml");
    let account = |kind| spec(&objects, kind)["template"]["spec"]["serviceAccountName"].as_str();
    assert_eq!([account("StatefulSet"), account("Job")], [Some("store"), None]);

    assert!(objects.iter().any(|object| object["kind"].as_str() == Some("ServiceAccount")));
    for object in &objects {
        assert_eq!(object["metadata"]["labels"]["product"].as_str(), Some("shop"), "{object:?}");
    }
}

#[test]
#[ignore = "needs helm"]
fn peers_need_a_certificate_by_default() {
    let objects = render("");
    for (name, expected) in [
        ("QUORATE_LISTEN_PEER_URLS", "https://0.0.0.0:2380"),
        ("QUORATE_PEER_CLIENT_CERT_AUTH", "true"),
    ] {
        assert_eq!(variable(&objects, "StatefulSet", name), Some(expected));
    }
}

/// Either guess would lock out the clients of some installed release.
#[test]
#[ignore = "needs helm"]
fn without_a_cluster_the_chart_asks_whether_clients_use_tls() {
    for line in ["template .", "template . --is-upgrade", "install quorate . --dry-run=client"] {
        let outcome = helm(line);
        assert_eq!(outcome.code, Some(1), "{line}");
        assert!(outcome.stderr.contains("set auth.client.secureTransport"), "{outcome:?}");
    }
}

#[test]
#[ignore = "needs helm"]
fn the_members_the_hook_and_the_notes_agree_on_tls_for_clients() {
    for (has_tls, scheme) in [(true, "https://"), (false, "http://")] {
        let choice = format!("--set auth.client.secureTransport={has_tls}");
        let objects = render(&choice);
        for kind in ["StatefulSet", "Job"] {
            assert!(variable(&objects, kind, "QUORATE_ENDPOINTS").unwrap().starts_with(scheme));
            assert_eq!(variable(&objects, kind, "QUORATE_CACERT").is_some(), has_tls);
        }

        // The probes and Prometheus have no CA.
        let metrics = variable(&objects, "StatefulSet", "QUORATE_LISTEN_METRICS_URLS");
        assert_eq!(metrics, Some("http://0.0.0.0:2381"));

        let notes = helm(&format!("install quorate . --dry-run=client {choice}")).stdout;
        assert!(notes.contains(&format!("connect to {scheme}")), "{notes}");
        assert_eq!(notes.contains("QUORATE_CACERT=ca.crt"), has_tls);
        assert_eq!(notes.contains("Clients connect without TLS"), !has_tls);
    }
}

/// musl skips the search list for a name with at least `ndots` dots.
#[test]
#[ignore = "needs helm"]
fn each_pod_searches_for_the_names_of_the_members() {
    let objects = render("");
    for kind in ["StatefulSet", "Job"] {
        // The members store their URLs, so the domain must never change.
        let domain = variable(&objects, kind, "DOMAIN").unwrap();
        assert_eq!(domain, "quorate-peers.test.svc");

        let option = &spec(&objects, kind)["template"]["spec"]["dnsConfig"]["options"][0];
        assert_eq!(option["name"].as_str(), Some("ndots"));
        let ndots: usize = option["value"].as_str().unwrap().parse().unwrap();
        assert!(format!("quorate-0.{domain}").matches('.').count() < ndots);
    }
}

/// A member would ignore a variable that the chart misspells.
#[test]
#[ignore = "needs helm"]
fn the_program_knows_each_variable() {
    let objects = render("--values ci/custom-values.yaml");
    let of_clients = run_command(&mut quorate(&["options"])).stdout;

    // The help omits the flags that serve only the chart, but the generated reference has them.
    let reference = fs::read_to_string(format!("{CHART}/../../../docs/reference/settings.md"));
    let of_members = reference.unwrap() + &of_clients;

    for (kind, help) in [("StatefulSet", of_members), ("Job", of_clients)] {
        let words: Vec<_> = help.split([' ', '\n', '=', ']', '`']).collect();
        let variables = &spec(&objects, kind)["template"]["spec"]["containers"][0]["env"];
        let names = variables.as_vec().unwrap().iter().map(|entry| entry["name"].as_str().unwrap());
        for name in names.filter(|name| name.starts_with("QUORATE_")) {
            assert!(words.contains(&name), "the {kind} has the unknown variable {name}");
        }
    }
}

#[test]
#[ignore = "needs helm"]
fn scaling_restarts_no_pod() {
    let three = render("");
    let five = render("--set replicaCount=5");
    let [three, five] = [&three, &five].map(|objects| spec(objects, "StatefulSet"));
    assert_eq!([&three["replicas"], &five["replicas"]].map(Yaml::as_i64), [Some(3), Some(5)]);
    assert_eq!(three["template"], five["template"]);
}

/// A rolling update would stop at a pod without data, and never reach the survivor.
#[test]
#[ignore = "needs helm"]
fn naming_a_survivor_starts_no_rolling_update() {
    // `--reuse-values` leaves out the defaults that an earlier chart did not have.
    let plain = render("--set startFromSurvivor=null");
    assert_eq!(variable(&plain, "Job", "SURVIVOR"), Some(""));

    for (request, expected) in [("null", "quorate-0/1"), ("20270115", "quorate-0/20270115")] {
        let named = render(&format!(
            "--set startFromSurvivor.pod=quorate-0 --set-json startFromSurvivor.request={request}"
        ));
        assert_eq!(variable(&named, "Job", "SURVIVOR"), Some(expected));
        assert_eq!(spec(&named, "StatefulSet"), spec(&plain, "StatefulSet"));
    }
}

/// The tests with pods have neither evictions, nor network policies, nor Prometheus.
#[test]
#[ignore = "needs helm"]
fn policies_and_monitoring_select_the_members() {
    let objects = render("--values ci/cert-manager-values.yaml");
    let members = &spec(&objects, "StatefulSet")["template"]["metadata"]["labels"];
    assert_ne!(members, &spec(&objects, "Job")["template"]["metadata"]["labels"]);
    let policy = spec(&objects, "NetworkPolicy");
    let monitor = spec(&objects, "ServiceMonitor");
    assert_eq!(policy["ingress"][0]["ports"][0]["port"].as_i64(), Some(2380));
    for selector in [
        &spec(&objects, "PodDisruptionBudget")["selector"],
        &policy["podSelector"],
        &policy["ingress"][0]["from"][0]["podSelector"],
        &monitor["selector"],
    ] {
        let labels = selector["matchLabels"].as_hash().unwrap();
        assert_eq!(labels.len(), members.as_hash().unwrap().len());
        assert!(labels.iter().all(|(key, value)| &members[key.as_str().unwrap()] == value));
    }
    let job = monitor["endpoints"][0]["relabelings"][0]["replacement"].as_str().unwrap();
    for rule in spec(&objects, "PrometheusRule")["groups"][0]["rules"].as_vec().unwrap() {
        assert!(rule["expr"].as_str().unwrap().contains(&format!("job=\"{job}\"")), "{rule:?}");
    }
}
