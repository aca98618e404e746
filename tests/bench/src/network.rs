//! Network throughput between containers on one node and on two nodes, by a task's address and by a service's
//! address, compared with Docker's networks and direct links. The nodes are network namespaces on this
//! machine, and the clients and servers are the program `tests/guest/traffic.rs`.

mod floor;

use crate::{
    docker::Docker,
    report::{Report, Spread},
};
use anyhow::{Context, ensure};
use clap::Args;
use floor::{Costs, Floor, TRACKED_FLOOR};
use std::{
    collections::BTreeMap,
    path::Path,
    process::{Command, Stdio},
};
use wharf_tests::{Cluster, Host, Options, Process, Switch, import_program, wait_for};

/// Arguments of `network`.
#[derive(Args, Debug)]
pub struct NetworkArgs {
    /// Number of rounds. Each measures every path once
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,

    /// Duration of each measurement
    #[arg(long, default_value_t = 1, value_name = "SECONDS")]
    seconds: u32,

    /// Number of containers behind the address of the larger service
    #[arg(long, default_value_t = 20, value_name = "N")]
    backends: u32,

    /// Do not measure Docker
    #[arg(long)]
    without_docker: bool,
}

/// Port of the servers.
const PORT: u16 = 5000;
/// Measured quantities: argument of `traffic`, unit and number of counts per unit.
const KINDS: [(&str, &str, f64); 3] =
    [("bits", "Gbit/s", 1e9), ("requests", "requests/s", 1.0), ("connections", "connections/s", 1.0)];
const OVERLAY: &str = "Docker, two nodes, overlay";
const ENCRYPTED_OVERLAY: &str = "Docker, two nodes, encrypted overlay";

/// Measured path from a client to a server.
struct NetworkPath<'a> {
    name: String,
    /// Creates the client's command, to which the arguments of `traffic` are added.
    client: Box<dyn Fn() -> Command + 'a>,
    /// Address of the server, without the port.
    address: String,
}

impl<'a> NetworkPath<'a> {
    fn new(name: impl Into<String>, address: impl Into<String>, client: impl Fn() -> Command + 'a) -> Self {
        NetworkPath { name: name.into(), client: Box::new(client), address: address.into() }
    }

    /// Returns the paths that do the same job, each with its name and the words in a comparison.
    fn list_references(&self) -> &'static [(&'static str, &'static str)] {
        if self.name.contains("encrypted") {
            &[(ENCRYPTED_OVERLAY, "Docker's encrypted overlay")]
        } else if self.name.contains("two nodes") {
            &[(OVERLAY, "Docker's plain overlay"), (TRACKED_FLOOR, "the floor with connection tracking")]
        } else {
            &[]
        }
    }

    /// Runs the client for some seconds. Returns the number of bits, requests or connections per second.
    fn measure(&self, kind: &str, seconds: u32) -> anyhow::Result<f64> {
        let mut command = (self.client)();
        command.args([kind, &format!("{}:{PORT}", self.address), &seconds.to_string()]);
        let output =
            command.stdin(Stdio::null()).output().with_context(|| format!("cannot start {}", self.name))?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{}: {errors}", self.name);
        let text = String::from_utf8_lossy(&output.stdout);
        text.trim().parse().with_context(|| format!("{}: {text:?} is not a number", self.name))
    }
}

/// Runs the benchmark and prints the results.
pub fn measure(args: &NetworkArgs, dir: &Path, report: &mut Report) -> anyhow::Result<()> {
    let directory = tempfile::tempdir_in(dir).context("cannot create a directory for Docker")?;
    // The congestion control affects throughput: bbr paces packets, cubic sends as many as its window allows.
    let control = std::fs::read_to_string("/proc/sys/net/ipv4/tcp_congestion_control")?;
    println!("congestion control: {}", control.trim());
    eprintln!("starting the nodes and their containers");
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::realistic() });
    // Plain paths are compared with plain ones. Only the network `secret` stays encrypted.
    cluster.run_line("network pool --private 10.88.0.0/24");
    let tag = "1";
    let (image, root) = import_program(&cluster, "traffic", tag);
    let traffic = root.path().join("bin/traffic");
    let direct = DirectLinks::new(&traffic, directory.path())?;
    let bare_floor = Floor::new(&traffic, directory.path(), Costs::None)?;
    let tracked_floor = Floor::new(&traffic, directory.path(), Costs::Tracking)?;
    let switch = Switch::new();
    let hosts = [1, 2].map(|last| switch.add_host(&format!("d{last}"), last));
    let docker = if args.without_docker {
        None
    } else {
        Some(Swarm::new(&hosts, directory.path(), root.path(), args.backends)?)
    };
    let wharf_paths = start_wharf_services(&cluster, &image, args.backends)?;
    let find_pid = |service: &str| {
        let pid = cluster.running_tasks(service).first().and_then(|task| task.pid);
        pid.with_context(|| format!("{service} has no running container"))
    };
    let costs = Costs::TrackingAndCgroups([find_pid("net/client")?, find_pid("net/far")?]);
    let confined_floor = Floor::new(&traffic, directory.path(), costs)?;
    let mut paths = direct.paths();
    paths.extend([bare_floor.path(), confined_floor.path(), tracked_floor.path()]);
    paths.extend(wharf_paths);
    if let Some(docker) = &docker {
        paths.extend(docker.paths()?);
    }
    // The machine's speed drifts. So compared paths follow each other, and every other round runs backwards.
    paths.sort_by_key(NetworkPath::list_references);
    let mut order = Vec::from_iter(0..paths.len());
    // Measured values by the indexes of their kind in `KINDS` and of their path in `paths`.
    let mut results: BTreeMap<(usize, usize), Vec<f64>> = BTreeMap::new();
    for round in 1..=args.rounds {
        for (kind, (name, ..)) in KINDS.iter().enumerate() {
            eprintln!("round {round} of {}: {name} on {} paths", args.rounds, paths.len());
            for &index in &order {
                results.entry((kind, index)).or_default().push(paths[index].measure(name, args.seconds)?);
            }
        }
        order.reverse();
    }
    for (&(kind, index), values) in &results {
        let (_, unit, size) = KINDS[kind];
        let spread = Spread::of(values.iter().map(|value| value / size));
        let name = &paths[index].name;
        let digits = if size > 1.0 { 2 } else { 0 };
        let Spread { median, min, max, .. } = spread;
        println!("{name}: median {median:.digits$} {unit} ({min:.digits$} to {max:.digits$})");
        report.add(&format!("{name} ({unit})"), &spread);
        for &(reference, label) in paths[index].list_references() {
            let other = paths.iter().position(|path| path.name == reference);
            let Some(other) = other.filter(|other| *other != index) else { continue };
            // Each value is divided by the other path's value of the same round.
            let pairs = values.iter().zip(&results[&(kind, other)]);
            let ratio = Spread::of(pairs.map(|(own, other)| own / other));
            println!("  {:.2} of {label} ({:.2} to {:.2})", ratio.median, ratio.min, ratio.max);
            report.add(&format!("{name} ({unit}, relative to {label})"), &ratio);
        }
    }
    Ok(())
}

/// Two hosts that are connected both directly and by a switch.
struct DirectLinks {
    hosts: [Host; 2],
    _server: Process,
    /// Path of the program that measures.
    traffic: std::path::PathBuf,
    _switch: Switch,
}

impl DirectLinks {
    fn new(traffic: &Path, directory: &Path) -> anyhow::Result<Self> {
        let switch = Switch::new();
        let hosts = [1, 2].map(|last| switch.add_host(&format!("bare{last}"), last));
        let mut command = hosts[1].command(&traffic.to_string_lossy());
        command.args(["serve", &PORT.to_string()]);
        let server = Process::spawn(command, &directory.join("bare"));
        let peer_namespace = format!("/proc/{}/ns/net", server.pid());
        let link =
            ["link", "add", "pair0", "type", "veth", "peer", "name", "pair0", "netns", &peer_namespace];
        for (host, args) in [
            (0, &link[..]),
            (0, &["addr", "add", "10.87.0.1/24", "dev", "pair0"]),
            (1, &["addr", "add", "10.87.0.2/24", "dev", "pair0"]),
            (0, &["link", "set", "pair0", "up"]),
            (1, &["link", "set", "pair0", "up"]),
        ] {
            let output = hosts[host].command("ip").args(args).output()?;
            ensure!(output.status.success(), "ip {args:?}: {}", String::from_utf8_lossy(&output.stderr));
        }
        Ok(DirectLinks { hosts, _server: server, traffic: traffic.to_owned(), _switch: switch })
    }

    fn paths(&self) -> Vec<NetworkPath<'_>> {
        let client = || self.hosts[0].command(&self.traffic.to_string_lossy());
        vec![
            NetworkPath::new("direct link", "10.87.0.2", client),
            NetworkPath::new("links over a switch", self.hosts[1].address.as_str(), client),
        ]
    }
}

/// Starts Wharf's containers, the client on the first node and servers on both, and returns the paths to
/// them.
fn start_wharf_services<'a>(
    cluster: &'a Cluster,
    image: &str,
    backends: u32,
) -> anyhow::Result<Vec<NetworkPath<'a>>> {
    let service = |name: &str, command: &str, more: &str| {
        format!(
            "  {name}:\n    image: {image}\n    command: {command}\n    init: true\n    networks: [plain]\n    deploy: {{{more}}}\n"
        )
    };
    let on = |node: &str| format!("placement: {{constraints: [node.hostname=={node}]}}");
    let server = format!("[/bin/traffic, serve, '{PORT}']");
    let yaml = [
        "name: net\nservices:\n".to_owned(),
        service("client", "[sleep, '1000000']", &on("a1")).replace("[plain]", "[plain, secret]"),
        // Each path has its own server, so that connection tracking of one path does not affect another.
        service("here", &server, &on("a1")),
        service("near", &server, &on("a1")),
        service("there", &server, &on("a2")),
        service("far", &server, &on("a2")),
        service("two", &server, "replicas: 2"),
        service("many", &server, &format!("replicas: {backends}")),
        service("hidden", &server, &on("a2")).replace("[plain]", "[secret]"),
        "networks:\n  plain: {ipam: {config: [{subnet: 10.96.0.0/16}]}}\n".to_owned(),
        "  secret: {driver_opts: {encrypted: 'true'}, ipam: {config: [{subnet: 10.97.0.0/16}]}}\n".to_owned(),
    ]
    .concat();
    cluster.apply(&yaml);
    cluster.wait_for_running("net/many", backends as usize, 300);
    for name in ["client", "here", "near", "there", "far", "hidden"] {
        cluster.wait_for_running(&format!("net/{name}"), 1, 60);
    }
    // The name of a service resolves to its virtual address, and `tasks.NAME` to the addresses of its tasks.
    let address = |name: &str| wait_for(name, 30, || cluster.resolve_name("net/client", name).pop_first());
    let client = || cluster.client_command(&["exec", "net/client", "/bin/traffic"]);
    let paths = [
        ("Wharf, one node, by the task's address", "tasks.near"),
        ("Wharf, one node, by the service's address", "here"),
        ("Wharf, two nodes, by the task's address", "tasks.far"),
        ("Wharf, two nodes, by the service's address", "there"),
        ("Wharf, two nodes, encrypted (the default)", "tasks.hidden"),
        ("Wharf, a service of 2", "two"),
        ("Wharf, the large service", "many"),
    ];
    Ok(paths.map(|(path, name)| NetworkPath::new(path, address(name), client)).into())
}

/// Docker swarm of two nodes.
struct Swarm {
    daemons: [Docker; 2],
    has_encrypted_overlay: bool,
}

/// Returns true if the kernel has the cipher of Docker's encrypted overlay. Without it, dockerd creates such
/// a network all the same.
fn supports_ipsec() -> anyhow::Result<bool> {
    // The state ends with its namespace.
    let line = "--net ip xfrm state add src 10.0.0.1 dst 10.0.0.2 proto esp spi 256 mode transport \
                aead rfc4106(gcm(aes)) 0x0000000000000000000000000000000000000001 64";
    let output = Command::new("unshare").args(line.split(' ')).output().context("cannot run unshare")?;
    Ok(output.status.success())
}

/// Name of the image in Docker.
const IMAGE: &str = "bench:1";

impl Swarm {
    /// Starts a Docker daemon on each host, and the containers of the client and the servers. `root` contains
    /// the files of the image, and `backends` is the number of containers of the larger service.
    fn new(hosts: &[Host; 2], directory: &Path, root: &Path, backends: u32) -> anyhow::Result<Self> {
        let start = |index: usize| -> anyhow::Result<Docker> {
            let docker = Docker::start_on(&hosts[index], &directory.join(index.to_string()))?;
            docker.import(root, IMAGE)?;
            Ok(docker)
        };
        let daemons = [start(0)?, start(1)?];
        let [one, two] = &daemons;
        one.run(&["swarm", "init", "--advertise-addr", &hosts[0].address])?;
        let token = one.run_for_output(&["swarm", "join-token", "-q", "worker"])?;
        let manager = format!("{}:2377", hosts[0].address);
        two.run(&["swarm", "join", "--advertise-addr", &hosts[1].address, "--token", &token, &manager])?;
        one.run(&["network", "create", "-d", "overlay", "--attachable", "--subnet", "10.95.0.0/16", "far"])?;
        one.run(&["network", "create", "near"])?;
        let port = PORT.to_string();
        let server = [IMAGE, "/bin/traffic", "serve", &port];
        let run = |docker: &Docker, name: &str, network: &str, command: &[&str]| {
            docker.run(&[&["run", "-d", "--name", name, "--network", network], command].concat())
        };
        run(one, "client", "near", &[IMAGE, "sleep", "1000000"])?;
        one.run(&["network", "connect", "far", "client"])?;
        run(one, "here", "near", &server)?;
        run(two, "there", "far", &server)?;
        for (name, replicas) in [("two", 2), ("many", backends)] {
            let replicas = replicas.to_string();
            let service = [
                "service",
                "create",
                "--detach=false",
                "-q",
                "--name",
                name,
                "--network",
                "far",
                "--replicas",
                &replicas,
            ];
            one.run(&[&service[..], &server].concat())?;
        }
        let has_encrypted_overlay = supports_ipsec()?;
        if has_encrypted_overlay {
            let create = "network create -d overlay --attachable -o encrypted --subnet 10.94.0.0/16 secret";
            one.run(&Vec::from_iter(create.split(' ')))?;
            one.run(&["network", "connect", "secret", "client"])?;
            run(two, "hidden", "secret", &server)?;
        }
        Ok(Swarm { daemons, has_encrypted_overlay })
    }

    fn paths(&self) -> anyhow::Result<Vec<NetworkPath<'_>>> {
        let [one, two] = &self.daemons;
        let task_address = |docker: &Docker, name: &str, network: &str| {
            let format = format!("{{{{(index .NetworkSettings.Networks {network:?}).IPAddress}}}}");
            docker.run_for_output(&["inspect", "-f", &format, name])
        };
        let virtual_ip = |name: &str| -> anyhow::Result<String> {
            let addresses = one.run_for_output(&[
                "service",
                "inspect",
                "-f",
                "{{range .Endpoint.VirtualIPs}}{{.Addr}} {{end}}",
                name,
            ])?;
            let address = addresses.split([' ', '/']).find(|part| part.starts_with("10.95."));
            address
                .map(str::to_owned)
                .with_context(|| format!("docker's service {name} has no address: {addresses}"))
        };
        let client = || one.command(&["exec", "client", "/bin/traffic"]);
        let mut paths = vec![
            NetworkPath::new("Docker, one node, bridge", task_address(one, "here", "near")?, client),
            NetworkPath::new(OVERLAY, task_address(two, "there", "far")?, client),
        ];
        if self.has_encrypted_overlay {
            paths.push(NetworkPath::new(ENCRYPTED_OVERLAY, task_address(two, "hidden", "secret")?, client));
        } else {
            println!(
                "Docker's encrypted overlay is not measured, because this kernel has no IPsec with AES-GCM; \
                 Wharf's encrypted path has no peer"
            );
        }
        // dockerd has loaded this part of the kernel if it exists. Without it, the addresses of services have
        // no route.
        if Path::new("/proc/net/ip_vs").exists() {
            paths.push(NetworkPath::new("Docker, a service of 2", virtual_ip("two")?, client));
            paths.push(NetworkPath::new("Docker, the large service", virtual_ip("many")?, client));
        } else {
            println!("Docker's services are not measured, because this kernel has no IPVS");
        }
        Ok(paths)
    }
}
