//! Makes every gRPC call with every role.

use super::table::{Answer, Entry, read_calls, read_project_file};
use bytes::{Buf, BufMut};
use prost::{
    DecodeError, Message,
    encoding::{DecodeContext, WireType, skip_field},
};
use std::{collections::BTreeMap, path::Path};
use tonic::{Code, Request, Status, client::Grpc, transport::Channel};
use wharf_identity::{ClientContext, CredentialsCell};
use wharf_proto::v1::{self, image_action, interaction::What, node_images_request, volume_job_request};
use wharf_tests::{Cluster, wait_for};

/// Encoded message of any type.
#[derive(Debug, Default)]
struct Encoded(Vec<u8>);

impl Message for Encoded {
    fn encode_raw(&self, buffer: &mut impl BufMut) {
        buffer.put_slice(&self.0);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        kind: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        skip_field(kind, tag, buffer, context)
    }

    fn encoded_len(&self) -> usize {
        self.0.len()
    }

    fn clear(&mut self) {
        self.0.clear();
    }
}

/// Encodes a message with these fields. The others have their defaults.
macro_rules! encode {
    ($type:ident { $($field:ident: $value:expr),* }) => {{
        #[allow(clippy::needless_update, reason = "some messages have no other fields")]
        let message = v1::$type { $($field: $value.into(),)* ..Default::default() };
        message.encode_to_vec()
    }};
}

fn create_id() -> Vec<u8> {
    fastrand::u128(..).to_be_bytes().to_vec()
}

/// Returns the names in a `oneof` of a message.
fn list_variants(file: &str, message: &str) -> Vec<String> {
    let text = read_project_file(&format!("proto/proto/wharf/v1/{file}.proto"));
    let lines = text
        .lines()
        .skip_while(|line| *line != format!("message {message} {{"))
        .skip_while(|line| !line.contains("oneof"));
    let fields =
        lines.skip(1).map(str::trim).take_while(|line| *line != "}").filter(|line| !line.starts_with("//"));
    fields.map(|line| line.split(' ').nth(1).unwrap().to_owned()).collect()
}

/// Returns all methods as `Service.Method`.
fn list_methods() -> Vec<String> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../proto/proto/wharf/v1");
    let mut methods = Vec::new();
    let mut service = String::new();
    for file in std::fs::read_dir(directory).unwrap() {
        for line in std::fs::read_to_string(file.unwrap().path()).unwrap().lines() {
            match line.trim().split([' ', '(']).collect::<Vec<_>>()[..] {
                ["service", name, ..] => name.clone_into(&mut service),
                ["rpc", name, ..] => methods.push(format!("{service}.{name}")),
                _ => {}
            }
        }
    }
    methods
}

/// Returns the table's entries with their services, and fails if a method or an interaction is missing.
fn read_entries() -> Vec<Entry> {
    let methods = list_methods();
    let mut entries = Vec::new();
    for Entry { name, needs } in read_calls("**gRPC:**") {
        let names = match name.strip_suffix('*') {
            Some(service) => methods.iter().filter(|method| method.starts_with(service)).cloned().collect(),
            None if name.contains('.') => vec![name],
            None => vec![format!("ControlApi.{name}")],
        };
        entries.extend(names.into_iter().map(|name| Entry { name, needs: needs.clone() }));
    }
    let variants = [
        ("interact", "Interaction", "Interact"),
        ("images", "ImageAction", "Interact/image"),
        ("control", "NodeImagesRequest", "NodeImages"),
    ];
    let kinds = variants.into_iter().flat_map(|(file, message, call)| {
        list_variants(file, message).into_iter().map(move |kind| format!("ControlApi.{call}/{kind}"))
    });
    let is_listed = |name: &String| {
        entries.iter().any(|entry| entry.name == *name || entry.name.starts_with(&format!("{name}/")))
    };
    let missing: Vec<String> = methods.into_iter().chain(kinds).filter(|name| !is_listed(name)).collect();
    assert!(missing.is_empty(), "docs/roles.md does not say who may call {missing:?}");
    entries
}

/// Objects of the stack `shop` that the requests name.
struct Objects {
    image: String,
    task: String,
    service: v1::Service,
}

impl Objects {
    fn create_template(&self, lifecycle: Option<v1::Lifecycle>) -> v1::TaskTemplate {
        let labels = [("wharf.stack".to_owned(), "shop".to_owned())].into();
        let command = Some(v1::StringList { items: vec!["true".to_owned()] });
        let container =
            v1::ContainerSpec { image: self.image.clone(), command, labels, lifecycle, ..Default::default() };
        v1::TaskTemplate { container: Some(container), ..Default::default() }
    }

    fn create_image_action(&self, kind: &str) -> image_action::What {
        let name = self.image.clone();
        let own = format!("{}/shop/copy", self.image.split('/').next().unwrap());
        match kind {
            "list" => image_action::What::List(v1::ListImages {}),
            "inspect" => image_action::What::Inspect(name),
            "pull" => image_action::What::Pull(v1::PullImage { name, ..Default::default() }),
            "find" => image_action::What::Find(v1::FindImage { name, ..Default::default() }),
            "tag" => image_action::What::Tag(v1::TagImage { source: name, name: own }),
            "remove" => image_action::What::Remove(v1::RemoveImages { images: vec![own] }),
            "push" => image_action::What::Push(v1::PushImage { name: own, login: None }),
            "load" => image_action::What::Load(v1::LoadImages {}),
            "save" => image_action::What::Save(v1::SaveImages { images: vec![name] }),
            "import" => image_action::What::Import(v1::ImportImage { name: own, ..Default::default() }),
            "build" => image_action::What::Build(v1::BuildImage { names: vec![own], ..Default::default() }),
            "check" => {
                let registry = name.split('/').next().unwrap().to_owned();
                image_action::What::Check(v1::RegistryLogin {
                    registry,
                    user: "ann".to_owned(),
                    password: "x".into(),
                })
            }
            "prune_builds" => image_action::What::PruneBuilds(v1::PruneBuilds {}),
            _ => panic!("no request for the action {kind} on images"),
        }
    }

    fn create_interaction(&self, kind: &str) -> v1::Interaction {
        let path = || "/bin".into();
        if kind == "copy_volume" {
            let direction =
                v1::copy_volume::Direction::CopyOut(v1::CopyOut { path: path(), ..Default::default() });
            let what = What::CopyVolume(v1::CopyVolume { direction: Some(direction), volume: None });
            return v1::Interaction { target: "shop_grpc".to_owned(), what: Some(what) };
        }
        let what = match kind {
            "exec" => What::Exec(v1::Exec { command: vec!["true".to_owned()], ..Default::default() }),
            "attach" | "attach/output" => What::Attach(v1::Attach { input: kind == "attach", owner: false }),
            "run" => What::Run(v1::Run {
                request_id: create_id().into(),
                name: format!("once{}", fastrand::u32(..)),
                template: Some(self.create_template(None)),
                detach: true,
                remove: true,
                ..Default::default()
            }),
            "tool" => What::Tool(v1::ExecTool {
                image: self.image.clone(),
                exec: Some(v1::Exec { command: vec!["true".to_owned()], ..Default::default() }),
            }),
            "probe" => What::Probe(v1::ConnectionProbe { host: String::new(), port: 80 }),
            "connect" => What::Connect(v1::PortConnection { port: 80 }),
            "kill" => What::Kill(v1::Kill { signal: 18, stop: None }),
            "top" => What::Top(v1::Top {}),
            "stats" => What::Stats(v1::Stats {}),
            "copy_out" => What::CopyOut(v1::CopyOut { path: "/etc".into(), ..Default::default() }),
            "copy_in" => What::CopyIn(v1::CopyIn { path: path(), ..Default::default() }),
            "stat_path" => What::StatPath(v1::StatPath { path: path() }),
            "pause" => What::Pause(v1::Pause { paused: false }),
            "diff" => What::Diff(v1::Diff {}),
            "inspect" => What::Inspect(v1::Inspect {}),
            "export" => What::Export(v1::Export {}),
            "commit" => {
                let store = self.image.split('/').next().unwrap().to_owned();
                What::Commit(v1::Commit {
                    name: format!("{store}/shop/copy"),
                    local: true,
                    store,
                    ..Default::default()
                })
            }
            "build" => What::Build(v1::Build {
                name: format!("{}/shop/copy", self.image.split('/').next().unwrap()),
                ..Default::default()
            }),
            "start" => What::Start(v1::StartContainer::default()),
            "stop" => What::Stop(v1::StopContainer { restart: true, ..Default::default() }),
            "resize" => What::Resize(v1::ResizeTerminal {
                size: Some(v1::WindowSize { rows: 9, columns: 9 }),
                exec: String::new(),
            }),
            "update" => What::Update(v1::UpdateContainer::default()),
            "wait" => What::Wait(v1::WaitContainer::default()),
            "checkpoint" => What::Checkpoint(v1::CheckpointAction {
                action: Some(v1::checkpoint_action::Action::Remove("none".to_owned())),
                exit: false,
            }),
            "describe_node" => What::DescribeNode(v1::DescribeNode::default()),
            _ => {
                let store = self.image.split('/').next().unwrap().to_owned();
                What::Image(v1::ImageAction {
                    what: Some(self.create_image_action(kind.trim_start_matches("image/"))),
                    store,
                })
            }
        };
        let is_for_node = matches!(what, What::Image(_) | What::Build(_) | What::DescribeNode(_));
        v1::Interaction { target: if is_for_node { "a1" } else { "run/grpc" }.to_owned(), what: Some(what) }
    }

    fn create_service_change(&self, change: impl FnOnce(&mut v1::ServiceSpec)) -> Vec<u8> {
        let mut spec = self.service.spec.clone().unwrap();
        change(&mut spec);
        encode!(ApplyServiceRequest {
            request_id: create_id(),
            service: "shop/web",
            spec: spec,
            expected_version: self.service.version
        })
    }

    /// Returns a request that an allowed caller can send. The gate refuses the other methods before it reads
    /// their request.
    fn create_request(&self, name: &str) -> Vec<u8> {
        let id = create_id();
        let image = self.image.clone();
        let unchanged = v1::StackSpec { name: "shop".to_owned(), ..Default::default() };
        let labels = BTreeMap::from([("wharf.stack".to_owned(), "shop".to_owned())]);
        let volume_job =
            |what| encode!(VolumeJobRequest { names: ["shop_grpc".to_owned()], what: Some(what) });
        let node_images = |what| encode!(NodeImagesRequest { what: Some(what) });
        match name.trim_start_matches("ControlApi.") {
            "Get" | "Watch" => {
                encode!(GetRequest { kind: v1::Kind::Service, level: wharf_client::CLIENT_LEVEL })
            }
            "ListAccess" => encode!(ListAccessRequest { kind: "account" }),
            "ListAccess/permit" => encode!(ListAccessRequest { kind: "permit" }),
            "ListAccess/quota" => encode!(ListAccessRequest { kind: "quota" }),
            "NodeImages/list" => node_images(node_images_request::What::List(v1::ListNodeImages {})),
            "NodeImages/prune" => {
                node_images(node_images_request::What::Prune(v1::PruneNodeImages::default()))
            }
            "NodeImages/pull" => {
                node_images(node_images_request::What::Pull(v1::PullNodeImage { name: image }))
            }
            "NodeImages/probe" => node_images(node_images_request::What::Probe(v1::ProbeImage::default())),
            "NodeImages/copy" => node_images(node_images_request::What::Copy(v1::CopyImage::default())),
            "NodeImages/refill" => {
                node_images(node_images_request::What::Refill(v1::RefillRegistry::default()))
            }
            "NodeImages/resolve" => {
                node_images(node_images_request::What::Resolve(v1::ResolveImage { name: image }))
            }
            "NodeImages/volumes" => {
                node_images(node_images_request::What::Volumes(v1::ResolveImage { name: image }))
            }
            "AuditApi.ReadAudit" => encode!(ReadAuditRequest { stack: "shop" }),
            "Logs" => encode!(LogsRequest { target: "shop/web" }),
            "RunVolumeJob/list" => volume_job(volume_job_request::What::ListSnapshots(v1::NoArguments {})),
            "RunVolumeJob" => volume_job(volume_job_request::What::RemoveSnapshot("none".to_owned())),
            "ScaleServices" => {
                encode!(ScaleServicesRequest { request_id: id, replicas: [("shop/web".to_owned(), 1)] })
            }
            "NotifyApi.SetSilence" => {
                encode!(SetSilenceRequest { request_id: id, stack: "shop", duration: 1000_u64 })
            }
            "SourceApi.SetSource" => encode!(SetSourceRequest { request_id: id, name: "shop" }),
            "SourceApi.RemoveSource"
            | "SourceApi.ReadSource"
            | "SourceApi.DeploySource"
            | "SourceApi.ApproveSource" => {
                encode!(SourceRequest { request_id: id, name: "shop" })
            }
            "RestartService" => encode!(RestartServiceRequest { request_id: id, service: "shop/idle" }),
            "RestartServices" => {
                encode!(RestartServicesRequest {
                    request_id: id,
                    stack: "shop",
                    services: ["idle".to_owned()]
                })
            }
            "SwitchServices" => encode!(SwitchServicesRequest { request_id: id, stack: "shop", start: true }),
            "StartRun" => encode!(StartRunRequest { request_id: id, service: "shop/idle" }),
            "CancelRuns" => encode!(CancelRunsRequest { request_id: id, service: "shop/idle" }),
            "RestartTasks" => {
                encode!(RestartTasksRequest { request_id: id, tasks: ["shop/spare.1".to_owned()] })
            }
            "ApplyService/scale" => self.create_service_change(|spec| spec.posted = "[]".to_owned()),
            "ApplyService" => self.create_service_change(|spec| spec.labels = labels),
            "PlanStack" => encode!(PlanStackRequest { changes: unchanged }),
            "ApplyStack" => encode!(ApplyStackRequest { request_id: id, changes: unchanged }),
            "ProjectApi.UploadProject" => encode!(UploadProjectRequest { stack: "shop" }),
            "ProjectApi.UploadDirectory" => encode!(UploadDirectoryRequest { stack: "shop" }),
            "ProjectApi.LocateDirectory" => encode!(LocateDirectoryRequest { stack: "shop" }),
            "ProjectApi.ReadProject" => encode!(ReadProjectRequest { stack: "shop" }),
            "PromoteRollout" => encode!(PromoteRolloutRequest { request_id: id, service: "shop/idle" }),
            "PlanUndo" => encode!(PlanUndoRequest { service: "shop/idle" }),
            "UndoRollout" => encode!(UndoRolloutRequest { request_id: id, service: "shop/idle" }),
            "CreateContainer" => encode!(CreateContainerRequest {
                request_id: id,
                template: self.create_template(Some(v1::Lifecycle::default()))
            }),
            "RenameContainer" => {
                encode!(RenameContainerRequest { request_id: id, service: "run/grpc", name: "grpc" })
            }
            "StoreFile" => encode!(StoreFileRequest {
                request_id: id,
                kind: "secret",
                name: "shop_new",
                labels: labels,
                data: "x"
            }),
            "LabelFile" => encode!(LabelFileRequest { request_id: id, kind: "secret", name: "shop_new" }),
            "RemoveFile" => encode!(RemoveFileRequest { request_id: id, kind: "secret", name: "shop_new" }),
            "GetRecipient" => encode!(GetRecipientRequest {
                request_id: id,
                key: v1::SopsKey { stack: "shop".to_owned(), previews: false }
            }),
            "UnlockFile" => {
                encode!(UnlockFileRequest { key: v1::SopsKey { stack: "shop".to_owned(), previews: false } })
            }
            "CreateVolume" => encode!(CreateVolumeRequest { request_id: id, name: "shop_new" }),
            "UseVolume" => encode!(UseVolumeRequest { request_id: id, name: "shop_grpc", node: "a1" }),
            "ReportBuild" => encode!(ReportBuildRequest { request_id: id, stack: "shop" }),
            "DismissNotice" => encode!(DismissNoticeRequest { request_id: id, id: "left-behind:shop_grpc" }),
            "MoveVolume" => encode!(MoveVolumeRequest { request_id: id, name: "shop_grpc", to: "a1" }),
            "RemoveVolume" => encode!(RemoveVolumeRequest { request_id: id, name: "shop_new" }),
            "ListDeletedVolumes" => encode!(ListDeletedVolumesRequest { stack: "shop" }),
            "UndeleteVolume" => encode!(UndeleteVolumeRequest { request_id: id, id: "1", name: "shop_new" }),
            "EraseVolume" => encode!(EraseVolumeRequest { request_id: id, id: "1", name: "shop_new" }),
            "MoveTask" => encode!(MoveTaskRequest { request_id: id, task: &self.task, to: "a1" }),
            "CreateNetwork" => encode!(CreateNetworkRequest { request_id: id, name: "shop_new" }),
            "ConnectTask" => {
                encode!(ConnectTaskRequest { request_id: id, network: "shop_default", task: "run/grpc.1" })
            }
            "DisconnectTask" => {
                encode!(DisconnectTaskRequest { request_id: id, network: "shop_default", task: "run/grpc.1" })
            }
            "RemoveNetwork" => encode!(RemoveNetworkRequest { request_id: id, name: "shop_new" }),
            "RemoveService" => encode!(RemoveServiceRequest { request_id: id, service: "run/grpc" }),
            "PlanRemoval" => {
                encode!(PlanRemovalRequest {
                    target: v1::plan_removal_request::Target::Stack("shop".to_owned())
                })
            }
            "RemoveStack" => encode!(RemoveStackRequest { request_id: id, stack: "shop" }),
            other => other.strip_prefix("Interact/").map_or_else(Vec::new, |kind| {
                encode!(ClientFrame { frame: v1::client_frame::Frame::Begin(self.create_interaction(kind)) })
            }),
        }
    }
}

fn create_path(name: &str) -> String {
    format!("/wharf.v1.{}", name.split('/').next().unwrap().replace('.', "/"))
}

/// Sends the frame in a file, and returns the status in the headers of the response.
fn call_without_certificate(address: &str, name: &str, frame: &str) -> Status {
    let url = format!("https://{address}{}", create_path(name));
    let data = format!("@{frame}");
    let args = [
        "-sik",
        "--noproxy",
        "*",
        "--http2",
        "-H",
        "content-type: application/grpc",
        "--data-binary",
        &data,
        &url,
    ];
    // curl prints nothing if the refusal ends the stream before it has sent the request.
    let code = wait_for(&format!("curl gets the status of {name}"), 60, || {
        let output = std::process::Command::new("curl").args(args).output().unwrap();
        String::from_utf8_lossy(&output.stdout)
            .lines()
            .find_map(|line| line.split_once("grpc-status: ")?.1.parse().ok())
    });
    Status::new(Code::from_i32(code), "")
}

/// Sends one message, and returns the status with which the response begins.
async fn call(channel: Channel, name: String, request: Vec<u8>) -> Status {
    let path = create_path(&name);
    let mut client = Grpc::new(channel);
    let codec = tonic_prost::ProstCodec::<Encoded, Encoded>::default();
    client.ready().await.unwrap();
    let response = client
        .streaming(Request::new(tokio_stream::once(Encoded(request))), path.parse().unwrap(), codec)
        .await;
    response.map_or_else(|status| status, |_| Status::ok(""))
}

/// Returns the differences from the table. This removes the stack `shop`.
pub fn compare_calls(cluster: &Cluster, image: &str, unused: &str) -> Vec<String> {
    let entries = read_entries();
    let address = cluster.controller_addresses().remove(0);
    let load =
        |caller: &str| ClientContext::load(Path::new(&cluster.path(&format!("{caller}.json")))).unwrap();
    let contexts: Vec<(&str, ClientContext)> =
        super::table::CALLERS[1..].iter().map(|caller| (*caller, load(caller))).collect();
    let (image, unused) = (image.to_owned(), unused.to_owned());
    let task = cluster.running_tasks("shop/web").remove(0).id;
    let empty = cluster.write_file("empty-frame", "\0\0\0\0\0");
    let compare = async move {
        let mut channels = BTreeMap::new();
        for (caller, context) in contexts {
            let credentials = CredentialsCell::new(context.credentials().unwrap());
            channels.insert(caller, wharf_identity::connect(&address, &credentials).await.unwrap());
        }
        let mut admin = v1::control_api_client::ControlApiClient::new(channels["admin"].clone());
        let mut differences = Vec::new();
        for entry in entries {
            let request = v1::GetRequest {
                kind: v1::Kind::Service.into(),
                names: vec!["shop/web".to_owned()],
                level: wharf_client::CLIENT_LEVEL,
                ..Default::default()
            };
            let service = match admin
                .get(request)
                .await
                .ok()
                .and_then(|response| response.into_inner().objects.pop()?.object)
            {
                Some(v1::object::Object::Service(service)) => *service,
                _ => v1::Service::default(),
            };
            let image = if entry.name.ends_with("/image/save") { &unused } else { &image };
            let objects = Objects { image: image.clone(), task: task.clone(), service };
            let mut answers = BTreeMap::new();
            answers.insert("stranger", call_without_certificate(&address, &entry.name, &empty));
            for caller in super::table::CALLERS.into_iter().skip(1) {
                answers.insert(
                    caller,
                    call(channels[caller].clone(), entry.name.clone(), objects.create_request(&entry.name))
                        .await,
                );
            }
            differences.extend(entry.compare(|caller| {
                let status = &answers[caller];
                // A wrong code or token is refused in the same way for everybody.
                let is_like_admin = entry.needs == "nothing" && status.code() == answers["admin"].code();
                Answer {
                    is_refused: matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated)
                        && !is_like_admin,
                    is_missing: status.code() == Code::NotFound,
                    text: format!("{:?} {}", status.code(), status.message()),
                }
            }));
        }
        differences
    };
    cluster.client_host().spawn(compare).join().unwrap()
}

/// Asks about the data of `shop` as users who may not deploy there. No answer tells whether that data exists.
pub fn ask_about_data(cluster: &Cluster) {
    use v1::plan_removal_request::Target;
    let address = cluster.controller_addresses().remove(0);
    let load =
        |caller: &str| ClientContext::load(Path::new(&cluster.path(&format!("{caller}.json")))).unwrap();
    let contexts = ["none", "other", "view", "operate"].map(load);
    let plan = |target: Target| ("ControlApi.PlanRemoval", encode!(PlanRemovalRequest { target: target }));
    let remove = move |names: &[&str], node: &str| {
        let names = names.iter().map(ToString::to_string).collect();
        plan(Target::Volumes(v1::VolumeRemoval { names, node: node.to_owned(), ..Default::default() }))
    };
    let resolve = |name: &str| {
        let what = volume_job_request::What::ResolveConflicts(v1::ResolveConflicts { takes_project: true });
        ("ControlApi.RunVolumeJob", encode!(VolumeJobRequest { names: [name.to_owned()], what: Some(what) }))
    };
    let requests = [
        plan(Target::Node(v1::NodeRemoval { node: "a1".to_owned(), ..Default::default() })),
        plan(Target::Stack("shop".to_owned())),
        plan(Target::Stack("shop3".to_owned())),
        remove(&["shop_grpc"], ""),
        remove(&["shop_grpc"], "a1"),
        remove(&["shop_missing"], ""),
        remove(&["shop2_own", "shop_grpc"], ""),
        resolve("shop_grpc"),
        resolve("shop_missing"),
    ];
    let ask = async move {
        for context in contexts {
            let credentials = CredentialsCell::new(context.credentials().unwrap());
            let channel = wharf_identity::connect(&address, &credentials).await.unwrap();
            for (number, (name, request)) in requests.iter().enumerate() {
                let status = call(channel.clone(), (*name).to_owned(), request.clone()).await;
                assert_eq!(
                    status.code(),
                    Code::PermissionDenied,
                    "{}, request {number}: {status}",
                    context.name
                );
            }
        }
    };
    cluster.client_host().spawn(ask).join().unwrap();
}

/// Attaches to the container `run/grpc` as a user with the role view, sends SIGKILL, and detaches.
pub fn send_signal_as_viewer(cluster: &Cluster) {
    use v1::client_frame::Frame;
    let context = ClientContext::load(Path::new(&cluster.path("view.json"))).unwrap();
    let address = cluster.controller_addresses().remove(0);
    let attach =
        v1::Interaction { target: "run/grpc".to_owned(), what: Some(What::Attach(v1::Attach::default())) };
    let frames = [Frame::Begin(attach), Frame::Signal(9), Frame::Leave(v1::Leave {})]
        .map(|frame| v1::ClientFrame { frame: Some(frame) });
    let send = async move {
        let channel =
            wharf_identity::connect(&address, &CredentialsCell::new(context.credentials().unwrap()))
                .await
                .unwrap();
        let response =
            v1::control_api_client::ControlApiClient::new(channel).interact(tokio_stream::iter(frames)).await;
        let mut frames = response.unwrap().into_inner();
        while let Ok(Some(_)) = frames.message().await {}
    };
    cluster.client_host().spawn(send).join().unwrap();
}

/// Repeats an accepted write after the account has lost its role. The response would have the current
/// environment.
pub fn repeat_write_as_viewer(cluster: &Cluster, image: &str) {
    super::add_user(cluster, "former", &["deploy:shop"]);
    let container = v1::ContainerSpec {
        image: image.to_owned(),
        lifecycle: Some(v1::Lifecycle::default()),
        ..Default::default()
    };
    let template = v1::TaskTemplate { container: Some(container), ..Default::default() };
    let request = v1::CreateContainerRequest {
        request_id: create_id().into(),
        name: "repeated".to_owned(),
        template: Some(template),
        ..Default::default()
    };
    let send = || {
        let context = ClientContext::load(Path::new(&cluster.path("former.json"))).unwrap();
        let address = cluster.controller_addresses().remove(cluster.leader());
        let request = request.clone();
        let call = async move {
            let credentials = CredentialsCell::new(context.credentials().unwrap());
            let channel = wharf_identity::connect(&address, &credentials).await.unwrap();
            v1::control_api_client::ControlApiClient::new(channel)
                .create_container(request)
                .await
                .map(drop)
                .map_err(|status| status.code())
        };
        cluster.client_host().spawn(call).join().unwrap()
    };
    assert_eq!((send(), send()), (Ok(()), Ok(())));
    cluster.run_ok(&["user", "set", "former", "--remove-role", "deploy:shop", "--add-role", "view:shop"]);
    assert_eq!(send(), Err(Code::PermissionDenied));
    cluster.docker().run_ok(&["rm", "repeated"]);
}
