//! Hosts of a test cluster: network namespaces connected to a switch.

use crate::{view::TaskView, wait::wait_until};
use nix::sched::{CloneFlags, setns};
use std::{
    fs::File,
    path::PathBuf,
    process::Command,
    sync::atomic::{AtomicU32, Ordering},
    thread::{self, JoinHandle},
};

/// Percentage with which [`Host::drop_packets`] drops every packet.
pub const ALL_PACKETS: u8 = 100;

/// Number of switches that this process has created. It makes their names unique.
static COUNT: AtomicU32 = AtomicU32::new(0);

/// Network namespace with a bridge that connects hosts. It is isolated from the machine's network.
#[derive(Debug)]
pub struct Switch {
    namespace: String,
}

/// Direction of the packets that a host drops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Packets that the host receives.
    Inbound,
    /// Packets that the host sends.
    Outbound,
    /// Packets in both directions.
    Both,
}

/// Network namespace with an IPv4 and an IPv6 address, connected to a switch.
#[derive(Debug)]
pub struct Host {
    namespace: String,
    /// Interface on the switch's side of the host's link.
    pub(crate) port: String,
    /// Network namespace of the switch.
    pub(crate) switch: String,
    /// IPv4 address.
    pub address: String,
}

impl Switch {
    /// Creates a switch without hosts.
    ///
    /// # Panics
    /// If the user is not root, or `ip` fails.
    #[must_use]
    pub fn new() -> Self {
        assert!(
            nix::unistd::geteuid().is_root(),
            "tests on real clusters need root: they create network namespaces"
        );
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let namespace = format!("wt{}-{count}", std::process::id());
        run(&["netns", "add", &namespace]);
        run(&["-n", &namespace, "link", "add", "br0", "type", "bridge"]);
        run(&["-n", &namespace, "link", "set", "br0", "up"]);
        Switch { namespace }
    }

    /// Creates a host with the addresses `10.88.0.LAST` and `fd00:88::LAST`.
    ///
    /// # Panics
    /// If `ip` fails.
    #[must_use]
    pub fn add_host(&self, name: &str, last: u8) -> Host {
        let namespace = format!("{}-{name}", self.namespace);
        let address = format!("10.88.0.{last}");
        let port = format!("p{last}");
        run(&["netns", "add", &namespace]);
        run(&[
            "-n",
            &self.namespace,
            "link",
            "add",
            &port,
            "type",
            "veth",
            "peer",
            "name",
            "eth0",
            "netns",
            &namespace,
        ]);
        run(&["-n", &self.namespace, "link", "set", &port, "master", "br0", "up"]);
        run(&["-n", &namespace, "addr", "add", &format!("{address}/24"), "dev", "eth0"]);
        // `nodad` makes the address usable at once, without a search for duplicates.
        let ipv6_address = format!("fd00:88::{last}/64");
        run(&["-n", &namespace, "addr", "add", &ipv6_address, "dev", "eth0", "nodad"]);
        run(&["-n", &namespace, "link", "set", "eth0", "up"]);
        run(&["-n", &namespace, "link", "set", "lo", "up"]);
        Host { namespace, port, switch: self.namespace.clone(), address }
    }
}

impl Default for Switch {
    fn default() -> Self {
        Switch::new()
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        try_run(&["netns", "del", &self.namespace]);
    }
}

impl Host {
    /// Returns a command that runs in this host's network namespace. Everything else stays unchanged; `ip
    /// netns exec` would hide the cgroups.
    #[must_use]
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.namespace)).arg("--").arg(program);
        command
    }

    /// Returns the file of its network namespace.
    #[must_use]
    pub fn network(&self) -> PathBuf {
        format!("/run/netns/{}", self.namespace).into()
    }

    /// Runs `task` on a thread in this host's network namespace, so that its connections start there.
    ///
    /// # Panics
    /// If the thread cannot be started or cannot enter the namespace.
    pub fn spawn<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        let namespace = self.network();
        let run = move || {
            let file = File::open(&namespace).expect("the host exists");
            setns(file, CloneFlags::CLONE_NEWNET).expect("root may enter a host");
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime can be created").block_on(task)
        };
        thread::Builder::new()
            .name(format!("on {}", self.address))
            .spawn(run)
            .expect("a thread can be started")
    }

    /// Drops `percent` of the packets from or to these IPv4 addresses, in addition to packets that are
    /// dropped already. [`ALL_PACKETS`] interrupts the connections.
    ///
    /// # Panics
    /// If `nft` fails.
    pub fn drop_packets(&self, direction: Direction, addresses: &[&str], percent: u8) {
        let address_list = addresses.join(", ");
        let sample =
            if percent < ALL_PACKETS { format!("numgen random mod 100 < {percent} ") } else { String::new() };
        // Rules with priority -300 come before connection tracking and all usual rules.
        let chain = |hook: &str, field: &str| {
            format!(
                "add chain inet faults {hook} {{ type filter hook {hook} priority -300; }}\n\
                 add rule inet faults {hook} ip {field} {{ {address_list} }} {sample}drop\n"
            )
        };
        let mut rules = String::from("add table inet faults\n");
        if direction != Direction::Outbound {
            rules += &chain("input", "saddr");
        }
        if direction != Direction::Inbound {
            rules += &chain("output", "daddr");
        }
        self.nft(&rules);
    }

    /// Stops dropping packets.
    ///
    /// # Panics
    /// If `nft` fails.
    pub fn accept_packets(&self) {
        // Deleting a missing table would fail, so it is created first.
        self.nft("add table inet faults\ndelete table inet faults\n");
    }

    pub(crate) fn nft(&self, rules: &str) {
        let output = self.command("nft").arg(rules).output().expect("nft can be run (package nftables)");
        assert!(output.status.success(), "nft {rules}: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// Runs `ip` on the host, with arguments that are separated by spaces.
    ///
    /// # Panics
    /// If `ip` fails.
    pub fn run_ip(&self, args: &str) {
        run(&["-n", &self.namespace].into_iter().chain(args.split(' ')).collect::<Vec<_>>());
    }

    /// Returns the output of a command that lists something on the host. Repeats it until it succeeds,
    /// because a change in the kernel can interrupt a list.
    ///
    /// # Panics
    /// If this takes too long.
    #[must_use]
    pub fn read_output(&self, command: &[&str]) -> String {
        let run = || self.command(command[0]).args(&command[1..]).output().expect("nsenter can be run");
        let output = wait_until(&command.join(" "), 10, run, |output| output.status.success());
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Connects the host directly to another host. The link has this name at both ends, and no addresses.
    ///
    /// # Panics
    /// If `ip` fails.
    pub fn connect_to(&self, other: &Host, name: &str) {
        self.run_ip(&format!("link add {name} type veth peer name {name} netns {}", other.namespace));
        [self, other].iter().for_each(|host| host.run_ip(&format!("link set {name} up")));
    }

    /// Returns the network namespace of a task on this host, from which a test can connect as that task.
    ///
    /// # Panics
    /// If the task has no process, or `ip` fails.
    #[must_use]
    pub fn enter_task(&self, task: &TaskView) -> Host {
        let pid = task.pid.expect("a running task has a process").to_string();
        let namespace = format!("{}-{pid}", self.namespace);
        run(&["netns", "attach", &namespace, &pid]);
        Host {
            namespace,
            port: self.port.clone(),
            switch: self.switch.clone(),
            address: self.address.clone(),
        }
    }

    /// Disconnects the host from its switch.
    ///
    /// # Panics
    /// If `ip` fails.
    pub fn disconnect(&self) {
        run(&["-n", &self.switch, "link", "set", &self.port, "down"]);
    }

    /// Returns the line for a shell that does what [`Host::disconnect`] does.
    #[must_use]
    pub fn format_disconnect(&self) -> String {
        format!("ip -n {} link set {} down", self.switch, self.port)
    }

    /// Connects the host to its switch again.
    ///
    /// # Panics
    /// If `ip` fails.
    pub fn reconnect(&self) {
        run(&["-n", &self.switch, "link", "set", &self.port, "up"]);
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        try_run(&["netns", "del", &self.namespace]);
    }
}

pub(crate) fn run(args: &[&str]) {
    let output = Command::new("ip").args(args).output().expect("ip can be run (package iproute2)");
    assert!(output.status.success(), "ip {}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr));
}

pub(crate) fn try_run(args: &[&str]) {
    if let Err(error) = Command::new("ip").args(args).output() {
        eprintln!("ip {}: {error}", args.join(" "));
    }
}
