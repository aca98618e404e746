//! The images of the projects. They share one layer with busybox and the probe.

use sha2::{Digest, Sha256};
use std::{
    fs,
    os::unix::fs::{PermissionsExt, chown},
    path::Path,
    process::Command,
};
use wharf_tests::{busybox_rootfs, compile_guest};

/// Name of each image, and its settings besides the command.
const IMAGES: [(&str, &str); 7] = [
    ("plain:1", r#""Env": ["PATH=/bin"]"#),
    ("app:1", r#""Env": ["VERSION=1"]"#),
    ("app:latest", r#""Env": ["VERSION=1"]"#),
    ("app:2", r#""Env": ["VERSION=2"]"#),
    ("stateful:1", r#""Env": ["VERSION=1"], "Volumes": {"/data": {}}"#),
    ("stateful:2", r#""Env": ["VERSION=2"], "Volumes": {"/data": {}}"#),
    (
        "strict:1",
        r#""Env": ["PATH=/bin"], "User": "app", "WorkingDir": "/own", "StopSignal": "SIGUSR1",
        "Healthcheck": {"Test": ["CMD", "/probe", "check"], "Timeout": 60000000000, "Interval": 3600000000000,
        "StartPeriod": 3600000000000, "StartInterval": 200000000}"#,
    ),
];

/// Value of `security.capability` that permits `CAP_NET_RAW`.
const NET_RAW: [u8; 20] = [0, 0, 0, 2, 0, 0x20, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// Writes the images, with names in this registry, to an archive in the new directory `work`. Returns its
/// path.
pub fn create_archive(work: &Path, registry: &str) -> String {
    create_root(&work.join("root"));
    run_tar(work, "--xattrs --xattrs-include=security.capability --numeric-owner -cf layer.tar -C root .");
    let layer = hex::encode(Sha256::digest(fs::read(work.join("layer.tar")).expect("read the layer")));
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let (mut manifest, mut files) = (Vec::new(), "manifest.json layer.tar".to_owned());
    for (index, (name, settings)) in IMAGES.into_iter().enumerate() {
        let config = format!(
            r#"{{"architecture": "{architecture}", "os": "linux", "config": {{"Cmd": ["/probe", "serve"], {settings}}},
            "rootfs": {{"type": "layers", "diff_ids": ["sha256:{layer}"]}}}}"#
        );
        fs::write(work.join(format!("{index}.json")), config).expect("write a file");
        files += &format!(" {index}.json");
        manifest.push(format!(
            r#"{{"Config": "{index}.json", "RepoTags": ["{registry}/{name}"], "Layers": ["layer.tar"]}}"#
        ));
    }
    fs::write(work.join("manifest.json"), format!("[{}]", manifest.join(","))).expect("write a file");
    run_tar(work, &format!("-cf images.tar {files}"));
    work.join("images.tar").display().to_string()
}

fn create_root(root: &Path) {
    busybox_rootfs(root);
    for directory in ["own", "volume/part"] {
        fs::create_dir_all(root.join(directory)).expect("create a directory");
    }
    for (path, text) in [
        ("etc/passwd", "root:x:0:0::/root:/bin/sh\napp:x:1000:1000::/own:/bin/sh\n"),
        ("etc/group", "root:x:0:\nmail:x:8:\nqueue:x:90:app\napp:x:1000:\n"),
        ("etc/app.conf", "from the image"),
        ("data/shipped", "from the image"),
        ("volume/shipped", "from the image"),
        ("volume/part/shipped", "from the image"),
    ] {
        fs::write(root.join(path), text).expect("write a file");
    }
    let probe = compile_guest("oracle_probe");
    for name in ["probe", "setid", "capable"] {
        fs::copy(&probe, root.join(name)).expect("copy the probe");
    }
    for (path, user, group, mode) in [
        (".", 0, 0, 0o755),
        ("own", 0, 0, 0o777),
        ("data", 1000, 90, 0o777),
        ("volume", 1000, 1000, 0o775),
        ("setid", 7, 90, 0o6755),
    ] {
        chown(root.join(path), Some(user), Some(group)).expect("set an owner");
        fs::set_permissions(root.join(path), fs::Permissions::from_mode(mode)).expect("set a mode");
    }
    xattr::set(root.join("capable"), "security.capability", &NET_RAW).expect("set a capability");
}

fn run_tar(directory: &Path, line: &str) {
    let status = Command::new("tar").args(line.split(' ')).current_dir(directory).status();
    assert!(status.expect("run tar").success(), "tar {line}");
}
