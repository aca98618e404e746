//! Limits that hold whatever a client sends: for the files of projects, and for strangers at the console's
//! host name.

use std::collections::BTreeMap;

use futures::{StreamExt, stream};
use tonic::{Code, Status, Streaming, transport::Channel};

use crate::{
    agent::Agent,
    harness::{Client, Cluster, apply, create_web_stack, list_services, new_request_id, wait_for},
};
use wharf_identity::{CredentialsCell, connect};
use wharf_proto::{
    project::{CHUNK_BYTES, digest_chunk},
    v1::{
        self, EngineData, ProjectEntry, ProjectListing, console_api_client::ConsoleApiClient, mount,
        offered_mount::Meaning, project_api_client::ProjectApiClient, proxy_api_client::ProxyApiClient,
    },
};

async fn connect_as_admin(cluster: &Cluster) -> Channel {
    connect(&cluster.address(0), &CredentialsCell::new(cluster.context().credentials().unwrap()))
        .await
        .unwrap()
}

fn get_mounts(service: &mut v1::ServiceSpec) -> &mut Vec<v1::Mount> {
    &mut service.template.as_mut().unwrap().container.as_mut().unwrap().mounts
}

/// Returns a stack with a mount for each name, whose only file repeats one chunk. The file `a` hides them in
/// the project's listing.
fn create_stack_with_files(names: &[&str], mebibytes: usize) -> v1::StackSpec {
    let hiding = ProjectEntry { path: "a".to_owned(), ..Default::default() };
    let layout = Some(v1::ProjectLayout::default());
    let listing = Some(ProjectListing { layout, ..ProjectListing::from_entries([hiding]) });
    let mut spec = create_web_stack(1);
    let mut project = v1::Project { listing, ..Default::default() };
    let chunks = vec![digest_chunk(&vec![0; CHUNK_BYTES]); (mebibytes << 20) / CHUNK_BYTES];
    for name in names {
        let path = format!("a/{name}");
        let target = format!("/{name}");
        let size = (mebibytes as u64) << 20;
        let file =
            ProjectEntry { path: (*name).to_owned(), size, chunks: chunks.clone(), ..Default::default() };
        project.trees.insert(path.clone(), ProjectListing::from_entries([file]));
        let bind = v1::BindMount { source: format!("/project/{path}"), ..Default::default() };
        let mount =
            v1::Mount { target: target.clone(), kind: Some(mount::Kind::Bind(bind)), ..Default::default() };
        get_mounts(spec.services.get_mut("web").unwrap()).push(mount);
        project.mounts.push(v1::OfferedMount {
            service: "web".to_owned(),
            target,
            source: format!("./{path}"),
            path: Some(path),
            meaning: Meaning::Project.into(),
            is_chosen: true,
            ..Default::default()
        });
    }
    v1::StackSpec { project: Some(project), ..spec }
}

async fn read_service(client: &mut Client) -> v1::ServiceSpec {
    list_services(client).await.unwrap().remove(0).spec.unwrap()
}

#[track_caller]
fn assert_too_large<T: std::fmt::Debug>(result: Result<T, Status>, limit: &str) {
    let status = result.unwrap_err();
    assert!(status.code() == Code::InvalidArgument && status.message().contains(limit), "{status:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_chunks_count_towards_the_limits_of_a_project() {
    let cluster = Cluster::start(1).await;
    cluster.wait_for_newest_level().await;
    let mut client = cluster.any_client().await;
    let projects = ProjectApiClient::new(connect_as_admin(&cluster).await);
    let upload =
        v1::UploadProjectRequest { stack: "shop".to_owned(), chunks: vec![vec![0; CHUNK_BYTES].into()] };
    wait_for("the cluster has its key", || async {
        projects.clone().upload_project(upload.clone()).await.ok()
    })
    .await;

    assert_too_large(apply(&mut client, create_stack_with_files(&["x"], 11)).await, "10 MiB");
    assert_too_large(apply(&mut client, create_stack_with_files(&["x", "y", "z"], 9)).await, "20 MiB");

    // The service keeps these versions for rollbacks, so a spec can name them all.
    let mut stored = Vec::new();
    for name in ["x", "y", "z"] {
        let response = apply(&mut client, create_stack_with_files(&[name], 9)).await.unwrap();
        assert_eq!(response.missing_chunks, [""; 0]);
        stored.append(get_mounts(&mut read_service(&mut client).await));
    }
    let mut spec = create_web_stack(1);
    get_mounts(spec.services.get_mut("web").unwrap()).clone_from(&stored);
    assert_too_large(apply(&mut client, spec.clone()).await, "24 MiB");
    let plan = v1::PlanStackRequest { spec: Some(spec.clone()), ..Default::default() };
    assert_too_large(client.plan_stack(plan).await, "24 MiB");
    let single = v1::ApplyServiceRequest {
        request_id: new_request_id(),
        service: "shop/other".to_owned(),
        spec: spec.services.get("web").cloned(),
        ..Default::default()
    };
    assert_too_large(client.apply_service(single).await, "24 MiB");
    get_mounts(spec.services.get_mut("web").unwrap()).pop();
    apply(&mut client, spec).await.unwrap();
}

/// Sends a request as a node's proxy does. It announces a body of 6 bytes.
async fn post(node: &Channel, path: &str, sender: &str, body: &str) -> Streaming<EngineData> {
    let request = format!(
        "POST {path} HTTP/1.1\r\nHost: wharf.localhost\r\nOrigin: https://wharf.localhost\r\nX-Forwarded-Proto: https\r\n\
         X-Real-Ip: {sender}\r\nX-Gitlab-Token: wrong\r\nConnection: close\r\nContent-Length: 6\r\n\r\n{body}"
    );
    let requests = stream::iter([EngineData { data: request.into_bytes().into() }]).chain(stream::pending());
    ConsoleApiClient::new(node.clone()).tunnel_public(requests).await.unwrap().into_inner()
}

/// Reads a response up to the end of its connection.
async fn read_response(mut parts: Streaming<EngineData>) -> String {
    let mut response = String::new();
    while let Ok(Some(part)) = parts.message().await {
        response += &String::from_utf8_lossy(&part.data);
    }
    response
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_requests_of_one_address_stop_neither_the_logins_nor_the_webhooks_of_others() {
    let cluster = Cluster::start(1).await;
    cluster.wait_for_newest_level().await;
    let agent = Agent::start(&cluster, "one").await;
    let settings = BTreeMap::from([("console-host".to_owned(), "wharf.localhost".to_owned())]);
    let mut proxies = ProxyApiClient::new(connect_as_admin(&cluster).await);
    proxies.set_proxy(v1::SetProxyRequest { request_id: new_request_id(), settings }).await.unwrap();

    let mut slow = Vec::new();
    for path in ["/hooks/x", "/login"].repeat(5) {
        let node = connect(&cluster.address(0), &agent.cell).await.unwrap();
        for host in 0..26 {
            slow.push(post(&node, path, &format!("2001:db8::{host}"), "").await);
        }
    }
    let node = connect(&cluster.address(0), &agent.cell).await.unwrap();
    let webhook = read_response(post(&node, "/hooks/x", "192.0.2.1", "link=x").await).await;
    assert!(webhook.contains("the source or the secret is wrong"), "{webhook}");
    let login = read_response(post(&node, "/login", "192.0.2.1", "link=x").await).await;
    assert!(login.contains("Log in to Wharf") && !login.contains("too many"), "{login}");
    drop(slow);
}
