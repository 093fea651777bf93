//! The port of the dashboard of `quorate dev`, which leads to any running member.
//!
//! The page calls only the address that it came from, so that address must outlive each member.
//! The port forwards plain bytes. TLS and the checks of users and web pages remain with the member.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::{fs, io};

use anyhow::{Context, Result};
use axum::serve::Listener;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::all_stopped::Notice;

/// The file in the data directory that has the port of the last run.
const PORT_FILE: &str = "dashboard-port";

/// The open port of the dashboard.
pub(super) struct Dashboard {
    pub(super) address: SocketAddr,
    /// The client port of the member that receives the connections, unless all are stopped.
    target: watch::Sender<Option<u16>>,
}

impl Dashboard {
    /// Listens on `port`. If it is 0 or in use, listens on a free one. While all members are
    /// stopped, the port answers with the `notice`, if there is one.
    pub(super) async fn listen(port: u16, notice: Option<Notice>) -> Result<Self> {
        let choices = [port, 0].map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let bound = TcpListener::bind(choices.as_slice()).await;
        let listener = bound.context("cannot listen for the dashboard")?;
        let address = listener.local_addr()?;

        // The task is detached, because the port stays open until the process exits.
        let target = watch::Sender::new(None);
        tokio::spawn(accept(listener, target.subscribe(), notice));
        Ok(Self { address, target })
    }

    /// Returns the port that the last run with this data has saved.
    pub(super) fn last_port(data_dir: &Path) -> Option<u16> {
        fs::read_to_string(data_dir.join(PORT_FILE)).ok()?.trim().parse().ok()
    }

    /// Saves the port for the next run, so that an open page survives a restart.
    pub(super) fn save_port(&self, data_dir: &Path) -> Result<()> {
        let path = data_dir.join(PORT_FILE);
        let written = fs::write(&path, self.address.port().to_string());
        written.with_context(|| format!("cannot write {}", path.display()))
    }

    /// Forwards to the member with this client port, and closes the connections to any other.
    pub(super) fn forward_to(&self, port: Option<u16>) {
        if *self.target.borrow() != port {
            self.target.send_replace(port);
        }
    }
}

async fn accept(
    mut listener: TcpListener,
    target: watch::Receiver<Option<u16>>,
    notice: Option<Notice>,
) {
    loop {
        // This method of axum retries after an error.
        let (browser, _) = Listener::accept(&mut listener).await;
        tokio::spawn(forward(browser, target.clone(), notice.clone()));
    }
}

/// Connects a browser to the current member, until one of them closes or the member changes.
async fn forward(
    mut browser: TcpStream,
    mut target: watch::Receiver<Option<u16>>,
    notice: Option<Notice>,
) -> io::Result<()> {
    let port = *target.borrow_and_update();
    let Some(port) = port else {
        if let Some(notice) = notice {
            notice.serve(browser).await;
        }
        return Ok(());
    };

    let mut member = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
    member.set_nodelay(true)?;
    browser.set_nodelay(true)?;

    tokio::select! {
        copied = copy_bidirectional(&mut browser, &mut member) => copied.map(drop),
        _ = target.changed() => Ok(()),
    }
}
