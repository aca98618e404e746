//! Tests that the agent keeps iptables open while other programs change it.

use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use wharf_agent::network::{AttachOptions, Network};
use wharf_model::ids::TaskId;

use crate::dns::{NODE_NAME, open, query_tcp, query_udp};
use crate::support::traffic::{inside, read_answer, serve_connections};
use crate::support::{in_own_network, run, wait_until};

/// The parts of ufw's rules that matter here, after `ufw default reject incoming`, `ufw deny from 10.0.0.0/8`
/// and `ufw route deny 81/tcp`.
const UFW: &str = "*filter
:INPUT DROP [0:0]
:FORWARD DROP [0:0]
:ufw-before-input - [0:0]
:ufw-before-forward - [0:0]
:ufw-user-input - [0:0]
:ufw-user-forward - [0:0]
:ufw-after-logging-forward - [0:0]
:ufw-reject-input - [0:0]
:ufw-reject-forward - [0:0]
-A INPUT -j ufw-before-input
-A INPUT -j ufw-reject-input
-A FORWARD -j ufw-before-forward
-A FORWARD -j ufw-after-logging-forward
-A FORWARD -j ufw-reject-forward
-A ufw-before-input -i lo -j ACCEPT
-A ufw-before-input -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A ufw-before-input -j ufw-user-input
-A ufw-user-input -s 10.0.0.0/8 -j DROP
-A ufw-reject-input -j REJECT
-A ufw-before-forward -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A ufw-before-forward -j ufw-user-forward
-A ufw-user-forward -p tcp --dport 81 -j DROP
-A ufw-after-logging-forward -m limit --limit 3/min -j LOG --log-prefix \"[UFW BLOCK] \"
COMMIT
";

/// Rules like the rules of Oracle Cloud's images: the policies accept, and the last rules reject everything.
const LAST_REJECT: &str = "*filter
:INPUT ACCEPT [0:0]
:FORWARD ACCEPT [0:0]
:the-rest - [0:0]
-A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT
-A INPUT -j REJECT --reject-with icmp-host-prohibited
-A FORWARD -p tcp --dport 81 -j DROP
-A FORWARD -p tcp -j REJECT --reject-with tcp-reset
-A FORWARD -m comment --comment \"not -j ACCEPT\" -j the-rest
-A the-rest -j REJECT --reject-with icmp-host-prohibited
COMMIT
";

/// Longest wait for an answer that may never come.
const SHORT: Duration = Duration::from_millis(300);

#[test]
fn containers_keep_names_and_network_while_iptables_changes() {
    in_own_network(|| change_rules("iptables-nft"));
}

#[test]
fn containers_keep_names_and_network_while_legacy_iptables_changes() {
    in_own_network(|| change_rules("iptables-legacy"));
}

async fn change_rules(program: &'static str) {
    let dir = tempfile::tempdir().unwrap();
    let iptables = |line: &str| run(program, &format!("-w {line}").split(' ').collect::<Vec<_>>());
    let restore = |rules: &str| {
        let file = dir.path().join("rules");
        std::fs::write(&file, rules).unwrap();
        run(&format!("{program}-restore"), &["-w", "5", file.to_str().unwrap()]);
    };
    let router = std::sync::Arc::new(open(dir.path()).await);
    let client = router.attach(TaskId(1), AttachOptions::default()).await.unwrap();
    let server = router.attach(TaskId(2), AttachOptions::default()).await.unwrap();
    for port in [80, 81] {
        serve_connections(&server, port, 9999);
    }
    let gateway = router.gateway();
    let reaches = |port| {
        let address = SocketAddr::from((server.address, port));
        inside(&client.netns, move || read_answer(address, SHORT)).is_ok()
    };
    let works = || inside(&client.netns, move || query_udp(gateway, NODE_NAME, SHORT)).is_ok() && reaches(80);
    let maintained_router = router.clone();
    let maintenance = tokio::spawn(async move { maintained_router.run_maintenance().await });

    restore(UFW);
    wait_until("containers work after `ufw enable`", works).await;
    assert_eq!(inside(&client.netns, move || query_tcp(gateway, NODE_NAME)), gateway.to_string());
    assert!(!reaches(81), "a rule of the administrator applies");
    let node_server = TcpListener::bind((gateway, 0)).unwrap();
    let address = node_server.local_addr().unwrap();
    let connect = move || std::net::TcpStream::connect_timeout(&address, SHORT);
    assert!(inside(&client.netns, connect).is_err(), "other ports of the node stay closed");
    let forward = iptables("-S FORWARD");
    assert!(forward.contains("WHARF-wharf0\n-A FORWARD -j ufw-after-logging-forward"), "{forward}");

    restore(LAST_REJECT);
    wait_until("containers work in spite of the last rules", works).await;
    assert!(!reaches(81));

    for line in ["-F", "-P INPUT DROP", "-P FORWARD DROP"] {
        iptables(line);
    }
    wait_until("containers work after a flush", works).await;
    iptables("-A FORWARD -p tcp --dport 81 -j DROP");
    wait_until("the jump follows a new rule", || iptables("-S FORWARD").ends_with("-j WHARF-wharf0\n")).await;
    assert!(!reaches(81));
    assert_eq!(router.find_firewall_or_dns_trouble(), None);

    maintenance.abort();
    for task in [TaskId(1), TaskId(2)] {
        router.detach(task).await.unwrap();
    }
    router.remove().await.unwrap();
    assert!(!iptables("-S").contains("WHARF"));
}
