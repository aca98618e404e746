//! Checks that the programs can read data of released versions, whose clusters had feature level 3 to 10: a
//! log, an agent's database and a client's contexts.

use crate::fixtures::{locate, open_backup, unpack};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};
use wharf_agent::store::Store;
use wharf_codec::{backup::Backup, decode_command, decode_snapshot, encode_command};
use wharf_controller::raft::{LogItem, LogStore, OfflineLog, StoreError};
use wharf_model::{TaskState, level::Level};
use wharf_replicated::state::State;
use wharf_tests::{Cluster, Options, program_directory};

/// Data that a released version has stored.
struct StoredData {
    level: Level,
    /// Tasks in the agent's database.
    tasks: &'static [&'static str],
    running: usize,
    /// First address of a controller.
    controller: &'static str,
}

const RELEASED: [StoredData; 8] = [
    StoredData {
        level: Level::THIRD,
        tasks: &["run/once.1", "shop/agent.a1", "shop/web.2"],
        running: 3,
        controller: "10.88.0.11:7400",
    },
    StoredData {
        level: Level::FOURTH,
        tasks: &["run/box@a1.1", "shop/agent.a1", "shop/web.2"],
        running: 8,
        controller: "10.77.0.11:7400",
    },
    StoredData {
        level: Level::FIFTH,
        tasks: &["run/box.1", "shop/agent.a1", "shop/web.2", "storage/driver.a1"],
        running: 7,
        controller: "10.88.0.11:7400",
    },
    StoredData {
        level: Level::SIXTH,
        tasks: &["blog/web.1", "shop/db.1", "shop/web.1"],
        running: 3,
        controller: "10.88.0.11:7400",
    },
    StoredData {
        level: Level::SEVENTH,
        tasks: &["shop/db.1", "shop/orders.1", "shop/web.1"],
        running: 3,
        controller: "10.88.0.11:7400",
    },
    StoredData {
        level: Level::EIGHTH,
        tasks: &["blog/web.1", "shop/cache.2", "shop/db.1", "shop/ledger.1", "shop/wiki.1"],
        running: 8,
        controller: "10.88.0.11:7400",
    },
    StoredData {
        level: Level::NINTH,
        tasks: &["more/ledger.1", "notes/notes.1", "shop/db.1", "shop/wiki.1"],
        running: 7,
        controller: "10.88.0.11:7400",
    },
    StoredData {
        level: Level::TENTH,
        tasks: &["more/ledger.1", "notes/notes.1", "shop/db.1", "shop/wiki.1"],
        running: 7,
        controller: "10.88.0.11:7400",
    },
];

impl StoredData {
    fn fixtures(&self) -> PathBuf {
        locate(&format!("level{}", self.level))
    }

    /// Copies the files to a temporary directory, because programs change the files that they open.
    fn copy(&self) -> tempfile::TempDir {
        let directory = tempfile::tempdir().expect("create a directory");
        for file in ["raft.redb", "agent.redb"] {
            fs::copy(self.fixtures().join(file), directory.path().join(file)).expect("copy a file");
        }
        directory
    }
}

#[test]
fn the_logs_of_released_versions_give_the_same_state() {
    for data in RELEASED {
        check_log(data.copy().path(), data.level, open_backup(data.level.0));
    }
}

/// Checks that the controller's log in this directory leads to the state of the backup.
pub fn check_log(directory: &Path, level: Level, mut backup: Backup<fs::File>) {
    let store = LogStore::open(directory.join("raft.redb")).expect("open the log");
    let log = OfflineLog::open(&store).expect("the log is complete");
    let mut state = State::default();
    let mut commands = 0;
    log.read(|item| {
        let LogItem::Command { index, bytes } = item else { panic!("the log starts with a snapshot") };
        let envelope = decode_command(bytes, level).expect("decode a command of this level");
        assert_eq!(encode_command(&envelope), bytes, "{:?} is encoded differently", envelope.command);
        if index <= backup.header.index {
            let _ = state.execute(&envelope);
            commands += 1;
        }
        Ok::<(), StoreError>(())
    })
    .expect("read the log");
    assert!(commands > 50, "the log has only {commands} commands");
    assert!(state == backup.state().expect("read the state in the backup"), "the log gives another state");
}

#[test]
fn the_snapshots_in_logs_of_levels_7_and_8_have_the_objects_of_the_backups() {
    RELEASED.iter().filter(|data| matches!(data.level.0, 7 | 8)).for_each(check_restored_log);
}

fn check_restored_log(data: &StoredData) {
    let directory = tempfile::tempdir().expect("create a directory");
    let path = directory.path().join("raft.redb");
    fs::copy(data.fixtures().join("restored.redb"), &path).expect("copy a file");
    let store = LogStore::open(path).expect("open the log");
    let mut state = State::default();
    let log = OfflineLog::open(&store).expect("the log is complete");
    log.read(|item| {
        if let LogItem::Snapshot(snapshot) = item {
            state = decode_snapshot(snapshot, data.level).expect("decode the snapshot");
        }
        Ok::<(), StoreError>(())
    })
    .expect("read the log");
    let expected = open_backup(data.level.0).state().expect("read the state in the backup");
    assert!(state.services().eq(expected.services()));
    // A restore forgets the standbys of volumes, so only their specs stay the same.
    assert!(state.volumes().map(|volume| &volume.spec).eq(expected.volumes().map(|volume| &volume.spec)));
    assert_eq!(
        state.stack("shop").expect("the stack").releases,
        expected.stack("shop").expect("the stack").releases
    );
    assert!(state.cluster_repository() == expected.cluster_repository());
}

#[test]
fn the_agents_databases_of_released_versions_can_be_read() {
    for data in RELEASED {
        let directory = data.copy();
        let store = Store::open(directory.path()).expect("open the database");
        // A database that cannot be read is renamed to this, and replaced by an empty one.
        assert!(!directory.path().join("agent.redb.damaged").exists());
        let tasks = store.tasks().expect("read the tasks");
        let names: Vec<&str> = tasks.iter().map(|task| task.name.as_str()).collect();
        for name in data.tasks {
            assert!(names.contains(name), "{name} is missing in {names:?}");
        }
        for task in &tasks {
            let assignment = wharf_agent::tasks::task::TaskAssignment::try_from(task.clone());
            assert!(assignment.is_ok(), "{}: {:?}", task.name, assignment.err());
        }
        let statuses = store.statuses().expect("read the statuses");
        let running = statuses.iter().filter(|(_, status)| status.state == TaskState::Running).count();
        assert_eq!(running, data.running, "{statuses:?}");
        assert_eq!(store.controllers().expect("read the addresses")[0], data.controller);
        assert!(store.generation().expect("read the generation").term > 0);
    }
}

#[test]
fn contexts_of_released_versions_can_be_read() {
    for data in RELEASED {
        let output = Command::new(program_directory().join("wharf"))
            .args(["context", "ls", "-o", "json"])
            .env("WHARF_CONFIG_DIR", data.fixtures().join("client"))
            .output()
            .expect("run the client");
        let contexts = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{output:?}");
        assert!(contexts.contains(data.controller) && contexts.contains("\"test\""), "{contexts}");
    }
}

#[test]
fn snapshots_and_backups_of_released_versions_can_be_restored() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::realistic() });
    let volumes = cluster.agent_dirs(0).1.join("volumes");
    cluster.run_ok(&["volume", "create", "shop_data", "--node", "a1"]);
    unpack("level5/volume.tar.gz", &volumes);
    unpack("level5/repository.tar.gz", cluster.path("").as_ref());
    cluster.run_ok(&["secret", "create", "password", &cluster.write_file("password", "fixture")]);
    let file = volumes.join("shop_data/_data/file");
    let repository = cluster.path("repository");
    let backup = ["--backup", "latest", "--repository", &repository, "--secret", "password=password"];
    for source in [&["--snapshot", "one"][..], &backup] {
        fs::write(&file, "changed").expect("write a file");
        cluster.run_ok(&[&["volume", "restore", "shop_data", "--yes"], source].concat());
        assert_eq!(fs::read_to_string(&file).expect("read the file"), "saved\n");
    }
}
