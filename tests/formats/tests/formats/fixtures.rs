//! Finds and unpacks the files that released versions have written.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};
use wharf_codec::backup::Backup;
use wharf_tests::{Cluster, Options, wait_for, wait_until};

/// Seconds for any step, on an idle machine.
pub const TIMEOUT: u64 = 30;

/// Returns the path of a fixture, such as `level7/raft.redb`.
pub fn locate(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures").join(name)
}

pub fn open_backup(level: u8) -> Backup<fs::File> {
    let backup = format!("../../crates/cluster/codec/tests/fixtures/level{level}/backup");
    let backup = Path::new(env!("CARGO_MANIFEST_DIR")).join(backup);
    Backup::open(fs::File::open(backup).expect("open the backup")).expect("the file is a valid backup")
}

pub fn unpack(archive: &str, target: &Path) {
    fs::create_dir_all(target).expect("create a directory");
    let status = Command::new("tar").arg("-xf").arg(locate(archive)).arg("-C").arg(target).status();
    assert!(status.expect("run tar").success());
}

/// Unpacks the cluster's repository of a level, and returns the options that name it and its password.
pub fn unpack_repository(cluster: &Cluster, level: u8) -> String {
    unpack(&format!("level{level}/repository.tar.gz"), Path::new(&cluster.path("")));
    let password = cluster.write_file("password", &format!("the fixture of level {level}"));
    format!("--repository {} --password-file {password}", cluster.path("repository"))
}

pub fn start_cluster(agents: u8) -> Cluster {
    Cluster::start_with(Options { controllers: 1, agents, ..Options::default() })
}

/// Replaces the cluster with the state in the repository of a level. Its registry stays down, without data.
pub fn restore_state(cluster: &mut Cluster, level: u8) {
    cluster.kill_registry();
    fs::remove_dir_all(cluster.path("registry")).expect("remove a directory");
    cluster.kill_controller(0);
    cluster.delete_controller_data(0);
    let admin = cluster.path("admin.json");
    fs::remove_file(&admin).expect("remove a file");
    cluster.start_controller_with_args(0, &["--bootstrap"]);
    wait_for("the context of the new cluster", TIMEOUT, || Path::new(&admin).exists().then_some(()));
    cluster.run_line(&format!("context add {admin} --name new --use"));
    cluster.run_line(&format!("restore {} --yes", unpack_repository(cluster, level)));
    cluster.run_line(&format!("context set new --registry {}", cluster.registry_address()));
}

pub fn wait_for_file(path: &Path, expected: &str) {
    let read = || fs::read_to_string(path).ok();
    wait_until(&format!("{} has its data", path.display()), TIMEOUT, read, |text| {
        text.as_deref() == Some(expected)
    });
}
