//! Tests what the change of one task or node costs, and that it leaves nothing behind.

use std::net::UdpSocket;
use std::sync::Arc;

use nix::sys::resource::{UsageWho, getrusage};
use wharf_agent::network::{Network, router::Router};
use wharf_model::ids::TaskId;
use wharf_proto::v1::{NetworkNews, NodeNetwork, PeerChanges, TaskEndpoint};

use super::{FAILURE_TIMEOUT, Host, SERVICE_IP, create_lan, create_nodes, networks, web};
use crate::support::traffic::{inside, read_answer};
use crate::support::{in_own_network, run, wait_until};

/// VNIs of the [`networks`]. The first network is `shop`.
const VNIS: [u32; 3] = [4096, 4097, 4098];
/// Peer in these networks for which no machine exists, so that its task never answers.
const LOST_NODE: &str = "3";
const LOST_TASK: &str = "7";
const LOST_TASK_IP: &str = "10.70.12.2";
/// Entries for the lost node in the packet filter, the routing table and the forwarding database.
const LOST_NODE_ENTRIES: [&str; 3] = ["192.168.7.3 . 10.71.12.0/24", "10.70.12.0/24 via", "dst 192.168.7.3"];

/// Applies an update, and checks that no process was started for it.
async fn apply_without_process(host: &Host, router: &Arc<Router>, update: NetworkNews) {
    // Every process has page faults.
    let count_faults = || getrusage(UsageWho::RUSAGE_CHILDREN).unwrap().minor_page_faults();
    let before = count_faults();
    host.apply_update(router, update).await;
    assert_eq!(count_faults(), before, "a process has run");
}

#[test]
fn a_lost_task_and_its_node_are_forgotten_without_a_process() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        create_lan();
        let [(a, router)] = create_nodes(dir.path(), networks).await;
        let client = a.attach(&router, 1, &["shop"]).await;
        let read_kernel =
            || a.inside(|| run("sh", &["-ec", "nft list ruleset; ip route; conntrack -L; bridge fdb"]));

        // A task appears, and the client tries to reach it by UDP and by TCP.
        let task = TaskEndpoint {
            id: LOST_TASK.to_owned(),
            service: web().id,
            node: LOST_NODE.to_owned(),
            addresses: [(VNIS[0], LOST_TASK_IP.to_owned())].into(),
            ..TaskEndpoint::default()
        };
        let update = NetworkNews { services: vec![web()], tasks: vec![task], ..Default::default() };
        apply_without_process(&a, &router, update).await;
        inside(&client.netns, || {
            UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"?", (SERVICE_IP, 80)).unwrap();
            read_answer((SERVICE_IP, 80).into(), FAILURE_TIMEOUT).unwrap_err();
        });
        wait_until("both connections are tracked", || {
            read_kernel().matches(&format!("src={LOST_TASK_IP} ")).count() == 2
        })
        .await;

        // The task is removed, and with it its rules and conntrack entries.
        let update = NetworkNews { gone_tasks: vec![LOST_TASK.to_owned()], ..Default::default() };
        apply_without_process(&a, &router, update).await;
        wait_until("nothing leads to the task", || !read_kernel().contains(LOST_TASK_IP)).await;

        // Its node leaves all networks.
        let leave = |vni| PeerChanges { vni, peers: Vec::new(), gone_nodes: vec![LOST_NODE.to_owned()] };
        let update = NetworkNews { peer_changes: VNIS.map(leave).into(), ..Default::default() };
        apply_without_process(&a, &router, update).await;
        let has_node = || {
            let kernel = read_kernel();
            LOST_NODE_ENTRIES.map(|entry| kernel.contains(entry))
        };
        assert_eq!(has_node(), [false; 3]);

        // The node returns. This also shows that the check above looks for the right entries.
        let join = |network: NodeNetwork| PeerChanges {
            vni: network.vni,
            peers: network.peers,
            gone_nodes: Vec::new(),
        };
        let update =
            NetworkNews { peer_changes: networks(1).into_iter().map(join).collect(), ..Default::default() };
        apply_without_process(&a, &router, update).await;
        assert_eq!(has_node(), [true; 3]);

        a.runtime.spawn(async move { router.detach(TaskId(1)).await }).await.unwrap().unwrap();
        a.runtime.shutdown_background();
    });
}
