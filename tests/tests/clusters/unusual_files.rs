//! Holes, extended attributes and unusual links in moves, snapshots and backups, with the real restic.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::path::Path;

use nix::sys::stat::Mode;
use sha2::{Digest, Sha256};
use wharf_tests::{Cluster, Options, import_busybox, wait_until};

/// Capability `net_bind_service`, which each change of a file removes.
const CAPABILITY: [u8; 20] = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

fn create_files(root: &Path) -> std::io::Result<()> {
    let disk = File::create(root.join("disk"))?;
    disk.write_all_at(b"data", 9 << 20)?;
    disk.set_len((24 << 20) + 1)?;
    xattr::set(root.join("disk"), "security.capability", &CAPABILITY)?;
    fs::write(root.join("share"), "text")?;
    xattr::set(root.join("share"), "security.NTACL", b"\x04\0of Samba")?;
    xattr::set(root.join("share"), OsStr::from_bytes(b"user.caf\xe9"), b"Latin-1")?;
    fs::create_dir(root.join("links"))?;
    symlink(OsStr::from_bytes(b"caf\xe9"), root.join("links/latin"))?;
    symlink("../share", root.join("links/plain"))?;
    xattr::set(root.join("links/plain"), "trusted.note", b"of the link")?;
    nix::unistd::mkfifo(&root.join("links/pipe"), Mode::S_IRWXU)?;
    ["latin", "plain", "pipe"]
        .into_iter()
        .try_for_each(|name| fs::hard_link(root.join("links").join(name), root.join(name)))
}

/// Returns a line with the properties of each file in a tree.
fn list_tree(path: &Path) -> std::io::Result<Vec<String>> {
    let file = path.symlink_metadata()?;
    let mut attributes = Vec::from_iter(xattr::list(path)?.map(|name| (xattr::get(path, &name).ok(), name)));
    attributes.sort();
    let content = file.is_file().then(|| fs::read(path).map(Sha256::digest)).transpose()?.map(hex::encode);
    let links = (!file.is_dir()).then(|| file.nlink());
    let used_mib = file.blocks() >> 11;
    let mut lines = vec![format!(
        "{:?}: {:o} {:?} {links:?} {used_mib} MiB {:?} {content:?} {attributes:?}",
        path.file_name(),
        file.mode(),
        file.modified()?,
        path.read_link().ok()
    )];
    for entry in file.is_dir().then(|| path.read_dir()).transpose()?.into_iter().flatten() {
        lines.extend(list_tree(&entry?.path())?);
    }
    lines.sort();
    Ok(lines)
}

#[test]
fn unusual_files_survive_a_move_a_snapshot_and_backups() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::with_real_disk() });
    let run = |line: &str| cluster.run_ok(&Vec::from_iter(line.split(' ')));
    let find_volume = |agent| cluster.agent_dirs(agent).1.join("volumes/files");
    let list_files = |agent| list_tree(&find_volume(agent).join("_data")).expect("the files can be read");
    run("volume create files --node a1");
    run(&format!("run --rm -v files:/data {} true", import_busybox(&cluster, "1")));
    create_files(&find_volume(0).join("_data")).expect("the file system supports the files");
    let expected = list_files(0);

    run("volume move files --to a2");
    assert_eq!(list_files(1), expected, "after a move");
    run("volume snapshot files --name one");
    run("volume restore files --snapshot one --yes");
    assert_eq!(list_files(1), expected, "from a snapshot");

    fs::create_dir(cluster.path("repository")).expect("create a directory");
    run(&format!("secret create word {}", cluster.write_file("password", "word")));
    let repository = format!("--repository {} --secret password=word", cluster.path("repository"));
    for programs in ["pause", "run"] {
        run(&format!("volume backup files --programs {programs} {repository}"));
        assert!(!find_volume(1).join("_extras").exists());
        run(&format!("volume restore files --backup latest --yes {repository}"));
        assert_eq!(list_files(1), expected, "from a backup with {programs}");
    }
    // At first, the old node may still be deleting its copy.
    let move_back = || cluster.run(&["volume", "move", "files", "--to", "a1"]);
    wait_until("the volume moves without its snapshots", 60, move_back, |output| output.status.success());
    assert_eq!(list_files(0), expected, "after the move back");
    let has_data = || find_volume(1).join("_data").exists();
    wait_until("the old node deletes the data", 30, has_data, |has_data| !has_data);
    cluster.wait_for_output("volume ls", &["a1,a2 (snapshots)"]);
    cluster.expect_refusal("volume use files --node a2 --snapshot one", "better data on a1 (live");
    cluster.expect_refusal("volume use files --node a2 --snapshot none", "has no snapshot none on a2");
    let switch = || cluster.run(&["volume", "use", "files", "--node", "a2", "--snapshot", "one", "--force"]);
    wait_until("the volume starts from its snapshot", 60, switch, |output| output.status.success());
    assert_eq!(list_files(1), expected, "from a snapshot that has stayed behind");
}
