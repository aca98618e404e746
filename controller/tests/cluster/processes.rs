//! Tests that kill the real program at arbitrary moments.

use std::{
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use tokio::time::Instant;

use crate::harness::{TIMEOUT, find_free_port, request_kind};
use wharf_identity::{ClientContext, CredentialsCell, connect};
use wharf_proto::v1::{Kind, control_api_client::ControlApiClient, object::Object};

struct Program(Child);

impl Program {
    fn start(data_dir: &Path, port: u16, arguments: &[&str]) -> Self {
        let child = Command::new(env!("CARGO_BIN_EXE_wharf-controller"))
            .args(arguments)
            .args(["--name", "c1", "--listen", &format!("127.0.0.1:{port}"), "--log", "warn"])
            .arg("--data-dir")
            .arg(data_dir)
            .stderr(Stdio::inherit())
            .spawn()
            .unwrap();
        Program(child)
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_bootstrap_creates_one_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("c1");
    let port = find_free_port();
    // Covers the time that creating a cluster takes, and some time after it.
    for millis in [5, 15, 25, 40, 80, 200, 700, 1000, 1500] {
        let program = Program::start(&data_dir, port, &["--bootstrap"]);
        tokio::time::sleep(Duration::from_millis(millis)).await;
        drop(program);
    }
    let _program = Program::start(&data_dir, port, &["--bootstrap"]);
    let [only] = &wait_for_objects(&data_dir, port, Kind::Controller).await[..] else {
        panic!("more than one")
    };
    let Object::Controller(only) = only else { panic!("{only:?}") };
    assert_eq!((only.name.as_str(), only.role.as_str()), ("c1", "leader"));
    // The file exists only while the cluster is being created. Reads succeed shortly before its removal.
    let deadline = Instant::now() + TIMEOUT;
    while data_dir.join("founding").exists() {
        assert!(Instant::now() < deadline, "the creation of the cluster does not end");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_restore_creates_one_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("c1");
    let port = find_free_port();
    let arguments = ["--restore", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/backup-1-state-2")];
    // Covers the time that restoring a backup takes, and some time after it.
    for millis in [2, 5, 8, 12, 16, 20, 25, 30, 40, 60, 80, 150, 700, 1200] {
        let program = Program::start(&data_dir, port, &arguments);
        tokio::time::sleep(Duration::from_millis(millis)).await;
        drop(program);
    }
    let program = Program::start(&data_dir, port, &arguments);
    let [only] = &wait_for_objects(&data_dir, port, Kind::Controller).await[..] else {
        panic!("more than one")
    };
    let Object::Controller(only) = only else { panic!("{only:?}") };
    assert_eq!((only.name.as_str(), only.role.as_str()), ("c1", "leader"));
    assert_eq!(wait_for_objects(&data_dir, port, Kind::Node).await.len(), 1);
    assert_eq!(wait_for_objects(&data_dir, port, Kind::Stack).await.len(), 1);
    // `restoring` is the backup while it is being restored, and `restored` its checksum afterwards.
    assert!(!data_dir.join("restoring").exists() && data_dir.join("restored").exists());

    // Because of the checksum, the controller keeps its own data, and does not restore the backup again.
    let id = only.id.clone();
    drop(program);
    let _program = Program::start(&data_dir, port, &arguments);
    let [Object::Controller(again)] = &wait_for_objects(&data_dir, port, Kind::Controller).await[..] else {
        panic!("another")
    };
    assert_eq!(again.id, id);
}

/// Waits until the cluster's first controller returns objects of this kind to its admin, and returns them.
async fn wait_for_objects(data_dir: &Path, port: u16, kind: Kind) -> Vec<Object> {
    let deadline = Instant::now() + TIMEOUT;
    let found = loop {
        if let Ok(context) = ClientContext::load(&data_dir.join("admin.json")) {
            let cell = CredentialsCell::new(context.credentials().unwrap());
            if let Ok(channel) = connect(&format!("127.0.0.1:{port}"), &cell).await
                && let Ok(got) = ControlApiClient::new(channel).get(request_kind(kind)).await
                && !got.get_ref().objects.is_empty()
            {
                break got.into_inner().objects;
            }
        }
        assert!(Instant::now() < deadline, "no cluster");
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    found.into_iter().filter_map(|found| found.object).collect()
}
