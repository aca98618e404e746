//! Tests that the real ufw and firewalld hold for published ports, and that databases are private by default.

use crate::encrypted_traffic::{apply_host_route, visit, wait_for_host_route};
use crate::limited_ports::{expect_only, list_open_ports, start_echo};
use std::{fs, path::Path, process::Command};
use wharf_tests::{Cluster, Host, Options, Process, import_hello, wait_for, wait_until};

/// Mount namespace in the network of a1, in which the firewalls have their own settings.
pub(crate) struct Firewalls {
    bus: Process,
}

impl Firewalls {
    pub(crate) fn prepare(cluster: &Cluster) -> Self {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let settings = cluster.path("firewall-settings");
        fs::create_dir(&settings).expect("the directory can be created");
        let mut command = cluster.agent_host(0).command("unshare");
        command.args(["--mount", "sh"]).arg(root.join("tests/clusters/firewalls.sh"));
        command.arg(settings).arg(root.join("../target/firewalls"));
        let bus = Process::spawn(command, Path::new(&cluster.path("bus.txt")));
        wait_until("the message bus listens", 30, || bus.output(), |output| output.contains("unix:path="));
        Firewalls { bus }
    }

    fn create_command(&self, line: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--mount", "--net", "--target", &self.bus.pid().to_string(), "sh", "-ec", line]);
        command
    }

    #[track_caller]
    pub(crate) fn run(&self, line: &str) {
        let output = self.create_command(line).output().expect("nsenter can be run");
        assert!(output.status.success(), "{line}: {output:?}");
    }

    fn start_firewalld(&self, cluster: &Cluster) -> Process {
        let command = self.create_command("exec firewalld --nofork --nopid");
        let daemon = Process::spawn(command, Path::new(&cluster.path("firewalld.txt")));
        let is_running =
            || self.create_command("firewall-cmd --state").status().is_ok_and(|exit| exit.success());
        wait_for("firewalld runs", 60, || is_running().then_some(()));
        daemon
    }
}

/// Cluster of one node, with two machines that do not belong to it.
struct Site {
    cluster: Cluster,
    image: String,
    office: Host,
    home: Host,
}

/// Ports of [`Site::create_stack`].
const PORTS: [&str; 6] = [
    "10.88.0.31:8080/tcp",
    "[fd00:88::31]:8080/tcp",
    "10.88.0.31:8081/tcp",
    "[fd00:88::31]:8081/tcp",
    "10.88.0.31:8082/udp",
    "[fd00:88::31]:8082/udp",
];

impl Site {
    fn start() -> Self {
        let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
        let image = import_hello(&cluster, "1");
        let (office, home) = (cluster.add_host("office", 70), cluster.add_host("home", 90));
        Site { cluster, image, office, home }
    }

    /// Returns a stack with a port on every node, one in host mode, one for UDP, and `other` services.
    fn create_stack(&self, other: &str) -> String {
        format!(
            "name: shop
x-service: &service {{image: {}, init: true, deploy: {{update_config: {{monitor: 1s}}}}}}
networks: {{default: {{enable_ipv6: true}}}}
services:
  web: {{<<: *service, ports: ['8080:80', {{target: 80, published: 8081, mode: host}}, '8082:7001/udp']}}
  {other}",
            self.image
        )
    }

    #[track_caller]
    fn expect_open(&self, from: &Host, ports: &[&str], expected: &[&str]) {
        let what =
            format!("the ports of {} that answer {}", self.cluster.agent_host(0).address, from.address);
        wait_until(&what, 60, || list_open_ports(from, ports), |open| open == expected);
    }

    fn describe_problems(&self) -> String {
        format!("{:?}", self.cluster.list_problems())
    }

    #[track_caller]
    fn expect_undecided(&self, ports: &str) {
        let expected = format!("stay open until you decide: {ports}.");
        wait_until(
            "the open ports are a problem",
            60,
            || self.describe_problems(),
            |text| text.contains(&expected),
        );
    }

    #[track_caller]
    fn expect_decided(&self) {
        wait_until(
            "the problem ends",
            60,
            || self.describe_problems(),
            |text| !text.contains("until you decide"),
        );
    }

    /// Checks that every way to publish port 8090 is refused, and that its remedy in the file works.
    fn check_refusal(&self) {
        let stack = self.create_stack("admin: {<<: *service, ports: ['8090:80']}");
        let file = self.cluster.write_file("refused.yaml", &stack);
        let (_, refusal) = self.cluster.run_err(&["apply", "--yes", "-f", &file]);
        let words = ["port 8090/tcp", "node a1", "ufw allow 8090/tcp", "x-wharf-allow", "label wharf.allow"];
        assert!(words.iter().all(|word| refusal.contains(word)), "{refusal}");

        self.cluster.run_ok(&["registry", "set", &self.cluster.registry_address(), "--cache", "--default"]);
        let docker = self.cluster.docker();
        for command in [&["run"][..], &["service", "create"]] {
            let output = docker.run(&[command, &["--detach", "--publish", "8090:80", &self.image]].concat());
            assert!(String::from_utf8_lossy(&output.stderr).contains("label wharf.allow"), "{output:?}");
        }

        self.cluster.apply(&stack.replace("['8090:80']", "['8090:80'], x-wharf-allow: [10.88.0.70]"));
        expect_only(&self.office, &self.home, &["10.88.0.31:8090/tcp"]);
    }

    /// Runs a container that publishes `target` at a free port, as testcontainers does. Returns that port.
    fn publish_free_port(&self, target: &str) -> String {
        let docker = self.cluster.docker();
        let run = [
            "run",
            "--detach",
            "--init",
            "--publish",
            target,
            "--entrypoint",
            "/bin/hello",
            &self.image,
            target,
        ];
        let id = docker.run_ok(&run);
        let bindings = docker.run_ok(&["port", id.trim(), target]);
        format!("10.88.0.31:{}/tcp", bindings.trim().rsplit(':').next().expect("a binding"))
    }
}

#[test]
fn ufw_holds_for_published_ports() {
    let site = Site::start();
    let firewalls = Firewalls::prepare(&site.cluster);
    site.cluster.apply(&site.create_stack(""));
    let _echo = start_echo(&site.cluster, "shop/web");
    site.expect_open(&site.home, &PORTS, &PORTS);

    // Enabling the firewall takes no site down.
    firewalls.run("ufw --force enable");
    site.expect_undecided("8080/tcp, 8081/tcp, 8082/udp");
    site.expect_open(&site.home, &PORTS, &PORTS);
    site.check_refusal();
    let free = site.publish_free_port("8000");
    expect_only(site.cluster.client_host(), &site.home, &[free.as_str()]);

    // The first rule that matches decides. New flows of UDP need a host that has sent none yet.
    firewalls
        .run("ufw allow from 10.88.0.70; ufw deny 8081:8082/tcp; ufw reject 8082/udp; ufw allow 8080/tcp");
    site.expect_decided();
    site.expect_open(&site.cluster.add_host("guest", 91), &PORTS, &PORTS[..2]);
    site.expect_open(&site.office, &PORTS[2..4], &PORTS[2..3]);

    firewalls.run("ufw prepend deny 8091/tcp");
    let denied = site
        .cluster
        .write_file("denied.yaml", &site.create_stack("admin: {<<: *service, ports: ['8091:80']}"));
    let plan = || site.cluster.run_err(&["apply", "--yes", "-f", &denied]).1;
    let refusal = wait_until("the rule is known", 60, plan, |text| text.contains("denies"));
    assert!(!refusal.contains("wharf-allow"), "{refusal}");

    firewalls.run("ufw prepend deny from 10.88.0.88/29; ufw prepend deny from fd00:88::90; ufw reload");
    site.expect_open(&site.home, &PORTS[..4], &[]);
    site.expect_open(&site.office, &PORTS[..2], &PORTS[..2]);

    // The agent restores its table, and a port closes with the rule that has admitted it.
    firewalls.run("nft flush table inet wharf0-firewall; ufw delete allow 8080/tcp");
    site.expect_open(&site.office, &PORTS[..2], &PORTS[..1]);
    site.expect_open(&site.home, &PORTS[..4], &[]);

    firewalls.run("ufw disable");
    site.expect_open(&site.home, &PORTS, &PORTS);
}

#[test]
fn an_upgrade_closes_no_port_that_ufw_denies() {
    let mut site = Site::start();
    let firewalls = Firewalls::prepare(&site.cluster);
    site.cluster.apply(&site.create_stack(""));
    site.expect_open(&site.home, &PORTS[..4], &PORTS[..4]);

    // An earlier version has no history of the firewall.
    site.cluster.kill_agent(0);
    fs::remove_file(site.cluster.agent_dirs(0).1.join("firewall.json")).expect("the agent has a history");
    firewalls.run("ufw deny 8080/tcp; ufw allow 8081:8082/tcp; ufw allow 8082/udp; ufw --force enable");
    site.cluster.start_agent(0);
    site.expect_undecided("8080/tcp");
    site.expect_open(&site.home, &PORTS[..4], &PORTS[..4]);

    // The other ports follow the firewall at once, and this one after the user has decided.
    firewalls.run("ufw prepend deny 8081/tcp");
    site.expect_open(&site.home, &PORTS[..4], &PORTS[..2]);
    firewalls.run("ufw allow 8080/tcp");
    site.expect_decided();
    firewalls.run("ufw deny 8080/tcp");
    site.expect_open(&site.home, &PORTS[..4], &[]);
}

#[test]
fn firewalld_holds_for_published_ports() {
    let site = Site::start();
    let firewalls = Firewalls::prepare(&site.cluster);
    firewalls.run(
        "firewall-offline-cmd --zone=trusted --add-interface=wh+ --add-interface=vx+
         firewall-offline-cmd --add-port=8080-8081/tcp --add-port=8082/udp
         firewall-offline-cmd --new-ipset=banned --type=hash:net
         firewall-offline-cmd --ipset=banned --add-entry=10.88.0.88/29",
    );
    let _daemon = firewalls.start_firewalld(&site.cluster);
    site.cluster.apply(&site.create_stack(""));
    let _echo = start_echo(&site.cluster, "shop/web");
    site.expect_open(&site.office, &PORTS, &PORTS);
    site.check_refusal();

    firewalls.run(
        "firewall-cmd --remove-port=8082/udp
         firewall-cmd --add-rich-rule='rule port port=8081 protocol=tcp reject'",
    );
    site.expect_open(&site.office, &PORTS[..4], &PORTS[..2]);
    site.expect_open(&site.home, &PORTS, &PORTS[..2]);

    firewalls.run(
        "firewall-cmd --zone=drop --add-source=ipset:banned
         firewall-cmd --add-rich-rule='rule family=ipv6 source address=fd00:88::90 drop'",
    );
    site.expect_open(&site.home, &PORTS[..4], &[]);
    site.expect_open(&site.office, &PORTS[..2], &PORTS[..2]);

    // A reload discards these changes.
    firewalls.run("firewall-cmd --reload");
    site.expect_open(&site.home, &PORTS, &PORTS);
}

/// Checks that only the proxy of a2 reaches a task with the network of a1, whose firewall closes its port.
fn check_host_route(cluster: &Cluster) {
    apply_host_route(cluster, 0);
    wait_for_host_route(cluster, 1);
    let port = ["10.88.0.31:8123/tcp"];
    for host in [cluster.client_host(), cluster.agent_host(1)] {
        assert_eq!(list_open_ports(host, &port), [""; 0]);
    }
}

#[test]
fn a_route_to_the_network_of_a_node_passes_ufw() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    let firewalls = Firewalls::prepare(&cluster);
    firewalls.run("ufw allow 7482/udp; ufw --force enable");
    check_host_route(&cluster);

    // Another program leads the proxy's connections to a port of the machine that no route names.
    firewalls.run(
        "nft 'table ip other {
           chain translate { type nat hook prerouting priority -110; tcp dport 8123 dnat to 10.88.0.31:8124; }
           chain before { type filter hook input priority -10; tcp dport 8124 tcp flags syn counter; }
           chain after { type filter hook input priority 10; tcp dport 8124 counter; }
         }'",
    );
    let count_none = |chain: &str| {
        let listed = firewalls.create_command(&format!("nft list chain ip other {chain}")).output();
        String::from_utf8_lossy(&listed.expect("nsenter can be run").stdout).contains("packets 0 ")
    };
    // The proxy may keep its earlier connections, which the translation does not concern.
    cluster.run_line("restart home/web");
    wait_for("a translated connection arrives", 60, || {
        let _ = visit(&cluster, 1, "home.test", 80);
        (!count_none("before")).then_some(())
    });
    assert!(count_none("after"), "it has passed ufw");
}

#[test]
fn a_route_to_the_network_of_a_node_passes_firewalld() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    let firewalls = Firewalls::prepare(&cluster);
    firewalls.run(
        "firewall-offline-cmd --add-port=7481-7482/udp
         firewall-offline-cmd --new-zone=wharf
         firewall-offline-cmd --zone=wharf --set-target=ACCEPT
         firewall-offline-cmd --zone=wharf --add-interface=wh+ --add-interface=vx+
         firewall-offline-cmd --zone=wharf --add-rich-rule='rule protocol value=icmp accept' \
           --add-rich-rule='rule protocol value=ipv6-icmp accept' --add-rich-rule='rule priority=32767 reject' \
           --add-rich-rule='rule port port=7481 protocol=udp accept'",
    );
    let _daemon = firewalls.start_firewalld(&cluster);
    check_host_route(&cluster);
}

#[test]
fn databases_are_open_to_the_clusters_machines_and_their_publisher() {
    let mut site = Site::start();
    let database = "db: {<<: *service, command: [/bin/hello, '5432'], ports: ['15432:5432', \
                    {target: 5432, published: 25432, mode: host}]}";
    let plan = site.cluster.apply(&site.create_stack(database));
    assert!(plan.contains("is open to the cluster's machines only"), "{plan}");
    let ports = ["10.88.0.31:15432/tcp", "10.88.0.31:25432/tcp"];
    expect_only(site.cluster.controller_host(0), &site.home, &ports);
    assert_eq!(list_open_ports(site.cluster.client_host(), &ports), [""; 0]);
    assert_eq!(list_open_ports(&site.home, &["[fd00:88::31]:15432/tcp"]), [""; 0]);
    wait_for("a container's connection", 30, || {
        site.cluster.fetch_from_task("shop/web.1", "10.88.0.31:15432")
    });

    // A machine that joins later may connect.
    let added = site.cluster.add_controller(0);
    expect_only(site.cluster.controller_host(added), &site.home, &ports);

    site.cluster.run_ok(&["registry", "set", &site.cluster.registry_address(), "--cache", "--default"]);
    let free = site.publish_free_port("6379");
    let service =
        ["service", "create", "--detach", "--init", "--publish", "13306:3306", "--entrypoint", "/bin/hello"];
    site.cluster.docker().run_ok(&[&service[..], &[&site.image, "3306"]].concat());
    expect_only(site.cluster.client_host(), &site.home, &[free.as_str(), "10.88.0.31:13306/tcp"]);

    site.cluster
        .apply(&site.create_stack(&database.replace("command:", "x-wharf-allow: everybody, command:")));
    site.expect_open(&site.home, &ports, &ports);
}

#[test]
fn a_known_database_is_private_at_another_port() {
    let site = Site::start();
    let image = format!("{}/postgres:17", site.cluster.registry_address());
    site.cluster.run_line(&format!("image tag {} {image}", site.image));
    let keys = "command: [/bin/hello, '5433'], ports: ['15432:5433']";
    site.cluster.apply(&site.create_stack(&format!("db: {{<<: *service, image: '{image}', {keys}}}")));
    expect_only(site.cluster.controller_host(0), &site.home, &["10.88.0.31:15432/tcp"]);
}
