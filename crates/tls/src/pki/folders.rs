//! The files in the folder of a member or client, and the settings that use them.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use super::{Issued, Subject, Usage, Validity, disk};
use crate::{EXPIRY_WARNING, Error, TlsConfig};

/// A port of a member. Each has its own CA, so that a client can never act as a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// The port for clients.
    Client,
    /// The port for other members.
    Peer,
}

impl Port {
    pub(super) fn file(self, folder: &Path, name: &str) -> PathBuf {
        match self {
            Self::Client => folder.join(name),
            Self::Peer => folder.join(format!("peer-{name}")),
        }
    }
}

impl Usage {
    pub(super) const ALL: [Self; 3] = [Self::Client, Self::Server, Self::Peer];

    pub(super) fn port(self) -> Port {
        match self {
            Self::Client | Self::Server => Port::Client,
            Self::Peer => Port::Peer,
        }
    }

    /// Returns the paths of the certificate and the key.
    pub(super) fn files(self, folder: &Path) -> (PathBuf, PathBuf) {
        let stem = folder.join(match self {
            Self::Client => "client",
            Self::Server => "server",
            Self::Peer => "peer",
        });
        (stem.with_extension("crt"), stem.with_extension("key"))
    }

    fn config(self, folder: &Path) -> TlsConfig {
        let ((cert, key), port) = (self.files(folder), self.port());
        let crl_file = Some(port.file(folder, "crl.pem"));
        TlsConfig { crl_file, ..TlsConfig::mutual(port.file(folder, "ca.crt"), cert, key) }
    }
}

impl TlsConfig {
    /// Returns the settings of the client port, for a member's folder from `quorate certs`.
    pub fn client_port_folder(folder: impl AsRef<Path>) -> Self {
        Usage::Server.config(folder.as_ref())
    }

    /// Returns the settings of the peer port, for a member's folder from `quorate certs`.
    pub fn peer_port_folder(folder: impl AsRef<Path>) -> Self {
        Usage::Peer.config(folder.as_ref())
    }

    /// Returns the settings of a client, for its folder from `quorate certs`.
    pub fn client_folder(folder: impl AsRef<Path>) -> Self {
        Usage::Client.config(folder.as_ref())
    }

    /// Returns settings that encrypt connections but verify nobody, like etcd's `--auto-tls`.
    /// Creates `cert.pem` and `key.pem` in `folder` if they are missing, damaged or expiring.
    pub fn self_signed(
        folder: impl AsRef<Path>,
        hosts: &[impl AsRef<str>],
        lifetime: Duration,
    ) -> Result<Self, Error> {
        let (cert, key) = (folder.as_ref().join("cert.pem"), folder.as_ref().join("key.pem"));
        let soon = SystemTime::now() + EXPIRY_WARNING;
        if !Issued::read(&cert, &key).is_ok_and(|old| soon < old.certificate.not_after()) {
            let subject = Subject { usage: Usage::Peer, ..Subject::server("quorate", hosts) };
            let issued = Issued::self_signed(&subject.params(Validity::from_now(lifetime))?)?;
            disk::create_folder(folder.as_ref())?;
            issued.write(&cert, &key)?;
        }
        let (cert_file, key_file) = (Some(cert), Some(key));
        Ok(Self { cert_file, key_file, insecure_skip_verify: true, ..Self::default() })
    }
}
