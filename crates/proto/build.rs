//! Generates the messages and the method list without protoc. With the feature `grpc`, it also
//! generates the services.

use std::fmt::Write;
use std::path::Path;

use anyhow::Context;
use prost::Message;
use protox::prost_reflect::prost_types::FileDescriptorSet;

const PEER: &str = "quorate/peer.proto";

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
        PEER,
        "quorate/inspect.proto",
        "quorate/queue.proto",
        "quorate/upgrade.proto",
    ];
    let mut files = protox::compile(sources, ["proto"])?;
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
    generate_peer(&files, Path::new(&out_dir))?;
    files.file.retain(|file| file.name() != PEER);
    tonic_prost_build::configure()
        .build_client(services)
        .build_server(services)
        .bytes(".")
        .skip_debug([".entry.AuthCommand"])
        .compile_fds(files)?;
    Ok(())
}

/// Generates the peer protocol. `quorate-wire` and `quorate-node` have copies, so that a program
/// with an embedded node compiles no `.proto` file. `tests/peer.rs` compares the copies.
fn generate_peer(files: &FileDescriptorSet, out_dir: &Path) -> anyhow::Result<()> {
    let mut peer = files.clone();
    peer.file.retain(|file| file.name() == PEER);
    let messages = tonic_prost_build::configure().build_client(false).build_server(false);
    let services = tonic_prost_build::configure().build_transport(false);
    let services = services.extern_path(".quorate.peer.v2", "::quorate_wire::peer");
    for (name, generator) in [("wire", messages.bytes(".")), ("node", services)] {
        std::fs::create_dir_all(out_dir.join(name))?;
        generator.out_dir(out_dir.join(name)).compile_fds(peer.clone())?;
    }
    Ok(())
}
