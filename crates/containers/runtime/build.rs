//! Builds the init program for containers with `init: true`, which the library embeds with `include_bytes!`.
//! It reaps orphans and forwards signals, like tini. It is static and has no dependencies, because it must
//! run in any root filesystem.

use std::env;
use std::path::PathBuf;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=init/init.rs");
    let cargo_env = |name: &str| env::var(name).unwrap_or_else(|_| panic!("cargo sets {name}"));
    let output = PathBuf::from(cargo_env("OUT_DIR")).join("wharf-init");
    let status = Command::new(cargo_env("RUSTC"))
        .args(["--edition", "2024", "--crate-type", "bin", "--crate-name", "wharf_init"])
        .args(["--target", &cargo_env("TARGET")])
        // Builds for another processor have their own linker.
        .args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")))
        .args([
            "-C",
            "target-feature=+crt-static",
            "-C",
            "opt-level=s",
            "-C",
            "panic=abort",
            "-C",
            "strip=symbols",
        ])
        .arg("-o")
        .arg(&output)
        .arg("init/init.rs")
        .status()
        .expect("rustc can be run");
    assert!(status.success(), "the container init could not be built; is libc's static library installed?");
}
