//! The validation of certificate paths (RFC 5280, section 6), with the rules of Go's `crypto/x509`.
//!
//! The verifier of rustls follows the rules of public CAs instead. It refuses usual certificates of
//! private CAs, and ignores limits that Go enforces, such as the key usage of an intermediate CA.
//!
//! This module must accept nothing that Go refuses. `chains.rs` in `testing/e2e` compares the two.

use std::iter;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::{CertificateError, Error};

use super::{Remote, algorithms, unsupported};
use crate::Certificate;

/// The number of possible issuers that the search may consider, as in Go.
const CANDIDATES_MAX: usize = 100;

/// A list that begins with the other side's certificate, and ends with a trusted one.
type Path<'a> = Vec<&'a Certificate>;

/// Verifies that the first certificate of `chain` has a valid path to one of `roots`.
pub(super) fn verify(
    chain: &[Arc<Certificate>],
    roots: &[Certificate],
    remote: Remote,
    now: SystemTime,
) -> Result<(), Error> {
    let (leaf, intermediates) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
    verify_link(leaf, remote, now)?;
    if roots.iter().any(|root| root.der == leaf.der) {
        return Ok(());
    }
    let mut error = CertificateError::UnknownIssuer.into();
    for path in paths(leaf, intermediates, roots)? {
        match verify_path(&path, remote, now) {
            Ok(()) => return Ok(()),
            Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {}
            Err(specific) => error = specific,
        }
    }
    Err(error)
}

/// Returns all paths in which each issuer's name is the subject of the next certificate.
fn paths<'a>(
    leaf: &'a Certificate,
    intermediates: &'a [Arc<Certificate>],
    roots: &'a [Certificate],
) -> Result<Vec<Path<'a>>, Error> {
    let (mut open, mut complete, mut candidates) = (vec![vec![leaf]], Vec::new(), 0);
    while let Some(path) = open.pop() {
        let name = &path[path.len() - 1].issuer_der;
        let others = intermediates.iter().map(|link| (&**link, false));
        let issuers = roots.iter().zip(iter::repeat(true)).chain(others);
        for (issuer, is_root) in issuers.filter(|(issuer, _)| issuer.subject_der == *name) {
            candidates += 1;
            if candidates > CANDIDATES_MAX {
                return Err(unsupported("has too many possible issuers; use a shorter chain"));
            }
            if !is_repeated(issuer, &path) {
                let list = if is_root { &mut complete } else { &mut open };
                list.push([&path[..], &[issuer]].concat());
            }
        }
    }
    Ok(complete)
}

/// Returns whether `path` already has this subject, key and alternative names, exactly as in Go.
/// So the search considers every issuer that Go considers, and reaches the limit no later.
fn is_repeated(issuer: &Certificate, path: &[&Certificate]) -> bool {
    let own = &issuer.extensions.names_der;
    path.iter()
        .filter(|link| link.subject_der == issuer.subject_der && link.key == issuer.key)
        .map(|link| &link.extensions.names_der)
        .take_while(|names| names.is_empty() == own.is_empty())
        .any(|names| names == own)
}

/// Verifies a path from its root downwards, so that a forged path costs only one signature.
fn verify_path(path: &[&Certificate], remote: Remote, now: SystemTime) -> Result<(), Error> {
    for index in (1..path.len()).rev() {
        let (issuer, is_root) = (path[index], index == path.len() - 1);
        let (limits, signed) = (&issuer.extensions, path[index - 1].signed());
        let refuse = |defect: &str| {
            Err(unsupported(&format!("depends on the CA '{}', which {defect}", issuer.subject)))
        };
        if let Some(defect) = issuer.defect() {
            return refuse(&defect);
        }
        if let Some(defect) = signed.defect(algorithms().all) {
            let subject = &path[index - 1].subject;
            return Err(unsupported(&format!("is refused, because '{subject}' {defect}")));
        }
        // Older versions have no extensions. They can sign only if the CA file contains them.
        let is_ca = limits.is_ca || (is_root && !issuer.has_version_3);
        if !is_ca
            || limits.forbids_issuing
            || (is_root && verify_link(issuer, remote, now).is_err())
            || !signed.is_by(&issuer.key, algorithms().all)
        {
            return Err(CertificateError::UnknownIssuer.into());
        }
        verify_link(issuer, remote, now)?;
        if limits.path_length.is_some_and(|length| index - 1 > length) {
            return refuse("allows fewer intermediate CAs; use a shorter chain");
        }
    }
    verify_constraints(path)
}

/// Verifies name constraints and policies. They can be costly, so they follow the signatures.
fn verify_constraints(path: &[&Certificate]) -> Result<(), Error> {
    for (index, issuer) in path.iter().enumerate() {
        let mut names = path[..index].iter().flat_map(|link| &link.extensions.names);
        if let Some(constraints) = &issuer.extensions.constraints
            && !names.all(|name| constraints.allow(name))
        {
            return Err(unsupported(&format!(
                "has a name that the constraints of the CA '{}' forbid; remove that name",
                issuer.subject
            )));
        }
    }
    // This rule is stricter than the policy tree of RFC 5280, which also follows mappings.
    let issued = || path[..path.len() - 1].iter().map(|link| &link.extensions);
    let is_common = |policy| issued().all(|link| link.policies.contains(policy));
    if issued().any(|link| link.requires_policy)
        && (issued().any(|link| link.maps_policies)
            || !path[0].extensions.policies.iter().any(is_common))
    {
        return Err(unsupported(
            "needs an explicit policy; list one policy in the whole chain, without mappings",
        ));
    }
    Ok(())
}

/// Verifies the properties that depend on no other certificate.
fn verify_link(certificate: &Certificate, remote: Remote, now: SystemTime) -> Result<(), Error> {
    if let Some(defect) = certificate.defect() {
        Err(unsupported(&defect))
    } else if now < certificate.not_before {
        Err(CertificateError::NotValidYet.into())
    } else if certificate.not_after() < now {
        Err(CertificateError::Expired.into())
    } else if certificate.extensions.forbidden_roles.contains(&remote) {
        Err(CertificateError::InvalidPurpose.into())
    } else {
        Ok(())
    }
}
