//! Tests what the change of one task or node costs, and that it leaves nothing behind.

use std::net::UdpSocket;

use nix::sys::resource::{UsageWho, getrusage};
use wharf_proto::v1::PeerChanges;

use super::*;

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
        // Node 3 does not exist, so its task never answers.
        let task = TaskEndpoint {
            id: "7".to_owned(),
            service: "9".to_owned(),
            node: "3".to_owned(),
            addresses: [(4096, "10.70.12.2".to_owned())].into(),
            ..TaskEndpoint::default()
        };
        let update = NetworkNews { services: vec![web()], tasks: vec![task], ..Default::default() };
        apply_without_process(&a, &router, update).await;
        inside(&client.netns, || {
            UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"?", (SERVICE_IP, 80)).unwrap();
            read_answer((SERVICE_IP, 80).into(), FAILURE_TIMEOUT).unwrap_err();
        });
        wait_until("both connections are tracked", || read_kernel().matches("src=10.70.12.2 ").count() == 2)
            .await;

        let update = NetworkNews { gone_tasks: vec!["7".to_owned()], ..Default::default() };
        apply_without_process(&a, &router, update).await;
        wait_until("nothing leads to the task", || !read_kernel().contains("10.70.12.2")).await;

        let leave = |vni| PeerChanges { vni, peers: Vec::new(), gone_nodes: vec!["3".to_owned()] };
        let update = NetworkNews { peer_changes: [4096, 4097, 4098].map(leave).into(), ..Default::default() };
        apply_without_process(&a, &router, update).await;
        let has_node = || {
            let kernel = read_kernel();
            ["192.168.7.3 . 10.71.12.0/24", "10.70.12.0/24 via", "dst 192.168.7.3"]
                .map(|entry| kernel.contains(entry))
        };
        assert_eq!(has_node(), [false; 3]);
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
