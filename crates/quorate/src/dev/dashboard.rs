//! The port of the dashboard of `quorate dev`, which leads to any running member.
//!
//! The page calls only the address that it came from, so that address must outlive each member.
//! The port forwards plain bytes. TLS and the checks of users and web pages remain with the member.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result};
use axum::serve::Listener;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// The open port of the dashboard.
pub(super) struct Dashboard {
    pub(super) address: SocketAddr,
    /// The client port of the member that receives the connections, unless all are stopped.
    target: watch::Sender<Option<u16>>,
}

impl Dashboard {
    /// Listens on `port`. If it is 0 or in use, listens on a free one.
    pub(super) async fn listen(port: u16) -> Result<Self> {
        let choices = [port, 0].map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let bound = TcpListener::bind(choices.as_slice()).await;
        let listener = bound.context("cannot listen for the dashboard")?;
        let address = listener.local_addr()?;

        // The task is detached, because the port stays open until the process exits.
        let target = watch::Sender::new(None);
        tokio::spawn(accept(listener, target.subscribe()));
        Ok(Self { address, target })
    }

    /// Forwards to the member with this client port, and closes the connections to any other.
    pub(super) fn forward_to(&self, port: Option<u16>) {
        if *self.target.borrow() != port {
            self.target.send_replace(port);
        }
    }
}

async fn accept(mut listener: TcpListener, target: watch::Receiver<Option<u16>>) {
    loop {
        // This method of axum retries after an error.
        let (browser, _) = Listener::accept(&mut listener).await;
        tokio::spawn(forward(browser, target.clone()));
    }
}

/// Connects a browser to the current member, until one of them closes or the member changes.
async fn forward(
    mut browser: TcpStream,
    mut target: watch::Receiver<Option<u16>>,
) -> io::Result<()> {
    let Some(port) = *target.borrow_and_update() else { return Ok(()) };
    let mut member = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
    member.set_nodelay(true)?;
    browser.set_nodelay(true)?;

    tokio::select! {
        copied = copy_bidirectional(&mut browser, &mut member) => copied.map(drop),
        _ = target.changed() => Ok(()),
    }
}
