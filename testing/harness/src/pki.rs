//! Certificates in a temporary directory, with the layout of `quorate certs`.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

pub use quorate_tls::pki::Port;
use quorate_tls::pki::{Authority, Directory, Issued, LIFETIME, ROOT, Subject, Validity};
use quorate_tls::{Tls, TlsConfig};
use tempfile::TempDir;

/// The CAs, the members `n1`, `n2`, … on loopback, and the client `root`.
#[derive(Debug)]
pub struct Pki {
    /// The authorities and their files.
    pub directory: Directory,
    /// The loaded settings of the client `root`.
    pub root: Tls,
    temporary: TempDir,
}

impl Pki {
    /// Creates the certificates for this number of members.
    pub fn new(members: usize) -> Self {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::create(temporary.path(), &[], LIFETIME).unwrap();
        // These are revoked before any member starts, so no test waits for a reload.
        directory.add_client("former-client", LIFETIME).unwrap();
        directory.revoke("former-client").unwrap();
        directory.add_member("former-member", &[], LIFETIME).unwrap();
        directory.revoke("former-member").unwrap();
        for number in 1..=members {
            directory.add_member(&format!("n{number}"), &[], LIFETIME).unwrap();
        }
        let root = Tls::load(TlsConfig::client_folder(directory.folder(ROOT))).unwrap();
        Self { directory, root, temporary }
    }

    /// Returns the temporary directory.
    pub fn path(&self) -> &Path {
        self.temporary.path()
    }

    /// Returns the folder of a member or client.
    pub fn folder(&self, name: &str) -> PathBuf {
        self.directory.folder(name)
    }

    /// Returns the settings of a client, and creates its folder if necessary.
    pub fn client(&self, name: &str) -> TlsConfig {
        if !self.folder(name).exists() {
            self.directory.add_client(name, LIFETIME).unwrap();
        }
        TlsConfig::client_folder(self.folder(name))
    }

    /// Returns the settings of a member's peer port, and creates its folder if necessary.
    pub fn peer(&self, name: &str) -> TlsConfig {
        if !self.folder(name).exists() {
            self.directory.add_member(name, &[], LIFETIME).unwrap();
        }
        TlsConfig::peer_port_folder(self.folder(name))
    }

    /// Revokes a member or client. Running members log `reloaded TLS files` for each port.
    pub fn revoke(&self, name: &str) {
        self.directory.revoke(name).unwrap();
    }

    /// Returns settings with any certificate of the port's CA.
    pub fn issue(&self, port: Port, subject: &Subject, validity: Validity) -> TlsConfig {
        self.config(
            port,
            &self.directory.authority(port).unwrap().issue(subject, validity).unwrap(),
        )
    }

    /// Returns labelled settings that trust the port, and that the port must refuse.
    pub fn refused(&self, port: Port) -> [(&'static str, TlsConfig); 4] {
        let subject = match port {
            Port::Client => Subject::client(ROOT),
            Port::Peer => Subject::peer("n2", &["127.0.0.1"]),
        };
        let now = SystemTime::now();
        let day = Duration::from_hours(24);
        let past = Validity { not_before: now - 2 * day, not_after: now - day };
        let valid = Validity::from_now(LIFETIME);
        let foreign = Authority::new("other", valid).unwrap().issue(&subject, valid).unwrap();
        [
            (
                "none",
                changed(self.revoked(port), |tls| {
                    tls.cert_file = None;
                    tls.key_file = None;
                }),
            ),
            ("expired", self.issue(port, &subject, past)),
            ("revoked", self.revoked(port)),
            ("other CA", self.config(port, &foreign)),
        ]
    }

    fn revoked(&self, port: Port) -> TlsConfig {
        match port {
            Port::Client => self.client("former-client"),
            Port::Peer => self.peer("former-member"),
        }
    }

    fn config(&self, port: Port, issued: &Issued) -> TlsConfig {
        let stem = self.path().join(issued.certificate.serial());
        let cert = stem.with_extension("crt");
        let key = stem.with_extension("key");
        issued.write(&cert, &key).unwrap();
        changed(self.revoked(port), |tls| {
            tls.cert_file = Some(cert);
            tls.key_file = Some(key);
        })
    }
}

/// Returns `config` after a change of its fields.
pub fn changed(mut config: TlsConfig, change: impl FnOnce(&mut TlsConfig)) -> TlsConfig {
    change(&mut config);
    config
}

/// Returns the flags with which `quorate` and `etcdctl` use these settings.
pub fn flags(config: &TlsConfig) -> Vec<String> {
    [("cacert", &config.trusted_ca_file), ("cert", &config.cert_file), ("key", &config.key_file)]
        .into_iter()
        .filter_map(|(flag, path)| Some(format!("--{flag}={}", path.as_ref()?.display())))
        .collect()
}
