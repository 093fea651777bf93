//! The CAs of a directory, and their replacement.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::directory::Active;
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

        match step {
            Step::Begin => self.begin_rotation(current)?,
            Step::Switch => self.switch_authorities(current, lifetime)?,
            Step::Finish => self.finish_rotation(current)?,
        }
        self.publish()
    }

    /// Creates the next CAs, unless an interrupted attempt has done so.
    fn begin_rotation(&self, current: i64) -> Result<(), Error> {
        if self.numbered(current - 1).exists() {
            return Err(out_of_order("finish"));
        }

        let next = self.numbered(current + 1);
        if !next.exists() {
            create_authorities(&next)?;
        }
        Ok(())
    }

    /// Makes the next CAs the current ones, and renews all certificates with their existing keys.
    fn switch_authorities(&self, current: i64, lifetime: Duration) -> Result<(), Error> {
        // If the previous CAs exist, an earlier attempt has already changed the number.
        let has_previous = self.numbered(current - 1).exists();
        let has_next = self.numbered(current + 1).exists();
        if !has_previous && !has_next {
            return Err(out_of_order("begin"));
        }

        // The folders are checked first, so that a foreign certificate leaves everything unchanged.
        let active = self.active()?;
        if has_next {
            let number = format!("{}\n", current + 1);
            disk::write(&self.ca().join("current"), &number, disk::PUBLIC)?;
        }

        for certificate in &active {
            self.reissue(certificate, lifetime, false)?;
        }
        Ok(())
    }

    /// Removes the previous CAs, once no certificate depends on them.
    fn finish_rotation(&self, current: i64) -> Result<(), Error> {
        if self.numbered(current + 1).exists() || self.has_old_certificates()? {
            return Err(out_of_order("switch"));
        }

        let previous = self.numbered(current - 1);
        if previous.exists() {
            disk::remove_folder(&previous)?;
        }
        Ok(())
    }

    /// Returns the number of the folder whose CAs sign.
    pub(super) fn current(&self) -> Result<i64, Error> {
        let path = self.ca().join("current");
        match disk::read(&path)?.trim().parse::<u32>() {
            Ok(number) => Ok(number.into()),
            Err(_) => Err(Error::file(&path, "the file is damaged; restore it from a backup")),
        }
    }

    /// Returns the folders of all trusted CAs.
    pub(super) fn authority_folders(&self) -> Result<Vec<PathBuf>, Error> {
        let current = self.current()?;

        let mut folders = Vec::new();
        for number in [current - 1, current, current + 1] {
            // The current folder is listed even if it is missing, so that reading it fails.
            let folder = self.numbered(number);
            if number == current || folder.exists() {
                folders.push(folder);
            }
        }
        Ok(folders)
    }

    /// Writes the trusted CAs of a port and their revocation lists into a folder.
    pub(super) fn write_trust(
        &self,
        folder: &Path,
        port: Port,
        revoked: &[Certificate],
    ) -> Result<(), Error> {
        let mut bundle = String::new();
        let mut lists = String::new();
        for source in self.authority_folders()? {
            let authority = read_authority(&source, port)?;
            bundle += authority.cert_pem();
            lists += &authority.revocation_list(revoked)?;
        }

        disk::write(&port.file(folder, "ca.crt"), &bundle, disk::PUBLIC)?;
        disk::write(&port.file(folder, "crl.pem"), &lists, disk::PUBLIC)
    }

    /// Returns whether a folder has a certificate that the current CAs have not issued.
    fn has_old_certificates(&self) -> Result<bool, Error> {
        for Active { usage, listing } in self.active()? {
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

fn out_of_order(missing_step: &str) -> Error {
    let fix = format!("run `quorate certs rotate-ca {missing_step}` first");
    Error::Invalid(format!("the steps of the rotation are out of order; {fix}"))
}

/// Creates a folder with a new CA for each port.
pub(super) fn create_authorities(path: &Path) -> Result<(), Error> {
    disk::create_filled(path, |folder| {
        for (port, name) in [(Port::Client, "quorate client CA"), (Port::Peer, "quorate peer CA")] {
            let Authority { issued } = Authority::new(name, Validity::from_now(CA_LIFETIME))?;
            issued.write(&port.file(folder, "ca.crt"), &port.file(folder, "ca.key"))?;
        }
        Ok(())
    })
}

fn read_authority(folder: &Path, port: Port) -> Result<Authority, Error> {
    let issued = Issued::read(&port.file(folder, "ca.crt"), &port.file(folder, "ca.key"))?;
    Ok(Authority { issued })
}
