//! Renders each Kubernetes overlay and validates it against the Kubernetes schemas.
//!
//! The tests need `kubectl` and `kubernetes-validate` (from PyPI), and are skipped with a message
//! without them. `QUORATE_TEST_KUBERNETES_VALIDATE` overrides the path of the validator.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// The overlays and their member counts.
const OVERLAYS: [(&str, usize); 4] = [("one", 1), ("three", 3), ("five", 5), ("tls", 3)];

/// The oldest and newest supported Kubernetes versions that the validator knows.
const VERSIONS: [&str; 2] = ["1.27.0", "1.37.0"];

/// Prints a line that the test harness does not capture.
fn print_line(text: &str) {
    writeln!(io::stderr().lock(), "{text}").unwrap();
}

fn base() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/kubernetes")
}

/// Renders an overlay. If kubectl is missing or too old, prints the reason and returns `None`.
pub(crate) fn rendered(overlay: &str) -> Option<String> {
    let directory = base().join("overlays").join(overlay);
    let Ok(output) = Command::new("kubectl").arg("kustomize").arg(&directory).output() else {
        print_line("skipped: the manifests: there is no kubectl");
        return None;
    };
    // Before 1.27, the built-in kustomize lacks features that the overlays use.
    if !output.status.success() && is_too_old() {
        print_line("skipped: the manifests: this kubectl is older than 1.27");
        return None;
    }
    assert!(output.status.success(), "{overlay}: {}", text(&output.stderr));
    Some(text(&output.stdout))
}

fn is_too_old() -> bool {
    let version = Command::new("kubectl").args(["version", "--client", "-o", "json"]).output();
    let version: serde_json::Value = serde_json::from_slice(&version.unwrap().stdout).unwrap();
    let minor = version["clientVersion"]["minor"].as_str().unwrap_or_default();
    let digits: String = minor.chars().take_while(char::is_ascii_digit).collect();
    digits.parse::<u32>().is_ok_and(|minor| minor < 27)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Runs the validator. If it is missing, prints the reason and returns `None`.
fn validate(manifest: &str, version: &str) -> Option<Output> {
    let file = tempfile::Builder::new().suffix(".yaml").tempfile().unwrap();
    fs::write(file.path(), manifest).unwrap();
    let named = std::env::var_os("QUORATE_TEST_KUBERNETES_VALIDATE");
    let program = named.unwrap_or_else(|| "kubernetes-validate".into());
    let mut command = Command::new(&program);
    command.args(["--strict", "--kubernetes-version", version]).arg(file.path());
    let output = command.output();
    if output.is_err() {
        print_line(&format!(
            "skipped: the manifests against Kubernetes' schemas: there is no {}. To get one:\n  \
             pip install kubernetes-validate",
            program.display()
        ));
    }
    output.ok()
}

#[test]
fn every_overlay_matches_the_schemas() {
    for (overlay, members) in OVERLAYS {
        let Some(manifest) = rendered(overlay) else { return };
        // The validator has no schemas of cert-manager.
        let manifest: String = manifest
            .split_inclusive("---\n")
            .filter(|part| !part.contains("cert-manager.io"))
            .collect();
        let kinds = ["StatefulSet", "PodDisruptionBudget", "NetworkPolicy", "ConfigMap", "Service"];
        for kind in kinds {
            assert!(manifest.contains(&format!("\nkind: {kind}\n")), "{overlay} has no {kind}");
        }
        assert!(manifest.contains(&format!("\n  replicas: {members}\n")), "{overlay}");
        assert!(manifest.contains(&format!("founders: \"{members}\"\n")), "{overlay}");
        for version in VERSIONS {
            let Some(judgement) = validate(&manifest, version) else { return };
            let output = text(&judgement.stdout) + &text(&judgement.stderr);
            assert!(judgement.status.success(), "{overlay}, Kubernetes {version}: {output}");
            let passed = output.lines().filter(|line| line.contains(" passed ")).count();
            let objects = manifest.matches("\nkind: ").count();
            assert_eq!(passed, objects, "{overlay}, Kubernetes {version}: {output}");
        }
    }
}

/// Proves that the validator detects errors.
#[test]
fn a_wrong_manifest_is_rejected() {
    let Some(manifest) = rendered("three") else { return };
    let wrong = manifest.replace("podManagementPolicy", "podManagementPolitics");
    assert_ne!(manifest, wrong);
    let Some(judgement) = validate(&wrong, VERSIONS[0]) else { return };
    assert!(!judgement.status.success(), "{}", text(&judgement.stdout));
}

/// These settings are essential and easily lost in an edit.
#[test]
fn the_overlay_for_three_has_what_a_cluster_needs() {
    let Some(manifest) = rendered("three") else { return };
    for needed in [
        "publishNotReadyAddresses: true",
        "podManagementPolicy: Parallel",
        "path: /livez",
        "path: /readyz",
        "quorate move-leader --from",
        "terminationGracePeriodSeconds: 60",
        "requiredDuringSchedulingIgnoredDuringExecution",
        "maxUnavailable: 1",
        "runAsNonRoot: true",
        "volumeClaimTemplates",
        "exec quorate serve",
    ] {
        assert!(manifest.contains(needed), "'{needed}' is missing");
    }
}
