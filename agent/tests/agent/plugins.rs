//! Tests CNI networks with the plugins of Debian and one that can be made to fail.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use wharf_agent::network::cni::CniOptions;
use wharf_agent::network::router::{Router, RouterOptions};
use wharf_agent::network::{AttachOptions, Network, RequestedNetwork};
use wharf_model::ids::TaskId;
use wharf_proto::v1::{NetworkNews, NodeNetwork};

use crate::support::traffic::{client_address_seen_by, inside, serve_connections};
use crate::support::{in_own_network, run, wait_until};

/// Plugin that fails to remove a connection while the file `refuse` exists next to it.
const FAILING_PLUGIN: &str = "#!/bin/sh
[ $CNI_COMMAND = ADD ] || [ ! -e \"${0%/*}/refuse\" ] || { echo '{\"code\": 7, \"msg\": \"not now\"}'; exit 1; }
";

/// Installs the failing plugin and the configuration list `lan`, and returns the options for the router.
fn options(dir: &Path) -> RouterOptions {
    let plugins = dir.join("plugins");
    std::fs::create_dir_all(&plugins).unwrap();
    std::fs::write(plugins.join("failing"), FAILING_PLUGIN).unwrap();
    std::fs::set_permissions(plugins.join("failing"), PermissionsExt::from_mode(0o755)).unwrap();
    let leases = dir.join("leases");
    let list = format!(
        r#"{{"cniVersion": "1.0.0", "name": "lan", "plugins": [
            {{"type": "bridge", "bridge": "lan0", "capabilities": {{"ipRanges": true}},
              "ipam": {{"type": "host-local", "dataDir": {leases:?}}}}},
            {{"type": "failing"}}
        ]}}"#
    );
    std::fs::write(dir.join("lan.conflist"), list).unwrap();
    let cni = CniOptions {
        list_dir: dir.to_owned(),
        plugin_dirs: vec![plugins, "/usr/lib/cni".into()],
        record_dir: dir.join("cni"),
    };
    RouterOptions { name: "wharf0".into(), run_dir: dir.join("run"), cni, ..RouterOptions::default() }
}

fn network(vni: u32, name: &str) -> NodeNetwork {
    NodeNetwork {
        vni,
        name: format!("shop_{name}"),
        driver: "cni".to_owned(),
        subnet: "10.80.0.0/18".to_owned(),
        own: "10.80.4.0/24".to_owned(),
        conf_list: name.to_owned(),
        ..Default::default()
    }
}

#[test]
fn tasks_join_networks_of_cni_plugins() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        let router = Router::open(options(dir.path())).await.unwrap();
        let networks = vec![network(5000, "lan"), network(5001, "wan")];
        router.apply_update(NetworkNews { full: true, networks, ..Default::default() }).await.unwrap();
        let lan: [RequestedNetwork<'_>; 1] = [("shop_lan", None)];
        let attach_options = AttachOptions { networks: &lan, ..AttachOptions::default() };

        // The default route uses the container's link to its node. The interface that the plugins have
        // created reaches the other container.
        let one = router.attach(TaskId(1), attach_options).await.unwrap();
        router.attach(TaskId(2), AttachOptions::default()).await.unwrap();
        let two = router.set_networks(TaskId(2), &lan).await.unwrap();
        assert!(router.subnet().contains(one.address) && one.addresses.is_empty());
        let at = |last| [(5000, Ipv4Addr::new(10, 80, 4, last))].into();
        assert_eq!((one.network_addresses(), two.network_addresses()), (at(2), at(3)));
        serve_connections(&two, 80, 1);
        let server_address = SocketAddr::from((two.network_addresses()[&5000], 80));
        assert_eq!(inside(&one.netns, move || client_address_seen_by(server_address)), "10.80.4.2");
        assert!(inside(&one.netns, || run("ip", &["route"])).contains("default via"));
        let networks =
            router.dns_data().borrow().client_networks[&std::net::IpAddr::from(one.address)].clone();
        assert_eq!(networks, [5000], "it may resolve names of the network");

        // This node has no plugins for the network `shop_wan`, so the task cannot join it.
        let refused =
            router.set_networks(TaskId(2), &[lan[0], ("shop_wan", None)]).await.unwrap_err().to_string();
        assert!(
            refused.starts_with("network shop_wan: this node has no plugins for it: no *.conflist in"),
            "{refused}"
        );
        assert_eq!(router.attachments()[&TaskId(2)].network_addresses(), at(3), "its networks are unchanged");

        // A later agent removes a connection that a plugin failed to remove, even long after the container
        // stopped. Plugins remove a connection in reverse order, so the failing one runs first.
        let leases = || run("ls", &[dir.path().join("leases/lan").to_str().unwrap()]);
        std::fs::write(dir.path().join("plugins/refuse"), "").unwrap();
        router.detach(TaskId(1)).await.unwrap();
        assert!(leases().contains("10.80.4.2"), "the first plugin has not run yet");
        drop(router);
        std::fs::remove_file(dir.path().join("plugins/refuse")).unwrap();
        let router = Router::open(options(dir.path())).await.unwrap();
        let records = || std::fs::read_dir(dir.path().join("cni")).unwrap().count();
        let gone = wait_until("the removal of the remaining connection", || {
            !leases().contains("10.80.4.2") && records() == 1
        });
        tokio::select! { () = router.run_maintenance() => {}, () = gone => {} }
        assert!(leases().contains("10.80.4.3"), "{}", leases());

        router.set_networks(TaskId(2), &[]).await.unwrap();
        assert!(!inside(&two.netns, || run("ip", &["-o", "link"])).contains("eth1"));
        assert!(!leases().contains("10.80."));
        router.detach(TaskId(2)).await.unwrap();
        router.remove().await.unwrap();
        assert_eq!(records(), 0);
        wait_until("the removal of all links except the plugins' bridge", || {
            run("ip", &["-o", "link"]).lines().count() == 2
        })
        .await;
    });
}
