//! Ports on 127.0.0.1 for tests that start members, stop them, and start them again.
//!
//! Binding port 0 does not work for such tests. While a member is down, any outgoing connection may
//! receive its port. This crate therefore allocates ports below the ephemeral range.
//!
//! A test process reserves a TCP port by holding the UDP port with the same number. The operating
//! system releases the reservation when the process exits, even after a crash.

use std::net::{Ipv4Addr, TcpStream, UdpSocket};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

/// The ephemeral range starts at 32768 on Linux and at 49152 elsewhere.
const PORTS: Range<u16> = 12_000..30_000;

/// The reservations of this process, and the number of ports it has tried.
static TAKEN: Mutex<(Vec<UdpSocket>, u16)> = Mutex::new((Vec::new(), 0));

/// Returns a free port, which is reserved until this process exits.
///
/// # Panics
///
/// Panics if no port is free.
pub fn free() -> u16 {
    let mut taken = TAKEN.lock().unwrap_or_else(PoisonError::into_inner);
    let (reservations, seen) = &mut *taken;
    let count = PORTS.end - PORTS.start;
    // Concurrent processes start at different offsets, so they rarely collide.
    let start = std::process::id().wrapping_mul(131) % u32::from(count);
    while *seen < count {
        let step = (start + u32::from(*seen)) % u32::from(count);
        *seen += 1;
        let port = PORTS.start + u16::try_from(step).expect("it is below the count");
        let Ok(reservation) = UdpSocket::bind((Ipv4Addr::LOCALHOST, port)) else { continue };
        // Do not probe with a listener. A process that another thread is starting would inherit it,
        // and keep the port busy until its `exec`.
        if TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_err() {
            reservations.push(reservation);
            return port;
        }
    }
    panic!("no port is free from {} to {}", PORTS.start, PORTS.end - 1);
}

/// Returns the first of two consecutive free ports.
///
/// # Panics
///
/// Panics if no such pair is free.
pub fn free_pair() -> u16 {
    let mut port = free();
    loop {
        let above = free();
        if above == port + 1 {
            return port;
        }
        port = above;
    }
}

/// Returns the address of a free port, as `127.0.0.1:PORT`.
///
/// # Panics
///
/// Panics if no port is free.
pub fn free_address() -> String {
    format!("{}:{}", Ipv4Addr::LOCALHOST, free())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::net::TcpListener;

    #[test]
    fn nobody_gets_a_port_twice() {
        let ports: BTreeSet<_> = (0..100).map(|_| free()).collect();
        assert_eq!(ports.len(), 100);
        for port in ports {
            assert!(PORTS.contains(&port));
            assert!(
                UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).is_err(),
                "{port} is not reserved"
            );
            TcpListener::bind((Ipv4Addr::LOCALHOST, port)).expect("the TCP port is free");
        }
        let pair = free_pair();
        assert_ne!(free(), pair + 1);
    }
}
