//! Tests in which quorate is installed as `etcd`, and started with etcd's configuration.

mod files;
mod flags;
mod generated;
mod own;
mod readme;
mod scripts;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_harness::clients::http::Request;
use quorate_harness::ports;
use quorate_harness::process::{Outcome, Process, quorate, run_command, without_settings};
use quorate_harness::programs::{program, require_etcd};
use tempfile::TempDir;

const READY: &str = "ready to serve client requests";

/// The data directories in the fixtures.
const DATA_DIRS: [&str; 4] =
    ["/var/lib/quorate", "/var/lib/etcd", "/etcd-data", "/bitnami/etcd/data"];

/// The directories with keys in the fixtures. All hosts share one replacement.
const KEY_DIRS: [&str; 2] = ["/etc/kubernetes/pki/etcd", "/opt/bitnami/etcd/certs/token"];

/// Turns a function of a [`Site`] into two tests. The one with etcd validates the expectations.
macro_rules! test_with_both {
    ($name:ident) => {
        mod $name {
            #[test]
            fn quorate() {
                super::$name(super::Site::quorate());
            }

            #[test]
            #[ignore = "needs etcd"]
            fn etcd() {
                super::$name(super::Site::etcd());
            }
        }
    };
}
use test_with_both;

/// The hosts of a deployment, mapped to temporary directories and free loopback ports.
struct Site {
    directory: TempDir,
    ports: RefCell<BTreeMap<(String, u16), u16>>,
    is_quorate: bool,
    /// The credentials of client commands.
    client_flags: Vec<String>,
}

impl Site {
    fn quorate() -> Self {
        Self::new(Path::new(program()))
    }

    fn etcd() -> Self {
        Self::new(&require_etcd())
    }

    fn new(program: &Path) -> Self {
        let directory = tempfile::tempdir().unwrap();
        symlink(program.canonicalize().unwrap(), directory.path().join("etcd")).unwrap();
        Self {
            directory,
            ports: RefCell::default(),
            is_quorate: program == Path::new(self::program()),
            client_flags: Vec::new(),
        }
    }

    /// Returns the working directory of a host.
    fn home(&self, host: &str) -> PathBuf {
        let home = self.directory.path().join(host);
        fs::create_dir_all(&home).unwrap();
        home
    }

    /// Returns the loopback port that stands for a port of a host.
    fn port(&self, host: &str, port: u16) -> u16 {
        *self.ports.borrow_mut().entry((host.to_owned(), port)).or_insert_with(ports::free)
    }

    /// Replaces the addresses and data directories in a text that `host` reads.
    fn localize(&self, host: &str, text: &str) -> String {
        let text = DATA_DIRS.iter().fold(text.to_owned(), |text, path| text.replace(path, "data"));
        let text = KEY_DIRS.iter().fold(text, |text, path| text.replace(path, "../keys"));
        let text = text.replace("/etc/quorate-tls", "tls");
        let mut parts = text.split("://");
        let mut result = parts.next().unwrap().to_owned();
        for part in parts {
            let (name, tail) = part.split_once(':').unwrap();
            let rest = tail.trim_start_matches(|c: char| c.is_ascii_digit());
            let owner = match name {
                "0.0.0.0" | "127.0.0.1" | "localhost" => host,
                name if name.ends_with(".local") => name.split('.').next().unwrap(),
                name => name,
            };
            let port = self.port(owner, tail[..tail.len() - rest.len()].parse().unwrap());
            result += &format!("://127.0.0.1:{port}{rest}");
        }
        result
    }

    /// Returns the command for a line that runs on `host`. Each variable has the form `NAME=value`.
    fn command(&self, host: &str, line: &str, variables: &[&str]) -> Command {
        let mut words = line.split_whitespace();
        let program = Path::new(words.next().unwrap()).file_name().unwrap();
        let mut command = Command::new(self.directory.path().join(program));
        without_settings(&mut command);
        command.args(words.map(|word| self.localize(host, word)));
        for (name, value) in variables.iter().map(|pair| pair.split_once('=').unwrap()) {
            command.env(name, self.localize(host, value));
        }
        command.current_dir(self.home(host)).stdin(Stdio::null());
        command
    }

    fn start(&self, host: &str, line: &str, variables: &[&str]) -> Process {
        Process::spawn(&mut self.command(host, line, variables))
    }

    /// Runs a client command, which uses gRPC.
    fn client(&self, host: &str, port: u16, arguments: &[&str]) -> Outcome {
        let endpoint = format!("--endpoints=127.0.0.1:{}", self.port(host, port));
        run_command(
            quorate(arguments).args([&endpoint, "--command-timeout=15s"]).args(&self.client_flags),
        )
    }

    fn http_status(&self, host: &str, port: u16, path: &str) -> u16 {
        Request::new("GET", path).send(self.port(host, port)).unwrap().status
    }

    /// Writes a key through the first host, and reads it through each.
    fn assert_one_store(&self, hosts: &[&str]) {
        let put = self.client(hosts[0], 2379, &["put", "key", "value"]);
        assert_eq!(put.stdout, "OK\n", "{put:?}");
        for host in hosts {
            self.assert_has_key(host);
        }
    }

    fn assert_has_key(&self, host: &str) {
        let get = self.client(host, 2379, &["get", "key"]);
        assert_eq!(get.stdout, "key\nvalue\n", "{host}: {get:?}");
    }
}

/// The default URLs of etcd. Tests state them, so that their ports are replaced.
const DEFAULT_URLS: [&str; 4] = [
    "ETCD_LISTEN_CLIENT_URLS=http://localhost:2379",
    "ETCD_ADVERTISE_CLIENT_URLS=http://localhost:2379",
    "ETCD_LISTEN_PEER_URLS=http://localhost:2380",
    "ETCD_INITIAL_ADVERTISE_PEER_URLS=http://localhost:2380",
];
