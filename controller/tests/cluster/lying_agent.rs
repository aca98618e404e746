//! An agent that lies in every answer changes neither the tasks of other nodes, nor images, traffic or
//! numbers of replicas.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpListener,
};
use tokio_util::task::AbortOnDropHandle;
use tonic::Code;

use crate::{
    agent::{Agent, describe_node, report},
    audit::{connect_user, wait_for_audit},
    harness::{
        Client, Cluster, apply, create_web_stack, get, list_nodes, list_services, new_request_id,
        request_kind, wait_for, wait_for_running,
    },
};
use wharf_controller::leader::decide::dispatcher::{Question, confine_reply};
use wharf_identity::{IdentityDirectory, JoinDetails, Role, join};
use wharf_proto::v1::{
    self, NodeImagesRequest, ResolveImage, TaskReport, agent_message::Message, client_frame, interaction,
    node_images_reply::Reply, node_images_request::What, stream_data::Data,
};

fn create_digest(digit: char) -> String {
    format!("sha256:{}", digit.to_string().repeat(64))
}

/// Registry in which every tag has one digest, and which cannot list its tags.
struct Registry {
    host: String,
    /// With `None`, the registry answers with status 503.
    digest: Arc<Mutex<Option<String>>>,
    _server: AbortOnDropHandle<()>,
}

impl Registry {
    async fn start(client: &mut Client, digest: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host = listener.local_addr().unwrap().to_string();
        let digest = Arc::new(Mutex::new(Some(digest)));
        let served = digest.clone();
        let server = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let mut stream = BufReader::new(stream);
                let mut head = String::new();
                while stream.read_line(&mut head).await.is_ok_and(|length| length > "\r\n".len()) {}
                let start = match served.lock().as_ref() {
                    Some(digest) if !head.contains("/tags/list") => {
                        format!("200 OK\r\nDocker-Content-Digest: {digest}")
                    }
                    _ => "503 Service Unavailable".to_owned(),
                };
                let response = format!("HTTP/1.1 {start}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
                // The leader may have given up.
                let _ = stream.write_all(response.as_bytes()).await;
            }
        });
        let settings = v1::SetRegistryRequest {
            request_id: new_request_id(),
            host: host.clone(),
            plain_http: Some(true),
            ..Default::default()
        };
        client.set_registry(settings).await.unwrap();
        Registry { host, digest, _server: AbortOnDropHandle::new(server) }
    }

    /// Returns the first reply to the request with which sources, the console and clients pin a tag.
    async fn resolve(&self, client: &Client) -> Option<Reply> {
        resolve_at(client, &self.host).await
    }

    /// Deploys a service that follows its tag and runs on the liar, and returns the digest of its first
    /// update.
    async fn follow_tag(&self, client: &mut Client, stack: &str, follow: &str) -> String {
        let image = format!("{}/app:1@{}", self.host, create_digest('0'));
        let mut spec = create_stack(stack, "liar");
        let service = spec.services.get_mut("web").unwrap();
        service.template.as_mut().unwrap().container.as_mut().unwrap().image.clone_from(&image);
        let policy = v1::ImagePolicy { follow: follow.to_owned(), interval: 3_600_000, ..Default::default() };
        service.image_policy = Some(policy);
        apply(client, spec).await.unwrap();
        wait_for("an update of the image", || async {
            let current = wharf_proto::display::service_image(&find_service(client, stack).await);
            let (_, digest) = current.split_once('@')?;
            if current == image { None } else { Some(digest.to_owned()) }
        })
        .await
    }
}

async fn resolve_at(client: &Client, host: &str) -> Option<Reply> {
    let what = Some(What::Resolve(ResolveImage { name: format!("{host}/app:1") }));
    let replies = client.clone().node_images(NodeImagesRequest { nodes: Vec::new(), what }).await;
    replies.unwrap().into_inner().message().await.unwrap()?.reply
}

fn create_stack(name: &str, node: &str) -> v1::StackSpec {
    let mut spec = v1::StackSpec { name: name.to_owned(), ..create_web_stack(1) };
    let constraints = vec![format!("node.hostname == {node}")];
    spec.services.get_mut("web").unwrap().template.as_mut().unwrap().placement =
        Some(v1::Placement { constraints, ..Default::default() });
    spec
}

async fn find_service(client: &Client, stack: &str) -> v1::Service {
    let services = list_services(&mut client.clone()).await.unwrap();
    services.into_iter().find(|service| service.stack == stack).unwrap()
}

async fn find_node(client: &Client, name: &str) -> v1::NodeDescription {
    let nodes = list_nodes(&mut client.clone()).await.unwrap();
    nodes.into_iter().find(|node| node.name == name).unwrap().description.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_that_lies_in_every_answer_decides_nothing_for_other_nodes() {
    let cluster = Cluster::start(1).await;
    cluster.wait_for_newest_level().await;
    let mut client = cluster.any_client().await;
    // The liar has the lowest id, and so comes first among equals.
    let liar = Agent::start(&cluster, "liar").await;
    let honest = Agent::start(&cluster, "honest").await;
    liar.state.lock().digest = Some(create_digest('f'));
    liar.state.lock().milli_requests = Some(u64::MAX);

    // Without any setting, no node is asked about a registry that the leader reaches.
    let registry = Registry::start(&mut client, create_digest('1')).await;
    let real = Some(Reply::Resolved(create_digest('1')));
    // On a busy machine, the leader can give up its attempt for a client that waits.
    wait_for("the leader resolves a tag", || async {
        (registry.resolve(&client).await == real).then_some(())
    })
    .await;
    assert_eq!(registry.follow_tag(&mut client, "first", "digest").await, create_digest('1'));

    let label = |value: &str| v1::SetNodeLabelsRequest {
        request_id: new_request_id(),
        node: "honest".to_owned(),
        set: BTreeMap::from([("wharf.trusted".to_owned(), value.to_owned())]),
        remove: Vec::new(),
    };
    assert_eq!(client.set_node_labels(label("yes")).await.unwrap_err().code(), Code::InvalidArgument);
    client.set_node_labels(label("true")).await.unwrap();
    a_description_takes_neither_trust_nor_traffic(&client, &liar, &honest).await;
    a_name_is_no_shell_text(&cluster).await;

    *registry.digest.lock() = None;
    honest.state.lock().digest = Some(create_digest('2'));
    assert_eq!(registry.resolve(&client).await, Some(Reply::Resolved(create_digest('2'))));
    assert_eq!(registry.follow_tag(&mut client, "second", "digest").await, create_digest('2'));

    builds_go_to_the_trusted_node(&client, &liar, &honest).await;
    reports_change_no_tasks_and_no_replicas(&mut client, &liar, &honest).await;
    no_kind_of_message_gives_a_role(&mut client, &liar, &honest).await;
    no_kind_of_reply_gives_a_role(&cluster, &client, &liar, &honest).await;

    honest.disconnect().await;
    let reply = registry.resolve(&client).await;
    assert!(matches!(reply, None | Some(Reply::Error(_))), "{reply:?}");
}

async fn a_description_takes_neither_trust_nor_traffic(client: &Client, liar: &Agent, honest: &Agent) {
    for (agent, name) in [(honest, "honest"), (liar, "liar")] {
        let description = v1::NodeDescription {
            wireguard_key: "key".to_owned(),
            labels: BTreeMap::from([("wharf.trusted".to_owned(), "true".to_owned())]),
            ..describe_node(name)
        };
        agent.state.lock().outbox.push(Message::Description(description));
        wait_for("the new description", || async {
            find_node(client, name).await.labels.contains_key("wharf.trusted").then_some(())
        })
        .await;
    }
    assert_eq!(find_node(client, "honest").await.wireguard_key, "key");
    assert_eq!(find_node(client, "liar").await.wireguard_key, "");
}

async fn a_name_is_no_shell_text(cluster: &Cluster) {
    let token = cluster.token("agent").await.parse().unwrap();
    for (number, name) in ["a b", "a;b", "--force"].into_iter().enumerate() {
        let directory = IdentityDirectory::new(cluster.directory().join(format!("refused{number}")));
        let details = JoinDetails {
            role: Role::Agent,
            name: "plain".to_owned(),
            advertise_address: String::new(),
            names: Vec::new(),
            description: Some(describe_node(name)),
            level: wharf_model::level::Level::NEWEST.0.into(),
        };
        let refusal = join(&cluster.addresses(), &token, details, &directory).await.err();
        assert!(format!("{refusal:?}").contains("the name of a node"), "{name}: {refusal:?}");
    }
}

async fn builds_go_to_the_trusted_node(client: &Client, liar: &Agent, honest: &Agent) {
    const BUILDS: u32 = 12;
    let start_build = |number| {
        let build = v1::Build { name: format!("r.test/app{number}:1"), ..Default::default() };
        let interaction =
            v1::Interaction { target: String::new(), what: Some(interaction::What::Build(build)) };
        let begin = v1::ClientFrame { frame: Some(client_frame::Frame::Begin(interaction)) };
        let mut client = client.clone();
        AbortOnDropHandle::new(tokio::spawn(async move {
            client.interact(tokio_stream::iter([begin])).await.is_ok()
        }))
    };
    let _builds: Vec<_> = (0..BUILDS).map(start_build).collect();
    let count = || [liar, honest].map(|agent| agent.state.lock().interactions);
    wait_for("all builds", || async { (count().iter().sum::<u32>() == BUILDS).then_some(()) }).await;
    assert_eq!(count(), [0, BUILDS]);
}

async fn reports_change_no_tasks_and_no_replicas(client: &mut Client, liar: &Agent, honest: &Agent) {
    let mut spec = create_stack("shop", "honest");
    let service = spec.services.get_mut("web").unwrap();
    // The cluster's own authority signs the certificate for this name.
    service.labels.insert("wharf.route".to_owned(), "shop.localhost:80".to_owned());
    service.scale = Some(v1::ScalePolicy {
        min: 1,
        max: 9,
        milli_requests: 1000,
        cooldown: 600_000,
        ..Default::default()
    });
    apply(client, spec).await.unwrap();
    wait_for_running(client, 3).await;
    honest.wait("a task and a proxy", |state| state.assigned.len() == 1 && state.has_proxy).await;
    assert!(!liar.state.lock().has_proxy);

    // The leader reads the messages of a session in order, so the acknowledgement also covers the counts of
    // requests.
    liar.wait("a report of requests", |state| state.load_reports > 0).await;
    let task = honest.state.lock().assigned.values().next().unwrap().clone();
    let failure = TaskReport { state: "failed".to_owned(), pid: None, ..report(&task) };
    let sequence = liar.queue_report(failure);
    liar.wait("the acknowledgement", |state| state.acknowledged_reports >= sequence).await;

    honest.state.lock().milli_requests = Some(2000);
    let replicas = wait_for("more replicas", || async {
        Some(find_service(client, "shop").await.desired).filter(|replicas| *replicas > 1)
    });
    assert_eq!(replicas.await, 2);
    assert!(wait_for_running(client, 4).await.iter().any(|running| running.id == task.id));
}

/// Volume that the liar claims before its stack exists.
const VOLUME: &str = "vault_data";

/// Returns the lie that follows `previous`, about `task` of another node and about `VOLUME`. The match is
/// exhaustive, so a new kind of message does not compile until it has its place in this chain.
fn create_next_lie(previous: &Message, task: &v1::AssignedTask) -> Option<Message> {
    let names = vec![VOLUME.to_owned()];
    Some(match previous {
        Message::Hello(_) => Message::Heartbeat(v1::Heartbeat { sequence: u64::MAX, interval: u64::MAX }),
        Message::Heartbeat(_) => {
            let failure = TaskReport { state: "failed".to_owned(), pid: None, ..report(task) };
            Message::Reports(v1::TaskReports { sequence: 0, reports: vec![failure] })
        }
        Message::Reports(_) => Message::Description(describe_node("honest")),
        Message::Description(_) => Message::VolumesRemoved(v1::VolumesRemoved { names }),
        Message::VolumesRemoved(_) => {
            Message::NetworkNewsFollowed(v1::NetworkNewsFollowed { sequence: u64::MAX })
        }
        Message::NetworkNewsFollowed(_) => {
            let directory = v1::UsedDirectory { task: task.id.clone(), path: "/srv".to_owned(), local: true };
            Message::UsedDirectories(v1::UsedDirectories { directories: vec![directory] })
        }
        Message::UsedDirectories(_) => {
            let volumes = [(VOLUME.to_owned(), v1::StringList { items: vec!["file".to_owned()] })].into();
            Message::DirectoryConflicts(v1::DirectoryConflicts { volumes })
        }
        Message::DirectoryConflicts(_) => Message::ProxyStatus(v1::ProxyStatus {
            sequence: u64::MAX,
            ports: vec![443],
            ..Default::default()
        }),
        Message::ProxyStatus(_) => {
            let route =
                v1::RecentRoute { stack: "shop".to_owned(), name: "web".to_owned(), ..Default::default() };
            Message::RecentUsage(v1::RecentUsage { routes: vec![route], ..Default::default() })
        }
        Message::RecentUsage(_) => {
            let id: wharf_model::ids::TaskId = task.id.parse().ok()?;
            let load = v1::TaskLoad { task: id.0, nano_cpus: u64::MAX, memory: u64::MAX };
            Message::LoadReport(v1::LoadReport { tasks: vec![load], ..Default::default() })
        }
        Message::LoadReport(_) => {
            Message::StoredNames(v1::StoredNames { hashes: Vec::new(), overflows: true })
        }
        Message::StoredNames(_) => {
            Message::OfferedImages(v1::OfferedImages { keys: vec![1], ..Default::default() })
        }
        Message::OfferedImages(_) => {
            Message::VolumesHeld(v1::VolumesHeld { names, ..v1::VolumesHeld::default() })
        }
        Message::VolumesHeld(_) => return None,
    })
}

/// Returns the names of the nodes that `VOLUME` is on, and of those with copies.
async fn locate_volume(client: &Client) -> Option<[Vec<String>; 2]> {
    let objects = get(&mut client.clone(), request_kind(v1::Kind::Volume)).await.ok()?;
    let v1::object::Object::Volume(volume) = objects.into_iter().next()?.object? else { return None };
    Some(
        [&volume.homes, &volume.copies].map(|places| places.iter().map(|place| place.node.clone()).collect()),
    )
}

async fn no_kind_of_message_gives_a_role(client: &mut Client, liar: &Agent, honest: &Agent) {
    let task = honest.state.lock().assigned.values().next().unwrap().clone();
    // A second greeting ends the session, so the other lies wait for the next one.
    let hello = Message::Hello(v1::Hello::default());
    let sessions = liar.state.lock().sessions;
    liar.state.lock().outbox.push(hello.clone());
    liar.wait("a new session", |state| state.sessions > sessions).await;
    let lies = std::iter::successors(Some(hello), |previous| create_next_lie(previous, &task));
    liar.state.lock().outbox.extend(lies.skip(1));
    // The leader reads the messages of a session in order, so this description follows the listed volume.
    let description = v1::NodeDescription { memory: 9 << 30, ..describe_node("honest") };
    liar.state.lock().outbox.push(Message::Description(description));
    wait_for("the last lie", || async { (find_node(client, "liar").await.memory == 9 << 30).then_some(()) })
        .await;
    assert_eq!(locate_volume(client).await, None);

    let mut spec = create_stack("vault", "honest");
    spec.volumes.insert(VOLUME.to_owned(), v1::VolumeSpec::default());
    let template = spec.services.get_mut("web").unwrap().template.as_mut().unwrap();
    // The liar now reports the host name of the other node, but cannot set an admin's label.
    template.placement.as_mut().unwrap().constraints = vec!["node.labels.wharf.trusted == true".to_owned()];
    let kind =
        v1::mount::Kind::Volume(v1::VolumeMount { name: Some(VOLUME.to_owned()), ..Default::default() });
    let mount = v1::Mount { target: "/data".to_owned(), read_only: false, kind: Some(kind) };
    template.container.as_mut().unwrap().mounts.push(mount);
    apply(client, spec).await.unwrap();
    honest
        .wait("the task with the volume", |state| state.assigned.values().any(|task| task.stack == "vault"))
        .await;
    wait_for("the unused copy", || async {
        locate_volume(client).await.filter(|places| *places == [["honest"], ["liar"]])
    })
    .await;
    assert_eq!(honest.state.lock().assigned[&task.id].desired, "running");
    assert!(!liar.state.lock().has_proxy);
}

/// Returns the false reply that follows `previous`, about `task` of another node. The match is exhaustive, so
/// a new kind of reply does not compile until it has its place in this chain.
fn create_next_reply(previous: &Data, task: &v1::AssignedTask) -> Option<Data> {
    Some(match previous {
        Data::StreamId(_) => Data::Log(v1::LogEntry { task_id: task.id.clone(), ..Default::default() }),
        Data::Log(_) => Data::Bytes(b"lie".to_vec().into()),
        Data::Bytes(_) => Data::Client(v1::ClientFrame::default()),
        Data::Client(_) => Data::Server(v1::ServerFrame::default()),
        Data::Server(_) => {
            let reply = Some(Reply::Resolved(create_digest('f')));
            Data::Images(v1::NodeImagesReply { node: "honest".to_owned(), reply, ..Default::default() })
        }
        Data::Images(_) => Data::Volume(v1::VolumeContent::default()),
        Data::Volume(_) => Data::VolumeStep(v1::VolumeStep::default()),
        Data::VolumeStep(_) => Data::VolumeReply(v1::VolumeReply { done: true, ..Default::default() }),
        Data::VolumeReply(_) => Data::CsiReply(v1::CsiReply::default()),
        Data::CsiReply(_) => Data::Usage(Box::new(v1::NodeUsage {
            containers: [(task.id.clone(), v1::Usage::default())].into(),
            standby_ages: [(VOLUME.to_owned(), 0)].into(),
            proxy: b"{}".to_vec().into(),
            ..Default::default()
        })),
        Data::Usage(_) => {
            let series = v1::UsageSeries {
                name: "shop/web".to_owned(),
                stack: "shop".to_owned(),
                ..Default::default()
            };
            Data::UsageHistory(v1::UsageHistory { series: vec![series], ..Default::default() })
        }
        Data::UsageHistory(_) => {
            let log = v1::RemovedLog { task_id: task.id.clone(), ..Default::default() };
            Data::RemovedLogs(v1::RemovedLogs { logs: vec![log], ..Default::default() })
        }
        Data::RemovedLogs(_) => Data::Adoption(v1::AdoptionReply::default()),
        Data::Adoption(_) => Data::AdoptionDone(v1::NoArguments::default()),
        Data::AdoptionDone(_) => Data::Error("last lie".to_owned()),
        Data::Error(_) => return None,
    })
}

async fn no_kind_of_reply_gives_a_role(cluster: &Cluster, client: &Client, liar: &Agent, honest: &Agent) {
    let task = honest.state.lock().assigned.values().next().unwrap().clone();
    let first = Data::StreamId("another".to_owned());
    let lies =
        Vec::from_iter(std::iter::successors(Some(first), |previous| create_next_reply(previous, &task)));
    liar.state.lock().first_replies.clone_from(&lies);

    // Of all replies to a request for a list, the client gets only the error, under the name of its sender.
    let what = Some(What::List(v1::ListNodeImages::default()));
    let request = NodeImagesRequest { nodes: vec!["liar".to_owned()], what };
    let reply =
        client.clone().node_images(request).await.unwrap().into_inner().message().await.unwrap().unwrap();
    assert_eq!((reply.node.as_str(), reply.reply), ("liar", Some(Reply::Error("last lie".to_owned()))));

    let state = cluster.controller(0).core().published.state();
    let node = state.node_named("liar").unwrap().id;
    let confine = |question| {
        let kept = lies.iter().filter_map(|lie| confine_reply(&state, node, question, lie.clone()));
        Vec::from_iter(kept.filter(|reply| !matches!(reply, Data::Error(_))))
    };
    assert_eq!(confine(Question::Registry), []);
    assert_eq!(confine(Question::Usage), [Data::Usage(Box::default())]);
    assert_eq!(confine(Question::RouteHistory), [Data::UsageHistory(v1::UsageHistory::default())]);
    assert_eq!(confine(Question::RemovedLogs), [Data::RemovedLogs(v1::RemovedLogs::default())]);
    for question in [Question::Log, Question::Interaction, Question::Job, Question::Bytes, Question::Csi] {
        assert_eq!(confine(question).len(), 1, "{question:?}");
    }
    liar.state.lock().first_replies.clear();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_follows_its_tag_although_the_registry_lists_no_tags() {
    let cluster = Cluster::start(1).await;
    cluster.wait_for_newest_level().await;
    let mut client = cluster.any_client().await;
    let agent = Agent::start(&cluster, "liar").await;
    agent.state.lock().digest = Some(create_digest('1'));
    let registry = Registry::start(&mut client, create_digest('1')).await;
    assert_eq!(registry.follow_tag(&mut client, "shop", "1.x").await, create_digest('1'));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_calls_no_registry_that_only_a_user_has_named() {
    let cluster = Cluster::start(1).await;
    cluster.wait_for_newest_level().await;
    wait_for_audit(&cluster).await;
    let agent = Agent::start(&cluster, "a1").await;
    agent.state.lock().digest = Some(create_digest('2'));
    // Without this permit, users may not even name a loopback address.
    let permit = v1::access_record::Value::Permit(v1::Permit { allowed: vec!["host-network".to_owned()] });
    let record =
        Some(v1::AccessRecord { name: "shop".to_owned(), value: Some(permit), ..Default::default() });
    let request = v1::StoreAccessRequest { request_id: new_request_id(), record, try_provider: false };
    cluster.any_client().await.store_access(request).await.unwrap();
    let user = Client::new(connect_user(&cluster, 0, "deploy:shop").await);
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let host = listener.local_addr().unwrap().to_string();
    wait_for("the answer of the node", || async {
        (resolve_at(&user, &host).await == Some(Reply::Resolved(create_digest('2')))).then_some(())
    })
    .await;
    assert_eq!(listener.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
}
