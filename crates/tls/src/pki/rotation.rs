//! The CAs of a directory, and their replacement.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{Authority, CA_LIFETIME, Directory, Issued, Port, Validity, disk};
use crate::{Certificate, Error};

/// A step in the replacement of the CAs. The changed folders must reach all members and clients
/// before the next step. An interrupted step can be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The first step, after which everybody trusts the old and the new CAs.
    Begin,
    /// The second step, in which the new CAs renew all certificates.
    Switch,
    /// The last step, which removes the old CAs.
    Finish,
}

impl Directory {
    /// Returns the CA that signs new certificates for a port.
    pub fn authority(&self, port: Port) -> Result<Authority, Error> {
        read_authority(&self.numbered(self.current()?), port)
    }

    /// Performs one step of a rotation. Renewed certificates are valid for `lifetime`.
    pub fn rotate(&self, step: Step, lifetime: Duration) -> Result<(), Error> {
        let _lock = self.lock()?;
        let current = self.current()?;
        let (old, new) = (self.numbered(current - 1), self.numbered(current + 1));
        let needs = |step| {
            let fix = format!("run `quorate certs rotate-ca {step}` first");
            Err(Error::Invalid(format!("the steps of the rotation are out of order; {fix}")))
        };
        match step {
            Step::Begin if old.exists() => return needs("finish"),
            Step::Begin if !new.exists() => create_authorities(&new)?,
            Step::Switch if !old.exists() && !new.exists() => return needs("begin"),
            Step::Switch => {
                let active = self.active()?;
                if new.exists() {
                    let number = format!("{}\n", current + 1);
                    disk::write(&self.ca().join("current"), &number, disk::PUBLIC)?;
                }
                for (usage, listing) in &active {
                    self.reissue(*usage, listing, lifetime, false)?;
                }
            }
            Step::Finish if new.exists() || self.has_old_certificates()? => return needs("switch"),
            Step::Finish if old.exists() => disk::remove_folder(&old)?,
            Step::Begin | Step::Finish => {}
        }
        self.publish()
    }

    pub(super) fn current(&self) -> Result<i64, Error> {
        let path = self.ca().join("current");
        let number = disk::read(&path)?.trim().parse::<u32>().map(i64::from);
        number.map_err(|_| Error::file(&path, "the file is damaged; restore it from a backup"))
    }

    /// Returns the folders of all trusted CAs.
    pub(super) fn authority_folders(&self) -> Result<Vec<PathBuf>, Error> {
        let current = self.current()?;
        let is_trusted = |number: &i64| *number == current || self.numbered(*number).exists();
        let numbers = (current - 1..current + 2).filter(is_trusted);
        Ok(numbers.map(|number| self.numbered(number)).collect())
    }

    /// Writes the trusted CAs of a port and their revocation lists into a folder.
    pub(super) fn write_trust(
        &self,
        folder: &Path,
        port: Port,
        revoked: &[Certificate],
    ) -> Result<(), Error> {
        let (mut bundle, mut lists) = (String::new(), String::new());
        for source in self.authority_folders()? {
            let authority = read_authority(&source, port)?;
            bundle += authority.cert_pem();
            lists += &authority.revocation_list(revoked)?;
        }
        disk::write(&port.file(folder, "ca.crt"), &bundle, disk::PUBLIC)?;
        disk::write(&port.file(folder, "crl.pem"), &lists, disk::PUBLIC)
    }

    fn has_old_certificates(&self) -> Result<bool, Error> {
        for (usage, listing) in self.active()? {
            if !self.authority(usage.port())?.has_issued(&listing.certificate) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn numbered(&self, number: i64) -> PathBuf {
        self.ca().join(number.to_string())
    }
}

pub(super) fn create_authorities(path: &Path) -> Result<(), Error> {
    disk::create_filled(path, |folder| {
        for (port, name) in [(Port::Client, "quorate client CA"), (Port::Peer, "quorate peer CA")] {
            let Authority(issued) = Authority::new(name, Validity::from_now(CA_LIFETIME))?;
            issued.write(&port.file(folder, "ca.crt"), &port.file(folder, "ca.key"))?;
        }
        Ok(())
    })
}

fn read_authority(folder: &Path, port: Port) -> Result<Authority, Error> {
    Issued::read(&port.file(folder, "ca.crt"), &port.file(folder, "ca.key")).map(Authority)
}
