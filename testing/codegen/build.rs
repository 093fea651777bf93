//! Generates the code of the `.proto` files, in one folder for each crate that has a copy.
//!
//! The copies are committed, so that a build of the product needs no protobuf compiler.
//! `tests/generated.rs` compares and renews them. The generator is a build script, because ordinary
//! dependencies would add their features to those of the product.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::Context;
use prost::Message;
use protox::prost_reflect::prost_types::FileDescriptorSet;

const SOURCE_FOLDER: &str = "../../crates/proto/proto";
const PEER: &str = "quorate/peer.proto";
const SOURCES: &[&str] = &[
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
    "quorate/counter.proto",
    "quorate/inspect.proto",
    "quorate/queue.proto",
    "quorate/transaction.proto",
    "quorate/upgrade.proto",
];

/// The services that the client's tests imitate. The real server has its own router.
const FAKE_SERVICES: [&str; 4] = ["KV", "Lease", "Maintenance", "Watch"];

fn main() -> anyhow::Result<()> {
    println!("cargo::rerun-if-changed={SOURCE_FOLDER}");
    let files = protox::compile(SOURCES, [SOURCE_FOLDER])?;

    let proto = empty_folder("proto")?;
    generate_api(files.clone(), &proto)?;
    fs::write(proto.join("methods.rs"), list_methods(&files)?)?;
    fs::write(proto.join("descriptors.bin"), encode_descriptors(files.clone()))?;

    generate_peer(files.clone())?;
    generate_fake_servers(files)
}

/// Returns the output folder for a crate, without the files of an earlier build.
fn empty_folder(name: &str) -> anyhow::Result<PathBuf> {
    let out_dir = env::var_os("OUT_DIR").context("cargo sets OUT_DIR")?;
    let folder = Path::new(&out_dir).join(name);
    if folder.exists() {
        fs::remove_dir_all(&folder)?;
    }
    fs::create_dir(&folder)?;
    Ok(folder)
}

/// Generates the messages and the clients of all packages except the peer protocol.
fn generate_api(mut files: FileDescriptorSet, folder: &Path) -> anyhow::Result<()> {
    files.file.retain(|file| file.name() != PEER);
    tonic_prost_build::configure()
        .build_server(false)
        .client_mod_attribute(".", "#[cfg(feature = \"grpc\")]")
        .bytes(".")
        .skip_debug([".entry.AuthCommand"])
        .out_dir(folder)
        .compile_fds(files)?;
    Ok(())
}

/// Returns the source of an array with one `Method` for each method of each service.
fn list_methods(files: &FileDescriptorSet) -> anyhow::Result<String> {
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
    methods.push_str("]\n");
    Ok(methods)
}

/// Encodes the descriptors without their comments, which would only enlarge the program.
fn encode_descriptors(mut files: FileDescriptorSet) -> Vec<u8> {
    for file in &mut files.file {
        file.source_code_info = None;
    }
    files.encode_to_vec()
}

/// Generates the peer protocol apart from the rest, so that an embedded node omits etcd's API.
fn generate_peer(mut files: FileDescriptorSet) -> anyhow::Result<()> {
    files.file.retain(|file| file.name() == PEER);

    let messages = tonic_prost_build::configure().build_client(false).build_server(false);
    let services = tonic_prost_build::configure().build_transport(false);
    let services = services.extern_path(".quorate.peer.v2", "::quorate_wire::peer");
    for (name, generator) in [("wire", messages.bytes(".")), ("node", services)] {
        let folder = empty_folder(name)?;
        generator.out_dir(&folder).compile_fds(files.clone())?;
        fs::rename(folder.join("quorate.peer.v2.rs"), folder.join("peer.rs"))?;
    }
    Ok(())
}

fn generate_fake_servers(mut files: FileDescriptorSet) -> anyhow::Result<()> {
    files.file.retain(|file| file.package() == "etcdserverpb");
    for file in &mut files.file {
        file.service.retain(|service| FAKE_SERVICES.contains(&service.name()));
        // Comments refer to a service by its position, so they would now describe the wrong one.
        file.source_code_info = None;
    }

    let folder = empty_folder("client")?;
    tonic_prost_build::configure()
        .build_client(false)
        .extern_path(".etcdserverpb", "::quorate_proto::etcdserverpb")
        .out_dir(&folder)
        .compile_fds(files)?;
    fs::rename(folder.join("etcdserverpb.rs"), folder.join("servers.rs"))?;
    Ok(())
}
