//! The check that each folder of a crate with rows uses only the rows below it. No two folders can
//! then import each other.

use std::collections::BTreeMap;
use std::iter::Peekable;

use super::Finding;
use super::source::{is_test_file, product_lines};
use super::tree::Tree;

/// The rows of one crate, or of one module. A file beside the folders counts as a folder. The
/// root's own file and tests may use any folder.
struct Layers {
    /// The folder of the sources.
    root: &'static str,
    /// The folders from top to bottom.
    rows: &'static [&'static [&'static str]],
}

const STORE: Layers = Layers {
    root: "crates/store/src",
    rows: &[
        &["rebuild"],
        &["store"],
        &["reader"],
        &["snapshot"],
        &["view", "check"],
        &["ops", "watch", "lessor"],
        &["shared"],
        &["values", "lease"],
        &["mvcc"],
        &["error", "hash", "interrupt"],
        &["limits"],
    ],
};

const SERVER: Layers = Layers {
    root: "crates/server/src",
    rows: &[
        &["server"],
        &["router"],
        &["status"],
        &["gateway"],
        &["grpc", "rest"],
        &["api", "tasks"],
        &["member"],
        &["limits"],
        &["events", "figures", "requests"],
        &["metrics"],
        &["common"],
    ],
};

/// The module `internal` re-exports items of all rows. It is the top row, so no file may use it.
const NODE: Layers = Layers {
    root: "crates/node/src",
    rows: &[
        &["internal"],
        &["testing"],
        &["builder"],
        &["start"],
        &["handle"],
        &["driver"],
        &["config"],
        &["platform"],
        &["transport"],
        &["membership", "status", "metrics"],
        &["error"],
        &["settings", "policies", "storage", "ids", "log_texts"],
    ],
};

const REPLICA: Layers = Layers {
    root: "crates/replica/src",
    rows: &[
        &["replica"],
        &["recovery", "effects"],
        &["machine", "config", "start"],
        &["consensus", "checkpoint", "consistency", "availability"],
        &["proposals", "reads", "upgrade", "replacement"],
        &["context", "marker", "typed"],
        &["message", "notice", "error", "sessions"],
        &["membership", "state_machine"],
        &["history", "version", "limits", "retry"],
    ],
};

/// The top row has the commands, and the other rows have the helpers that they share.
const CLI: Layers = Layers {
    root: "crates/quorate/src/cli",
    rows: &[
        &["cluster", "coordination", "kv", "migrate", "queue", "security", "snapshot"],
        &["backup", "diagnosis"],
        &["options", "survey"],
        &["credentials", "session"],
        &["environment", "input", "moment", "output", "signals", "size_limit"],
        &["argument", "failure", "txn_error"],
    ],
};

/// The top rows add their methods to `Client`, and the rows below `client` carry the requests.
const CLIENT: Layers = Layers {
    root: "crates/client/src",
    rows: &[
        &["internal"],
        &["cluster", "coordination", "counter", "inspect", "queue", "snapshot", "users"],
        &["kv"],
        &["transaction"],
        &["lease"],
        &["client"],
        &["retry", "records"],
        &["pool"],
        &["options"],
        &["login"],
        &["channel", "error"],
        &["denial", "endpoint", "message", "request", "session"],
    ],
};

const CLIENT_QUEUE: Layers = Layers {
    root: "crates/client/src/queue",
    rows: &[
        &["worker"],
        &["run"],
        &["requests"],
        &["keeper", "slots"],
        &["job", "messages", "settings", "topics"],
        &["deliveries", "take", "txn"],
        &["options"],
    ],
};

/// The path of this file, for messages.
const HERE: &str = "xtask/src/tidy/layers.rs";

/// Finds uses of a folder in the same row or a higher one, and folders without a row.
pub(super) fn upward(tree: &Tree) -> Vec<Finding> {
    let all = [STORE, SERVER, NODE, REPLICA, CLI, CLIENT, CLIENT_QUEUE];
    all.iter().flat_map(|layers| layers.upward(tree)).collect()
}

impl Layers {
    fn upward(&self, tree: &Tree) -> Vec<Finding> {
        let root_module = self.root_module();
        let root_name = if root_module.is_empty() { "lib" } else { "mod" };
        let root_text = tree.text(&format!("{}/{root_name}.rs", self.root));
        let exports = self.exports(root_text.unwrap_or_default());

        let mut findings = Vec::new();
        for (path, text) in tree.ending(".rs").filter(|(path, _)| !is_test_file(path)) {
            let Some(module) = self.module_of(path).filter(|module| module != &[root_name]) else {
                continue;
            };
            let folder = module[0];
            let Some(row) = self.row_of(folder) else {
                let fix = format!("move the file, or add {folder} to the rows in {HERE}");
                findings.push(Finding::new(path, 0, format!("{folder} is in no layer"), fix));
                continue;
            };
            for (line, name) in root_names(text, module.len(), &root_module) {
                let used = exports.get(name).copied().unwrap_or(name);
                if matches!(name, "*" | "self") {
                    let cause = "the import of the whole root hides which folders are used";
                    findings.push(Finding::new(path, line, cause, "import each item by name"));
                } else if used != folder && self.row_of(used).is_some_and(|other| other <= row) {
                    let cause = format!("{folder} uses {used}, which is not below it");
                    let fix = "pass the value as an argument, or move the item to a lower folder";
                    findings.push(Finding::new(path, line, cause, fix));
                }
            }
        }
        findings
    }

    fn row_of(&self, folder: &str) -> Option<usize> {
        self.rows.iter().position(|row| row.contains(&folder))
    }

    /// Returns the module path of the root within its crate. It is empty for the crate's own root.
    fn root_module(&self) -> Vec<&'static str> {
        self.root.split('/').skip_while(|name| *name != "src").skip(1).collect()
    }

    /// Returns the module path of a file, from the root.
    fn module_of<'a>(&self, path: &'a str) -> Option<Vec<&'a str>> {
        let file = path.strip_prefix(self.root)?.strip_prefix('/')?.strip_suffix(".rs")?;
        Some(file.strip_suffix("/mod").unwrap_or(file).split('/').collect())
    }

    /// Returns the folder of each name that the root's file imports or re-exports.
    fn exports<'a>(&self, root_text: &'a str) -> BTreeMap<&'a str, &'a str> {
        let named =
            paths(root_text, 0).into_iter().filter_map(|Path { segments, alias, .. }| {
                let folder = segments.iter().find(|name| !matches!(**name, "crate" | "self"))?;
                Some((alias.or(segments.last().copied())?, *folder))
            });
        named.filter(|(_, folder)| self.row_of(folder).is_some()).collect()
    }
}

/// Returns each name that a file takes from the root, with its line. `depth` is the number of
/// modules between the root and the file's items.
fn root_names<'a>(text: &'a str, depth: usize, root_module: &[&'a str]) -> Vec<(usize, &'a str)> {
    let mut names = Vec::new();
    for Path { line, depth, segments, .. } in paths(text, depth) {
        let segments = segments.strip_prefix(&["self"]).unwrap_or(&segments);
        let parents = segments.iter().take_while(|name| **name == "super").count();
        let rest = match segments {
            ["crate", rest @ ..] => rest.strip_prefix(root_module),
            _ if parents == depth => Some(&segments[parents..]),
            // The path climbs to the crate's root, from where it may descend again.
            _ if parents == depth + root_module.len() => {
                segments[parents..].strip_prefix(root_module)
            }
            _ => None,
        };
        if let Some(rest) = rest {
            names.push((line, rest.first().copied().unwrap_or("self")));
        }
    }
    names
}

/// A path in the code. A list in braces yields one path for each of its items.
#[derive(Clone)]
struct Path<'a> {
    line: usize,
    /// The depth of the module in which the path occurs.
    depth: usize,
    segments: Vec<&'a str>,
    alias: Option<&'a str>,
}

/// A word or a punctuation mark, with its line and the depth of its module.
type Token<'a> = (usize, usize, &'a str);

/// Returns the paths of a file that follow `use`, or that begin with `crate::` or `super::`.
fn paths(text: &str, depth: usize) -> Vec<Path<'_>> {
    let mut tokens = tokens(text, depth).into_iter().peekable();
    let mut paths = Vec::new();
    while let Some((line, depth, word)) = tokens.next() {
        let segments = match word {
            "use" => Vec::new(),
            // The path in a visibility, such as `pub(in crate::cli)`, imports nothing.
            "pub" if take(&mut tokens, "(") => {
                tokens.find(|(_, _, word)| *word == ")");
                continue;
            }
            "crate" | "super" if take(&mut tokens, "::") => vec![word],
            _ => continue,
        };
        expand(Path { line, depth, segments, alias: None }, &mut tokens, &mut paths);
    }
    paths
}

/// Reads the rest of `path`.
fn expand<'a>(
    mut path: Path<'a>,
    tokens: &mut Peekable<impl Iterator<Item = Token<'a>>>,
    paths: &mut Vec<Path<'a>>,
) {
    while let Some((line, _, word)) = tokens.next() {
        if word == "{" {
            while tokens.peek().is_some() && !take(tokens, "}") {
                expand(path.clone(), tokens, paths);
                take(tokens, ",");
            }
            return;
        }
        path.line = line;
        path.segments.push(word);
        if !take(tokens, "::") {
            break;
        }
    }
    if take(tokens, "as") {
        path.alias = tokens.next().map(|(_, _, alias)| alias);
    }
    paths.push(path);
}

/// Consumes the next token if it is `word`.
fn take<'a>(tokens: &mut Peekable<impl Iterator<Item = Token<'a>>>, word: &str) -> bool {
    tokens.next_if(|(_, _, next)| *next == word).is_some()
}

/// Returns the lines of product code, without those whose paths are no dependencies.
fn lines_with_uses(text: &str) -> Vec<(usize, &str)> {
    let mut lines = Vec::new();
    let mut previous = "";
    for (line, code) in product_lines(text) {
        // Such an import only serves the links in the documentation.
        let is_for_links = previous == "#[cfg(doc)]";
        // An exported macro expands in other crates, so it must use the public path of its items.
        let is_public_path = code.contains("$crate::internal::");

        if !is_for_links && !is_public_path {
            lines.push((line, code));
        }
        previous = code;
    }
    lines
}

/// Splits the code outside tests into tokens. Inline modules are recognized by rustfmt's layout.
fn tokens(text: &str, depth: usize) -> Vec<Token<'_>> {
    let (mut tokens, mut module_indents) = (Vec::new(), Vec::new());
    for (line, code) in lines_with_uses(text) {
        let mut rest = code.trim();
        let indent = code.len() - code.trim_start().len();
        if rest.ends_with('{') && rest.rsplit(' ').nth(2) == Some("mod") {
            module_indents.push(indent);
        } else if rest == "}" && module_indents.last() == Some(&indent) {
            module_indents.pop();
        }
        while let Some(first) = rest.chars().next() {
            let length = match rest.find(|c: char| !c.is_alphanumeric() && c != '_') {
                Some(0) if rest.starts_with("::") => 2,
                Some(0) => first.len_utf8(),
                end => end.unwrap_or(rest.len()),
            };
            tokens.push((line, depth + module_indents.len(), &rest[..length]));
            rest = rest[length..].trim_start();
        }
    }
    tokens
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIB: &str = "mod router;\npub use router::listen::{Listener, Scope as Range};\n\
                       pub use self::common::Error;\npub const VERSION: &str = \"1\";\n";

    /// Returns the line and the cause of each finding in one file of the server.
    fn found(file: &str, text: &str) -> Vec<String> {
        let lib = format!("{}/lib.rs", SERVER.root);
        let path = format!("{}/{file}", SERVER.root);
        let findings = upward(&Tree::sample([(lib.as_str(), LIB), (path.as_str(), text)]));
        findings.iter().map(|finding| format!("{}: {}", finding.line, finding.cause)).collect()
    }

    #[test]
    fn a_folder_may_use_itself_and_lower_rows() {
        let text = "use crate::api::{kv, router};\nuse crate::{Error, VERSION, member::server};\n\
                    use super::grpc;\nuse std::net;\npub(crate) fn f() {}\npub(super) fn g() {}\n";
        assert_eq!(found("api/kv.rs", text), [""; 0]);
    }

    #[test]
    fn every_form_of_an_upward_path_is_found() {
        for (file, text) in [
            ("api/kv.rs", "use crate::router;"),
            ("api/kv.rs", "pub(crate) use crate::router::Router as R;"),
            ("api/kv.rs", "fn f() { g(crate::router::h::<u8>()) }"),
            ("api/kv.rs", "use crate::{common::{a, b}, router::{self}, member};"),
            ("api/kv.rs", "use {crate::router, std::fs};"),
            ("api/kv.rs", "use super::super::router;"),
            ("api/kv.rs", "use self::super::{super::router, leases};"),
            ("api/mod.rs", "type T = super::router::T;"),
            ("api/a/b.rs", "use super::super::super::{router, common};"),
            ("api/kv.rs", "use crate::Listener;"),
            ("api/kv.rs", "fn f(_: crate::Range) {}"),
        ] {
            assert_eq!(found(file, text), ["1: api uses router, which is not below it"], "{text}");
        }
    }

    #[test]
    fn a_finding_has_the_line_of_its_item() {
        let text = "use crate::{\n    common,\n    grpc,\n};\n";
        assert_eq!(found("api/kv.rs", text), ["3: api uses grpc, which is not below it"]);
    }

    #[test]
    fn folders_in_one_row_may_not_use_each_other() {
        assert_eq!(found("rest/kv.rs", "use crate::grpc;").len(), 1);
        assert_eq!(found("grpc/kv.rs", "use crate::rest;").len(), 1);
    }

    #[test]
    fn an_inline_module_is_one_level_deeper() {
        let text =
            "mod a {\n    use super::router;\n    use super::super::grpc;\n}\nuse super::rest;";
        let lines: Vec<_> = found("api/mod.rs", text).iter().map(|it| it[..1].to_owned()).collect();
        assert_eq!(lines, ["3", "5"]);
    }

    #[test]
    fn the_root_may_not_be_imported_whole() {
        for text in ["use crate::*;", "use crate as root;", "use super::{self as root};"] {
            assert_eq!(found("api/mod.rs", text).len(), 1, "{text}");
        }
    }

    #[test]
    fn comments_and_tests_may_name_any_folder() {
        let text = "//! [`crate::router`]\n#[cfg(test)]\nmod tests {\n    use crate::router;\n}\n";
        assert_eq!(found("api/kv.rs", text), [""; 0]);
        assert_eq!(found("api/tests.rs", "use crate::router;"), [""; 0]);
    }

    #[test]
    fn no_part_of_the_replica_may_name_the_replica() {
        let lib = ("crates/replica/src/lib.rs", "pub use replica::Replica;");
        for part in REPLICA.rows[1..].concat() {
            let path = format!("{}/{part}/mod.rs", REPLICA.root);
            let tree = Tree::sample([lib, (path.as_str(), "use crate::Replica;")]);
            assert_eq!(upward(&tree).len(), 1, "{part}");
        }
    }

    #[test]
    fn no_part_of_the_node_may_import_internal() {
        for part in NODE.rows[1..].concat() {
            let path = format!("{}/{part}/mod.rs", NODE.root);
            let tree = Tree::sample([(path.as_str(), "use crate::internal::Storage;")]);
            assert_eq!(upward(&tree).len(), 1, "{part}");
        }
    }

    #[test]
    fn the_files_of_the_client_may_form_no_circle() {
        let lib = ("crates/client/src/lib.rs", "pub use client::Client;");
        for (file, text, cause) in [
            ("pool.rs", "use crate::Client;", "pool uses client"),
            ("error.rs", "use crate::login::Login;", "error uses login"),
            ("client.rs", "use crate::queue::Worker;", "client uses queue"),
            ("queue/run.rs", "use super::worker::Worker;", "run uses worker"),
            ("queue/requests.rs", "use crate::queue::run::Run;", "requests uses run"),
        ] {
            let path = format!("{}/{file}", CLIENT.root);
            let findings = upward(&Tree::sample([lib, (path.as_str(), text)]));
            let causes: Vec<_> = findings.into_iter().map(|finding| finding.cause).collect();
            assert_eq!(causes, [format!("{cause}, which is not below it")]);
        }
    }

    /// Returns the cause of each finding in one file of the command line.
    fn found_in_cli(file: &str, text: &str) -> Vec<String> {
        let root = ("crates/quorate/src/cli/mod.rs", "use kv::put;\nuse session::Session;\n");
        let path = format!("{}/{file}", CLI.root);
        let findings = upward(&Tree::sample([root, (path.as_str(), text)]));
        findings.into_iter().map(|finding| finding.cause).collect()
    }

    #[test]
    fn neither_a_helper_nor_another_command_may_use_a_command() {
        for (file, folder, text) in [
            ("queue/send.rs", "queue", "use crate::cli::{Session, kv};"),
            ("queue/send.rs", "queue", "use crate::cli::put;"),
            ("queue/send.rs", "queue", "use super::super::super::cli::kv;"),
            ("queue/mod.rs", "queue", "pub(in crate::cli) use super::kv::get;"),
            ("failure.rs", "failure", "use super::kv;"),
        ] {
            let cause = format!("{folder} uses kv, which is not below it");
            assert_eq!(found_in_cli(file, text), [cause], "{text}");
        }
    }

    #[test]
    fn a_visibility_and_a_path_outside_the_root_use_no_row() {
        for text in ["pub(in crate::cli) fn f() {}", "use crate::output::note;"] {
            assert_eq!(found_in_cli("failure.rs", text), [""; 0], "{text}");
        }
    }

    #[test]
    fn an_exported_macro_may_name_internal() {
        let text = "macro_rules! m { () => { $crate::internal::metrics::Row } }";
        let tree = Tree::sample([("crates/node/src/metrics/mod.rs", text)]);
        assert_eq!(upward(&tree).len(), 0);
    }

    #[test]
    fn only_an_import_for_the_documentation_may_point_up() {
        let text = "#[cfg(doc)]\nuse crate::router;\nuse crate::grpc;\n";
        assert_eq!(found("api/kv.rs", text), ["3: api uses grpc, which is not below it"]);
    }

    #[test]
    fn every_folder_needs_a_row() {
        assert_eq!(found("extra/mod.rs", ""), ["0: extra is in no layer"]);
        assert_eq!(found("extra.rs", ""), ["0: extra is in no layer"]);
    }
}
