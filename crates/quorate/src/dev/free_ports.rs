//! The ports of `quorate dev --free-ports`.

use std::io;
use std::net::{Ipv4Addr, TcpListener};

use anyhow::{Context, Result, bail};

/// The number of client ports to try for one member. The peer port above each may be in use.
const ATTEMPTS_MAX: usize = 100;

/// Ports that no other listener can have until this value is dropped.
pub(super) struct FreePorts {
    pairs: Vec<Pair>,
}

/// A client port, and the peer port above it.
struct Pair {
    client_port: u16,
    _listeners: [TcpListener; 2],
}

impl FreePorts {
    /// Lets the system choose the ports of this many members.
    pub(super) fn reserve(members: u16) -> Result<Self> {
        let pairs: Result<_> = (0..members).map(|_| Pair::reserve()).collect();
        Ok(Self { pairs: pairs.context("cannot find free ports; name some with --client-ports")? })
    }

    /// Returns the client port of each member.
    pub(super) fn client_ports(&self) -> Vec<u16> {
        self.pairs.iter().map(|pair| pair.client_port).collect()
    }
}

impl Pair {
    fn reserve() -> Result<Self> {
        for _ in 0..ATTEMPTS_MAX {
            let client = listen(0)?;
            let client_port = client.local_addr()?.port();

            if let Some(peer_port) = client_port.checked_add(1)
                && let Ok(peer) = listen(peer_port)
            {
                return Ok(Self { client_port, _listeners: [client, peer] });
            }
        }
        bail!("the port above each of {ATTEMPTS_MAX} free ones is in use")
    }
}

fn listen(port: u16) -> io::Result<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port))
}
