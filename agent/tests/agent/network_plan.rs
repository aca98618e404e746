//! Tests that the script of `--network-plan` sets up the same networks as the agent.

use std::os::fd::AsRawFd;

use wharf_agent::network::router::{Router, RouterOptions, create_network_script};
use wharf_agent::network::{AttachOptions, Network};
use wharf_model::{
    Port,
    ids::{NodeId, TaskId},
};
use wharf_proto::v1::{NetworkNews, TaskEndpoint};

use crate::nodes::{endpoint, networks, web};
use crate::support::{in_own_network, run};

/// Shell script that prints the kernel's complete network configuration, without numbers that the kernel
/// assigns.
const PRINT_CONFIGURATION: &str = r"
ip -o link | sed -E 's/^[0-9]+: //; s/@[^:]*//; s/ link-netns.*//; s/<.*> //; s/ state [A-Z]* / /' | sort
for scope in node container; do
  in=; [ $scope = node ] || in=nsenter\ --net=$CONTAINER
  $in ip -o addr | sed 's/^[0-9]*: //' | grep -v 'inet6 fe80' | sort
  for kind in -4 -6; do
    { $in ip $kind route show table all; $in ip $kind neigh show nud permanent; } |
      grep -v 'fe80\|multicast' | sed 's/ linkdown//' | sort
  done
done
ip -4 rule; ip -6 rule; bridge fdb show | grep dst | sort
grep . /proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv6/conf/all/forwarding /proc/sys/net/ipv4/conf/*/route_localnet /proc/sys/net/ipv4/conf/*/rp_filter
# Some sets keep the order in which their elements were added.
nft list table inet wharf0 | sed -E 's/elements = .//; s/^[[:space:]]*//; s/(,| })$//' | sort";

fn read_configuration(container: &str) -> String {
    run("env", &[&format!("CONTAINER={container}"), "sh", "-c", PRINT_CONFIGURATION])
}

/// Gives the machine the address 192.168.7.1.
fn create_lan_interface() {
    run("ip", &["link", "add", "eth0", "address", "02:00:00:00:00:01", "type", "bridge"]);
    run("ip", &["addr", "add", "192.168.7.1/24", "dev", "eth0"]);
    run("ip", &["link", "set", "eth0", "up"]);
}

#[test]
fn the_plan_sets_up_the_same_networks_as_the_agent_and_changes_nothing() {
    in_own_network(|| async {
        create_lan_interface();
        let dir = tempfile::tempdir().unwrap();
        let options = || RouterOptions {
            name: "wharf0".into(),
            run_dir: dir.path().to_owned(),
            node: Some(NodeId(1)),
            node_address: Some([192, 168, 7, 1].into()),
            guarded_ports: vec![7400],
            ..RouterOptions::default()
        };
        let before = run("ip", &["-o", "addr"]);
        let bare = create_network_script(options()).await.unwrap();
        assert!(bare.contains("ip addr add 10.201.0.1/20 brd + dev wharf0"), "{bare}");
        // The addresses are unchanged, and there are still no packet filter rules.
        assert_eq!(run("ip", &["-o", "addr"]) + &run("nft", &["list", "ruleset"]), before);

        let router = Router::open(options()).await.unwrap();
        let mut news = NetworkNews { full: true, networks: networks(1), ..Default::default() };
        news.networks[0].ipv6 = true;
        router.apply_update(news).await.unwrap();
        let ports = [Port { target: 80, published: Some(8081), ..Port::default() }];
        let attach_options = AttachOptions {
            ports: &ports,
            networks: &[("shop", None), ("ingress", None)],
            ..AttachOptions::default()
        };
        let one = router.attach(TaskId(1), attach_options).await.unwrap();
        let tasks = vec![TaskEndpoint { ipv6: true, ..endpoint(1, 1, &one) }];
        router
            .apply_update(NetworkNews { services: vec![web()], tasks, ..Default::default() })
            .await
            .unwrap();
        let container = one.netns.to_str().unwrap().to_owned();
        let expected = read_configuration(&container);
        let plan = create_network_script(options()).await.unwrap();
        assert_eq!(read_configuration(&container), expected, "printing the plan changes nothing");

        // Runs the script on another machine with the same address.
        in_own_network(move || async move {
            create_lan_interface();
            let namespace = std::thread::spawn(|| {
                nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
                std::fs::File::open("/proc/thread-self/ns/net").unwrap()
            });
            let namespace = namespace.join().unwrap();
            let path = format!("/proc/{}/fd/{}", std::process::id(), namespace.as_raw_fd());
            run("sh", &["-ec", &plan.replace(&container, &path)]);
            assert_eq!(read_configuration(&path), expected);
        });
        router.detach(TaskId(1)).await.unwrap();
    });
}
