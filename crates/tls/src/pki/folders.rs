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
    /// Returns the path of this port's variant of the file `name`.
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

    pub(super) fn cert_file(self, folder: &Path) -> PathBuf {
        folder.join(self.file_stem()).with_extension("crt")
    }

    pub(super) fn key_file(self, folder: &Path) -> PathBuf {
        folder.join(self.file_stem()).with_extension("key")
    }

    fn file_stem(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Server => "server",
            Self::Peer => "peer",
        }
    }

    fn config(self, folder: &Path) -> TlsConfig {
        let ca_file = self.port().file(folder, "ca.crt");
        let crl_file = self.port().file(folder, "crl.pem");

        let mutual = TlsConfig::mutual(ca_file, self.cert_file(folder), self.key_file(folder));
        TlsConfig { crl_file: Some(crl_file), ..mutual }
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
        let folder = folder.as_ref();
        let cert_file = folder.join("cert.pem");
        let key_file = folder.join("key.pem");

        let soon = SystemTime::now() + EXPIRY_WARNING;
        let existing = Issued::read(&cert_file, &key_file);
        let is_usable = existing.is_ok_and(|issued| soon < issued.certificate.not_after());

        if !is_usable {
            let subject = Subject { usage: Usage::Peer, ..Subject::server("quorate", hosts) };
            let issued = Issued::self_signed(&subject.params(Validity::from_now(lifetime))?)?;
            disk::create_folder(folder)?;
            issued.write(&cert_file, &key_file)?;
        }

        Ok(Self {
            cert_file: Some(cert_file),
            key_file: Some(key_file),
            insecure_skip_verify: true,
            ..Self::default()
        })
    }
}
