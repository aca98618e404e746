//! Tests BuildKit's API with a fake client and a fake node. Like `buildx`, the client opens two connections:
//! one on which it calls the engine, and a session on which the engine calls the client.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod client;
mod node;

use std::{collections::BTreeMap, io::Read, sync::Arc};

use futures::StreamExt;
use prost::Message;
use serde_json::Value;
use tonic::{Code, Request, transport::Channel};
use wharf_engine::{Engine, Scope, local_channel};
use wharf_proto::v1::BuildOutput;

use api::{
    control::{
        Exporter, InfoRequest, ListWorkersRequest, SolveRequest, StatusRequest, StatusResponse,
        control_client::ControlClient,
    },
    frontend::{
        self, Definition, EvaluateRequest, FrontendResult, PingRequest, ReturnRequest,
        frontend_result::Images, llb_bridge_client::LlbBridgeClient,
    },
};
use client::Client;
use node::{IMAGE_ID, Node};

/// Messages and services of BuildKit, generated from `buildkit/proto/*.proto`.
#[allow(missing_docs, dead_code, clippy::all, clippy::pedantic, reason = "generated code")]
mod api {
    pub mod control {
        tonic::include_proto!("moby.buildkit.v1");
    }
    pub mod frontend {
        tonic::include_proto!("moby.buildkit.v1.frontend");
    }
    pub mod files {
        tonic::include_proto!("moby.filesync.v1");
    }
    pub mod secrets {
        tonic::include_proto!("moby.buildkit.secrets.v1");
    }
    pub mod ssh {
        tonic::include_proto!("moby.sshforward.v1");
    }
}

fn exporter(kind: &str, attributes: &[(&str, &str)]) -> Exporter {
    let attributes = attributes.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    Exporter { r#type: kind.to_owned(), attributes: attributes.collect() }
}

fn start(node: &Node) -> Arc<Engine> {
    Engine::new(local_channel(node.service()), Scope::Node("1".to_owned()), "/run/docker.sock")
}

/// Adds the id of the build to a call of the frontend.
fn in_build<T>(id: &'static str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("buildkit-controlapi-buildid", id.parse().unwrap());
    request
}

/// Calls the frontend, and returns its result.
async fn call_frontend(
    connection: &Channel,
    id: &'static str,
    attributes: &[(&str, &str)],
    inputs: BTreeMap<String, Definition>,
) -> FrontendResult {
    let mut service = LlbBridgeClient::new(connection.clone());
    let capabilities = service.ping(in_build(id, PingRequest {})).await.unwrap().into_inner();
    assert!(!capabilities.frontend_capabilities.is_empty() && !capabilities.build_capabilities.is_empty());
    let request = frontend::SolveRequest {
        frontend: "dockerfile.v0".to_owned(),
        attributes: exporter("", attributes).attributes,
        inputs,
        ..frontend::SolveRequest::default()
    };
    service.solve(in_build(id, request)).await.unwrap().into_inner().result.unwrap()
}

/// Selects the result of a build.
async fn select_result(connection: &Channel, id: &'static str, result: FrontendResult) {
    let request = ReturnRequest { result: Some(result), failure: None };
    LlbBridgeClient::new(connection.clone()).r#return(in_build(id, request)).await.unwrap();
}

async fn read_status(connection: Channel, id: &str) -> Vec<StatusResponse> {
    let request = StatusRequest { id: id.to_owned() };
    let stream = ControlClient::new(connection).status(request).await.unwrap().into_inner();
    stream.map(Result::unwrap).collect().await
}

fn read_archive(archive: &[u8]) -> BTreeMap<String, String> {
    let mut files = BTreeMap::new();
    for entry in tar::Archive::new(archive).entries().unwrap() {
        let mut entry = entry.unwrap();
        let path = entry.path().unwrap().display().to_string();
        let mut content = String::new();
        entry.read_to_string(&mut content).unwrap();
        files.insert(path, content);
    }
    files
}

#[tokio::test]
async fn buildx_builds_and_pushes_an_image() {
    let node = Node::default();
    let engine = start(&node);
    let client = Client::new(&[
        (
            "context",
            &[
                (".dockerignore", "*.log\n"),
                ("Dockerfile", "FROM busybox\n"),
                // Needs several packets.
                ("big", &"x".repeat(200_000)),
                ("empty", ""),
            ],
        ),
        ("dockerfile", &[("Dockerfile", "FROM busybox\n")]),
    ]);
    client.open_session(&engine, "s1").await;
    let connection = client::connect(&engine).await;
    let request = SolveRequest {
        id: "b1".to_owned(),
        session: "s1".to_owned(),
        exporters: vec![exporter("moby", &[("name", "r.io/app:1"), ("push", "true")])],
        ..SolveRequest::default()
    };
    let mut control = ControlClient::new(connection.clone());
    // Like `buildx`, the client starts the build, calls the frontend and reads the progress at the same time.
    let (solved, (), status) = tokio::join!(
        control.solve(request),
        async {
            let attributes = [("filename", "Dockerfile"), ("build-arg:A", "1")];
            let result = call_frontend(&connection, "b1", &attributes, BTreeMap::new()).await;
            select_result(&connection, "b1", result).await;
        },
        read_status(connection.clone(), "b1"),
    );
    let result = solved.unwrap().into_inner().result;
    assert_eq!(result["containerimage.config.digest"], IMAGE_ID);
    assert_eq!(result["containerimage.digest"], "sha256:pushed");
    assert_eq!(result["image.name"], "r.io/app:1");

    let build = node.take_build();
    assert_eq!(build.request.dockerfile_text.as_deref(), Some("FROM busybox\n"));
    assert_eq!((build.request.names, build.request.args["A"].as_str()), (vec!["r.io/app:1".to_owned()], "1"));
    let files = read_archive(&build.archive);
    assert_eq!(files.keys().collect::<Vec<_>>(), [".dockerignore", "Dockerfile", "big", "empty"]);
    assert_eq!(files["big"].len(), 200_000);
    assert_eq!(client.excluded(), ["*.log"]);
    let answers = build.answers;
    assert_eq!((answers.logins[0].registry.as_str(), answers.logins[0].user.as_str()), ("r.io", "ann"));
    assert_eq!((&answers.secrets["token"][..], answers.agents.len()), (&b"hunter2"[..], 1));
    // The node has requested this secret, too, but the client does not have it.
    assert!(!answers.secrets.contains_key("other"));
    assert_eq!(build.agent_reply, "reply to list");
    assert_eq!(node.pushed(), ["r.io/app:1 as ann"]);

    let vertexes: Vec<_> = status.iter().flat_map(|message| &message.vertexes).collect();
    for name in ["[internal] load build context", "[1/1] RUN make", "pushing r.io/app:1"] {
        let is_complete = |vertex: &&&api::control::Vertex| vertex.name == name && vertex.completed.is_some();
        assert!(vertexes.iter().find(is_complete).is_some_and(|vertex| vertex.error.is_empty()), "{name}");
    }
    assert!(status.iter().flat_map(|message| &message.logs).any(|log| log.data == "made\n"));
}

#[tokio::test]
async fn an_image_is_the_build_context_of_another_build() {
    let node = Node::default();
    let engine = start(&node);
    let files: &[(&str, &str)] = &[("Dockerfile", "FROM base\n")];
    Client::new(&[("context", files), ("dockerfile", files)]).open_session(&engine, "s6").await;
    let connection = client::connect(&engine).await;
    let mut control = ControlClient::new(connection.clone());
    let mut other_control = control.clone();
    let request = |id: &str, exporters| SolveRequest {
        id: id.to_owned(),
        session: "s6".to_owned(),
        exporters,
        ..SolveRequest::default()
    };
    let base = request("base", Vec::new());
    let app = request("app", vec![exporter("moby", &[("name", "app")])]);
    let (built_base, built_app, ()) = tokio::join!(other_control.solve(base), control.solve(app), async {
        // Like `buildx`, the client selects the result of `base` only after it has passed this result to the
        // build `app`.
        let base = call_frontend(&connection, "base", &[], BTreeMap::new()).await;
        let Some(Images::One(reference)) = &base.images else { panic!("one image was built") };
        let inputs = BTreeMap::from([("0-base".to_owned(), reference.definition.clone().unwrap())]);
        let app = call_frontend(&connection, "app", &[("context:base", "input:0-base")], inputs).await;
        let evaluate = in_build("base", EvaluateRequest { id: reference.id.clone() });
        LlbBridgeClient::new(connection.clone()).evaluate(evaluate).await.unwrap();
        tokio::join!(select_result(&connection, "app", app), select_result(&connection, "base", base));
    });
    assert!(built_base.unwrap().into_inner().result.is_empty(), "the client has not requested this image");
    assert_eq!(built_app.unwrap().into_inner().result["image.name"], "app");
    assert_eq!(node.take_build().request.image_contexts["base"], IMAGE_ID);
}

#[tokio::test]
async fn an_archive_is_sent_to_the_client() {
    let node = Node::default();
    let engine = start(&node);
    let client = Client::new(&[("context", &[]), ("dockerfile", &[("dockerfile", "FROM scratch\n")])]);
    // If several builds share a session, clients open it inside a call.
    let connection = client::connect(&engine).await;
    client.open_session_in_call(connection.clone(), "s2").await;
    let request = SolveRequest {
        id: "b2".to_owned(),
        session: "s2".to_owned(),
        frontend: "dockerfile.v0".to_owned(),
        exporter: "tar".to_owned(),
        ..SolveRequest::default()
    };
    let solved = ControlClient::new(connection).solve(request).await.unwrap();
    assert!(solved.into_inner().result.is_empty());
    assert_eq!(node.take_build().request.output(), BuildOutput::Files);
    assert_eq!(client.received(), "the files");
}

#[tokio::test]
async fn a_node_that_refuses_known_contents_gets_all_files() {
    let node = Node::default();
    let engine = start(&node);
    let files: &[(&str, &str)] = &[("Dockerfile", "FROM scratch\n"), ("page", "text")];
    Client::new(&[("context", files), ("dockerfile", files)]).open_session(&engine, "s7").await;
    let mut control = ControlClient::new(client::connect(&engine).await);
    for (id, refused_offers) in [("first", 0), ("second", 1)] {
        let request = SolveRequest {
            id: id.to_owned(),
            session: "s7".to_owned(),
            frontend: "dockerfile.v0".to_owned(),
            exporters: vec![exporter("moby", &[("name", "app")])],
            ..SolveRequest::default()
        };
        control.solve(request).await.unwrap();
        assert_eq!(read_archive(&node.take_build().archive)["page"], "text");
        assert_eq!(node.refused_offers(), refused_offers);
    }
}

#[tokio::test]
async fn errors_reach_the_client() {
    let node = Node::default();
    let engine = start(&node);
    let client = Client::new(&[("context", &[]), ("dockerfile", &[])]);
    client.open_session(&engine, "s3").await;
    let connection = client::connect(&engine).await;
    let mut control = ControlClient::new(connection.clone());
    let request = |id: &str, frontend: &str| SolveRequest {
        id: id.to_owned(),
        session: "s3".to_owned(),
        frontend: frontend.to_owned(),
        ..SolveRequest::default()
    };
    let error = control.solve(request("b3", "dockerfile.v0")).await.unwrap_err();
    assert!(error.message().contains("open Dockerfile: no such file"), "{error}");
    let status = read_status(connection, "b3").await;
    let vertexes = status.iter().flat_map(|message| &message.vertexes);
    assert!(vertexes.last().unwrap().error.contains("open Dockerfile"));
    let error = control.solve(request("b4", "gateway.v0")).await.unwrap_err();
    assert_eq!(error.code(), Code::Unknown, "clients print other codes");
    assert!(error.message().contains("gateway.v0"), "{error}");
}

#[tokio::test]
async fn clients_learn_what_the_builder_supports() {
    let engine = start(&Node::default());
    let mut control = ControlClient::new(client::connect(&engine).await);
    let workers = control.list_workers(ListWorkersRequest {}).await.unwrap().into_inner().workers;
    assert_eq!((workers.len(), workers[0].platforms[0].os.as_str()), (1, "linux"));
    let version = control.info(InfoRequest {}).await.unwrap().into_inner().version.unwrap();
    assert!(version.version.starts_with('v'));
}

#[tokio::test]
async fn docker_20_10_gets_the_progress_in_the_response() {
    let node = Node::default();
    let engine = start(&node);
    let files: &[(&str, &str)] = &[("Dockerfile", "FROM busybox\n")];
    let client = Client::new(&[("context", files), ("dockerfile", files)]);
    client.open_session(&engine, "s5").await;
    let uri = "/v1.41/build?version=2&remote=client-session&session=s5&buildid=b5&t=app&dockerfile=Dockerfile&outputs=[]";
    let body = client::post(&engine, uri, "").await;
    let messages: Vec<Value> =
        serde_json::Deserializer::from_str(&body).into_iter().map(Result::unwrap).collect();
    let (last, traces) = messages.split_last().unwrap();
    assert_eq!(last["aux"]["ID"], IMAGE_ID);
    let decode = |message: &Value| {
        use base64::{Engine as _, engine::general_purpose::STANDARD};
        assert_eq!(message["id"], "moby.buildkit.trace");
        let data = STANDARD.decode(message["aux"].as_str().unwrap()).unwrap();
        StatusResponse::decode(data.as_slice()).unwrap()
    };
    assert!(traces.iter().map(decode).any(|status| status.logs.iter().any(|log| log.data == "made\n")));
    assert_eq!(node.take_build().request.names, ["app"]);
}

#[tokio::test]
async fn the_build_context_can_be_in_the_body() {
    let node = Node::default();
    let engine = start(&node);
    Client::new(&[]).open_session(&engine, "s6").await;
    let body = client::post(&engine, "/v1.41/build?version=2&session=s6&t=app", "the archive").await;
    assert!(body.contains(IMAGE_ID), "{body}");
    let build = node.take_build();
    assert_eq!(
        (build.request.dockerfile.as_str(), build.archive.as_slice()),
        ("Dockerfile", &b"the archive"[..])
    );
}
