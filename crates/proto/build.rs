//! Generates the messages and the method list without protoc. With the feature `grpc`, it also
//! generates the services.

use std::fmt::Write;
use std::path::Path;

use anyhow::Context;
use prost::Message;

fn main() -> anyhow::Result<()> {
    println!("cargo:rerun-if-changed=proto");
    let sources = [
        "etcd/rpc.proto",
        "etcd/watch.proto",
        "etcd/lease.proto",
        "etcd/auth.proto",
        "etcd/lock.proto",
        "etcd/election.proto",
        "quorate/lessor.proto",
        "quorate/backup.proto",
        "quorate/entry.proto",
        "quorate/peer.proto",
        "quorate/queue.proto",
    ];
    let files = protox::compile(sources, ["proto"])?;
    let services = std::env::var_os("CARGO_FEATURE_GRPC").is_some();
    let out_dir = std::env::var_os("OUT_DIR").context("cargo sets OUT_DIR")?;
    let mut methods = String::from("[\n");
    for file in &files.file {
        for service in &file.service {
            for method in &service.method {
                let kind = match (method.client_streaming(), method.server_streaming()) {
                    (false, false) => "unary",
                    (true, false) => "client_stream",
                    (false, true) => "server_stream",
                    (true, true) => "bidi_stream",
                };
                let service = format!("{}.{}", file.package(), service.name());
                let name = method.name();
                writeln!(
                    methods,
                    "Method {{ service: {service:?}, name: {name:?}, kind: {kind:?} }},"
                )?;
            }
        }
    }
    methods.push(']');
    std::fs::write(Path::new(&out_dir).join("methods.rs"), methods)?;
    let mut descriptors = files.clone();
    for file in &mut descriptors.file {
        file.source_code_info = None;
    }
    std::fs::write(Path::new(&out_dir).join("descriptors.bin"), descriptors.encode_to_vec())?;
    tonic_prost_build::configure()
        .build_client(services)
        .build_server(services)
        .bytes(".")
        .skip_debug([".entry.AuthCommand"])
        .compile_fds(files)?;
    Ok(())
}
