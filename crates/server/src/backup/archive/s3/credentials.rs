//! The credentials file of the AWS tools. Each request reads it, so a rotation needs no restart.

use std::path::PathBuf;
use std::sync::Arc;

use configparser::ini::Ini;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;

use super::settings::is_token;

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
        let Self { path, profile } = self;
        let failed = |problem: &str| format!("the credentials file {} {problem}", path.display());

        let text = std::fs::read_to_string(path);
        let text = text.map_err(|error| failed(&format!("cannot be read: {error}")))?;

        // A secret may contain `#` or `;`.
        let mut file = Ini::new_cs();
        file.set_inline_comment_symbols(Some(&[]));
        file.read(text).map_err(|_| failed("is no INI file"))?;

        let value = |name: &str| match file.get(profile, name).filter(|it| !it.is_empty()) {
            Some(value) if !is_token(&value) => Err(failed(&format!("has an invalid {name}"))),
            value => Ok(value),
        };
        let required = |name| {
            value(name)?.ok_or_else(|| failed(&format!("has no {name} in its section [{profile}]")))
        };

        Ok(AwsCredential {
            key_id: required("aws_access_key_id")?,
            secret_key: required("aws_secret_access_key")?,
            token: value("aws_session_token")?,
        })
    }
}

#[async_trait::async_trait]
impl CredentialProvider for CredentialsFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let failed =
            |text: String| object_store::Error::Generic { store: "S3", source: text.into() };
        self.read().map(Arc::new).map_err(failed)
    }
}
