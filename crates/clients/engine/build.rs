//! Compiles the `.proto` files of BuildKit's API.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=src/buildkit/proto");
    let files = ["control", "frontend", "files", "secrets", "ssh", "upload"]
        .map(|name| format!("src/buildkit/proto/{name}.proto"));
    tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".")
        .compile_protos(&files, &["src/buildkit/proto".to_owned()])?;
    Ok(())
}
