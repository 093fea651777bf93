//! The paths of the program under test, and of etcd's programs.

use std::env;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

use crate::print_line;

/// The oldest release of etcd and etcdctl that the tests support.
const VERSION_MIN: [u32; 2] = [3, 7];

/// Returns the program under test: `QUORATE_BINARY`, or else the one that cargo built for the test.
pub fn program() -> &'static str {
    static PROGRAM: LazyLock<String> = LazyLock::new(|| {
        let named = env::var("QUORATE_BINARY").or_else(|_| env::var("CARGO_BIN_EXE_quorate"));
        // A test that runs without cargo, as in a debugger, is in the folder `deps` of its build.
        named.unwrap_or_else(|_| {
            let test = env::current_exe().unwrap();
            test.parent().unwrap().with_file_name("quorate").display().to_string()
        })
    });
    &PROGRAM
}

/// Finds etcd. If it is unavailable, reports that the test is skipped.
pub fn find_etcd() -> Option<PathBuf> {
    find_recent("QUORATE_TEST_ETCD", "etcd", "--version")
}

/// Finds etcdctl. If it is unavailable, reports that the test is skipped.
pub fn find_etcdctl() -> Option<PathBuf> {
    find_recent("QUORATE_TEST_ETCDCTL", "etcdctl", "version")
}

/// Finds etcdutl. If it is unavailable, reports that the test is skipped.
pub fn find_etcdutl() -> Option<PathBuf> {
    find_recent("QUORATE_TEST_ETCDUTL", "etcdutl", "version")
}

/// Finds one of etcd's programs. If it is missing or too old, prints the reason and the fix.
fn find_recent(variable: &str, name: &str, version_argument: &str) -> Option<PathBuf> {
    let mut problem = format!("{name} is not installed");
    if let Some(program) = find(variable, name) {
        let output = Command::new(&program).arg(version_argument).output().unwrap();
        // The output begins like "etcd Version: 3.7.5".
        let text = String::from_utf8_lossy(&output.stdout);
        let version = text.split_whitespace().nth(2).unwrap_or("unknown");
        if version.split('.').map_while(|part| part.parse::<u32>().ok()).ge(VERSION_MIN) {
            return Some(program);
        }
        problem = format!("{} has version {version}", program.display());
    }
    let [major, minor] = VERSION_MIN;
    print_line(&format!(
        "SKIPPED: this test needs {name} {major}.{minor} or later, but {problem}. To build it:\n  \
         compat/run build && export {variable}=$PWD/target/etcd/{name}"
    ));
    None
}

/// Returns the program in `variable`, or else the program `name` on the path.
pub fn find(variable: &str, name: &str) -> Option<PathBuf> {
    if let Some(path) = env::var_os(variable) {
        let path = PathBuf::from(path);
        assert!(path.is_file(), "{variable} is {}, which is not a file", path.display());
        return Some(path);
    }
    let path = env::var_os("PATH")?;
    env::split_paths(&path).map(|folder| folder.join(name)).find(|program| program.is_file())
}
