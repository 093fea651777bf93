//! Certificates in files, and connections in memory.
//!
//! The tests with OpenSSL in `testing/e2e` include this file, so it imports only from its parent.

use std::path::PathBuf;

use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

use super::{Directory, LIFETIME, Tls, TlsConfig, TlsStream, load};

pub(super) type Stream = TlsStream<DuplexStream>;

/// The member `n1` and the client `root`.
pub(super) struct Fixture {
    pub(super) directory: Directory,
    pub(super) temporary: TempDir,
}

impl Fixture {
    pub(super) fn new() -> Self {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::create(&temporary, &[("n1".into(), vec![])], LIFETIME).unwrap();
        Self { directory, temporary }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.temporary.path().join(name)
    }

    pub(super) fn server(&self) -> TlsConfig {
        TlsConfig::client_port_folder(self.path("n1"))
    }

    pub(super) fn client(&self) -> TlsConfig {
        TlsConfig::client_folder(self.path("root"))
    }

    /// Returns settings that trust the client port's CA, and present the files with this stem.
    pub(super) fn presenting(&self, stem: &str) -> TlsConfig {
        let cert = self.path(&format!("{stem}.crt"));
        let key = self.path(&format!("{stem}.key"));
        TlsConfig::mutual(self.path("root/ca.crt"), cert, key)
    }
}

/// Returns the streams or the errors of the server and the client.
pub(super) async fn connect(server: &Tls, client: &Tls) -> Result<[Stream; 2], [String; 2]> {
    let (near, far) = duplex(100_000);
    let accept = async {
        let mut stream = server.accept(near).await?;
        stream.write_u8(1).await.map(|()| stream)
    };
    let dial = async {
        let mut stream = client.connect("localhost", far).await?;
        stream.read_u8().await.map(|_| stream)
    };

    match tokio::join!(accept, dial) {
        (Ok(server), Ok(client)) => Ok([server, client]),
        (server, client) => Err([server, client].map(|side| side.unwrap_err().to_string())),
    }
}

/// Checks that the errors of the server and the client contain these texts.
pub(super) async fn assert_refused(server: &TlsConfig, client: &TlsConfig, texts: [&str; 2]) {
    let errors = connect(&load(server), &load(client)).await.expect_err(texts[0]);
    assert!(errors[0].contains(texts[0]) && errors[1].contains(texts[1]), "{texts:?}: {errors:?}");
}
