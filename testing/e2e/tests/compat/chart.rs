//! Lints and renders the Helm chart. `compat/run suite chart` also installs it and runs its pods.

use std::fs;
use std::process::Command;

use quorate_cluster::print_line;
use quorate_cluster::process::{Outcome, quorate, run_command};
use quorate_cluster::programs::find;
use yaml_rust2::{Yaml, YamlLoader};

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/helm/quorate");

/// Runs helm in the folder of the chart. If helm is missing, reports that the test is skipped.
fn helm(line: &str) -> Option<Outcome> {
    let Some(program) = find("QUORATE_TEST_HELM", "helm") else {
        print_line("SKIPPED: this test needs helm; install it, or set QUORATE_TEST_HELM");
        return None;
    };
    Some(run_command(Command::new(program).args(line.split_whitespace()).current_dir(CHART)))
}

fn render(flags: &str) -> Option<Vec<Yaml>> {
    let outcome = helm(&format!("template quorate . --namespace test {flags}"))?;
    assert_eq!(outcome.code, Some(0), "{}", outcome.stderr);
    Some(YamlLoader::load_from_str(&outcome.stdout).unwrap())
}

/// Returns the `spec` of the first object of a kind.
fn spec<'a>(objects: &'a [Yaml], kind: &str) -> &'a Yaml {
    &objects.iter().find(|object| object["kind"].as_str() == Some(kind)).expect(kind)["spec"]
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
fn each_variant_passes_the_lint() {
    for file in fs::read_dir(format!("{CHART}/ci")).unwrap() {
        let name = file.unwrap().file_name();
        let line = format!("lint --strict . --values ci/{}", name.display());
        let Some(outcome) = helm(&line) else { return };
        assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
    }
}

#[test]
fn wrong_values_are_rejected() {
    for (value, reason) in [
        ("replicaCount=2", "replicaCount"),
        ("replicas=3", "replicas"),
        ("upgradeDelay=nevr", "upgradeDelay"),
        ("persistence.enabled=false", "persistence"),
        ("auth.client.useAutoTLS=true", "useAutoTLS"),
        ("auth.client.enableAuthentication=true", "set auth.client.secureTransport"),
        ("auth.peer.existingSecret=own", "set auth.peer.secureTransport"),
        ("auth.certManager.enabled=true", "nothing to issue"),
        ("auth.rbac.create=false,auth.rbac.rootPassword=secret", "has no effect"),
        ("metrics.prometheusRule.enabled=true", "set metrics.serviceMonitor.enabled"),
    ] {
        let Some(outcome) = helm(&format!("template . --set {value}")) else { return };
        assert!(outcome.code == Some(1) && outcome.stderr.contains(reason), "{value}: {outcome:?}");
    }
}

#[test]
fn the_values_of_a_parent_chart_have_an_effect() {
    let Some(objects) = render(
        "--set enabled=true,persistence.enabled=true,auth.rbac.existingSecretPasswordKey= \
         --set global.imageRegistry=mirror,global.defaultStorageClass=fast \
         --set global.imagePullSecrets[0]=first,global.imagePullSecrets[1].name=second",
    ) else {
        return;
    };
    let (members, hook) = (spec(&objects, "StatefulSet"), spec(&objects, "Job"));
    let claim = &members["volumeClaimTemplates"][0]["spec"];
    assert_eq!(claim["storageClassName"].as_str(), Some("fast"));
    for pod in [members, hook].map(|owner| &owner["template"]["spec"]) {
        let secrets = [0, 1].map(|at| pod["imagePullSecrets"][at]["name"].as_str());
        assert_eq!(secrets, [Some("first"), Some("second")]);
        assert!(pod["containers"][0]["image"].as_str().unwrap().starts_with("mirror/quorate:"));
        assert!(format!("{pod:?}").contains("root-password"));
    }
}

/// A member would ignore a variable that the chart misspells.
#[test]
fn the_program_knows_each_variable() {
    let Some(objects) = render("--values ci/custom-values.yaml") else { return };
    for (kind, command) in [("StatefulSet", "serve --help"), ("Job", "options")] {
        let help = run_command(&mut quorate(&Vec::from_iter(command.split(' ')))).stdout;
        let words: Vec<_> = help.split([' ', '\n', '=', ']']).collect();
        let variables = &spec(&objects, kind)["template"]["spec"]["containers"][0]["env"];
        let names = variables.as_vec().unwrap().iter().map(|entry| entry["name"].as_str().unwrap());
        for name in names.filter(|name| name.starts_with("QUORATE_")) {
            assert!(words.contains(&name), "'quorate {command}' has no variable {name}");
        }
    }
}

#[test]
fn scaling_restarts_no_pod() {
    let Some(three) = render("") else { return };
    let five = render("--set replicaCount=5").unwrap();
    let [three, five] = [&three, &five].map(|objects| spec(objects, "StatefulSet"));
    assert_eq!([&three["replicas"], &five["replicas"]].map(Yaml::as_i64), [Some(3), Some(5)]);
    assert_eq!(three["template"], five["template"]);
}

/// The tests with pods have neither evictions, nor network policies, nor Prometheus.
#[test]
fn policies_and_monitoring_select_the_members() {
    let Some(objects) = render("--values ci/cert-manager-values.yaml") else { return };
    let members = &spec(&objects, "StatefulSet")["template"]["metadata"]["labels"];
    assert_ne!(members, &spec(&objects, "Job")["template"]["metadata"]["labels"]);
    let (policy, monitor) = (spec(&objects, "NetworkPolicy"), spec(&objects, "ServiceMonitor"));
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
