//! The directory that `quorate certs` manages.
//!
//! ```text
//! NAME/                  the files of one member or client
//! ca/1/, ca/2/           the CAs of both ports with their keys; a rotation has two such folders
//! ca/current             the number of the folder whose CAs sign
//! ca/issued/SERIAL.crt   every certificate that is not revoked
//! ca/revoked/SERIAL.crt  every revoked certificate
//! ```
//!
//! A certificate is recorded before it reaches its folder, so it can always be revoked.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::KeyPair;

use super::rotation::create_authorities;
use super::{Issued, Port, Subject, Usage, Validity, disk, new_key};
use crate::{Certificate, Error};

/// The name of the first client, and of the user that may do everything.
pub const ROOT: &str = "root";

const CA: &str = "ca";
const ISSUED: &str = "issued";
const REVOKED: &str = "revoked";
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// The CAs of a cluster, and a folder for each member and client. Changes exclude each other, even
/// across processes. `rotation.rs` has the methods for the CAs.
#[derive(Clone, Debug)]
pub struct Directory {
    path: PathBuf,
}

/// A certificate in a [`Directory`].
#[derive(Clone, Debug)]
pub struct Listing {
    /// The name of the member or client, or `ca`.
    pub name: String,
    /// The path of the certificate.
    pub file: PathBuf,
    /// The parsed certificate.
    pub certificate: Certificate,
    /// True if the certificate is revoked.
    pub is_revoked: bool,
}

impl Directory {
    /// Creates the CAs, the members with their hosts, and the client [`ROOT`]. The directory must
    /// be missing or empty.
    pub fn create(
        path: impl AsRef<Path>,
        members: &[(String, Vec<String>)],
        lifetime: Duration,
    ) -> Result<Self, Error> {
        let mut names = BTreeSet::from([ROOT]);
        for (name, hosts) in members {
            check_name(name)?;
            Subject::peer(name, hosts).params(Validity::from_now(lifetime))?;
            if !names.insert(name) {
                return Err(Error::Invalid(format!("the name '{name}' is in use; choose another")));
            }
        }
        let directory = Self { path: path.as_ref().to_owned() };
        disk::create_folder(&directory.path)?;
        if !disk::list(&directory.path)?.is_empty() {
            let problem = "the directory is not empty; choose another one, or extend it with \
                `quorate certs add-member`";
            return Err(Error::file(&directory.path, problem));
        }
        disk::create_filled(&directory.ca(), |ca| {
            disk::create_folder(&ca.join(ISSUED))?;
            disk::create_folder(&ca.join(REVOKED))?;
            create_authorities(&ca.join("1"))?;
            disk::write(&ca.join("current"), "1\n", disk::PUBLIC)
        })?;
        for (name, hosts) in members {
            directory.add_member(name, hosts, lifetime)?;
        }
        directory.add_client(ROOT, lifetime)?;
        Ok(directory)
    }

    /// Opens an existing directory.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, Error> {
        let directory = Self { path: path.as_ref().to_owned() };
        if let Ok(false) = directory.ca().try_exists() {
            let problem = "the directory has no CA; check the path, or run `quorate certs create`";
            return Err(Error::file(&directory.path, problem));
        }
        directory.current()?;
        Ok(directory)
    }

    /// Returns the folder of a member or client.
    pub fn folder(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Creates a member's folder. The client port's certificate is also valid for loopback. If
    /// `hosts` is empty, so is that of the peer port.
    pub fn add_member(
        &self,
        name: &str,
        hosts: &[String],
        lifetime: Duration,
    ) -> Result<(), Error> {
        let mut server = Subject::server(name, hosts);
        server.hosts.extend(LOOPBACK.map(String::from));
        let peer = Subject::peer(name, if hosts.is_empty() { &server.hosts } else { hosts });
        self.add(name, &[server, peer], lifetime)
    }

    /// Creates the folder of a client that acts as the user `name`.
    pub fn add_client(&self, name: &str, lifetime: Duration) -> Result<(), Error> {
        self.add(name, &[Subject::client(name)], lifetime)
    }

    /// Renews the certificates of `names`, or all unrevoked ones if the list is empty. If the keys
    /// stay the same, each pair of files matches at every moment.
    pub fn renew(&self, names: &[String], lifetime: Duration, new_keys: bool) -> Result<(), Error> {
        let _lock = self.lock()?;
        let mut active = self.active()?;
        for name in names {
            if !active.iter().any(|(_, listing)| listing.name == *name) {
                let problem = "the name is unknown or revoked; run `quorate certs show`";
                return Err(Error::file(&self.folder(name), problem));
            }
        }
        active.retain(|(_, listing)| names.is_empty() || names.contains(&listing.name));
        active.iter().try_for_each(|(usage, old)| self.reissue(*usage, old, lifetime, new_keys))
    }

    /// Revokes every certificate that `name` has ever had, and updates the lists in all folders.
    pub fn revoke(&self, name: &str) -> Result<(), Error> {
        let _lock = self.lock()?;
        let has_name = |certificate: &Certificate| certificate.common_name() == Some(name);
        for certificate in self.records(ISSUED)?.into_iter().filter(has_name) {
            disk::rename(&self.record(ISSUED, &certificate), &self.record(REVOKED, &certificate))?;
        }
        if !self.records(REVOKED)?.iter().any(has_name) {
            let problem = format!("no certificate has the name '{name}'; run `quorate certs show`");
            return Err(Error::file(&self.path, problem));
        }
        self.publish()
    }

    /// Returns the CAs, followed by the certificates in all folders.
    pub fn list(&self) -> Result<Vec<Listing>, Error> {
        let _lock = self.lock()?;
        let mut listings = Vec::new();
        for folder in self.authority_folders()? {
            for port in [Port::Client, Port::Peer] {
                listings.push(self.listing(CA, port.file(&folder, "ca.crt"))?);
            }
        }
        for (name, usage) in self.holders()? {
            listings.push(self.listing(&name, usage.files(&self.folder(&name)).0)?);
        }
        Ok(listings)
    }

    pub(super) fn ca(&self) -> PathBuf {
        self.path.join(CA)
    }

    pub(super) fn lock(&self) -> Result<File, Error> {
        disk::lock(&self.ca())
    }

    /// Returns the certificates in folders that this directory has issued and not revoked.
    pub(super) fn active(&self) -> Result<Vec<(Usage, Listing)>, Error> {
        let mut active = Vec::new();
        for (name, usage) in self.holders()? {
            let listing = self.listing(&name, usage.files(&self.folder(&name)).0)?;
            if listing.is_revoked {
                continue;
            }
            // A renewal must not sign names that somebody has put into a folder.
            let recorded = Certificate::read(&self.record(ISSUED, &listing.certificate));
            if recorded.as_ref() != Ok(&listing.certificate)
                || listing.certificate.common_name() != Some(&name)
            {
                let problem =
                    "the certificate was not issued for this folder; move the folder away";
                return Err(Error::file(&listing.file, problem));
            }
            active.push((usage, listing));
        }
        Ok(active)
    }

    pub(super) fn reissue(
        &self,
        usage: Usage,
        old: &Listing,
        lifetime: Duration,
        new_keys: bool,
    ) -> Result<(), Error> {
        let folder = self.folder(&old.name);
        let (cert_file, key_file) = usage.files(&folder);
        let key = if new_keys { new_key()? } else { Issued::read(&cert_file, &key_file)?.key()? };
        let subject = Subject {
            common_name: old.name.clone(),
            hosts: old.certificate.hosts(),
            member_name: old.certificate.member_name().map(str::to_owned),
            usage,
        };
        self.issue(&folder, &subject, lifetime, &key)
    }

    /// Writes the trusted CAs and the revocation lists into all folders.
    pub(super) fn publish(&self) -> Result<(), Error> {
        let revoked = self.records(REVOKED)?;
        for (name, usage) in self.holders()? {
            self.write_trust(&self.folder(&name), usage.port(), &revoked)?;
        }
        Ok(())
    }

    /// Creates a folder, or replaces the files in one whose certificates are revoked.
    fn add(&self, name: &str, subjects: &[Subject], lifetime: Duration) -> Result<(), Error> {
        check_name(name)?;
        let _lock = self.lock()?;
        let revoked = self.records(REVOKED)?;
        let fill = |folder: &Path| {
            subjects.iter().try_for_each(|subject| {
                self.issue(folder, subject, lifetime, &new_key()?)?;
                self.write_trust(folder, subject.usage.port(), &revoked)
            })
        };
        let folder = self.folder(name);
        let is_revoked = |subject: &Subject| {
            self.listing(name, subject.usage.files(&folder).0).is_ok_and(|old| old.is_revoked)
        };
        if !folder.exists() {
            disk::create_filled(&folder, fill)
        } else if subjects.iter().any(is_revoked) {
            fill(&folder)
        } else {
            Err(Error::file(
                &folder,
                "it exists; choose another name, or run `quorate certs renew`",
            ))
        }
    }

    fn issue(
        &self,
        folder: &Path,
        subject: &Subject,
        lifetime: Duration,
        key: &KeyPair,
    ) -> Result<(), Error> {
        let authority = self.authority(subject.usage.port())?;
        let mut validity = Validity::from_now(lifetime);
        validity.not_after = validity.not_after.min(authority.0.certificate.not_after());
        if authority.0.certificate.not_after() < SystemTime::now() {
            return Err(Error::file(
                &self.ca(),
                "the CA has expired; run `quorate certs rotate-ca`",
            ));
        }
        let issued = authority.sign(subject, validity, key)?;
        disk::write(&self.record(ISSUED, &issued.certificate), &issued.cert_pem, disk::PUBLIC)?;
        let (cert_file, key_file) = subject.usage.files(folder);
        issued.write(&cert_file, &key_file)
    }

    fn holders(&self) -> Result<Vec<(String, Usage)>, Error> {
        let names = disk::list(&self.path)?.into_iter();
        let all = names.flat_map(|name| Usage::ALL.map(|usage| (name.clone(), usage)));
        // An unreadable folder is included, so that it causes an error and misses no revocation.
        let exists = |(name, usage): &(String, Usage)| {
            let folder = self.folder(name);
            folder.is_dir() && usage.files(&folder).0.try_exists().unwrap_or(true)
        };
        Ok(all.filter(exists).collect())
    }

    fn listing(&self, name: &str, file: PathBuf) -> Result<Listing, Error> {
        let certificate = Certificate::read(&file)?;
        let is_revoked = self.record(REVOKED, &certificate).exists();
        Ok(Listing { name: name.to_owned(), file, certificate, is_revoked })
    }

    fn record(&self, state: &str, certificate: &Certificate) -> PathBuf {
        self.ca().join(state).join(format!("{}.crt", certificate.serial()))
    }

    fn records(&self, state: &str) -> Result<Vec<Certificate>, Error> {
        let folder = self.ca().join(state);
        disk::list(&folder)?.iter().map(|name| Certificate::read(&folder.join(name))).collect()
    }
}

/// Checks that a name is safe as a folder, as a common name and in a URI.
fn check_name(name: &str) -> Result<(), Error> {
    let is_valid = name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.@:".contains(letter))
        && name.len() <= 64
        && !name.eq_ignore_ascii_case(CA);
    is_valid.then_some(()).ok_or_else(|| {
        Error::Invalid(format!(
            "the name '{name}' is invalid or reserved; use at most 64 letters, digits and \
             '-_.@:', beginning with a letter or digit"
        ))
    })
}
