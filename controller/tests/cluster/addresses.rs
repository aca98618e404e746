//! Controllers whose addresses change.

use crate::harness::{
    Cluster, apply, create_web_stack, find_free_port, list_controllers, new_request_id, wait_for,
};
use wharf_controller::base::settings::StartMode;
use wharf_identity::{ClientContext, SubjectName};
use wharf_proto::v1::SetControllerVotesRequest;

fn set_address(cluster: &mut Cluster, member: usize, address: &str) {
    cluster.settings[member].listen = address.parse().unwrap();
    cluster.settings[member].advertise = address.to_owned();
}

/// Waits until all controllers are listed with their addresses, and follow the leader.
async fn wait_for_addresses(cluster: &Cluster) {
    wait_for("the new addresses", || async {
        let listed = list_controllers(&mut cluster.any_client().await).await.ok()?;
        let is_current = |member: usize| {
            let mut own = listed.iter().filter(|listed| listed.name == cluster.settings[member].name);
            own.any(|own| own.address == cluster.address(member) && own.reachable && own.message.is_empty())
        };
        cluster.running().all(|(member, _)| is_current(member)).then_some(())
    })
    .await;
    for (member, _) in cluster.running() {
        apply(&mut cluster.client(member).await, create_web_stack(1)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controllers_find_each_other_after_all_addresses_have_changed() {
    let mut cluster = Cluster::start(4).await;
    // A controller without a vote never sends a Raft message first.
    let demotion =
        SetControllerVotesRequest { request_id: new_request_id(), controller: "c4".to_owned(), votes: false };
    cluster.any_client().await.set_controller_votes(demotion).await.unwrap();
    let previous = cluster.addresses();
    for member in 0..4 {
        cluster.kill(member).await;
    }
    // Two controllers get the previous addresses of others, as from a DHCP server.
    let first = format!("127.0.0.2:{}", find_free_port());
    let addresses = [&first, &previous[0], &previous[1], &format!("127.0.0.1:{}", find_free_port())];
    for (member, address) in addresses.into_iter().enumerate() {
        set_address(&mut cluster, member, address);
        // As with `wharf-setup`, the first controller keeps `--bootstrap`, and the others name only that one.
        if member > 0 {
            cluster.settings[member].start = StartMode::Existing { addresses: vec![first.clone()] };
        }
        cluster.restart(member).await;
    }
    wait_for_addresses(&cluster).await;

    let name = SubjectName::from_address(&first).unwrap();
    wait_for("the new address in the certificate and in the admin's context", || async {
        let context = ClientContext::load(&cluster.settings[0].data_dir.join("admin.json")).ok()?;
        let has_name = cluster.controller(0).credentials().get().leaf().names.contains(&name);
        (has_name && context.addresses.contains(&first)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_that_advertises_its_previous_address_is_reported() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let moved = cluster.follower().await;
    let previous = cluster.address(moved);
    let address = format!("127.0.0.1:{}", find_free_port());
    cluster.kill(moved).await;
    cluster.settings[moved].listen = address.parse().unwrap();
    cluster.restart(moved).await;
    let find_moved = || async {
        let listed = list_controllers(&mut cluster.client(leader).await).await.ok()?;
        listed.into_iter().find(|listed| listed.address == previous && listed.message.contains("--advertise"))
    };
    let listed = wait_for("the message", find_moved).await;
    assert!(!listed.reachable && listed.message.contains(&previous), "{listed:?}");

    cluster.kill(moved).await;
    set_address(&mut cluster, moved, &address);
    cluster.restart(moved).await;
    wait_for_addresses(&cluster).await;
}
