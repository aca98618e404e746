//! Tests images with malicious, corrupt and too large layers. Their tasks report the reason, and no other
//! file or task is affected.

use std::{fs, io::Write, path::Path};
use wharf_tests::{
    Cluster, Options, busybox_rootfs, import_busybox, push_image_with_layer, stack, wait_until,
};

/// Returns a tar entry for a file. The name is written without the checks of the tar library.
fn file_entry(name: &str, content: &[u8]) -> Vec<u8> {
    let mut header = tar::Header::new_ustar();
    header.as_mut_bytes()[..name.len()].copy_from_slice(name.as_bytes());
    header.set_mode(0o644);
    header.set_size(content.len() as u64);
    header.set_cksum();
    let mut bytes = header.as_bytes().to_vec();
    bytes.extend_from_slice(content);
    bytes.resize(bytes.len().next_multiple_of(512), 0);
    bytes
}

/// Returns a tar entry for a symbolic link.
fn link_entry(name: &str, target: &str) -> Vec<u8> {
    let mut header = tar::Header::new_ustar();
    header.set_entry_type(tar::EntryType::Symlink);
    header.as_mut_bytes()[..name.len()].copy_from_slice(name.as_bytes());
    header.set_link_name_literal(target).expect("the target is short");
    header.set_mode(0o777);
    header.set_size(0);
    header.set_cksum();
    header.as_bytes().to_vec()
}

fn start_stack(cluster: &Cluster, name: &str, image: &str) {
    let yaml =
        format!("name: {name}\nservices:\n  main:\n    image: {image}\n    command: [sleep, '1000']\n");
    let file = cluster.write_file("stack.yaml", &yaml);
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &file]);
}

/// Waits for a task of `service` whose message contains one of `words`.
fn wait_for_message(cluster: &Cluster, service: &str, words: &[&str]) {
    wait_until(
        &format!("a task of {service} has a message with one of {words:?}"),
        90,
        || cluster.all_tasks(service),
        |tasks| tasks.iter().any(|task| words.iter().any(|word| task.message.to_lowercase().contains(word))),
    );
}

#[test]
fn untrusted_images_affect_no_other_task() {
    let cluster = Cluster::start_with(Options {
        controllers: 1,
        agents: 1,
        agent_disk_size: Some(64 << 20),
        ..Options::default()
    });
    let image = import_busybox(&cluster, "1");
    cluster.apply(&stack::sleeper(&image, 2));
    let before = cluster.wait_for_running("idle/sleeper", 2, 60);
    let registry = cluster.registry_address();

    // One layer has a path with `..`, the other a link to a directory outside the root and a file below the
    // link.
    let marker = format!("/tmp/wharf-escaped-{}", std::process::id());
    let parent_path = file_entry(&format!("../../../../../../../..{marker}"), b"escaped");
    let mut linked = link_entry("out", "/tmp");
    linked.extend(file_entry(&format!("out/{}", marker.trim_start_matches("/tmp/")), b"escaped"));
    for (name, mut layer) in [("climbing", parent_path), ("linked", linked)] {
        // Two empty blocks of 512 bytes end an archive.
        layer.resize(layer.len() + 1024, 0);
        let image = format!("{registry}/{name}:1");
        push_image_with_layer(&cluster, &image, &layer);
        start_stack(&cluster, name, &image);
        // The archive is rejected, or all its files are created in the root, which does not have the program
        // `sleep`.
        wait_for_message(&cluster, &format!("{name}/main"), &["..", "out", "sleep"]);
        assert!(!Path::new(&marker).exists(), "{name}: an entry escaped its root");
    }

    // A blob was corrupted on the registry's disk.
    let rootfs = tempfile::tempdir().expect("create a directory");
    busybox_rootfs(rootfs.path());
    fs::write(rootfs.path().join("etc/unique"), "damaged").expect("write a file");
    let damaged = format!("{registry}/damaged:1");
    let blobs = Path::new(&cluster.path("registry")).join("store/content");
    let existing_blobs = list_files(&blobs);
    let directory = rootfs.path().to_str().expect("the path is valid UTF-8");
    cluster.run_ok(&["image", "import", directory, &damaged, "--cmd", "/bin/sh"]);
    let layer = list_files(&blobs)
        .into_iter()
        .filter(|path| !existing_blobs.contains(path))
        .max_by_key(|path| fs::metadata(path).map_or(0, |file| file.len()))
        .expect("the import has added a layer");
    let mut bytes = fs::read(&layer).expect("read the layer");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0xff;
    fs::write(&layer, bytes).expect("write the layer");
    start_stack(&cluster, "damaged", &damaged);
    wait_for_message(&cluster, "damaged/main", &["digest"]);

    // The layer is larger than the agent's disk.
    let mut noise = fs::File::create(rootfs.path().join("noise")).expect("create a file");
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut chunk = vec![0u8; 1 << 20];
    for _ in 0..96 {
        // Random bytes cannot be compressed.
        for byte in &mut chunk {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            *byte = state.to_le_bytes()[0];
        }
        noise.write_all(&chunk).expect("write a file");
    }
    let large = format!("{registry}/large:1");
    cluster.run_ok(&["image", "import", directory, &large, "--cmd", "/bin/sh"]);
    start_stack(&cluster, "large", &large);
    wait_for_message(&cluster, "large/main", &["no space left", "disk is full", "disk full"]);

    let after = cluster.running_tasks("idle/sleeper");
    let pids = |tasks: &[wharf_tests::TaskView]| tasks.iter().map(|task| task.pid).collect::<Vec<_>>();
    assert_eq!(pids(&before), pids(&after), "a running task was replaced");
    // The failed pull has released its disk space, so another image can be pulled. The image with the tag `2`
    // has other content than the first one.
    for name in ["climbing", "linked", "damaged", "large"] {
        cluster.run_ok(&["rm", "stack", name, "--yes"]);
    }
    let second = import_busybox(&cluster, "2");
    cluster.apply(&stack::sleeper(&second, 2));
    cluster.wait_for_running("idle/sleeper", 2, 60);
}

/// Returns all files below `directory`.
fn list_files(directory: &Path) -> Vec<std::path::PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.path().is_dir() {
            files.extend(list_files(&entry.path()));
        } else {
            files.push(entry.path());
        }
    }
    files
}
