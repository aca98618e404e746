//! Recovery after the permanent loss of most or all controllers: one continues alone, or a new cluster starts
//! from a backup.

use std::{collections::BTreeSet, fs, path::Path};

use tokio_stream::StreamExt;
use tonic::{Code, Status};

use crate::{
    agent::Agent,
    harness::{
        Client, Cluster, TIMINGS, apply, create_web_stack, find_free_port, list_controllers, list_nodes,
        list_tasks, new_request_id, start_controller, wait_for, wait_for_running,
    },
};
use wharf_codec::backup::Backup;
use wharf_controller::{
    ControllerError, StopReason,
    base::settings::{Settings, StartMode, Timings},
    features::disaster::{recover, restore::RestoreError},
    raft::StoreError,
};
use wharf_identity::{ClientContext, Credentials, CredentialsCell, KeyAndRequest, connect};
use wharf_proto::v1::{
    BackupRequest, GetRequest, RemoveStackRequest, RestoreBegin, RestoreRequest, RestoreResponse,
    control_api_client::ControlApiClient, restore_request::Part,
};

async fn download_backup(client: &mut Client) -> Vec<u8> {
    let mut stream = client.backup(BackupRequest {}).await.unwrap().into_inner();
    let mut bytes = Vec::new();
    while let Some(chunk) = stream.next().await {
        bytes.extend_from_slice(&chunk.unwrap().data);
    }
    bytes
}

/// Uploads a backup to a new cluster. `csr` is the client's certificate request for the restored cluster,
/// which has another certificate authority.
async fn restore(client: &mut Client, csr: &str, bytes: &[u8]) -> Result<RestoreResponse, Status> {
    let begin = RestoreBegin { csr_pem: csr.to_owned(), size: bytes.len() as u64 };
    let data = bytes.chunks(1000).map(|piece| Part::Data(piece.to_vec().into()));
    let parts: Vec<_> = std::iter::once(Part::Begin(begin)).chain(data).collect();
    let requests = parts.into_iter().map(|part| RestoreRequest { part: Some(part) });
    client.restore(tokio_stream::iter(requests)).await.map(tonic::Response::into_inner)
}

fn list_task_ids(tasks: &[wharf_proto::v1::Task]) -> BTreeSet<String> {
    tasks.iter().map(|task| task.id.clone()).collect()
}

async fn run_recovery(data_dir: &Path) -> (anyhow::Result<()>, String) {
    let mut out = Vec::new();
    let skip_confirmation = true;
    let result = recover::run(data_dir, skip_confirmation, &mut out).await;
    (result, String::from_utf8(out).unwrap())
}

/// Runs a controller until it stops by itself, and returns the error.
async fn run_until_error(settings: Settings) -> anyhow::Error {
    let controller = start_controller(settings).await.unwrap();
    let ended = tokio::time::timeout(crate::harness::TIMEOUT, controller.run_until(std::future::pending()));
    ended.await.expect("it must end").unwrap_err()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_controller_of_three_continues_alone() {
    let mut cluster = Cluster::start(3).await;
    let agent = Agent::start(&cluster, "one").await;
    let mut client = cluster.any_client().await;
    apply(&mut client, create_web_stack(2)).await.unwrap();
    let before = list_task_ids(&wait_for_running(&client, 2).await);
    let survivor = cluster.follower().await;
    let data_dir = cluster.settings[survivor].data_dir.clone();

    // The running controller has locked its log.
    let (in_use, _) = run_recovery(&data_dir).await;
    assert!(in_use.as_ref().is_err_and(anyhow::Error::is::<StoreError>), "{in_use:?}");
    cluster.kill(survivor).await;
    // As long as the other controllers respond, recovery would create a second cluster.
    let (alive, output) = run_recovery(&data_dir).await;
    assert!(
        alive.as_ref().is_err_and(|error| error.to_string().contains("not all other controllers are lost")),
        "{alive:?}"
    );
    assert_eq!(output, "");

    let lost_members: Vec<usize> = (0..3).filter(|member| *member != survivor).collect();
    for member in &lost_members {
        cluster.kill(*member).await;
    }
    let (done, output) = run_recovery(&data_dir).await;
    done.unwrap();
    for member in &lost_members {
        assert!(output.contains(&cluster.address(*member)), "{output}");
    }
    let (again, output) = run_recovery(&data_dir).await;
    again.unwrap();
    assert!(output.contains("already"), "{output}");

    cluster.restart(survivor).await;
    agent.wait("a session with the one that is left", |state| state.controllers.len() == 1).await;
    let mut client = cluster.client(survivor).await;
    assert_eq!(list_task_ids(&wait_for_running(&client, 2).await), before);
    apply(&mut client, create_web_stack(3)).await.unwrap();
    wait_for_running(&client, 3).await;

    // The other controllers are refused and stop when they come back, although together they would be a
    // majority.
    let runs: Vec<_> = lost_members
        .iter()
        .map(|member| tokio::spawn(run_until_error(cluster.settings[*member].clone())))
        .collect();
    for run in runs {
        let error = run.await.unwrap();
        assert!(matches!(error.downcast_ref(), Some(ControllerError::Removed)), "{error}");
    }
    assert_eq!(list_controllers(&mut client).await.unwrap().len(), 1);

    let mut last_member = survivor;
    for _ in 0..2 {
        let token = cluster.token("controller").await.parse().unwrap();
        let addresses = vec![cluster.address(survivor)];
        last_member = cluster.add(StartMode::Join { addresses, token }, TIMINGS).await.unwrap();
    }
    cluster.wait_for_voters(3).await;
    assert_eq!(
        list_tasks(&mut cluster.client(last_member).await, GetRequest::default()).await.unwrap().len(),
        3
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agents_reconnect_to_a_cluster_restored_from_a_backup() {
    let mut cluster = Cluster::start(3).await;
    let agent = Agent::start(&cluster, "one").await;
    let mut client = cluster.client(cluster.follower().await).await;
    apply(&mut client, create_web_stack(2)).await.unwrap();
    let known = list_task_ids(&wait_for_running(&client, 2).await);
    let file = cluster.directory().join("backup");
    let bytes = download_backup(&mut client).await;
    fs::write(&file, &bytes).unwrap();
    let header = Backup::open(fs::File::open(&file).unwrap()).unwrap().header;
    assert_eq!((header.controllers, header.nodes, header.stacks, header.tasks), (3, 1, 1, 2));

    // Changes after the backup are lost.
    apply(&mut client, create_web_stack(4)).await.unwrap();
    let lost_tasks: BTreeSet<String> =
        list_task_ids(&wait_for_running(&client, 4).await).difference(&known).cloned().collect();
    for member in 0..3 {
        cluster.kill(member).await;
    }
    let restore = StartMode::Restore { file: file.clone(), contexts: Vec::new() };
    // The agent finds the restored cluster at the address of a previous controller.
    let address = cluster.address(0);
    let restored = cluster.add_at(&address, restore, TIMINGS).await.unwrap();
    agent
        .wait("the restored assignment", |state| {
            state.assigned.keys().cloned().collect::<BTreeSet<_>>() == known
        })
        .await;
    let mut client = cluster.client(restored).await;
    assert_eq!(list_task_ids(&wait_for_running(&client, 2).await), known);
    assert_eq!(list_nodes(&mut client).await.unwrap().len(), 1);

    // No id of a task or controller is used twice.
    apply(&mut client, create_web_stack(4)).await.unwrap();
    let now = list_task_ids(&wait_for_running(&client, 4).await);
    assert!(now.is_superset(&known) && now.is_disjoint(&lost_tasks), "{known:?} {lost_tasks:?} {now:?}");
    let [only] = &list_controllers(&mut client).await.unwrap()[..] else {
        panic!("more controllers than one")
    };
    assert!(!["1", "2", "3"].contains(&only.id.as_str()));

    // A controller of the previous cluster stops, because the restored cluster does not contain it.
    let error = run_until_error(cluster.settings[1].clone()).await;
    assert!(matches!(error.downcast_ref(), Some(ControllerError::Removed)), "{error}");

    // Starting with the same arguments keeps the data. Another backup is refused.
    cluster.kill(restored).await;
    cluster.restart(restored).await;
    assert_eq!(list_task_ids(&wait_for_running(&cluster.client(restored).await, 4).await), now);
    cluster.kill(restored).await;
    let mut other = bytes;
    let settings = cluster.settings[restored].clone();
    *other.last_mut().unwrap() ^= 1;
    fs::write(&file, other).unwrap();
    let refused = start_controller(settings).await.err().expect("another backup");
    assert!(matches!(refused.downcast_ref(), Some(RestoreError::NotEmpty(_))), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_same_backup_can_be_restored_again() {
    let mut cluster = Cluster::start(1).await;
    let agent = Agent::start(&cluster, "one").await;
    let mut client = cluster.any_client().await;
    apply(&mut client, create_web_stack(1)).await.unwrap();
    wait_for_running(&client, 1).await;
    let file = cluster.directory().join("backup");
    fs::write(&file, download_backup(&mut client).await).unwrap();
    let address = cluster.address(0);
    let mut last = 0;
    let mut used = BTreeSet::new();
    for _ in 0..2 {
        cluster.kill(last).await;
        let contexts = Vec::new();
        let start = StartMode::Restore { file: file.clone(), contexts };
        last = cluster.add_at(&address, start, TIMINGS).await.unwrap();
        let mut client = cluster.client(last).await;
        apply(&mut client, create_web_stack(3)).await.unwrap();
        let now = list_task_ids(&wait_for_running(&client, 3).await);
        // Both restored clusters have the one task in the backup. No other id is used in both.
        assert_eq!(used.intersection(&now).count(), usize::from(!used.is_empty()), "{used:?} {now:?}");
        used = now;
    }
    // One session with the original cluster, and one with each restored cluster.
    assert!(agent.state.lock().sessions >= 3);
}

/// A backup is uploaded to a running, empty cluster. Its controller stops, and starts again as the restored
/// cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_is_replaced_by_a_restored_one() {
    // On a busy machine, the node must not count as down. Its tasks would be replaced.
    let timings = Timings { missed_heartbeats: 1000, ..TIMINGS };
    let mut old_cluster = Cluster::with_timings(1, timings).await;
    let agent = Agent::start(&old_cluster, "one").await;
    let mut client = old_cluster.any_client().await;
    apply(&mut client, create_web_stack(2)).await.unwrap();
    let known = list_task_ids(&wait_for_running(&client, 2).await);
    let bytes = download_backup(&mut client).await;
    let address = old_cluster.address(0);
    let key = KeyAndRequest::generate().unwrap();
    let refused = restore(&mut client, &key.csr_pem, &bytes).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("1 nodes, 1 stacks, 1 services"), "{refused}");
    old_cluster.kill(0).await;

    let mut cluster = Cluster::with_timings(1, timings).await;
    cluster.kill(0).await;
    // The new controller gets the address of the old one, so that the agent finds it.
    let settings = Settings {
        listen: address.parse().unwrap(),
        advertise: address.clone(),
        ..cluster.settings[0].clone()
    };
    let controller = start_controller(settings.clone()).await.unwrap();
    let run = tokio::spawn(controller.run_until(std::future::pending()));
    let open_client = async |context: &ClientContext| {
        let cell = CredentialsCell::new(context.credentials().unwrap());
        ControlApiClient::new(connect(&address, &cell).await.unwrap())
    };
    let mut client = open_client(&cluster.context()).await;
    wait_for("a leader", || async { list_nodes(&mut client.clone()).await.ok() }).await;
    for damaged in [&bytes[..bytes.len() - 1], &bytes[..100], b"nonsense", b""] {
        let refused = restore(&mut client, &key.csr_pem, damaged).await.unwrap_err();
        assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
    }
    let left: Vec<_> =
        fs::read_dir(&settings.data_dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert!(!left.iter().any(|name| name.to_string_lossy().contains("restoring")), "{left:?}");
    // The cluster still accepts writes.
    let none =
        RemoveStackRequest { request_id: new_request_id(), stack: "none".to_owned(), removes_data: false };
    assert_eq!(client.remove_stack(none).await.unwrap_err().code(), Code::NotFound);

    let joined = restore(&mut client, &key.csr_pem, &bytes).await.unwrap();
    assert_eq!(run.await.unwrap().unwrap(), StopReason::ClusterReplaced);
    let controller = start_controller(settings.clone()).await.unwrap();
    agent.wait("a session with the restored cluster", |state| state.sessions >= 2).await;
    let credentials = Credentials::from_pem(&joined.ca_pem, &joined.cert_pem, &key.key_pem).unwrap();
    let mut client = open_client(&ClientContext::new("new", vec![address.clone()], &credentials)).await;
    assert_eq!(list_task_ids(&wait_for_running(&client, 2).await), known);
    // The context that the controller wrote belongs to the restored cluster too.
    let mut written = open_client(&cluster.context()).await;
    assert_eq!(list_nodes(&mut written).await.unwrap().len(), 1);
    apply(&mut client, create_web_stack(3)).await.unwrap();
    wait_for_running(&client, 3).await;
    controller.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_backup_creates_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let bytes = fs::read(FIXTURES[0]).unwrap();
    let mut flipped = bytes.clone();
    flipped[bytes.len() / 2] ^= 4;
    let file = directory.path().join("backup");
    for damaged in [&bytes[..bytes.len() / 2], &flipped, b"text", b""] {
        fs::write(&file, damaged).unwrap();
        let settings = restore_settings(directory.path(), &file);
        let refused = start_controller(settings.clone()).await.err().expect("a damaged backup");
        assert!(refused.to_string().contains(file.to_str().unwrap()), "{refused}");
        assert!(
            !settings.data_dir.join("identity").exists() && !settings.data_dir.join("restoring").exists()
        );
    }
    // An undamaged backup can be restored afterwards.
    fs::write(&file, &bytes).unwrap();
    start_controller(restore_settings(directory.path(), &file)).await.unwrap().stop().await.unwrap();
}

/// Backups that earlier versions wrote: file format 1, with the state encodings 1 and 2.
const FIXTURES: [&str; 2] = [
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/backup-1-state-1"),
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/backup-1-state-2"),
];

fn restore_settings(directory: &Path, file: &Path) -> Settings {
    let address = format!("127.0.0.1:{}", find_free_port());
    Settings {
        name: "new".to_owned(),
        listen: address.parse().unwrap(),
        docker_listen: None,
        metrics_listen: None,
        traces: None,
        advertise: address,
        data_dir: directory.join("data"),
        start: StartMode::Restore { file: file.to_owned(), contexts: vec![directory.join("admin.json")] },
        timings: TIMINGS,
        max_feature_level: wharf_model::level::Level::NEWEST,
    }
}

/// Checks that this version can restore the backups of earlier versions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_of_earlier_versions_are_restored() {
    for fixture in FIXTURES {
        check_restore(Path::new(fixture)).await;
    }
}

async fn check_restore(fixture: &Path) {
    let directory = tempfile::tempdir().unwrap();
    let settings = restore_settings(directory.path(), fixture);
    let controller = start_controller(settings.clone()).await.unwrap();
    let context = ClientContext::load(&directory.path().join("admin.json")).unwrap();
    let cell = CredentialsCell::new(context.credentials().unwrap());
    let mut client = ControlApiClient::new(connect(&settings.advertise, &cell).await.unwrap());
    assert_eq!(list_nodes(&mut client).await.unwrap()[0].name, "one");
    let restored =
        wait_for("tasks", || async { list_tasks(&mut client.clone(), GetRequest::default()).await.ok() })
            .await;
    let images: BTreeSet<&str> = restored.iter().map(|task| task.image.as_str()).collect();
    assert_eq!(images, ["registry/web:1"].into());
    apply(&mut client, create_web_stack(3)).await.unwrap();
    controller.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "writes a backup of this version to the last path in `FIXTURES`; add a new path first"]
async fn write_the_fixture() {
    let cluster = Cluster::start(1).await;
    let _agent = Agent::start(&cluster, "one").await;
    let mut client = cluster.any_client().await;
    apply(&mut client, create_web_stack(2)).await.unwrap();
    wait_for_running(&client, 2).await;
    fs::write(FIXTURES[FIXTURES.len() - 1], download_backup(&mut client).await).unwrap();
}
