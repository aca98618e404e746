//! The guard against the removal of a node with data, and the cost of a list of volumes.

use std::time::{Duration, Instant};

use tonic::Code;

use crate::{
    agent::Agent,
    harness::{Client, Cluster, apply, create_web_stack, get, new_request_id, request_kind},
};
use wharf_proto::v1::{
    CreateVolumeRequest, Kind, LossKind, Mount, NodeRemoval, PlanRemovalRequest, RemoveNodeRequest,
    VolumeMount, VolumeSpec, mount, plan_removal_request::Target,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_data_is_only_removed_if_the_loss_is_accepted() {
    let cluster = Cluster::start(1).await;
    cluster.wait_for_newest_level().await;
    let _agent = Agent::start(&cluster, "one").await;
    let mut client = cluster.client(0).await;
    let node = "one".to_owned();
    let volume = CreateVolumeRequest {
        request_id: new_request_id(),
        name: "data".to_owned(),
        node: node.clone(),
        spec: None,
    };
    client.create_volume(volume).await.unwrap();
    let target = Some(Target::Node(NodeRemoval { node: node.clone(), ..NodeRemoval::default() }));
    let losses = client.plan_removal(PlanRemovalRequest { target }).await.unwrap().into_inner().losses;
    let listed = Vec::from_iter(losses.iter().map(|loss| (loss.kind(), loss.name.as_str())));
    assert_eq!(listed, [(LossKind::Data, "data")]);

    let remove = |force: bool, accepted: &[&str]| RemoveNodeRequest {
        request_id: new_request_id(),
        node: node.clone(),
        force,
        accepted_losses: accepted.iter().map(ToString::to_string).collect(),
    };
    // Released clients and Docker's accept nothing.
    for accepted in [&[][..], &["other"]] {
        let refusal = client.remove_node(remove(false, accepted)).await.unwrap_err();
        assert_eq!(refusal.code(), Code::FailedPrecondition);
        let message = refusal.message();
        assert!(message.contains("only copy of volume data") && message.ends_with("--force"), "{message}");
        assert!(message.contains("wharf volume move data --to NODE"), "{message}");
    }
    let refusal = client.remove_node(remove(false, &["data"])).await.unwrap_err();
    assert!(refusal.message().starts_with("node one is ready"), "{refusal}");
    client.remove_node(remove(true, &[])).await.unwrap();
}

/// Applies services with a volume each, and returns the shortest time of several lists of the volumes.
async fn measure_list(client: &mut Client, count: usize) -> Duration {
    let mut stack = create_web_stack(0);
    let (_, web) = stack.services.pop_first().unwrap();
    for number in 0..count {
        let name = format!("{}_v{number}", stack.name);
        let kind = mount::Kind::Volume(VolumeMount { name: Some(name.clone()), ..VolumeMount::default() });
        let mut service = web.clone();
        let container = service.template.as_mut().unwrap().container.as_mut().unwrap();
        container.mounts = vec![Mount { target: "/data".to_owned(), kind: Some(kind), ..Mount::default() }];
        stack.services.insert(format!("s{number}"), service);
        stack.volumes.insert(name, VolumeSpec::default());
    }
    apply(client, stack).await.unwrap();
    let mut shortest = Duration::MAX;
    for _ in 0..10 {
        let start = Instant::now();
        assert_eq!(get(client, request_kind(Kind::Volume)).await.unwrap().len(), count);
        shortest = shortest.min(start.elapsed());
    }
    shortest
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_times_the_volumes_cost_at_most_fifteen_times_as_much() {
    let cluster = Cluster::start(1).await;
    cluster.wait_for_newest_level().await;
    let mut client = cluster.client(0).await;
    let small = measure_list(&mut client, 100).await;
    let large = measure_list(&mut client, 1000).await;
    assert!(large <= 15 * small, "{small:?} for 100 volumes, {large:?} for 1000");
}
