//! The path between containers on two nodes, built without Wharf: a link for each container, routes, and a
//! VXLAN tunnel. It shows what no tuning of the agent's rules can exceed.

use super::{NetworkPath, PORT};
use anyhow::{Context, ensure};
use std::path::{Path, PathBuf};
use wharf_tests::{Host, Process, Switch};

/// The least that virtual IPs need: a translation, which makes the kernel track all connections. Tunnel
/// packets are exempt, as on a node.
const TRACKING_RULES: &str = "table inet floor {
  chain arriving { type filter hook prerouting priority raw; udp dport 4789 notrack; }
  chain leaving { type filter hook output priority raw; udp dport 4789 notrack; }
  chain services { type nat hook prerouting priority dstnat; ip daddr 10.86.9.9 dnat ip to 10.86.2.2; }
}";

/// Two nodes with a container each. The second container runs the server.
pub(super) struct Floor {
    _server: Process,
    containers: [Host; 2],
    _nodes: [Host; 2],
    _switch: Switch,
    /// Path of the program that measures.
    traffic: PathBuf,
    name: &'static str,
}

impl Floor {
    /// Creates the path. Its nodes have no rules at all, unless `is_tracked` is set.
    pub(super) fn new(traffic: &Path, directory: &Path, is_tracked: bool) -> anyhow::Result<Self> {
        let switch = Switch::new();
        let nodes = [1, 2].map(|last| switch.add_host(&format!("node{last}"), last));
        // The containers do not use their links to the switch.
        let containers = [3, 4].map(|last| switch.add_host(&format!("task{last}"), last));
        for (own, other) in [(1_usize, 2_usize), (2, 1)] {
            let (node, container) = (&nodes[own - 1], &containers[own - 1]);
            let remote = &nodes[other - 1].address;
            node.connect_to(container, "task");
            let tunnel = format!("type vxlan id 1 remote {remote} dstport 4789 nolearning noudpcsum");
            node.run_ip(&format!("link add tunnel up mtu 1450 {tunnel}"));
            node.run_ip(&format!("address add 10.86.0.{own}/24 dev tunnel"));
            node.run_ip(&format!("address add 10.86.{own}.1/24 dev task"));
            node.run_ip(&format!("route add 10.86.{other}.0/24 via 10.86.0.{other}"));
            container.run_ip("link set task mtu 1450");
            container.run_ip(&format!("address add 10.86.{own}.2/24 dev task"));
            container.run_ip(&format!("route add default via 10.86.{own}.1"));
            run_on(node, "sh", &["-c", "echo 1 >/proc/sys/net/ipv4/ip_forward"])?;
            if is_tracked {
                run_on(node, "nft", &[TRACKING_RULES])?;
            }
        }
        let (name, log) = if is_tracked {
            ("floor, two nodes, only connection tracking", "floor-tracked")
        } else {
            ("floor, two nodes, no rules", "floor")
        };
        let mut command = containers[1].command(&traffic.to_string_lossy());
        command.args(["serve", &PORT.to_string()]);
        let server = Process::spawn(command, &directory.join(log));
        Ok(Floor {
            _server: server,
            containers,
            _nodes: nodes,
            _switch: switch,
            traffic: traffic.to_owned(),
            name,
        })
    }

    pub(super) fn path(&self) -> NetworkPath<'_> {
        NetworkPath::new(self.name, "10.86.2.2", || {
            self.containers[0].command(&self.traffic.to_string_lossy())
        })
    }
}

fn run_on(host: &Host, program: &str, args: &[&str]) -> anyhow::Result<()> {
    let output =
        host.command(program).args(args).output().with_context(|| format!("cannot run {program}"))?;
    ensure!(output.status.success(), "{program} {args:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
