//! The programs that a page may use. The folder `bin` has wrappers, and imitates hosts.

use std::collections::BTreeSet;
use std::env;
use std::os::unix::fs::symlink;
use std::path::{self, Path, PathBuf};
use std::process::Command;

use quorate_harness::programs::{self, require_success};

use crate::page::{Action, PROMPT, Page};
use crate::root;

/// The programs that a developer's machine may lack. The test of a page that uses one is ignored.
const OPTIONAL: [&str; 9] =
    ["curl", "etcdctl", "etcdutl", "go", "jq", "node", "openssl", "protoc", "python3"];

/// Returns the optional programs that the commands of a page name.
pub(crate) fn used_by(page: &Page) -> BTreeSet<&'static str> {
    let mut words = BTreeSet::new();
    for step in &page.steps {
        for line in step.text.lines() {
            if matches!(step.action, Action::Hidden) || line.starts_with(PROMPT) {
                words.extend(line.split(|letter: char| !letter.is_alphanumeric()));
            }
        }
    }

    OPTIONAL.into_iter().filter(|tool| words.contains(tool)).collect()
}

/// Gives a shell the programs of a page, or fails if one is missing. `links` is an empty folder.
pub(crate) fn provide(page: &Page, shell: &mut Command, links: &Path) {
    let mut folders = vec![root().join("testing/e2e/tests/docs/bin"), links.to_owned()];
    shell.env("PAGE_QUORATE", absolute(programs::program()));
    shell.env("PAGE_SOURCES", root());

    for tool in used_by(page) {
        match tool {
            "etcdctl" => {
                shell.env("PAGE_ETCDCTL", absolute(programs::require_etcdctl()));
            }
            "etcdutl" => symlink(absolute(programs::require_etcdutl()), links.join(tool)).unwrap(),
            "go" => provide_go(shell),
            "openssl" => programs::require_openssl(),
            "python3" => folders.push(provide_python(shell)),
            _ => {
                require_success(
                    Command::new(tool).arg("--version"),
                    &format!("{tool}; install it"),
                );
            }
        }
    }

    folders.extend(env::split_paths(&env::var_os("PATH").unwrap()));
    shell.env("PATH", env::join_paths(folders).unwrap());
}

/// Makes a shell that of an operator, in a private network with hosts. `hosts/boot` builds them.
pub(crate) fn provide_hosts(shell: &mut Command) {
    let boot = root().join("testing/e2e/tests/docs/hosts/boot");
    let need = "root, util-linux, iproute2, openssh-client and openssh-sftp-server";
    require_success(Command::new(&boot).arg("--check"), need);

    shell.arg(boot);
    shell.env("PAGE_QUORATE", absolute(programs::program()));
    shell.env("PAGE_SOURCES", root());
}

/// Lets Go reuse the modules and the compiled packages of `compat/run build`.
fn provide_go(shell: &mut Command) {
    // The defaults depend on the home directory, and a page has its own.
    let names = ["GOCACHE", "GOENV", "GOMODCACHE", "GOPATH"];
    let values = require_success(Command::new("go").arg("env").args(names), "Go; install it");
    shell.envs(names.into_iter().zip(values.lines()));

    // With other flags than those of `compat/run`, Go would compile gRPC again.
    shell.env("CGO_ENABLED", "0");
    shell.env("GOFLAGS", "-buildvcs=false -ldflags=-s -gcflags=all=-dwarf=false");
}

/// Lets Python import the package of this tree, and returns the folder of the interpreter. A link
/// to the interpreter would leave its virtual environment.
fn provide_python(shell: &mut Command) -> PathBuf {
    let mut python = programs::python();
    let need = "Python with the dependencies of python/; set QUORATE_TEST_PYTHON_CLIENT";
    python.args(["-c", "import quorate, sys; print(sys.executable)"]);
    let interpreter = require_success(&mut python, need);

    shell.env("PYTHONPATH", root().join("python/src"));
    shell.env("PYTHONDONTWRITEBYTECODE", "1");
    // As on a terminal, the lines of stdout and stderr then keep their order.
    shell.env("PYTHONUNBUFFERED", "1");

    Path::new(interpreter.trim()).parent().unwrap().to_owned()
}

fn absolute(program: impl AsRef<Path>) -> PathBuf {
    path::absolute(program).unwrap()
}
