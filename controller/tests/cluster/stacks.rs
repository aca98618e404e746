//! Creating, changing and removing stacks.

use std::collections::BTreeMap;

use tonic::Code;

use crate::{
    agent::Agent,
    harness::{
        Cluster, apply, create_web_stack, list_services, list_tasks, new_request_id, wait_for,
        wait_for_running,
    },
};
use wharf_proto::v1::{self, ApplyStackRequest, GetRequest, ScaleServicesRequest};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stack_is_created_scaled_and_removed() {
    let cluster = Cluster::start(1).await;
    let agents = [Agent::start(&cluster, "one").await, Agent::start(&cluster, "two").await];
    let mut client = cluster.client(0).await;

    apply(&mut client, create_web_stack(4)).await.unwrap();
    let tasks_now = wait_for_running(&client, 4).await;
    let mut by_node: BTreeMap<&str, u32> = BTreeMap::new();
    for task in &tasks_now {
        *by_node.entry(&task.node).or_default() += 1;
    }
    assert_eq!(by_node, [("one", 2), ("two", 2)].into());
    let service = &list_services(&mut client).await.unwrap()[0];
    assert_eq!((service.name.as_str(), service.running, service.desired), ("shop/web", 4, 4));

    let scale = |replicas| ScaleServicesRequest {
        request_id: new_request_id(),
        replicas: [("shop/web".to_owned(), replicas)].into(),
        ..Default::default()
    };
    client.scale_services(scale(9)).await.unwrap();
    wait_for_running(&client, 9).await;
    client.scale_services(scale(1)).await.unwrap();
    wait_for_running(&client, 1).await;

    let remove = v1::RemoveStackRequest {
        request_id: new_request_id(),
        stack: "shop".to_owned(),
        removes_data: false,
    };
    client.remove_stack(remove).await.unwrap();
    wait_for("nothing is left", || async {
        let mut client = client.clone();
        let tasks = list_tasks(&mut client, GetRequest { all: true, ..GetRequest::default() }).await.ok()?;
        let services = list_services(&mut client).await.ok()?;
        (tasks.is_empty() && services.is_empty()).then_some(())
    })
    .await;
    for agent in &agents {
        agent.wait("the agent holds nothing", |state| state.assigned.is_empty()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_have_the_expected_status_codes() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(0).await;
    let version = apply(&mut client, create_web_stack(1)).await.unwrap().version;
    assert_eq!(version, 1);

    let stale = ApplyStackRequest {
        request_id: new_request_id(),
        spec: Some(create_web_stack(2)),
        expected_version: Some(version + 7),
        changes: None,
        accepts_loss: false,
        compose: None,
    };
    assert_eq!(client.apply_stack(stale).await.unwrap_err().code(), Code::Aborted);
    let missing = v1::RemoveStackRequest {
        request_id: new_request_id(),
        stack: "none".to_owned(),
        removes_data: false,
    };
    assert_eq!(client.remove_stack(missing).await.unwrap_err().code(), Code::NotFound);
    let malformed = v1::RemoveServiceRequest {
        request_id: new_request_id(),
        service: "noslash".to_owned(),
        ..v1::RemoveServiceRequest::default()
    };
    assert_eq!(client.remove_service(malformed).await.unwrap_err().code(), Code::InvalidArgument);
    // A request id has 16 bytes.
    let short_id =
        v1::RemoveStackRequest { request_id: vec![1].into(), stack: "shop".to_owned(), removes_data: false };
    let refused = client.remove_stack(short_id).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    assert!(refused.message().starts_with("request_id"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_without_a_node_has_a_reason() {
    let cluster = Cluster::start(1).await;
    let _agent = Agent::start(&cluster, "one").await;
    let mut client = cluster.client(0).await;
    let mut spec = create_web_stack(1);
    let template = spec.services.get_mut("web").unwrap().template.as_mut().unwrap();
    template.placement = Some(v1::Placement {
        constraints: vec!["node.labels.disk==ssd".to_owned()],
        ..v1::Placement::default()
    });
    let plan = v1::PlanStackRequest { spec: Some(spec.clone()), ..Default::default() };
    let planned = client.plan_stack(plan).await.unwrap().into_inner();
    // The stack does not exist yet, so its version is 0.
    assert_eq!((planned.version, planned.placements.len(), planned.unplaced.len()), (0, 0, 1));
    assert!(planned.unplaced[0].reason.contains("disk"), "{planned:?}");

    apply(&mut client, spec).await.unwrap();
    let why = wait_for("a reason", || async {
        let mut client = client.clone();
        let tasks = list_tasks(&mut client, GetRequest::default()).await.ok()?;
        tasks.into_iter().find(|task| task.state == "pending").map(|task| task.message)
    })
    .await;
    assert!(why.contains("node.labels.disk==ssd"), "{why}");

    let label = v1::SetNodeLabelsRequest {
        request_id: new_request_id(),
        node: "one".to_owned(),
        set: [("disk".to_owned(), "ssd".to_owned())].into(),
        remove: Vec::new(),
    };
    client.set_node_labels(label).await.unwrap();
    wait_for_running(&client, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_of_one_service_keep_the_others_and_require_the_expected_version() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(0).await;
    let mut spec = create_web_stack(1);
    let web = spec.services["web"].clone();
    spec.services.insert("db".to_owned(), web.clone());
    let version = apply(&mut client, spec).await.unwrap().version;

    let mut changed = web;
    let container = changed.template.as_mut().and_then(|template| template.container.as_mut()).unwrap();
    container.image = "other:2".to_owned();
    let changes = |name: &str| {
        let services = [(name.to_owned(), changed.clone())].into();
        Some(v1::StackSpec { name: "shop".to_owned(), services, ..v1::StackSpec::default() })
    };
    let plan = v1::PlanStackRequest { changes: changes("web"), ..Default::default() };
    let planned = client.plan_stack(plan).await.unwrap().into_inner();
    let mut actions: Vec<(&str, &str)> =
        planned.changes.iter().map(|change| (change.service.as_str(), change.action.as_str())).collect();
    actions.sort_unstable();
    assert_eq!(actions, [("shop/db", "unchanged"), ("shop/web", "update")]);

    let request = |name: &str, version| ApplyStackRequest {
        request_id: new_request_id(),
        spec: None,
        expected_version: Some(version),
        changes: changes(name),
        accepts_loss: false,
        compose: None,
    };
    let refused = client.apply_stack(request("web", version + 1)).await.unwrap_err();
    assert_eq!(refused.code(), Code::Aborted);
    assert_eq!(client.apply_stack(request("cache", version)).await.unwrap_err().code(), Code::NotFound);
    client.apply_stack(request("web", version)).await.unwrap();
    let services = list_services(&mut client).await.unwrap();
    let images = services.into_iter().map(|service| {
        let container = service.spec.unwrap().template.unwrap().container.unwrap();
        (service.name, container.image == "other:2")
    });
    assert_eq!(
        images.collect::<BTreeMap<_, _>>(),
        [("shop/db".to_owned(), false), ("shop/web".to_owned(), true)].into()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_or_restore_that_would_part_nested_directories_is_refused() {
    let cluster = Cluster::start(1).await;
    let _agents = [Agent::start(&cluster, "one").await, Agent::start(&cluster, "two").await];
    cluster.wait_for_newest_level().await;
    let mut client = cluster.client(0).await;
    let mut spec = create_web_stack(0);
    for (name, path) in [("shop_dir.data", "./data"), ("shop_dir.data--db", "./data/db")] {
        let directory =
            v1::DirectorySpec { path: path.to_owned(), binding: "at-start".to_owned(), ..Default::default() };
        spec.volumes
            .insert(name.to_owned(), v1::VolumeSpec { directory: Some(directory), ..Default::default() });
    }
    apply(&mut client, spec).await.unwrap();
    let name = "shop_dir.data--db".to_owned();
    let node = "one".to_owned();
    let request = v1::UseVolumeRequest { request_id: new_request_id(), name, node, force: false };
    client.use_volume(request).await.unwrap();

    let secrets = [("password".to_owned(), "word".to_owned())].into();
    let restore = v1::VolumeJobRequest {
        names: vec!["shop_dir.data".to_owned()],
        node: "two".to_owned(),
        backup: Some(v1::BackupPolicy { repository: "/backups".to_owned(), secrets, ..Default::default() }),
        what: Some(v1::volume_job_request::What::RestoreBackup("latest".to_owned())),
        ..Default::default()
    };
    let refusal = client.run_volume_job(restore).await.unwrap_err();
    assert!(refusal.message().contains("restore it with --node one"), "{refusal}");

    let create_move = |followers: &[&str]| v1::MoveVolumeRequest {
        request_id: new_request_id(),
        name: "shop_dir.data".to_owned(),
        to: "two".to_owned(),
        followers: followers.iter().map(ToString::to_string).collect(),
    };
    let refusal = client.move_volume(create_move(&[])).await.unwrap_err();
    assert!(refusal.message().contains("together with shop_dir.data--db"), "{refusal}");
    client.move_volume(create_move(&["shop_dir.data--db"])).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_request_with_an_intent_is_amended_but_each_gets_the_warnings() {
    let cluster = Cluster::start(1).await;
    let _agent = Agent::start(&cluster, "one").await;
    let mut client = cluster.client(0).await;
    let create_stack = |condition: &str| {
        let mut spec = create_web_stack(1);
        let template = spec.services.get_mut("web").unwrap().template.as_mut().unwrap();
        condition.clone_into(&mut template.restart.as_mut().unwrap().condition);
        spec
    };
    apply(&mut client, create_stack("any")).await.unwrap();

    let mut spec = create_stack("on-failure");
    let container =
        spec.services.get_mut("web").unwrap().template.as_mut().unwrap().container.as_mut().unwrap();
    // Clients send this path for a mount of Docker's socket.
    let socket = "/run/wharf/cluster.sock".to_owned();
    let bind = v1::mount::Kind::Bind(v1::BindMount { source: socket.clone(), ..Default::default() });
    container.mounts.push(v1::Mount { target: socket, kind: Some(bind), ..Default::default() });
    let intent = v1::PlanIntent {
        completing_services: vec!["web".to_owned()],
        has_swarm_keys: true,
        ..Default::default()
    };
    for intent in [None, Some(intent)] {
        let has_intent = intent.is_some();
        let request = v1::PlanStackRequest { spec: Some(spec.clone()), intent, ..Default::default() };
        let plan = client.plan_stack(request).await.unwrap().into_inner();
        assert!(
            plan.notes.iter().any(|note| note.is_warning && note.text.contains("Docker's socket")),
            "{plan:?}"
        );
        let changes_policy = plan.changes[0].differences.iter().any(|line| line.contains("restart_policy"));
        assert_eq!(changes_policy, !has_intent, "{plan:?}");
        let kept = plan.amendments.map(|amendments| amendments.always_restarting_services);
        assert_eq!(kept, has_intent.then(|| vec!["web".to_owned()]));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_has_the_differences_of_its_volumes_without_passwords() {
    use wharf_proto::v1::{Kind, VolumeSpec, object::Object};
    let cluster = Cluster::start(1).await;
    cluster.wait_for_newest_level().await;
    let mut client = cluster.client(0).await;
    for value in ["first", "second", "third"] {
        let mut stack = create_web_stack(0);
        let labels = [("key".to_owned(), value.to_owned())].into();
        stack.volumes.insert(format!("{}_data", stack.name), VolumeSpec { labels, ..VolumeSpec::default() });
        apply(&mut client, stack).await.unwrap();
    }
    for (show_values, expected) in [
        (true, ["labels.key: first -> second", "labels.key: second -> third"]),
        (false, ["labels.key: changed", "labels.key: changed"]),
    ] {
        let request = GetRequest { all: true, show_values, ..crate::harness::request_kind(Kind::Stack) };
        let objects = client.get(request).await.unwrap().into_inner().objects;
        let Some(Object::Stack(stack)) = &objects[0].object else { panic!("{objects:?}") };
        let volumes = stack.releases.iter().flat_map(|release| &release.volumes);
        assert_eq!(Vec::from_iter(volumes.flat_map(|volume| volume.differences.clone())), expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scaling_by_the_whole_spec_and_the_removal_of_a_service_name_their_effects_on_data() {
    let cluster = Cluster::start(1).await;
    cluster.wait_for_newest_level().await;
    let _agent = Agent::start(&cluster, "one").await;
    let mut client = cluster.client(0).await;
    let mut stack = create_web_stack(1);
    let volume = v1::VolumeMount { name: Some("shop_data".to_owned()), ..Default::default() };
    let mount = v1::Mount {
        target: "/data".to_owned(),
        kind: Some(v1::mount::Kind::Volume(volume)),
        ..Default::default()
    };
    let template = stack.services.get_mut("web").unwrap().template.as_mut().unwrap();
    template.container.as_mut().unwrap().mounts.push(mount);
    stack.volumes.insert("shop_data".to_owned(), v1::VolumeSpec::default());
    apply(&mut client, stack).await.unwrap();
    wait_for_running(&client, 1).await;

    let service = list_services(&mut client).await.unwrap().remove(0);
    let mode = Some(v1::service_spec::Mode::Replicated(v1::Replicated { replicas: 2 }));
    let request = v1::ApplyServiceRequest {
        request_id: new_request_id(),
        service: service.name,
        spec: service.spec.map(|spec| v1::ServiceSpec { mode, ..spec }),
        expected_version: service.version,
    };
    let plan = client.apply_service(request).await.unwrap().into_inner().plan.unwrap_or_default();
    assert!(plan.notes.iter().any(|note| note.text.contains("up to 2 tasks write")), "{plan:?}");

    let request = v1::RemoveServiceRequest {
        request_id: new_request_id(),
        service: "shop/web".to_owned(),
        volumes: false,
    };
    let notes = client.remove_service(request).await.unwrap().into_inner().notes;
    assert!(notes.iter().any(|note| note.text.contains("stays behind in volume shop_data")), "{notes:?}");
}
