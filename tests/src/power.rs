//! Simulated power failures of nodes.

use crate::{cluster::Cluster, node_resources, wait::wait_until};
use nix::{
    mount::{MntFlags, umount2},
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::fs;

/// Deletes the packet filter rules, links and routing rules of a host except its connection to the switch,
/// and prints how many links of the agent are left. The agent's links have names with `wh` or `vx`, its
/// routing rules a firewall mark or `nop`.
const RESET_NETWORK: &str = "nft flush ruleset
ip -o link | awk -F '[ :@]+' '$2 != \"lo\" && $2 != \"eth0\" { print $2 }' | xargs -r -n 1 ip link del
ip rule | awk '/fwmark|nop/ { print $1 }' | tr -d : | xargs -r -n 1 ip rule del priority
ip -o link | grep -c -e ': wh' -e ': vx'";

impl Cluster {
    /// Ends all processes of an agent's machine at once, after disconnecting it.
    ///
    /// # Panics
    /// If `ip` fails.
    pub fn cut_power(&mut self, index: usize) {
        self.agent_host(index).disconnect();
        self.kill_agent(index);
        for pid in node_resources::node_processes(&self.agent_dirs(index).0) {
            // The process may have ended together with another process.
            let _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL);
        }
        if let Some(disk) = self.volatile_disks.get(index) {
            disk.cut_power();
        }
    }

    /// Starts the machine again, with only the data on its disk.
    ///
    /// # Panics
    /// If the remaining state cannot be deleted.
    pub fn restore_power(&mut self, index: usize) {
        let (run_dir, data_dir) = self.agent_dirs(index);
        // Later mounts are on top of earlier ones, and a path can have several.
        for mount in node_resources::mounts(&run_dir, &data_dir).iter().rev() {
            while umount2(mount.as_str(), MntFlags::MNT_DETACH).is_ok() {}
        }
        if let Some(disk) = self.volatile_disks.get(index) {
            disk.mount();
        }
        fs::remove_dir_all(&run_dir).expect("a directory can be removed");
        let host = self.agent_host(index);
        // Deleting a link can fail because the kernel deletes some links itself.
        let reset_network =
            || host.command("sh").args(["-c", RESET_NETWORK]).output().expect("sh can be run").stdout;
        wait_until("no link of the agent is left", 30, reset_network, |remaining| remaining == b"0\n");
        host.reconnect();
        self.start_agent(index);
    }
}
