//! Compiles the descriptions of what sentinels store.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let files = protox::compile(["log.proto"], ["proto", "../proto/proto"])?;
    prost_build::Config::new()
        .extern_path(".holdfast.v1", "::holdfast_proto::v1")
        .bytes(["."])
        .btree_map(["."])
        .boxed(".holdfast.metadata.LogRecord.command.recall")
        .boxed(".holdfast.metadata.LogRecord.command.create_instance")
        .compile_fds(files)?;
    Ok(())
}
