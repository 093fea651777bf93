//! Errors of settings and files.

use std::fmt::Display;
use std::path::PathBuf;

/// An unusable setting or file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An invalid setting or argument.
    #[error("{0}")]
    Invalid(String),
    /// A file that cannot be read, written or used.
    #[error("{}: {problem}", path.display())]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The problem and its fix.
        problem: String,
    },
}

impl Error {
    pub(crate) fn invalid(problem: impl Display) -> Self {
        Self::Invalid(problem.to_string())
    }

    #[cfg(feature = "tls")]
    pub(crate) fn file(path: &std::path::Path, problem: impl Display) -> Self {
        Self::File { path: path.to_owned(), problem: problem.to_string() }
    }
}

/// Returns the error of a connection that one side has refused.
#[cfg(feature = "tls")]
pub(crate) fn refusal(reason: impl Into<String>) -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::InvalidData, reason.into())
}
