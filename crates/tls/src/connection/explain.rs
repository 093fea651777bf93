//! Explanations of failed handshakes.

use std::io;

use rustls::{AlertDescription as Alert, CertificateError as Invalid};

use crate::Error;
use crate::error::refusal;

/// Replaces an error of rustls with its explanation. `remote` is `client` or `server`.
pub(crate) fn explain_io(error: io::Error, remote: &str) -> io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(inner) => refusal(explain(inner, remote)),
        None => error,
    }
}

/// Returns the cause of an error and its fix. `remote` is `client` or `server`.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other errors keep the text of rustls")]
pub(crate) fn explain(error: &rustls::Error, remote: &str) -> String {
    use rustls::Error::{
        AlertReceived, InvalidCertificate, InvalidMessage, NoCertificatesPresented,
        PeerIncompatible,
    };

    match error {
        InvalidCertificate(error) => format!("the {remote}'s certificate {}", defect(error)),
        AlertReceived(alert) => format!("the {remote} {}", complaint(*alert)),
        NoCertificatesPresented => {
            // A client also withholds a certificate whose CA the handshake does not name.
            format!("the {remote} sent no certificate; it has none, or none from a trusted CA")
        }
        InvalidMessage(rustls::InvalidMessage::InvalidContentType) => {
            format!("the {remote} does not use TLS; use http://, or enable TLS on both sides")
        }
        PeerIncompatible(detail) => format!("the {remote} {INCOMPATIBLE} ({detail:?})"),
        _ => format!("TLS with the {remote} failed: {error}"),
    }
}

const INCOMPATIBLE: &str =
    "shares no TLS version or cipher suite with this side; compare the settings of both";

/// Describes the reason for which this side has refused a certificate.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other errors keep the text of rustls")]
fn defect(error: &Invalid) -> String {
    match error {
        Invalid::Expired | Invalid::ExpiredContext { .. } => "has expired; renew it".into(),
        Invalid::NotValidYet | Invalid::NotValidYetContext { .. } => {
            "is not valid yet; check the clocks".into()
        }
        Invalid::Revoked => "is revoked; issue a new one".into(),
        Invalid::UnknownIssuer | Invalid::BadSignature => {
            "is not signed by a trusted CA; check that the CA file contains its unexpired CA".into()
        }
        Invalid::InvalidPurpose | Invalid::InvalidPurposeContext { .. } => {
            "has the wrong extended key usage; clients need clientAuth, servers serverAuth".into()
        }
        Invalid::ApplicationVerificationFailure => {
            "has no allowed name; check the allowed common names and host names".into()
        }
        Invalid::Other(other) if other.0.is::<Error>() => other.to_string(),
        _ => format!("is invalid: {error}"),
    }
}

/// Describes the reason for which the other side has ended a handshake.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other alerts are shown by name")]
fn complaint(alert: Alert) -> String {
    let refused = |reason: &str| format!("refused our certificate: {reason}");

    match alert {
        Alert::ProtocolVersion => INCOMPATIBLE.into(),
        Alert::HandshakeFailure => {
            "refused the handshake; check the certificate and the cipher suites".into()
        }
        Alert::CertificateRequired => {
            "requires a client certificate; configure a certificate and its key".into()
        }
        Alert::CertificateExpired => refused("it has expired or is not valid yet; renew it"),
        Alert::CertificateRevoked => refused("it is revoked; issue a new one"),
        Alert::UnknownCA | Alert::DecryptError => {
            refused("it is not signed by a trusted CA; compare the CA files of both sides")
        }
        Alert::UnsupportedCertificate => {
            refused("it has the wrong extended key usage; use another one")
        }
        Alert::AccessDenied => refused("it has no allowed name; use another one"),
        Alert::BadCertificate | Alert::CertificateUnknown => {
            refused("check its CA, names, dates and algorithms")
        }
        _ => format!("ended the connection with the TLS alert {alert:?}"),
    }
}
