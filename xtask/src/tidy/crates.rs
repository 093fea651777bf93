//! Checks of the dependencies between our crates, and on external crates.

use super::Finding;
use super::manifest::{Dependency, Role, dependencies, entries};
use super::tree::Tree;

/// The workspace crates that each crate may depend on; `*` allows all. Tests may use more.
const ARROWS: [(&str, &[&str]); 33] = [
    ("codec", &[]),
    ("raft", &[]),
    ("explore", &["raft"]),
    ("log", &["raft"]),
    ("replica", &["raft", "log", "codec"]),
    ("store", &["proto", "codec"]),
    ("queue", &["proto", "codec"]),
    ("auth", &["proto", "codec"]),
    ("state", &["codec", "raft", "log", "replica", "store", "queue", "auth", "proto"]),
    ("archive", &["codec", "raft", "log", "replica", "store", "state", "proto"]),
    ("tls", &[]),
    ("net", &["tls"]),
    ("proto", &[]),
    ("wire", &["raft", "log", "replica"]),
    ("node", &["codec", "raft", "log", "replica", "wire", "tls", "net"]),
    (
        "backup",
        &[
            "codec", "raft", "log", "replica", "node", "store", "queue", "auth", "state",
            "archive", "proto", "tls", "net", "os",
        ],
    ),
    ("http", &["tls", "net"]),
    ("command", &[]),
    ("os", &[]),
    (
        "server",
        &[
            "codec", "raft", "log", "replica", "node", "store", "queue", "auth", "state", "tls",
            "proto", "command", "os", "archive", "backup", "http", "net",
        ],
    ),
    ("client", &["proto", "tls", "net"]),
    ("config", &["node", "backup", "server", "tls", "net"]),
    (
        "sim",
        &["raft", "log", "replica", "wire", "store", "queue", "auth", "state", "archive", "proto"],
    ),
    ("quorate", &["*"]),
    ("fuzz", &["*"]),
    ("features", &["*"]),
    ("codegen", &[]),
    ("e2e", &[]),
    ("embedding", &[]),
    ("harness", &["client", "proto", "tls", "net"]),
    ("servers", &["*"]),
    ("playground", &["sim", "raft", "log", "replica", "state", "proto"]),
    ("faults", &["sim", "replica", "client", "proto", "harness", "tls", "net"]),
];

/// The crates that may depend on an asynchronous runtime.
const ASYNCHRONOUS: [&str; 16] = [
    "http",
    "tls",
    "net",
    "node",
    "backup",
    "server",
    "client",
    "quorate",
    "fuzz",
    "faults",
    "harness",
    "servers",
    "playground",
    "features",
    "e2e",
    "embedding",
];
/// The asynchronous libraries. An entry also matches as a prefix, as in `hyper-util`.
const RUNTIMES: [&str; 5] = ["tokio", "tonic", "hyper", "axum", "tower"];
/// The path of this file, for messages.
const HERE: &str = "xtask/src/tidy/crates.rs";

/// A workspace crate: the name of its folder, and the path and text of its manifest.
struct Crate<'a> {
    name: &'a str,
    path: &'a str,
    text: &'a str,
}

/// Returns the manifests of the crates, except those in the benchmark's own workspace.
fn manifests(tree: &Tree) -> impl Iterator<Item = (&str, &str)> {
    tree.ending("/Cargo.toml").filter(|(path, _)| !path.starts_with("bench/"))
}

/// Returns the crates under `crates/` and `testing/`.
fn crates(tree: &Tree) -> impl Iterator<Item = Crate<'_>> {
    tree.ending("/Cargo.toml").filter_map(|(path, text)| {
        let folder = path.strip_prefix("crates/").or_else(|| path.strip_prefix("testing/"))?;
        let name = folder.strip_suffix("/Cargo.toml")?;
        (!name.contains('/')).then_some(Crate { name, path, text })
    })
}

impl<'a> Crate<'a> {
    fn dependencies(&self, roles: &'static [Role]) -> impl Iterator<Item = Dependency<'a>> {
        let all = dependencies(self.text).into_iter();
        all.filter(|dependency| roles.contains(&dependency.role))
    }

    fn finding(&self, line: usize, cause: String, fix: impl Into<String>) -> Finding {
        Finding::new(self.path, line, cause, fix)
    }
}

/// Checks that each crate depends only on lower layers, and the product on no test tool.
pub(super) fn arrows(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for member in crates(tree) {
        let Some((_, allowed)) = ARROWS.iter().find(|(name, _)| *name == member.name) else {
            let cause = format!("{} has no dependency rule", member.name);
            findings.push(member.finding(0, cause, format!("add a rule to {HERE}")));
            continue;
        };
        for dependency in member.dependencies(&[Role::Normal, Role::Build]) {
            let Some(ours) = dependency.name.strip_prefix("quorate-") else { continue };
            let is_test_tool = tree.text(&format!("testing/{ours}/Cargo.toml")).is_some();
            let is_allowed = allowed.contains(&"*") || allowed.contains(&ours);
            if !is_allowed || is_test_tool && member.path.starts_with("crates/") {
                let cause = format!("{} must not depend on {}", member.name, dependency.name);
                let fix = "move the code to the crate that may, or pass it in as a value or trait";
                findings.push(member.finding(dependency.line, cause, fix));
            }
        }
    }
    findings
}

/// Checks that no crate below the node uses asynchronous code. `proto` may offer it as a feature.
pub(super) fn asynchronous(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for member in crates(tree).filter(|member| !ASYNCHRONOUS.contains(&member.name)) {
        for dependency in member.dependencies(&[Role::Normal, Role::Dev]) {
            let name = dependency.name;
            let is_runtime = RUNTIMES.iter().any(|runtime| {
                name.strip_prefix(runtime)
                    .is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
            });
            if is_runtime && !(member.name == "proto" && dependency.is_optional) {
                let cause = format!("{} must not use {name}", member.name);
                let fix = "move what needs it to node, server or client";
                findings.push(member.finding(dependency.line, cause, fix));
            }
            if name == "quorate-proto" && dependency.value.contains("\"grpc\"") {
                let cause = format!("{} must not switch on proto's feature grpc", member.name);
                let fix = "use the messages only; services live in node, server and client";
                findings.push(member.finding(dependency.line, cause, fix));
            }
        }
    }
    findings
}

/// Checks that the workspace lists every external crate with a reason.
pub(super) fn reasons(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    let list: Vec<_> = tree.text("Cargo.toml").map(entries).unwrap_or_default();
    let list = || list.iter().filter(|entry| entry.section == "workspace.dependencies");
    for entry in list() {
        let is_ours = entry.key == "quorate" || entry.key.starts_with("quorate-");
        if !is_ours && !entry.comment.chars().any(char::is_alphabetic) {
            let cause = format!("{} has no reason", entry.key);
            let fix = "add a comment that states why it is needed";
            findings.push(Finding::new("Cargo.toml", entry.line, cause, fix));
        }
    }
    // A separate workspace cannot inherit from the root.
    let is_member = |text: &str| !text.lines().any(|line| line == "[workspace]");
    for (path, text) in manifests(tree).filter(|(_, text)| is_member(text)) {
        for dependency in dependencies(text) {
            let name = dependency.name;
            // A crate depends on itself to enable a feature for its tests.
            let is_itself = dependency.value.contains("path = \".\"");
            if !dependency.is_workspace && !is_itself {
                let cause = format!("{name} does not come from the workspace");
                let fix =
                    format!("list it in the root's Cargo.toml, and write {name}.workspace = true");
                findings.push(Finding::new(path, dependency.line, cause, fix));
            } else if !list().any(|entry| entry.key.split('.').next() == Some(name)) {
                let cause = format!("{name} is not in the workspace's list");
                let fix = "add it to [workspace.dependencies] with a reason";
                findings.push(Finding::new(path, dependency.line, cause, fix));
            }
        }
    }
    findings
}

/// Checks that the core has no dependencies, except in its tests.
pub(super) fn bare_core(tree: &Tree) -> Vec<Finding> {
    let core = crates(tree).filter(|member| member.name == "raft");
    core.flat_map(|member| {
        let used: Vec<_> = member.dependencies(&[Role::Normal, Role::Build]).collect();
        let finding = |dependency: &Dependency<'_>| {
            let cause = format!("raft has a dependency: {}", dependency.name);
            member.finding(dependency.line, cause, "remove the dependency")
        };
        used.iter().map(finding).collect::<Vec<_>>()
    })
    .collect()
}

/// Checks that every crate enables the workspace's lints.
pub(super) fn lints(tree: &Tree) -> Vec<Finding> {
    manifests(tree)
        .filter(|(_, text)| {
            !entries(text).iter().any(|entry| {
                let name = (entry.section, entry.key);
                (name == ("lints", "workspace") || name == ("", "lints.workspace"))
                    && entry.value == "true"
            })
        })
        .map(|(path, _)| {
            let fix = "add the lines: [lints] and workspace = true";
            Finding::new(path, 0, "the workspace's lints are not switched on", fix)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(check: fn(&Tree) -> Vec<Finding>, path: &str, text: &str) -> Vec<String> {
        let root = "[workspace.dependencies]\nbytes = \"1\" # payloads\ntokio = \"1\" # runtime\n";
        let tree = Tree::sample([("Cargo.toml", root), (path, text)]);
        check(&tree).iter().map(Finding::to_string).collect()
    }

    fn is_good(check: fn(&Tree) -> Vec<Finding>, path: &str, text: &str) {
        assert_eq!(found(check, path, text), [""; 0], "{path}");
    }

    fn is_bad(check: fn(&Tree) -> Vec<Finding>, path: &str, text: &str, part: &str) {
        let found = found(check, path, text);
        assert_eq!(found.len(), 1, "{path}: {found:?}");
        assert!(found[0].contains(part), "{part} is not in {}", found[0]);
    }

    #[test]
    fn arrows_go_down() {
        let raft = "[dependencies]\nquorate-raft.workspace = true\n";
        is_good(arrows, "crates/log/Cargo.toml", raft);
        is_good(arrows, "crates/quorate/Cargo.toml", raft);
        is_good(arrows, "crates/proto/Cargo.toml", "[dev-dependencies]\nquorate-raft = {}\n");
        is_bad(arrows, "crates/proto/Cargo.toml", raft, "Cargo.toml:2: proto must not depend on");
        let node = "[dependencies.quorate-node]\nworkspace = true\n";
        is_bad(
            arrows,
            "crates/replica/Cargo.toml",
            node,
            "replica must not depend on quorate-node",
        );
        is_bad(arrows, "crates/new/Cargo.toml", "", "new has no dependency rule");
    }

    #[test]
    fn asynchronous_code_stays_above() {
        let tokio = "[dependencies]\ntokio.workspace = true\n";
        is_good(asynchronous, "crates/node/Cargo.toml", tokio);
        is_bad(asynchronous, "crates/store/Cargo.toml", tokio, "store must not use tokio");
        is_bad(asynchronous, "crates/proto/Cargo.toml", tokio, "proto must not use tokio");
        let util = "[dev-dependencies]\nhyper-util.workspace = true\n";
        is_bad(asynchronous, "crates/log/Cargo.toml", util, "log must not use hyper-util");
        let optional = "[dependencies]\ntonic = { workspace = true, optional = true }\n";
        is_good(asynchronous, "crates/proto/Cargo.toml", optional);
        is_bad(asynchronous, "testing/sim/Cargo.toml", optional, "sim must not use tonic");
        let grpc = "[dependencies]\nquorate-proto = { workspace = true, features = [\"grpc\"] }\n";
        is_good(asynchronous, "crates/client/Cargo.toml", grpc);
        is_bad(asynchronous, "crates/store/Cargo.toml", grpc, "feature grpc");
    }

    #[test]
    fn the_product_depends_on_no_test_tool() {
        let findings = |manifest| {
            let files = [("testing/sim/Cargo.toml", ""), ("crates/quorate/Cargo.toml", manifest)];
            arrows(&Tree::sample(files)).len()
        };
        assert_eq!(findings("[dependencies]\nquorate-sim.workspace = true\n"), 1);
        assert_eq!(findings("[dev-dependencies]\nquorate-sim.workspace = true\n"), 0);
    }

    #[test]
    fn outside_crates_have_reasons() {
        let path = "crates/log/Cargo.toml";
        is_good(reasons, path, "[dependencies]\nbytes.workspace = true\n");
        let own = "[dev-dependencies]\nbytes = \"1\"\n";
        is_bad(reasons, path, own, "bytes does not come from the workspace");
        is_good(
            reasons,
            "crates/bytes/Cargo.toml",
            "[dev-dependencies]\nbytes = { path = \".\" }\n",
        );
        let unknown = "[dependencies]\nrand.workspace = true\n";
        is_bad(reasons, "xtask/Cargo.toml", unknown, "rand is not in the workspace's list");
        let silent = "[workspace.dependencies]\nquorate-raft = { path = \"x\" }\nrand = \"1\" #\n";
        let tree = Tree::sample([("Cargo.toml", silent)]);
        let found = reasons(&tree);
        assert_eq!(found.len(), 1);
        assert!(found[0].to_string().starts_with("Cargo.toml:3: rand has no reason"));
    }

    #[test]
    fn the_core_is_bare() {
        let path = "crates/raft/Cargo.toml";
        is_good(bare_core, path, "[dependencies]\n[dev-dependencies]\nproptest = {}\n");
        let bytes = "[dependencies]\nbytes.workspace = true\n";
        is_bad(bare_core, path, bytes, "raft has a dependency: bytes");
        is_good(bare_core, "crates/log/Cargo.toml", bytes);
    }

    #[test]
    fn lints_are_on() {
        is_good(lints, "crates/raft/Cargo.toml", "[lints]\nworkspace = true\n");
        is_bad(lints, "crates/raft/Cargo.toml", "[package]\nworkspace = true\n", "not switched on");
        is_bad(lints, "xtask/Cargo.toml", "[lints]\nworkspace = false\n", "not switched on");
    }
}
