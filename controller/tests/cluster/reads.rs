//! Reads and watches.

use std::{collections::BTreeMap, time::Duration};

use tonic::{Code, Streaming};

use crate::{
    agent::Agent,
    harness::{
        Client, Cluster, apply, create_web_stack, get, list_services, list_tasks, request_kind, wait_for,
        wait_for_running,
    },
};
use wharf_proto::v1::{GetRequest, Kind, WatchResponse, object::Object, watch_response::Change};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_name_is_reported() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(0).await;
    apply(&mut client, create_web_stack(2)).await.unwrap();
    for (kind, name) in [
        (Kind::Stack, "none"),
        (Kind::Service, "shop/none"),
        (Kind::Task, "shop/web.9"),
        (Kind::Node, "none"),
        (Kind::Controller, "none"),
    ] {
        let request = GetRequest { names: vec![name.to_owned()], ..request_kind(kind) };
        let missing = get(&mut client, request).await.unwrap_err();
        assert_eq!(missing.code(), Code::NotFound);
        assert!(missing.message().contains(name), "{missing}");
    }
    let request = GetRequest { names: vec!["shop/web".to_owned()], ..request_kind(Kind::Service) };
    assert_eq!(get(&mut client, request).await.unwrap().len(), 1);
    // A request has to name the kind of the objects.
    assert_eq!(get(&mut client, GetRequest::default()).await.unwrap_err().code(), Code::InvalidArgument);
    // `list_tasks` adds the kind. A stack that does not exist is no error here, because it only filters the
    // tasks.
    let elsewhere = GetRequest { stack: "other".to_owned(), ..GetRequest::default() };
    assert!(list_tasks(&mut client, elsewhere).await.unwrap().is_empty());
}

/// Applies the changes of a watch to `names`, the state of each task by name, until `done` returns true.
async fn apply_changes(
    watch: &mut Streaming<WatchResponse>,
    names: &mut BTreeMap<String, String>,
    done: impl Fn(&BTreeMap<String, String>) -> bool,
) {
    let follow = async {
        while !done(names) {
            let change = watch.message().await.unwrap().expect("the watch ended");
            let kind = change.change();
            let Some(Object::Task(task)) = change.object.and_then(|object| object.object) else { continue };
            if kind == Change::Removed {
                names.remove(&task.name)
            } else {
                names.insert(task.name, task.state)
            };
        }
    };
    tokio::time::timeout(Duration::from_secs(30), follow)
        .await
        .unwrap_or_else(|_| panic!("shown: {names:?}"));
}

/// Returns the number of existing objects. Protocol: a watch sends them first, then a bookmark, then changes.
async fn count_until_bookmark(watch: &mut Streaming<WatchResponse>) -> usize {
    let mut before = 0;
    loop {
        match watch.message().await.unwrap().unwrap().change() {
            Change::Bookmark => return before,
            _ => before += 1,
        }
    }
}

async fn watch(client: &mut Client) -> Streaming<WatchResponse> {
    client.watch(request_kind(Kind::Task)).await.unwrap().into_inner()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_are_found_by_id() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(0).await;
    apply(&mut client, create_web_stack(2)).await.unwrap();
    let service = list_services(&mut client).await.unwrap().remove(0);
    let tasks = wait_for("two tasks", || async {
        let tasks = list_tasks(&mut client.clone(), GetRequest::default()).await.ok()?;
        (tasks.len() == 2).then_some(tasks)
    })
    .await;

    let by_id = GetRequest { names: vec![service.id.clone()], ..request_kind(Kind::Service) };
    assert_eq!(get(&mut client, by_id).await.unwrap().len(), 1);
    for names in [vec![tasks[0].id.clone()], vec![tasks[0].id.clone(), tasks[1].name.clone()]] {
        let request = GetRequest { names: names.clone(), ..GetRequest::default() };
        assert_eq!(list_tasks(&mut client, request).await.unwrap().len(), names.len());
    }
    for kind in [Kind::Service, Kind::Task] {
        let unknown = GetRequest { names: vec!["zzz".to_owned()], ..request_kind(kind) };
        assert_eq!(get(&mut client, unknown).await.unwrap_err().code(), Code::NotFound);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_sends_existing_objects_and_then_every_change() {
    let cluster = Cluster::start(2).await;
    let _agent = Agent::start(&cluster, "one").await;
    // Uses a follower, which receives changes as it applies them.
    let mut client = cluster.client(cluster.follower().await).await;
    let mut early = watch(&mut client).await;
    assert_eq!(count_until_bookmark(&mut early).await, 0);

    apply(&mut client, create_web_stack(3)).await.unwrap();
    let mut names = BTreeMap::new();
    let all_run =
        |names: &BTreeMap<String, String>| names.len() == 3 && names.values().all(|state| state == "running");
    apply_changes(&mut early, &mut names, all_run).await;
    wait_for_running(&client, 3).await;

    let mut late = watch(&mut client).await;
    assert_eq!(count_until_bookmark(&mut late).await, 3);

    apply(&mut client, create_web_stack(1)).await.unwrap();
    apply_changes(&mut early, &mut names, |names| names.len() == 1).await;
    assert!(names.contains_key("shop/web.1"), "{names:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_only_stale_reads_are_answered() {
    let mut cluster = Cluster::start(2).await;
    apply(&mut cluster.any_client().await, create_web_stack(1)).await.unwrap();
    let lost = cluster.follower().await;
    cluster.kill(lost).await;
    let mut client = cluster.any_client().await;
    let refused = get(&mut client, request_kind(Kind::Service)).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable);
    assert!(refused.message().contains("--stale"), "{refused}");
    let stale = GetRequest { stale: true, ..request_kind(Kind::Service) };
    assert_eq!(get(&mut client, stale).await.unwrap().len(), 1);
}
