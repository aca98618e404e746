//! Compiles the client side of etcd's API. The benchmark uses it for comparison.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    tonic_prost_build::configure()
        .build_server(false)
        .bytes(".")
        .compile_protos(&["proto/etcd.proto"], &["proto"])?;
    Ok(())
}
