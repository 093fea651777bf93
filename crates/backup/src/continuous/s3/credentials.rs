//! The credentials file of the AWS tools. Each request reads it, so a rotation needs no restart.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use configparser::ini::Ini;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;

use super::settings::is_token;

/// One profile in a credentials file.
#[derive(Debug)]
pub(super) struct CredentialsFile {
    path: PathBuf,
    profile: String,
}

impl CredentialsFile {
    pub(super) fn new(path: PathBuf, profile: &str) -> Self {
        Self { path, profile: profile.to_owned() }
    }

    /// Returns the profile's credentials. An error quotes nothing from the file.
    pub(super) fn read(&self) -> Result<AwsCredential, String> {
        let text = fs::read_to_string(&self.path)
            .map_err(|error| self.failed(&format!("cannot be read: {error}")))?;

        // A secret may contain `#` or `;`.
        let mut file = Ini::new_cs();
        file.set_inline_comment_symbols(Some(&[]));
        file.read(text).map_err(|_| self.failed("is not an INI file"))?;

        Ok(AwsCredential {
            key_id: self.required(&file, "aws_access_key_id")?,
            secret_key: self.required(&file, "aws_secret_access_key")?,
            token: self.optional(&file, "aws_session_token")?,
        })
    }

    /// Returns a value of the profile. Fails if it is missing or invalid.
    fn required(&self, file: &Ini, name: &str) -> Result<String, String> {
        let missing = || self.failed(&format!("has no {name} in its section [{}]", self.profile));
        self.optional(file, name)?.ok_or_else(missing)
    }

    /// Returns a value of the profile, unless it is missing or empty. Fails if it is invalid.
    fn optional(&self, file: &Ini, name: &str) -> Result<Option<String>, String> {
        let Some(value) = file.get(&self.profile, name).filter(|value| !value.is_empty()) else {
            return Ok(None);
        };

        // The library panics at a value that fits into no header.
        if !is_token(&value) {
            return Err(self.failed(&format!("has an invalid {name}")));
        }
        Ok(Some(value))
    }

    fn failed(&self, problem: &str) -> String {
        format!("the credentials file {} {problem}", self.path.display())
    }
}

#[async_trait::async_trait]
impl CredentialProvider for CredentialsFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        match self.read() {
            Ok(credential) => Ok(Arc::new(credential)),
            Err(text) => Err(object_store::Error::Generic { store: "S3", source: text.into() }),
        }
    }
}
