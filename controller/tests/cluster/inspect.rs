//! Printing the log and the state of a stopped controller.

use std::{fs, path::Path};

use serde_json::Value;

use crate::harness::{Cluster, apply, create_web_stack, wait_for};
use wharf_controller::{
    features::disaster::inspect::{self, InspectOptions, OutputFormat},
    raft::StoreError,
};
use wharf_identity::JoinToken;
use wharf_proto::v1;

/// Prints the log entries from the first to the second index in `range`. `None` means no limit.
fn inspect(
    data_dir: &Path,
    output: OutputFormat,
    range: (Option<u64>, Option<u64>),
) -> anyhow::Result<String> {
    let (from, to) = range;
    let mut text = Vec::new();
    inspect::run(&InspectOptions { data_dir: data_dir.to_owned(), from, to, output }, &mut text)?;
    Ok(String::from_utf8(text).unwrap())
}

fn inspect_json(data_dir: &Path, range: (Option<u64>, Option<u64>)) -> Value {
    serde_json::from_str(&inspect(data_dir, OutputFormat::Json, range).unwrap()).unwrap()
}

fn list_indexes(log: &Value) -> Vec<u64> {
    log["entries"].as_array().unwrap().iter().map(|entry| entry["index"].as_u64().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_controller_can_be_inspected_without_changing_it() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.any_client().await;
    let config = v1::FileSpec { data: Some(b"content".to_vec().into()), ..v1::FileSpec::default() };
    let mut spec = create_web_stack(2);
    spec.configs.insert("shop_motd".to_owned(), config);
    let options = [("type", "cifs"), ("device", "//nas/share"), ("o", "username=a,password=hunter2")];
    let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    spec.volumes.insert("shop_media".to_owned(), v1::VolumeSpec { options, ..v1::VolumeSpec::default() });
    wait_for("a cluster that stores configs", || async {
        apply(&mut client.clone(), spec.clone()).await.ok()
    })
    .await;
    let token: JoinToken = cluster.token("agent").await.parse().unwrap();
    let data_dir = cluster.settings[0].data_dir.clone();
    let in_use = inspect(&data_dir, OutputFormat::Table, (None, None)).unwrap_err();
    assert!(matches!(in_use.downcast_ref(), Some(StoreError::InUse(_))), "{in_use}");

    cluster.kill(0).await;
    let read_log = || fs::read(data_dir.join("raft.redb")).unwrap();
    let before = read_log();
    let table = inspect(&data_dir, OutputFormat::Table, (None, None)).unwrap();
    for text in ["InitCluster", "ApplyStack", "controller 1 becomes a voter", "shop/web", "c1"] {
        assert!(table.contains(text), "{text} is missing in {table}");
    }
    let all = inspect_json(&data_dir, (None, None));
    let last = all["log"]["last_index"].as_u64().unwrap();
    assert_eq!(list_indexes(&all), (1..=last).collect::<Vec<_>>());
    assert_eq!(list_indexes(&inspect_json(&data_dir, (Some(2), Some(4)))), [2, 3, 4]);
    assert!(all["state"].as_array().unwrap().iter().any(|item| item["Stack"]["name"] == "shop"), "{all}");
    assert!(read_log() == before, "the log must not change");

    // JSON has bytes as a list of numbers.
    let content = b"content".map(|byte| byte.to_string()).join(",");
    for secret in ["PRIVATE KEY", &token.secret.reveal(), &content, "hunter2"] {
        assert!(!table.contains(secret) && !all.to_string().contains(secret), "{secret} was printed");
    }
}

#[test]
fn a_directory_without_a_log_is_an_error() {
    let directory = tempfile::tempdir().unwrap();
    let error = inspect(directory.path(), OutputFormat::Table, (None, None)).unwrap_err();
    assert!(error.to_string().starts_with("no controller data in "), "{error}");
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0, "nothing may be created");
}
