//! Decides what is wrong with a machine or a cluster, and how to correct it. `wharf machine add` and `wharf
//! doctor` share these checks. They are pure functions of the `Facts` that a machine has reported, and of the
//! cluster's `Members`. Each returns `Finding`s: problems, which stop a command, and warnings.

use crate::{
    facts::{AGENT, CONTROLLER, Facts, REGISTRY},
    failure::{Failure, Result},
    members::Members,
    output::{advise_wharf, find_advice_context},
};
use std::{collections::BTreeSet, fmt};
use wharf_model::NodeState;
use wharf_problems::{Kind, TypedProblem};
use wharf_proto::v1::Problem;
use wharf_units::text::clean_message_line;

const MIN_KERNEL: (u32, u32) = (5, 12);
const MIN_FREE_MIB: u64 = 1024;
/// Free space below which few images fit.
const LOW_FREE_MIB: u64 = 5 * 1024;
/// Clock error in seconds above which a machine gets a warning.
const TOLERATED_CLOCK_ERROR: u64 = 5;
/// Clock error in seconds above which a machine is refused. Certificates are valid from one day before they
/// are issued, so a smaller error does not invalidate them.
const MAX_CLOCK_ERROR: u64 = 12 * 3600;
/// Number of log entries that a healthy controller may lack while the cluster is busy.
pub(super) const MAX_BEHIND: u64 = 1000;
/// Ports that each program needs.
const PORTS: [(&str, &[&str]); 3] = [
    (CONTROLLER, &["7400/tcp", "2376/tcp", "7480/tcp"]),
    (AGENT, &["7481/udp", "7482/udp"]),
    (REGISTRY, &["5000/tcp"]),
];
/// Way out for machines that cannot encrypt their traffic. A single machine needs no encryption.
const PRIVATE_ADVICE: &str = "or create the cluster with one machine, and declare the network \
                              private: wharf network pool --private CIDR";
/// Features that a machine must have, with the problem if it does not.
const FEATURES: [(&str, &str); 3] = [
    ("systemd", "it does not run systemd; use a system that does"),
    (
        "overlay",
        "its kernel has no overlayfs; install the kernel's modules, or restart after an upgrade of the kernel",
    ),
    ("cgroups", "it has no cgroups; remove the kernel's options that disable them, and restart"),
];

/// Features that `try_kernel` in `network.sh` can report as lacking, with the modules that provide them.
const KERNEL_PARTS: [(&str, &str); 4] = [
    ("bridge", "bridge"),
    ("veth", "veth"),
    ("vxlan", "vxlan"),
    ("nftables", "nf_tables nft_chain_nat nft_ct nft_fib_inet nft_masq nft_nat nft_numgen nft_reject_inet"),
];

/// Problem or warning that a check has found.
#[derive(Debug)]
pub(super) struct Finding {
    /// False for a warning, which stops no command.
    pub(super) is_problem: bool,
    /// Place, cause and next step.
    pub(super) text: String,
}

impl Finding {
    pub(super) fn problem(place: &str, text: &str) -> Self {
        // A finding is one line, but an error has its advice in further lines.
        let mut line = place.to_owned();
        for (index, part) in text.lines().enumerate() {
            line += match index {
                0 => ": ",
                _ if line.ends_with('.') => " ",
                _ => ". ",
            };
            line += part.trim_start();
        }
        Finding { is_problem: true, text: clean_message_line(&line) }
    }

    pub(super) fn warning(place: &str, text: &str) -> Self {
        Finding { is_problem: false, ..Finding::problem(place, text) }
    }
}

/// Joins the findings that differ only in their place, so that their advice is printed once. For example, "a:
/// disk is full" and "b: disk is full" become "a, b: disk is full".
pub(super) fn merge_findings(findings: Vec<Finding>) -> Vec<Finding> {
    // Each group has its places, and its finding without a place.
    let mut groups: Vec<(Vec<String>, Finding)> = Vec::new();
    for Finding { is_problem, text } in findings {
        let (place, text) = text.split_once(": ").unwrap_or(("", text.as_str()));
        match groups.iter_mut().find(|(_, known)| known.is_problem == is_problem && known.text == text) {
            Some((places, _)) if places.iter().any(|known| known == place) => {}
            Some((places, _)) => places.push(place.to_owned()),
            None => groups.push((vec![place.to_owned()], Finding { is_problem, text: text.to_owned() })),
        }
    }
    let add_places = |(places, finding): (Vec<String>, Finding)| match places.join(", ") {
        places if places.is_empty() => finding,
        places => Finding { text: format!("{places}: {}", finding.text), ..finding },
    };
    groups.into_iter().map(add_places).collect()
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", if self.is_problem { "problem" } else { "warning" }, self.text)
    }
}

/// Checks that a machine can run the programs of `roles`.
pub(super) fn check_system(name: &str, facts: &Facts, roles: &[&str]) -> Vec<Finding> {
    if facts.get("system") != "Linux" {
        return vec![Finding::problem(name, "it does not run Linux, which Wharf's machines need")];
    }
    let mut findings = Vec::new();
    let problem = |text: &str| Finding::problem(name, text);
    let warning = |text: &str| Finding::warning(name, text);
    let kernel = facts.get("kernel");
    // `6.1.0-18-amd64` gives the version (6, 1).
    let mut numbers = kernel.split(|c: char| !c.is_ascii_digit()).map(|part| part.parse().unwrap_or(0));
    if (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)) < MIN_KERNEL {
        let (major, minor) = MIN_KERNEL;
        findings.push(problem(&format!(
            "its kernel {kernel} is too old; install Linux {major}.{minor} or newer"
        )));
    }
    if facts.get("bits") == "32" {
        findings.push(problem("it has a 32-bit system; install a 64-bit one"));
    }
    for (feature, text) in FEATURES {
        if !facts.has("feature", feature) {
            findings.push(problem(text));
        }
    }
    if !facts.has("feature", "memory") {
        let place = facts.find("boot_options").unwrap_or("the kernel's options");
        findings.push(warning(&format!(
            "memory limits have no effect; add cgroup_enable=memory to {place}, and restart"
        )));
    }
    let free_mib = facts.get("free_kib").parse::<u64>().ok().map(|kib| kib / 1024);
    if let Some(free) = free_mib
        && free < LOW_FREE_MIB
    {
        let text = format!("only {free} MiB are free for /var/lib/wharf; free some space");
        findings.push(if free < MIN_FREE_MIB { problem(&text) } else { warning(&text) });
    }
    if facts.clock_error > TOLERATED_CLOCK_ERROR {
        let error = humantime::format_duration(std::time::Duration::from_secs(facts.clock_error));
        let text = format!(
            "its clock differs from this computer's by {error}; on the wrong one, run: timedatectl set-ntp true"
        );
        findings.push(if facts.clock_error > MAX_CLOCK_ERROR { problem(&text) } else { warning(&text) });
    }
    // Only the ports of programs that have neither started nor joined must be free. The others occupy their
    // own ports: even a stopped agent leaves its tunnels there.
    let is_new =
        |role: &str| roles.contains(&role) && !facts.is_wanted(role) && facts.find_id(role).is_none();
    for (role, ports) in PORTS.iter().filter(|(role, _)| is_new(role)) {
        for port in ports.iter().filter(|port| facts.has("port", port)) {
            findings.push(problem(&format!(
                "another program uses port {port}, which the {role} needs; stop it (ss -tulpn names it)"
            )));
        }
    }
    if roles.contains(&AGENT) {
        findings.extend(check_kernel(name, facts));
    }
    findings
}

/// Checks that the kernel has what containers and their network need.
pub(super) fn check_kernel(name: &str, facts: &Facts) -> Option<Finding> {
    let is_lxc = facts.get("container").starts_with("lxc");
    if facts.has("lacks", "namespaces") {
        let remedy = if is_lxc {
            "it is an LXC container: turn on nesting (nesting=1 in Proxmox), or use a virtual machine"
        } else {
            "use a virtual or physical machine, on which root has all rights"
        };
        return Some(Finding::problem(
            name,
            &format!("it cannot create namespaces for containers; {remedy}"),
        ));
    }
    let (parts, modules): (Vec<&str>, Vec<&str>) =
        KERNEL_PARTS.into_iter().filter(|(part, _)| facts.has("lacks", part)).unzip();
    let remedy = if is_lxc {
        "it is an LXC container, which cannot load modules; run on its host: modprobe -a"
    } else {
        "restart after an upgrade of the kernel, or install the package (on Ubuntu, linux-modules-extra) with the modules"
    };
    let text = format!(
        "its kernel lacks {} for the network of containers; {remedy} {}",
        parts.join(", "),
        modules.join(" ")
    );
    (!parts.is_empty()).then(|| Finding::problem(name, &text))
}

/// Checks that a machine can encrypt its traffic to other nodes.
pub(super) fn check_encryption(name: &str, facts: &Facts) -> Option<Finding> {
    let lacks_wireguard = facts.has("lacks", "wireguard");
    let (part, remedy) = if facts.has("lacks", "ipv6") {
        ("IPv6", "remove ipv6.disable=1 from the kernel's options and restart")
    } else if lacks_wireguard && facts.has("lacks", "tun") {
        ("WireGuard and /dev/net/tun", "run modprobe wireguard (for an LXC container, on its host)")
    } else {
        let text = "its kernel lacks WireGuard, so a process encrypts the traffic between nodes, which is about ten \
                    times slower; install the module wireguard";
        return lacks_wireguard.then(|| Finding::warning(name, text));
    };
    let text = format!(
        "its kernel lacks {part}, which encrypted traffic between nodes needs; {remedy}, {PRIVATE_ADVICE}"
    );
    Some(Finding::problem(name, &text))
}

/// Checks that a new machine has an address for its node. `address` is the one that was given or detected. A
/// machine without the program `ip` cannot report its addresses, so it passes.
pub(super) fn check_address(name: &str, facts: &Facts, address: &str) -> Option<Finding> {
    if !address.is_empty() || facts.is_member() || !facts.has("feature", "ip") {
        return None;
    }
    let text = match facts.list_addresses().next() {
        Some((_, address)) => format!("it has no default route; name its address, as in --address {address}"),
        None => "it has no IPv4 address, which nodes need among each other; give it one, also a private one"
            .to_owned(),
    };
    Some(Finding::problem(name, &text))
}

/// Checks that a machine has reached the controllers that it was asked to try. It is a problem if it reaches
/// none of them, and a warning if it reaches only some.
pub(super) fn check_connections(name: &str, facts: &Facts, controllers: &[String]) -> Option<Finding> {
    let lost: Vec<&str> =
        controllers.iter().map(String::as_str).filter(|address| facts.has("unreachable", address)).collect();
    let text = format!(
        "it cannot connect to a controller at {}; check the firewalls and routes between them",
        lost.join(", ")
    );
    (!lost.is_empty())
        .then(|| Finding { is_problem: lost.len() == controllers.len(), ..Finding::problem(name, &text) })
}

/// Checks that a machine belongs to no other cluster. `cluster` is `None` if it has yet to be created.
pub(super) fn check_cluster_id(name: &str, facts: &Facts, cluster: Option<&str>) -> Option<Finding> {
    let other = facts.list_clusters().find(|found| Some(*found) != cluster)?;
    let text = format!(
        "it belongs to another cluster ({other}); select that one with --context, or remove it there with wharf machine rm"
    );
    Some(Finding::problem(name, &text))
}

/// Checks that a machine belongs to no other cluster, and was not removed from this one.
pub(super) fn check_membership(name: &str, facts: &Facts, members: &Members) -> Option<Finding> {
    let is_removed = (facts.find_id(AGENT).is_some() && members.find_node(facts).is_none())
        || (facts.find_id(CONTROLLER).is_some() && members.find_controller(facts).is_none());
    let text = format!(
        "it has an identity that was removed from the cluster; to clean it up, run: {}",
        advise_wharf(["machine", "rm", name])
    );
    check_cluster_id(name, facts, Some(&members.cluster))
        .or_else(|| is_removed.then(|| Finding::problem(name, &text)))
}

/// Checks that the programs that have joined a cluster run.
pub(super) fn check_programs(name: &str, facts: &Facts) -> Vec<Finding> {
    let mut findings = Vec::new();
    let is_upgrading = facts.find("upgraded_from").is_some();
    for program in facts.programs.iter().filter(|program| program.identity.is_some()) {
        let unit = format!("wharf-{}", program.role);
        if program.is_failing() {
            findings.push(Finding::problem(
                name,
                &format!("{unit} keeps failing; for the cause, run there: journalctl -u {unit}"),
            ));
        } else if program.role == CONTROLLER && facts.lacks_controller_settings() {
            // `check_unit_settings` has the remedy for this.
        } else if !program.is_wanted() {
            findings.push(Finding::problem(
                name,
                &format!("{unit} is stopped; run there: systemctl enable --now {unit}"),
            ));
        } else if program.is_outdated && !is_upgrading {
            findings.push(Finding::warning(
                name,
                &format!("{unit} is not the installed version; run there: systemctl restart {unit}"),
            ));
        }
    }
    if facts.has("missing_tool", "ca-certificates") {
        findings.push(Finding::warning(
            name,
            "it has no CA certificates, which public registries and Let's Encrypt need; install the package ca-certificates",
        ));
    }
    if is_upgrading {
        findings.push(Finding::warning(name, "its upgrade is not finished; run wharf upgrade again"));
    }
    findings
}

/// Checks that each controller but the one with the id `except` is healthy: it reports no problem of its
/// machine, is reachable, and has caught up with the leader. A demoted controller stays a learner on purpose.
pub(super) fn check_controllers(members: &Members, except: Option<&str>) -> Vec<Finding> {
    let others = members.controllers.iter().filter(|controller| Some(controller.id.as_str()) != except);
    let problems = others.filter_map(|controller| {
        let text = if !controller.message.is_empty() {
            controller.message.clone()
        } else if !controller.reachable {
            format!(
                "the leader does not reach it at {}; check its machine with wharf doctor, and its firewall",
                controller.address
            )
        } else if controller.behind > MAX_BEHIND || (controller.role == "learner" && !controller.demoted) {
            "it has not caught up with the leader; wait, or check its disk and network".to_owned()
        } else {
            return None;
        };
        Some(Finding::problem(&format!("controller {}", controller.name), &text))
    });
    problems.collect()
}

/// Converts a problem that the leader reports to a warning, if it is about a wrong clock. Only the leader
/// measures the clocks of all machines.
pub(super) fn check_clock(problem: &Problem) -> Option<Finding> {
    let remedy = problem.remedies.last()?.format_line(find_advice_context());
    matches!(problem.kind(), Some(Kind::NodeClockWrong | Kind::ClusterTimeWrong))
        .then(|| Finding::warning(&problem.title, &format!("{} {remedy}", problem.reason)))
}

/// Checks what the controllers know about the cluster's machines.
pub(super) fn check_cluster(members: &Members) -> Vec<Finding> {
    let mut findings = check_controllers(members, /* except */ None);
    let voters = members.count_voters();
    if voters == 2 || (voters == 1 && members.nodes.len() >= 3) {
        let text = "it accepts no changes after the loss of one controller; to have three, use: wharf machine add --controllers 3 MACHINE...";
        findings.push(Finding::warning("the cluster", text));
    }
    let mut versions: BTreeSet<&str> =
        members.controllers.iter().map(|controller| controller.version.as_str()).collect();
    for node in &members.nodes {
        let place = format!("node {}", node.name);
        let description = node.description.as_ref();
        let trouble = description.map_or("", |description| &description.trouble);
        if node.state() != Some(NodeState::Ready) {
            let text = format!(
                "it is {} ({}); check its machine: {}",
                node.state,
                node.message,
                advise_wharf(["doctor", &node.name])
            );
            // Remove the parentheses if the message is empty.
            findings.push(Finding::problem(&place, &text.replace(" ()", "")));
        } else if !trouble.is_empty() {
            findings.push(Finding::problem(&place, trouble));
        } else if !node.message.is_empty() {
            findings.push(Finding::warning(&place, &node.message));
        }
        versions.extend(description.map(|description| description.version.as_str()));
    }
    versions.remove("");
    if versions.len() > 1 {
        findings.push(Finding::warning(
            "the cluster",
            "its machines have different versions (see wharf version); run wharf upgrade",
        ));
    }
    findings
}

/// Prints the warnings, and fails with the problems.
pub(super) fn reject_problems(findings: &[Finding]) -> Result<()> {
    let (problems, warnings): (Vec<_>, Vec<_>) = findings.iter().partition(|finding| finding.is_problem);
    for warning in warnings {
        eprintln!("{warning}");
    }
    let problems: Vec<&str> = problems.iter().map(|problem| problem.text.as_str()).collect();
    if problems.is_empty() { Ok(()) } else { Err(Failure::failed(problems.join("\nerror: "))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_needs_ipv6_and_some_wireguard_to_encrypt() {
        for (lines, expected) in [
            ("lacks=tun", ""),
            ("lacks=wireguard", "warning: m: its kernel lacks WireGuard, so a process encrypts"),
            ("lacks=wireguard\nlacks=tun", "problem: m: its kernel lacks WireGuard and /dev/net/tun"),
            ("lacks=ipv6", "problem: m: its kernel lacks IPv6"),
        ] {
            let found = show(check_encryption("m", &Facts::example(lines, &[])));
            assert!(found.starts_with(expected) && found.is_empty() == expected.is_empty(), "{found}");
        }
    }

    #[test]
    fn an_error_with_advice_becomes_one_line() {
        let finding = Finding::problem("the cluster", "no answer\nCheck it.\n  Or wait");
        assert_eq!(finding.text, "the cluster: no answer. Check it. Or wait");
    }

    fn show(findings: impl IntoIterator<Item = Finding>) -> String {
        findings.into_iter().map(|finding| finding.to_string()).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn a_wrong_clock_of_a_node_is_found() {
        let problems = [
            wharf_problems::find_clock_problem("a1", 3_600_000).unwrap(),
            wharf_problems::describe_lost_leader(),
        ];
        let found = show(problems.iter().filter_map(check_clock));
        assert!(found.contains("node a1") && found.ends_with("timedatectl set-ntp true"), "{found}");
    }

    #[test]
    fn missing_ca_certificates_are_found() {
        let check = |text: &str| show(check_programs("a1", &Facts::parse(text, &(0..=0)).unwrap()));
        assert!(check("missing_tool=ca-certificates\n").ends_with("install the package ca-certificates"));
        assert_eq!(check("missing_tool=git\n"), "");
    }

    #[test]
    fn the_same_advice_is_printed_once() {
        let findings = [("a", "x: y"), ("b", "z"), ("b", "x: y"), ("a", "x: y")];
        let merged = merge_findings(findings.map(|(place, text)| Finding::problem(place, text)).into());
        assert_eq!(show(merged), "problem: a, b: x: y\nproblem: b: z");
    }

    #[test]
    fn each_fault_of_a_system_is_found() {
        for (changes, expected) in [
            ("kernel=5.12.0\ntime=1007\nport=7400/tcp\nport=7481/tcp", ""),
            ("port=7481/udp\nagent.state=active", ""),
            ("system=Darwin", "problem: m: it does not run Linux"),
            ("kernel=5.4.0-150-generic", "problem: m: its kernel 5.4.0-150-generic is too old"),
            ("bits=32", "problem: m: it has a 32-bit system"),
            ("free_kib=1000000", "problem: m: only 976 MiB are free"),
            ("free_kib=2000000", "warning: m: only 1953 MiB are free"),
            ("time=880", "warning: m: its clock differs from this computer's by 2m"),
            ("time=100000", "problem: m: its clock differs"),
            ("port=7481/udp", "problem: m: another program uses port 7481/udp"),
            ("firewall=ufw", ""),
            (
                "lacks=vxlan\nlacks=veth",
                "problem: m: its kernel lacks veth, vxlan for the network of containers; restart",
            ),
            (
                "lacks=vxlan\ncontainer=lxc",
                "problem: m: its kernel lacks vxlan for the network of containers; it is an LXC",
            ),
            (
                "lacks=namespaces\ncontainer=lxc",
                "problem: m: it cannot create namespaces for containers; it is an LXC",
            ),
        ] {
            let found = show(check_system("m", &Facts::example(changes, &[]), &[AGENT]));
            assert!(
                found.starts_with(expected) && found.is_empty() == expected.is_empty(),
                "{changes}: {found}"
            );
        }
        let bare = show(check_system(
            "m",
            &Facts::parse("system=Linux\nkernel=6.1\nboot_options=/boot/firmware/cmdline.txt", &(0..=0))
                .unwrap(),
            &[],
        ));
        assert!(
            ["systemd", "overlayfs", "no cgroups", "memory limits", "firmware/cmdline.txt"]
                .iter()
                .all(|word| bare.contains(word)),
            "{bare}"
        );
    }

    #[test]
    fn a_new_machine_needs_an_ipv4_address() {
        let check = |changes, address| show(check_address("m", &Facts::example(changes, &[]), address));
        assert_eq!(check("feature=ip", "192.0.2.1"), "");
        assert!(check("feature=ip\nlink=docker0 172.17.0.1", "").contains("no IPv4 address"));
        assert!(check("feature=ip\nlink=eth1 10.0.0.2", "").ends_with("--address 10.0.0.2"));
    }

    #[test]
    fn only_the_loss_of_all_controllers_stops_a_machine() {
        let check =
            |changes| check_connections("m", &Facts::example(changes, &[]), &["a:1".into(), "b:1".into()]);
        assert!(check("").is_none());
        assert!(!check("unreachable=b:1").unwrap().is_problem);
        assert!(check("unreachable=b:1\nunreachable=a:1").unwrap().is_problem);
    }

    #[test]
    fn foreign_and_removed_identities_are_found() {
        let mut members = Members::example(3);
        let check =
            |members: &Members, id| show(check_membership("m", &Facts::example("", &[(AGENT, id)]), members));
        assert_eq!(check(&members, "n1"), "");
        assert!(check(&members, "n9").contains("was removed"));
        members.cluster = "work".to_owned();
        assert!(check(&members, "n1").contains("another cluster (home)"));
        assert!(Facts::parse("agent.certificate=", &(0..=0)).unwrap_err().to_string().contains("damaged"));
    }

    #[test]
    fn each_fault_of_a_cluster_is_found() {
        let check = |change: fn(&mut Members)| {
            let mut members = Members::example(3);
            change(&mut members);
            show(check_cluster(&members))
        };
        assert_eq!(check(|_| ()), "");
        assert!(
            check(|members| members.controllers[1].reachable = false)
                .starts_with("problem: controller m2: the leader")
        );
        assert!(check(|members| members.controllers[1].behind = 5000).contains("not caught up"));
        assert!(check(|members| members.controllers[1].message = "full".into()).ends_with("m2: full"));
        assert!(check(|members| members.controllers.truncate(2)).contains("--controllers 3"));
        assert!(check(|members| members.controllers[0].version = "9".into()).contains("different versions"));
        assert!(
            check(|members| members.nodes[2].state = "down".into())
                .starts_with("problem: node m3: it is down;")
        );
    }
}
