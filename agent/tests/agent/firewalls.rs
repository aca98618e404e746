//! Tests the router next to packet filters of other programs, in a network namespace of its own.

mod own_tables;
mod repairs;

use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use wharf_agent::network::router::{Router, RouterOptions};
use wharf_agent::network::{AttachOptions, Network};
use wharf_model::ids::TaskId;
use wharf_proto::v1::{NetworkNews, TaskEndpoint};

use crate::nodes::{networks, web};
use crate::support::traffic::{client_address_seen_by, inside, read_answer, serve_connections};
use crate::support::{in_own_network, run, wait_until};

/// Rules that dockerd 24 adds with iptables for its own bridge.
const DOCKER: &str = "*filter
:FORWARD DROP [0:0]
:DOCKER - [0:0]
:DOCKER-ISOLATION-STAGE-1 - [0:0]
:DOCKER-ISOLATION-STAGE-2 - [0:0]
:DOCKER-USER - [0:0]
-A FORWARD -j DOCKER-USER
-A FORWARD -j DOCKER-ISOLATION-STAGE-1
-A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A FORWARD -o docker0 -j DOCKER
-A FORWARD -i docker0 ! -o docker0 -j ACCEPT
-A FORWARD -i docker0 -o docker0 -j ACCEPT
-A DOCKER-ISOLATION-STAGE-1 -i docker0 ! -o docker0 -j DOCKER-ISOLATION-STAGE-2
-A DOCKER-ISOLATION-STAGE-1 -j RETURN
-A DOCKER-ISOLATION-STAGE-2 -o docker0 -j DROP
-A DOCKER-ISOLATION-STAGE-2 -j RETURN
-A DOCKER-USER -j RETURN
COMMIT
";

async fn open(dir: &Path) -> Arc<Router> {
    let options =
        RouterOptions { name: "wharf0".into(), run_dir: dir.to_owned(), ..RouterOptions::default() };
    Arc::new(Router::open(options).await.unwrap())
}

fn start_docker(dir: &Path) {
    let file = dir.join("docker.rules");
    std::fs::write(&file, DOCKER).unwrap();
    run("iptables-restore", &[file.to_str().unwrap()]);
}

#[test]
fn containers_reach_each_other_next_to_docker_but_not_dockers_containers() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        start_docker(dir.path());
        let before = run("iptables", &["-S"]);
        let router = open(dir.path()).await;
        let one = router.attach(TaskId(1), AttachOptions::default()).await.unwrap();
        let two = router.attach(TaskId(2), AttachOptions::default()).await.unwrap();
        // `reaches` is called until it succeeds, so this is more than the test needs.
        serve_connections(&two, 80, 99);
        let server_address = SocketAddr::from((two.address, 80));
        let reaches =
            || inside(&one.netns, move || read_answer(server_address, Duration::from_millis(300))).is_ok();
        inside(&one.netns, move || client_address_seen_by(server_address));

        // A container on Docker's bridge whose port is not published.
        let (docker, other) = open_docker(dir.path()).await;
        let docker_container = SocketAddr::from((docker, 80));
        assert_eq!(client_address_seen_by(docker_container), "172.17.0.1");
        assert!(
            inside(&one.netns, move || read_answer(docker_container, Duration::from_millis(300))).is_err()
        );

        // Docker restarts, and then another program flushes all rules.
        let maintained_router = router.clone();
        let maintenance = tokio::spawn(async move { maintained_router.run_maintenance().await });
        start_docker(dir.path());
        assert!(!reaches());
        wait_until("iptables accepts the packets again", reaches).await;
        run("nft", &["flush", "ruleset"]);
        start_docker(dir.path());
        wait_until("all rules are back", || {
            run("nft", &["list", "tables"]).contains("table inet wharf0") && reaches()
        })
        .await;
        maintenance.abort();

        other.detach(TaskId(7)).await.unwrap();
        other.remove().await.unwrap();
        for task in [TaskId(1), TaskId(2)] {
            router.detach(task).await.unwrap();
        }
        router.remove().await.unwrap();
        assert_eq!(run("iptables", &["-S"]), before, "rules of other programs are unchanged");
    });
}

#[test]
fn an_update_is_completed_when_the_packet_filter_can_be_changed_again() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        let router = open(dir.path()).await;
        // The table now belongs to this process, so `nft` fails for the agent.
        run("nft", &["delete", "table", "inet", "wharf0"]);
        let mut owner = Command::new("nft").arg("-i").stdin(Stdio::piped()).spawn().unwrap();
        let mut commands = owner.stdin.take().unwrap();
        commands.write_all(b"add table inet wharf0 { flags owner; }\n").unwrap();
        wait_until("the table", || run("nft", &["list", "tables"]).contains("wharf0")).await;
        // A task on another node. Its service `web` has the id 9, and the network `shop` has the VNI 4096.
        let task = TaskEndpoint {
            id: "7".to_owned(),
            service: "9".to_owned(),
            node: "2".to_owned(),
            addresses: [(4096, "10.70.11.2".to_owned())].into(),
            ..TaskEndpoint::default()
        };
        let networks = networks(1);
        let services = vec![web()];
        let tasks = vec![task];
        let news = NetworkNews { full: true, networks, services, tasks, ..NetworkNews::default() };
        router.apply_update(news).await.unwrap_err();
        assert!(router.dns_data().borrow().view.has_network("shop"));
        assert!(std::fs::read_to_string(dir.path().join("networks.json")).unwrap().contains("shop"));

        drop(commands);
        owner.wait().unwrap();
        let maintained_router = router.clone();
        let maintenance = tokio::spawn(async move { maintained_router.run_maintenance().await });
        wait_until("the service's rules", || run("nft", &["list", "ruleset"]).contains("service-4096-9"))
            .await;
        maintenance.abort();
        router.remove().await.unwrap();
    });
}

#[test]
fn the_program_that_cannot_remove_rules_is_named() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        start_docker(dir.path());
        let router = open(dir.path()).await;
        // A chain that another rule refers to cannot be removed.
        run("iptables", &["-A", "OUTPUT", "-j", "WHARF-wharf0"]);
        let error = router.remove().await.unwrap_err().to_string();
        assert!(error.starts_with("iptables-restore: "), "{error}");
        run("iptables", &["-D", "OUTPUT", "-j", "WHARF-wharf0"]);
        router.remove().await.unwrap();
    });
}

#[test]
fn containers_reach_each_other_by_ipv6_next_to_a_firewall() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        // Set the policy that ufw and Docker set, too.
        run("ip6tables", &["-P", "FORWARD", "DROP"]);
        let before = run("ip6tables", &["-S"]);
        let router = open(dir.path()).await;
        let mut news = NetworkNews { full: true, networks: networks(1), ..NetworkNews::default() };
        news.networks[0].ipv6 = true;
        router.apply_update(news).await.unwrap();
        let attach_options = AttachOptions { networks: &[("shop", None)], ..AttachOptions::default() };
        let one = router.attach(TaskId(1), attach_options).await.unwrap();
        let two = router.attach(TaskId(2), attach_options).await.unwrap();
        serve_connections(&two, 80, 1);
        let server_address = SocketAddr::from((two.ipv6_address().unwrap(), 80));
        assert_eq!(
            inside(&one.netns, move || client_address_seen_by(server_address)),
            one.ipv6_address().unwrap().to_string()
        );
        for task in [TaskId(1), TaskId(2)] {
            router.detach(task).await.unwrap();
        }
        router.remove().await.unwrap();
        assert_eq!(run("ip6tables", &["-S"]), before, "rules of other programs are unchanged");
    });
}

/// Creates a container on Docker's bridge. The container answers two connections on port 80. Returns its
/// address, and the router that has created its namespace.
async fn open_docker(dir: &Path) -> (Ipv4Addr, Router) {
    run("ip", &["link", "add", "docker0", "type", "bridge"]);
    run("ip", &["addr", "add", "172.17.0.1/16", "dev", "docker0"]);
    run("ip", &["link", "set", "docker0", "up"]);
    // Another router creates the namespace; its link is then moved to Docker's bridge.
    let options = RouterOptions {
        name: "other0".into(),
        run_dir: dir.join("other"),
        subnet: Some("10.250.0.0/24".parse().unwrap()),
        ..RouterOptions::default()
    };
    let other = Router::open(options).await.unwrap();
    let attached = other.attach(TaskId(7), AttachOptions::default()).await.unwrap();
    // Routers recognise the links of containers by their group and the prefix `wh`, so this link gets others.
    run("ip", &["link", "set", "wh7", "down"]);
    run("ip", &["link", "set", "wh7", "name", "veth7"]);
    run("ip", &["link", "set", "veth7", "group", "default", "master", "docker0", "up"]);
    inside(&attached.netns, || {
        run("ip", &["route", "flush", "table", "main"]);
        run("ip", &["addr", "flush", "dev", "eth0"]);
        run("ip", &["addr", "add", "172.17.0.2/16", "dev", "eth0"]);
        run("ip", &["route", "add", "default", "via", "172.17.0.1"]);
    });
    // The second connection would be the one that must fail.
    serve_connections(&attached, 80, 2);
    ([172, 17, 0, 2].into(), other)
}
