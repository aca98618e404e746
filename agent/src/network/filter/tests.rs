//! Tests with the real kernel, in a network namespace of their own.

use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::time::Instant;

use futures::FutureExt;
use nix::sched::unshare;
use wharf_model::{
    AllowedSources, SourceRule,
    ids::{NodeId, TaskId},
};
use wharf_proto::v1::NetworkNews;

use super::*;
use crate::network::attachment::{Attachment, PublishedPort};
use crate::network::rules::tests::{create_rules, create_task};
use crate::network::test_updates::{RandomUpdates, VNIS};
use crate::network::view::{ClusterView, ComposeTask};

pub(in crate::network) fn run_in_own_network(test: impl Future<Output = ()> + Send) {
    let run = || {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.max_blocking_threads(1).enable_all().build().unwrap().block_on(test);
    };
    std::thread::scope(|scope| scope.spawn(run).join().unwrap());
}

async fn open_filter() -> (PacketFilter, Inputs) {
    let subnet = "10.201.0.0/20".parse().unwrap();
    let bridge =
        BridgeConfig { name: "wharf0".to_owned(), subnet, dns_port: 53, group: 8, guarded_ports: vec![7400] };
    let inputs = Inputs {
        node: Some(NodeId(1)),
        subnet,
        view: ClusterView::default(),
        attached: imbl::OrdMap::new(),
        redirects: Vec::new(),
    };
    let nftables = Arc::new(Nftables::open(&bridge.name).unwrap());
    (PacketFilter::open(bridge, nftables, inputs.clone()).await.unwrap(), inputs)
}

/// Gives a random task of the view a container on this node, or removes one.
fn change_container(inputs: &mut Inputs, random: &mut fastrand::Rng) {
    let id = TaskId(random.u64(1..60));
    let task = if inputs.attached.contains_key(&id) { None } else { inputs.view.tasks.get(&id) };
    let Some(task) = task else { return drop(inputs.attached.remove(&id)) };
    let mut attached = Attachment::new("/n".into(), [10, 201, 0, random.u8(2..99)].into());
    attached.addresses = task.addresses.clone();
    if id.0.is_multiple_of(2) {
        attached.compose =
            Some(ComposeTask { service: task.service, slot: task.slot, has_health_check: false });
    }
    attached.ipv6.extend(random.bool().then_some(VNIS[0]));
    let host_ip = random.bool().then_some([192, 168, 7, 1].into());
    let protocol = if random.bool() { Protocol::Tcp } else { Protocol::Udp };
    attached.ports.push(PublishedPort { host_ip, protocol, published: random.u16(9000..9004), target: 80 });
    // Several containers may have the same port, with ranges that overlap.
    let ranges = ["0.0.0.0/0", "10.0.0.0/8", "10.1.0.0/16", "10.1.0.9", "::/0", "fd00::/8", "fd00::1"];
    let mut sources = BTreeSet::new();
    for range in ranges {
        if random.bool() {
            sources.insert(range.parse().unwrap());
        }
    }
    let rule = random.bool().then_some(SourceRule::new(SourceRule::ALL_PORTS, sources));
    attached.allowed_sources = AllowedSources::new(Vec::from_iter(rule)).unwrap();
    inputs.attached.insert(id, attached);
}

#[test]
fn single_changes_give_the_same_rules_as_the_whole_script() {
    run_in_own_network(async {
        let (filter, mut inputs) = open_filter().await;
        let count_runs = || filter.nftables.count_transactions().unwrap().of_others;
        let runs = count_runs();
        for seed in 0..3 {
            let mut updates = RandomUpdates::new(seed);
            let mut random = fastrand::Rng::with_seed(seed);
            for step in 1..=200 {
                inputs.view.apply_update(updates.create_update());
                change_container(&mut inputs, &mut random);
                filter.apply(|| inputs.clone()).await.unwrap();
                assert_eq!(count_runs(), runs, "seed {seed}, step {step}: the kernel has refused a change");
                if step % 25 == 0 {
                    assert_eq!(filter.find_differences().await.unwrap(), [""; 0], "seed {seed}, step {step}");
                }
            }
        }
    });
}

#[test]
fn the_kernel_takes_each_change_of_the_isolation() {
    run_in_own_network(async {
        let (filter, _) = open_filter().await;
        let mut inputs = create_rules().inputs().clone();
        for allowed in [None, Some("10.0.0.1 10.0.0.2 fd00::/8"), Some("0.0.0.0/0"), Some(""), None] {
            inputs.view.isolation =
                allowed.map(|text| text.split_whitespace().map(|range| range.parse().unwrap()).collect());
            filter.apply(|| inputs.clone()).await.unwrap();
            assert_eq!(filter.find_differences().await.unwrap(), [""; 0], "{allowed:?}");
            let isolated = run_nft("list set inet wharf0 isolated_subnets\n").await.unwrap();
            assert_eq!(isolated.contains("10.201.0.0/20"), allowed.is_some(), "{isolated}");
        }
    });
}

#[test]
fn the_tasks_of_a_large_service_get_equal_shares_while_their_number_changes() {
    run_in_own_network(async {
        // All tasks are addresses of this namespace.
        let routes = "link set lo up\nroute add local 10.64.0.0/16 dev lo\n";
        assert!(
            run_with_input(Command::new("ip").args(["-batch", "-"]), routes).await.unwrap().status.success()
        );
        let servers =
            Vec::from_iter((0..140).map(|id| UdpSocket::bind(format!("10.64.0.{}:99", 200 - id)).unwrap()));
        for server in &servers {
            server.set_nonblocking(true).unwrap();
        }
        let mut client_ports = 10_000..;
        let (filter, _) = open_filter().await;
        let count_runs = || filter.nftables.count_transactions().unwrap().of_others;
        let runs = count_runs();
        for count in [130, 128, 132, 133, 64, 63, 62] {
            let mut inputs = create_rules().inputs().clone();
            let tasks = (0..count).map(|id| create_task(200 - id, 2)).collect();
            inputs.view.apply_update(NetworkNews { tasks, ..NetworkNews::default() });
            filter.apply(|| inputs).await.unwrap();
            assert_eq!(count_runs(), runs, "{count} tasks: the kernel has refused a change");
            assert_eq!(filter.find_differences().await.unwrap(), [""; 0], "{count} tasks");
            let total = usize::from(count) * 4;
            for port in client_ports.by_ref().take(total) {
                // Sending fails if the packet is dropped.
                UdpSocket::bind(("10.64.9.0", port)).unwrap().send_to(b"x", "10.64.0.5:99").unwrap();
            }
            let mut shares = vec![0; count.into()];
            let start = Instant::now();
            while shares.iter().sum::<usize>() < total {
                assert!(start.elapsed().as_secs() < 30, "{count} tasks: {shares:?}");
                for (share, server) in shares.iter_mut().zip(&servers) {
                    *share += usize::from(server.recv(&mut [0]).is_ok());
                }
            }
            assert!(shares.iter().all(|share| (3..=5).contains(share)), "{count} tasks: {shares:?}");
        }
    });
}

#[test]
fn a_large_change_runs_on_another_thread_and_survives_its_caller() {
    run_in_own_network(async {
        let (filter, _) = open_filter().await;
        let mut inputs = create_rules().inputs().clone();
        let tasks = (100..400).map(|id| create_task(id, 2)).collect();
        inputs.view.apply_update(NetworkNews { tasks, ..NetworkNews::default() });
        // The only other thread is busy until the caller is gone.
        let (release, released) = std::sync::mpsc::channel();
        spawn_blocking(move || released.recv());
        assert!(tokio::task::unconstrained(filter.apply(|| inputs)).now_or_never().is_none());
        release.send(()).unwrap();
        assert_eq!(filter.find_differences().await.unwrap(), [""; 0]);
        assert!(run_nft("list map inet wharf0 targets\n").await.unwrap().contains("10.64.1.143"));
    });
}

#[test]
fn changes_of_other_programs_are_found_and_repaired() {
    run_in_own_network(async {
        let (filter, mut inputs) = open_filter().await;
        let mut updates = RandomUpdates::new(7);
        while inputs.view.tasks.len() < 20 || inputs.view.networks.len() < VNIS.len() {
            inputs.view.apply_update(updates.create_update());
        }
        filter.apply(|| inputs.clone()).await.unwrap();
        for damage in
            ["flush set inet wharf0 peers", "flush chain inet wharf0 forward", "add chain inet wharf0 x"]
        {
            run_nft(&format!("{damage}\n")).await.unwrap();
            assert_ne!(filter.find_differences().await.unwrap(), [""; 0], "{damage}");
            filter.repair_table().await.unwrap();
            assert_eq!(filter.find_differences().await.unwrap(), [""; 0], "{damage}");
        }
        // The kernel refuses to delete these elements again, so the change writes the whole table.
        run_nft("flush set inet wharf0 peers\n").await.unwrap();
        inputs.view = ClusterView::default();
        filter.apply(|| inputs.clone()).await.unwrap();
        assert_eq!(filter.find_differences().await.unwrap(), [""; 0]);
    });
}
