//! Standalone containers (`docker run`), created by clients of the cluster and by agents for the users of
//! their sockets, and containers of `wharf run`.

use std::collections::BTreeSet;

use tokio::sync::mpsc::Sender;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming, transport::Channel};

use crate::{
    agent::{Agent, UNREACHABLE},
    harness::{
        Client, Cluster, TIMEOUT, apply, create_web_stack, get, list_controllers, list_services, list_tasks,
        new_request_id, request_kind, wait_for, wait_for_running,
    },
};
use wharf_identity::connect;
use wharf_model::level::Level;
use wharf_proto::v1::{
    BindMount, ClientFrame, ConnectTaskRequest, ContainerSpec, CreateContainerRequest, CreateNetworkRequest,
    CreateVolumeRequest, EngineData, FileUse, GetRequest, Interaction, Kind, Lifecycle, Mount, NetworkSpec,
    NetworkUse, Port, RemoveNetworkRequest, RemoveNodeRequest, RemoveServiceRequest, RemoveVolumeRequest,
    RenameContainerRequest, RestartServiceRequest, RestartTasksRequest, Run, ServerFrame, Service,
    SetAvailabilityRequest, StandbyPolicy, Task, TaskTemplate, TransferLeadershipRequest, VolumeSpec,
    client_frame, engine_api_client::EngineApiClient, interaction, mount, node_api_client::NodeApiClient,
    object, server_frame,
};

/// Starts a cluster that supports standalone containers.
async fn start(count: usize) -> Cluster {
    let cluster = Cluster::start(count).await;
    wait_for("the newest feature level", || async {
        let controllers = list_controllers(&mut cluster.any_client().await).await.ok()?;
        let newest = u32::from(Level::NEWEST.0);
        controllers.iter().all(|controller| controller.cluster_level == newest).then_some(())
    })
    .await;
    cluster
}

/// Returns the template of a standalone container. Its stored request, which only Docker's API reads, is any
/// 100 bytes.
fn create_template() -> TaskTemplate {
    let lifecycle = Lifecycle { request: vec![7; 100].into(), ..Lifecycle::default() };
    let container = ContainerSpec {
        image: "registry/web:1".to_owned(),
        lifecycle: Some(lifecycle),
        ..ContainerSpec::default()
    };
    TaskTemplate { container: Some(container), ..TaskTemplate::default() }
}

fn request(name: &str) -> CreateContainerRequest {
    CreateContainerRequest {
        request_id: new_request_id(),
        name: name.to_owned(),
        template: Some(create_template()),
        ..CreateContainerRequest::default()
    }
}

async fn create(client: &mut Client, request: CreateContainerRequest) -> Result<(Service, Task), Status> {
    let created = client.create_container(request).await?.into_inner();
    Ok((created.service.expect("a service"), created.task.expect("a task")))
}

/// Returns the size of the stored request of each service.
async fn request_sizes(client: &mut Client, names: Vec<String>) -> Vec<usize> {
    let objects = get(client, GetRequest { names, ..request_kind(Kind::Service) }).await.unwrap();
    let size = |object: wharf_proto::v1::Object| {
        let Some(object::Object::Service(service)) = object.object else { panic!("{object:?}") };
        service.spec?.template?.container?.lifecycle.map(|lifecycle| lifecycle.request.len())
    };
    objects.into_iter().filter_map(size).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_container_is_created_once_and_renamed() {
    let cluster = start(2).await;
    let mut client = cluster.client(cluster.follower().await).await;
    let error = create(&mut client, request("web")).await.unwrap_err();
    assert_eq!(error.code(), Code::FailedPrecondition, "there is no node: {error}");

    let _agent = Agent::start(&cluster, "one").await;
    let unnamed = request("");
    let (service, task) = create(&mut client, unnamed.clone()).await.unwrap();
    assert_eq!((task.node.as_str(), task.service.as_str()), ("one", service.name.as_str()));
    let (retried, _) = create(&mut client, unnamed).await.unwrap();
    assert_eq!(retried.id, service.id, "a retry creates no other container");
    assert_eq!(list_services(&mut client).await.unwrap().len(), 1);
    assert_eq!(request_sizes(&mut client, vec![service.name.clone()]).await, [100]);
    assert_eq!(request_sizes(&mut client, Vec::new()).await, [0], "lists omit the request");

    let rename = |service: &str, name: &str| RenameContainerRequest {
        request_id: new_request_id(),
        service: service.to_owned(),
        name: name.to_owned(),
    };
    client.rename_container(rename(&service.name, "web")).await.unwrap();
    let restart = RestartTasksRequest { request_id: new_request_id(), tasks: vec!["run/web.1".to_owned()] };
    let not_replaced = client.restart_tasks(restart).await.unwrap_err();
    assert!(not_replaced.message().contains("docker restart web"), "{not_replaced}");
    let restart = RestartServiceRequest {
        request_id: new_request_id(),
        service: "run/web".to_owned(),
        accepts_loss: false,
    };
    let not_replaced = client.restart_service(restart).await.unwrap_err();
    assert!(not_replaced.message().contains("docker restart web"), "{not_replaced}");
    let conflict = create(&mut client, request("web")).await.unwrap_err();
    assert_eq!(conflict.code(), Code::Aborted, "{conflict}");
    let missing = client.rename_container(rename(&service.name, "db")).await.unwrap_err();
    assert_eq!(missing.code(), Code::NotFound, "{missing}");

    // A container that has to be on the node of another container.
    let beside = |name: &str| CreateContainerRequest { beside: vec![name.to_owned()], ..request("db") };
    assert_eq!(create(&mut client, beside("run/none")).await.unwrap_err().code(), Code::NotFound);
    let (_, task) = create(&mut client, beside("run/web")).await.unwrap();
    assert_eq!(task.node, "one");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unnamed_containers_that_are_created_at_once_get_different_names() {
    let cluster = start(1).await;
    let _agent = Agent::start(&cluster, "one").await;
    let client = cluster.any_client().await;
    // With about a thousand names to choose from, some of these containers get the same one at first.
    let creations = (0..200).map(|_| {
        let mut client = client.clone();
        async move { create(&mut client, request("")).await.map(|(service, _)| service.name) }
    });
    let names = futures::future::try_join_all(creations).await.unwrap();
    assert_eq!(names.into_iter().collect::<BTreeSet<_>>().len(), 200);
}

/// Returns a client that calls a controller as an agent.
async fn node_client(cluster: &Cluster, agent: &Agent) -> NodeApiClient<Channel> {
    let follower = cluster.address(cluster.follower().await);
    NodeApiClient::new(connect(&follower, &agent.cell).await.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_only_reads_and_changes_what_concerns_its_node() {
    let cluster = start(2).await;
    let agents = [Agent::start(&cluster, "one").await, Agent::start(&cluster, "two").await];
    let mut admin = cluster.any_client().await;
    let (other, _) = {
        let request = CreateContainerRequest { node: "two".to_owned(), ..request("other") };
        create(&mut admin, request).await.unwrap()
    };
    let mut node = node_client(&cluster, &agents[0]).await;

    // The node of the request is ignored.
    let own = CreateContainerRequest { node: "two".to_owned(), ..request("own") };
    let created = node.create_container(own).await.unwrap().into_inner();
    assert_eq!(created.task.unwrap().node, "one");
    check_reads(&mut node).await;

    let remove = |service: &str| RemoveServiceRequest {
        request_id: new_request_id(),
        service: service.to_owned(),
        volumes: false,
    };
    apply(&mut admin, create_web_stack(2)).await.unwrap();
    // Two tasks of the stack, and the containers `own` and `other`.
    wait_for_running(&admin, 4).await;
    for service in [other.name.as_str(), other.id.as_str(), "shop/web"] {
        let error = node.remove_service(remove(service)).await.unwrap_err();
        assert_eq!(error.code(), Code::PermissionDenied, "{service}: {error}");
    }
    let removal = remove("run/own@one");
    node.remove_service(removal.clone()).await.unwrap();
    node.remove_service(removal).await.expect("a retry has the same result");

    check_cluster_wide_requests(&mut node).await;

    check_volumes(&mut admin, &mut node).await;

    let list = admin.clone().get(request_kind(Kind::Node)).await;
    assert!(list.is_ok(), "clients of the cluster are not limited");
    let error = NodeApiClient::new(connect(&cluster.address(0), &admin_cell(&cluster)).await.unwrap())
        .get(request_kind(Kind::Node))
        .await
        .unwrap_err();
    assert_eq!(error.code(), Code::PermissionDenied, "only agents may call this service");
}

async fn check_reads(node: &mut NodeApiClient<Channel>) {
    let names = |objects: Vec<wharf_proto::v1::Object>| -> Vec<String> {
        let name = |object: wharf_proto::v1::Object| match object.object {
            Some(object::Object::Service(service)) => service.name,
            Some(object::Object::Task(task)) => task.name,
            Some(object::Object::Node(node)) => node.name,
            other => panic!("{other:?}"),
        };
        objects.into_iter().map(name).collect()
    };
    for (kind, expected) in
        [(Kind::Service, "run/own@one"), (Kind::Task, "run/own@one.1"), (Kind::Node, "one")]
    {
        let found = node.get(request_kind(kind)).await.unwrap().into_inner();
        assert_eq!(names(found.objects), [expected]);
    }
    for kind in [
        Kind::Secret,
        Kind::Config,
        Kind::Event,
        Kind::Stack,
        Kind::Controller,
        Kind::Registry,
        Kind::Account,
        Kind::Route,
        Kind::Certificate,
    ] {
        assert_eq!(
            node.get(request_kind(kind)).await.unwrap_err().code(),
            Code::PermissionDenied,
            "{kind:?}"
        );
    }
}

async fn check_cluster_wide_requests(node: &mut NodeApiClient<Channel>) {
    // Secrets, ports that every node publishes, and overlay networks concern the whole cluster.
    let with = |change: fn(&mut ContainerSpec)| {
        let mut request = request("bad");
        change(request.template.as_mut().unwrap().container.as_mut().unwrap());
        request
    };
    let secret = with(|container| {
        container.files =
            vec![FileUse { kind: "secret".to_owned(), source: "key".to_owned(), ..FileUse::default() }];
    });
    let ingress = with(|container| {
        container.ports = vec![Port { target: 80, mode: "ingress".to_owned(), ..Port::default() }];
    });
    for request in [secret, ingress] {
        assert_eq!(node.create_container(request).await.unwrap_err().code(), Code::PermissionDenied);
    }
    let overlay = CreateNetworkRequest {
        request_id: new_request_id(),
        name: "lab".to_owned(),
        spec: Some(NetworkSpec::default()),
    };
    assert_eq!(node.create_network(overlay).await.unwrap_err().code(), Code::PermissionDenied);
}

async fn check_volumes(admin: &mut Client, node: &mut NodeApiClient<Channel>) {
    let volume = |node: &str| CreateVolumeRequest {
        request_id: new_request_id(),
        name: format!("data-{node}"),
        node: node.to_owned(),
        ..CreateVolumeRequest::default()
    };
    let remove = |name: &str| RemoveVolumeRequest {
        request_id: new_request_id(),
        name: name.to_owned(),
        ..RemoveVolumeRequest::default()
    };
    admin.create_volume(volume("two")).await.unwrap();
    let error = node.remove_volume(remove("data-two")).await.unwrap_err();
    assert_eq!(error.code(), Code::PermissionDenied, "{error}");
    node.create_volume(volume("one")).await.unwrap();
    node.remove_volume(remove("data-one")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_lists_only_containers_whose_service_it_can_read() {
    let cluster = start(2).await;
    let one = Agent::start(&cluster, "one").await;
    let mut admin = cluster.any_client().await;
    apply(&mut admin, create_web_stack(1)).await.unwrap();
    wait_for_running(&admin, 1).await;
    let mut node = node_client(&cluster, &one).await;
    let mut count = async |kind: Kind, brief: bool| {
        let request = GetRequest { all: true, brief, ..request_kind(kind) };
        node.get(request).await.unwrap().into_inner().objects.len()
    };
    assert_eq!((count(Kind::Service, true).await, count(Kind::Task, true).await), (1, 1));

    // The task moves to another node, and its predecessor stays in the history.
    let _two = Agent::start(&cluster, "two").await;
    let drain = SetAvailabilityRequest {
        request_id: new_request_id(),
        node: "one".to_owned(),
        availability: "drained".to_owned(),
        is_paced: false,
    };
    admin.set_availability(drain).await.unwrap();
    wait_for("the move of the task", || async {
        let request = GetRequest { all: true, ..GetRequest::default() };
        let tasks = list_tasks(&mut admin.clone(), request).await.ok()?;
        let has = |node: &str, state: &str| tasks.iter().any(|task| task.node == node && task.state == state);
        (has("one", "shutdown") && has("two", "running")).then_some(())
    })
    .await;
    assert_eq!((count(Kind::Service, true).await, count(Kind::Task, false).await), (0, 1));
    assert_eq!(count(Kind::Task, true).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_cannot_join_networks_of_the_clusters_compose_projects() {
    let cluster = start(2).await;
    let agent = Agent::start(&cluster, "one").await;
    let mut admin = cluster.any_client().await;
    let mut node = node_client(&cluster, &agent).await;
    let project = [("com.docker.compose.project".to_owned(), "shop".to_owned())];
    let bridge = NetworkSpec { driver: "bridge".to_owned(), ..NetworkSpec::default() };
    let attachable = NetworkSpec { attachable: true, ..NetworkSpec::default() };
    for (name, spec) in [
        ("lab", attachable.clone()),
        ("shop_default", NetworkSpec { labels: project.clone().into(), ..attachable }),
        ("shop_local", NetworkSpec { labels: project.into(), ..bridge }),
    ] {
        let request =
            CreateNetworkRequest { request_id: new_request_id(), name: name.to_owned(), spec: Some(spec) };
        admin.create_network(request).await.unwrap();
    }
    // The agent may name networks that the engine on its node does not offer to users.
    let request_in = |name: &str, network: &str| {
        let mut request = request(name);
        let container = request.template.as_mut().unwrap().container.as_mut().unwrap();
        let joined = NetworkUse { aliases: vec!["db".to_owned()], ..NetworkUse::default() };
        container.networks.insert(network.to_owned(), joined);
        request
    };
    // With a container of the project on the node, the network has a subnet there.
    create(&mut admin, request_in("db", "shop_default")).await.unwrap();
    let (own, _) = create_at_node(&mut node, request_in("own", "lab")).await.unwrap();
    for network in ["shop_default", "shop_local"] {
        let error = create_at_node(&mut node, request_in("fake", network)).await.unwrap_err();
        assert_eq!(error.code(), Code::PermissionDenied, "{network}: {error}");
        let connect = ConnectTaskRequest {
            request_id: new_request_id(),
            network: network.to_owned(),
            task: format!("{}.1", own.name),
            aliases: vec!["db".to_owned()],
            ..ConnectTaskRequest::default()
        };
        let error = node.connect_task(connect).await.unwrap_err();
        assert_eq!(error.code(), Code::PermissionDenied, "{network}: {error}");
    }
    let remove = RemoveNetworkRequest { request_id: new_request_id(), name: "shop_local".to_owned() };
    assert_eq!(node.remove_network(remove).await.unwrap_err().code(), Code::PermissionDenied);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_gets_no_standby_on_another_node() {
    let cluster = start(1).await;
    let agent = Agent::start(&cluster, "one").await;
    let mut node = NodeApiClient::new(connect(&cluster.address(0), &agent.cell).await.unwrap());
    let spec = Some(VolumeSpec { standby: Some(StandbyPolicy::default()), ..VolumeSpec::default() });
    let create = CreateVolumeRequest {
        request_id: new_request_id(),
        name: "data".to_owned(),
        spec,
        node: String::new(),
    };
    assert_eq!(node.create_volume(create).await.unwrap_err().code(), Code::PermissionDenied);
}

async fn create_at_node(
    node: &mut NodeApiClient<Channel>,
    request: CreateContainerRequest,
) -> Result<(Service, Task), Status> {
    let created = node.create_container(request).await?.into_inner();
    Ok((created.service.expect("a service"), created.task.expect("a task")))
}

/// Sends a request to the cluster's endpoint of Docker's API, as the container of `task` on the agent's node.
/// Returns the response.
async fn open_tunnel(
    cluster: &Cluster,
    agent: &Agent,
    task: &str,
) -> (Sender<EngineData>, Streaming<EngineData>) {
    let (sender, requests) = tokio::sync::mpsc::channel(1);
    let request = b"GET /_ping HTTP/1.1\r\nHost: docker\r\n\r\n".to_vec();
    sender.send(EngineData { data: request.into() }).await.unwrap();
    let channel = connect(&cluster.address(0), &agent.cell).await.unwrap();
    let mut call = tonic::Request::new(ReceiverStream::new(requests));
    call.metadata_mut().insert("wharf-task", task.parse().unwrap());
    let responses = EngineApiClient::new(channel).tunnel(call).await.unwrap();
    (sender, responses.into_inner())
}

async fn read_status_line(responses: &mut Streaming<EngineData>) -> String {
    let data = responses.message().await.unwrap().expect("a response").data;
    String::from_utf8_lossy(&data).lines().next().unwrap_or_default().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_loses_its_connections() {
    let cluster = start(1).await;
    let agent = Agent::start(&cluster, "one").await;
    let mut admin = cluster.any_client().await;
    let mut with_endpoint = request("portainer");
    let bind = BindMount { source: "/run/wharf/cluster.sock".to_owned(), ..BindMount::default() };
    let mount = Mount {
        target: "/var/run/docker.sock".to_owned(),
        kind: Some(mount::Kind::Bind(bind)),
        ..Mount::default()
    };
    with_endpoint.template.as_mut().unwrap().container.as_mut().unwrap().mounts = vec![mount];
    let (_, task) = create(&mut admin, with_endpoint).await.unwrap();
    let (_, without_endpoint) = create(&mut admin, request("web")).await.unwrap();
    for refused in ["", without_endpoint.id.as_str()] {
        let (_open, mut responses) = open_tunnel(&cluster, &agent, refused).await;
        assert_eq!(read_status_line(&mut responses).await, "HTTP/1.1 403 Forbidden");
    }
    let (_open, mut responses) = open_tunnel(&cluster, &agent, &task.id).await;
    assert_eq!(read_status_line(&mut responses).await, "HTTP/1.1 200 OK");
    let channel = connect(&cluster.address(0), &agent.cell).await.unwrap();
    let mut node = NodeApiClient::new(channel);
    let mut watch = node.watch(request_kind(Kind::Network)).await.unwrap().into_inner();

    let remove = RemoveNodeRequest {
        request_id: new_request_id(),
        node: "one".to_owned(),
        force: true,
        accepted_losses: Vec::new(),
    };
    admin.remove_node(remove).await.unwrap();
    let ended = async {
        while responses.message().await.is_ok_and(|data| data.is_some()) {}
        loop {
            if let Err(error) = watch.message().await {
                break error.code();
            }
        }
    };
    assert_eq!(tokio::time::timeout(TIMEOUT, ended).await.unwrap(), Code::PermissionDenied);
    let refused = node.get(request_kind(Kind::Network)).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    let (_open, mut responses) = open_tunnel(&cluster, &agent, &task.id).await;
    assert_eq!(read_status_line(&mut responses).await, "HTTP/1.1 403 Forbidden");
}

fn admin_cell(cluster: &Cluster) -> wharf_identity::CredentialsCell {
    wharf_identity::CredentialsCell::new(cluster.context().credentials().unwrap())
}

/// Starts a run (`wharf run`), and returns the frames for its client. The client sends nothing more, but its
/// stream stays open until the returned sender is dropped.
async fn start_run(client: &mut Client, name: &str) -> (Sender<ClientFrame>, Streaming<ServerFrame>) {
    let mut template = create_template();
    // Only standalone containers have a lifecycle.
    template.container.as_mut().unwrap().lifecycle = None;
    let run = Run {
        request_id: new_request_id(),
        name: name.to_owned(),
        template: Some(template),
        ..Run::default()
    };
    let interaction = Interaction { target: String::new(), what: Some(interaction::What::Run(run)) };
    let first = ClientFrame { frame: Some(client_frame::Frame::Begin(interaction)) };
    let (sender, frames) = tokio::sync::mpsc::channel(1);
    sender.send(first).await.unwrap();
    let responses = client.interact(ReceiverStream::new(frames)).await.unwrap().into_inner();
    (sender, responses)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_is_removed_if_its_node_does_not_start_it_for_its_client() {
    let cluster = start(1).await;
    let _agent = Agent::start(&cluster, "one").await;
    let mut client = cluster.any_client().await;
    // The agent closes the streams of tasks with this name at once.
    let (_open, mut responses) = start_run(&mut client, UNREACHABLE).await;
    let error = responses.message().await.unwrap_err();
    assert!(error.message().contains("the operation was ended"), "the task does not continue: {error}");
    wait_for("the removal of the run", || async {
        list_services(&mut client.clone()).await.ok()?.is_empty().then_some(())
    })
    .await;
}

/// A run whose client was never attached would wait for it for ever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_is_removed_if_leadership_moves_before_its_client_is_attached() {
    let cluster = start(2).await;
    let leader = cluster.leader().await;
    let next = cluster.follower().await;
    let mut client = cluster.client(leader).await;
    let (_open, mut responses) = start_run(&mut client, "once").await;
    let note = responses.message().await.unwrap().and_then(|frame| frame.frame);
    assert!(matches!(&note, Some(server_frame::Frame::Note(_))), "the run waits for a node: {note:?}");

    let transfer = TransferLeadershipRequest {
        request_id: new_request_id(),
        controller: cluster.settings[next].name.clone(),
    };
    client.transfer_leadership(transfer).await.unwrap();
    assert_eq!(responses.message().await.unwrap_err().code(), Code::Unavailable);
    wait_for("the removal of the run", || async {
        list_services(&mut cluster.client(next).await).await.ok()?.is_empty().then_some(())
    })
    .await;
}

/// The client is told to try again, so the task must not run later.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_is_removed_if_its_controller_stops_before_its_client_is_attached() {
    let mut cluster = start(1).await;
    let mut client = cluster.client(0).await;
    let (_open, mut responses) = start_run(&mut client, "once").await;
    let note = responses.message().await.unwrap().and_then(|frame| frame.frame);
    assert!(matches!(&note, Some(server_frame::Frame::Note(_))), "the run waits for a node: {note:?}");

    let end = tokio::spawn(async move { responses.message().await });
    cluster.kill(0).await;
    assert_eq!(end.await.unwrap().unwrap_err().code(), Code::Unavailable);
    cluster.restart(0).await;
    wait_for("the removal of the run", || async {
        list_services(&mut cluster.client(0).await).await.ok()?.is_empty().then_some(())
    })
    .await;
}
