//! Compiles the .proto files in pure Rust, so that no protoc is needed to build, and the table of
//! commands.

#[path = "build/commands.rs"]
mod commands;

use std::path::Path;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    println!("cargo:rerun-if-changed=commands");
    println!("cargo:rerun-if-changed=build");
    let out = std::env::var("OUT_DIR")?;
    std::fs::write(Path::new(&out).join("commands.rs"), commands::compile(Path::new("commands"))?)?;
    let files = protox::compile(["proto/holdfast.proto", "proto/transaction.proto"], ["proto"])?;
    tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".holdfast.v1.SentinelOpinion.stored")
        .compile_fds(files)?;
    Ok(())
}
