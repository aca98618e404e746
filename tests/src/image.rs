//! Images for tests, which consist of this machine's busybox and, if needed, a program from `tests/guest`.

use crate::cluster::Cluster;
use sha2::{Digest, Sha256};
use std::{
    fs,
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    process::Command,
};
use tempfile::TempDir;

/// Creates a root file system with the machine's static busybox in `root`.
///
/// # Panics
/// If there is no static busybox (Debian package busybox-static).
pub fn busybox_rootfs(root: &Path) {
    let busybox = ["/bin/busybox", "/usr/bin/busybox"]
        .into_iter()
        .find(|path| Path::new(path).exists())
        .expect("a static busybox is installed (package busybox-static)");
    for directory in ["bin", "etc", "proc", "sys", "dev", "tmp", "root", "data"] {
        fs::create_dir_all(root.join(directory)).expect("a directory can be created");
    }
    fs::set_permissions(root.join("tmp"), fs::Permissions::from_mode(0o1777)).expect("modes can be set");
    fs::copy(busybox, root.join("bin/busybox")).expect("busybox can be copied");
    let applets = Command::new(busybox).arg("--list").output().expect("busybox can be run").stdout;
    for applet in String::from_utf8_lossy(&applets).lines().filter(|name| *name != "busybox") {
        symlink("busybox", root.join("bin").join(applet)).expect("a link can be created");
    }
    fs::write(root.join("etc/passwd"), "root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n")
        .expect("a file can be written");
    fs::write(root.join("etc/group"), "root:x:0:\nnobody:x:65534:\n").expect("a file can be written");
    fs::write(root.join("etc/hosts"), "127.0.0.1 localhost\n").expect("a file can be written");
}

/// Imports a busybox image into the cluster's registry and returns its name. The file `/etc/version` contains
/// the tag, so that images with different tags have different content.
///
/// # Panics
/// If that fails.
pub fn import_busybox(cluster: &Cluster, tag: &str) -> String {
    let directory = tempfile::tempdir().expect("a directory can be created");
    busybox_rootfs(directory.path());
    fs::write(directory.path().join("etc/version"), format!("{tag}\n")).expect("a file can be written");
    let name = format!("{}/busybox:{tag}", cluster.registry_address());
    cluster.run_ok(&[
        "image",
        "import",
        directory.path().to_str().expect("temporary paths are UTF-8"),
        &name,
        "--cmd",
        "/bin/sh",
    ]);
    name
}

/// Builds an image with the web server of `tests/guest/hello.rs` and busybox, imports it into the cluster's
/// registry and returns its name.
///
/// # Panics
/// If that fails.
#[must_use]
pub fn import_hello(cluster: &Cluster, tag: &str) -> String {
    import_program(cluster, "hello", tag).0
}

/// Builds an image with a program from `tests/guest` and busybox and imports it into the cluster's registry.
/// Returns its name and its root directory.
///
/// # Panics
/// If that fails.
#[must_use]
pub fn import_program(cluster: &Cluster, program: &str, tag: &str) -> (String, TempDir) {
    let directory = tempfile::tempdir().expect("a directory can be created");
    busybox_rootfs(directory.path());
    fs::copy(compile_guest(program), directory.path().join("bin").join(program))
        .expect("the program can be copied");
    fs::write(directory.path().join("etc/version"), tag).expect("a file can be written");
    let name = format!("{}/{program}:{tag}", cluster.registry_address());
    let path = directory.path().to_str().expect("temporary paths are UTF-8");
    cluster.run_ok(&["image", "import", path, &name, "--cmd", &format!("/bin/{program}")]);
    (name, directory)
}

/// Compiles a program of `tests/guest`, unless another test has compiled this source. Returns its path.
///
/// # Panics
/// If that fails.
#[must_use]
pub fn compile_guest(program: &str) -> PathBuf {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let source = tests.join(format!("guest/{program}.rs"));
    let cache = tests.join("../target/guests");
    let compiled = cache.join(hex::encode(Sha256::digest(fs::read(&source).expect("the source exists"))));
    if !compiled.exists() {
        fs::create_dir_all(&cache).expect("a directory can be created");
        // Other tests must not find an incomplete file.
        let work = tempfile::tempdir_in(&cache).expect("a directory can be created");
        let output = work.path().join(program);
        let built = Command::new("rustc")
            .args([
                "-O",
                "--edition",
                "2024",
                "-C",
                "target-feature=+crt-static",
                "-C",
                "strip=symbols",
                "-o",
            ])
            .args([&output, &source])
            .status();
        assert!(built.expect("rustc can be run").success(), "rustc must compile {program}");
        fs::rename(output, &compiled).expect("a file can be renamed");
    }
    compiled
}
