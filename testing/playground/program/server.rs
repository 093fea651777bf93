//! The native program, which serves the page or writes its files.

use std::fs;
use std::io::{Write, stdout};
use std::net::Ipv4Addr;
use std::panic::catch_unwind;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result};
use axum::Router;
use axum::http::{StatusCode, Uri, header};
use axum::routing::{get, post};
use clap::Parser;
use tokio::net::TcpListener;

use crate::{engine, files};

/// Serve a page that shows Raft at work
#[derive(Debug, Parser)]
#[command(
    name = "cargo playground",
    bin_name = "cargo playground",
    after_help = "\
Examples:
  cargo playground
  cargo playground --seed 17              open a seed of the simulator, near its violation
  cargo playground site DIR               write static files with WebAssembly
  cargo playground test                   test the page with the planted bugs"
)]
struct Arguments {
    /// Port on 127.0.0.1; 0 selects a free one
    #[arg(long, default_value_t = 2378)]
    port: u16,

    /// Seed of 'cargo sim run' whose address to print
    #[arg(long)]
    seed: Option<u64>,

    /// Profile of that seed
    #[arg(long, default_value = "standard", requires = "seed")]
    profile: String,

    /// Duration of that seed's faults
    #[arg(long, requires = "seed")]
    seconds: Option<u64>,

    /// Write the static files to this directory, instead of serving them
    #[arg(long, hide = true)]
    export: Option<PathBuf>,

    /// Serve the static page with this WebAssembly module
    #[arg(long, hide = true)]
    wasm: Option<PathBuf>,

    /// Sources without planted bugs
    #[arg(long, hide = true, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))]
    sources: PathBuf,
}

pub(crate) fn run() -> Result<()> {
    let Arguments { port, seed, profile, seconds, export, wasm, sources } = Arguments::parse();
    let mut files = files::load(&sources)?;
    if let Some(directory) = export {
        return files::export(&files, &directory);
    }
    match wasm {
        Some(module) => files.insert("engine.wasm".to_owned(), fs::read(module)?),
        None => files.insert("backend.js".to_owned(), b"export const isNative = true;\n".to_vec()),
    };
    let files = Arc::new(files);
    let file = async move |uri: Uri| {
        let name = Some(uri.path().trim_start_matches('/')).filter(|it| !it.is_empty());
        let name = name.unwrap_or("index.html");
        let kind = match name.rsplit('.').next() {
            Some("html") => "text/html; charset=utf-8",
            Some("js") => "text/javascript",
            Some("css") => "text/css",
            Some("svg") => "image/svg+xml",
            Some("wasm") => "application/wasm",
            Some(_) | None => "application/json",
        };
        let headers = [(header::CONTENT_TYPE, kind), (header::CACHE_CONTROL, "no-cache")];
        files.get(name).map(|bytes| (headers, bytes.clone())).ok_or(StatusCode::NOT_FOUND)
    };
    let call = async |request: String| {
        catch_unwind(|| engine::call(&request))
            .unwrap_or_else(|payload| engine::on_panic(&*payload))
    };
    let router = Router::new().route("/call", post(call)).fallback(get(file));
    let seconds = seconds.map(|seconds| format!("&seconds={seconds}")).unwrap_or_default();
    let link = seed.map(|seed| format!("#seed={seed}&profile={profile}{seconds}&at=violation"));
    // The engine belongs to one thread.
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
        let listener =
            listener.with_context(|| format!("cannot listen on port {port}; change --port"))?;
        let (address, link) = (listener.local_addr()?, link.unwrap_or_default());
        writeln!(stdout(), "Open http://{address}/{link} in a browser. Press Ctrl-C to stop.")?;
        Ok(axum::serve(listener, router).await?)
    })
}
