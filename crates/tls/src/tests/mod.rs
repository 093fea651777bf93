//! Tests over connections in memory. They poll the files themselves, so they never wait.

mod fixture;
mod handshakes;
mod paths;
mod reloads;

use self::fixture::{Fixture, assert_refused, connect};
use crate::pki::{Directory, Issued, LIFETIME};
use crate::{Tls, TlsConfig, TlsStream};

impl Fixture {
    fn with(&self, issued: &Issued) -> TlsConfig {
        let config = self.presenting(&issued.certificate.serial());
        issued
            .write(config.cert_file.as_ref().unwrap(), config.key_file.as_ref().unwrap())
            .unwrap();
        config
    }
}

fn load(config: &TlsConfig) -> Tls {
    Tls::with_reloader(config.clone()).unwrap().0
}
