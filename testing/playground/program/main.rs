//! The playground, as a web server or as WebAssembly (`docs/playground.md`).
//!
//! Both pass the page's requests to [`engine`]. `cargo playground` adds the planted bugs.

#[cfg(unix)]
mod document;
mod engine;
#[cfg(unix)]
mod files;
#[cfg(unix)]
mod server;
#[cfg(target_family = "wasm")]
mod wasm;

#[cfg(unix)]
fn main() -> anyhow::Result<()> {
    server::run()
}

#[cfg(target_family = "wasm")]
fn main() {}
