//! Types the commands of the manual's guides into a terminal, as a new user would, and compares what they
//! print with the pages.

#![allow(clippy::unwrap_used, reason = "this is a test; clippy only sees that of test functions")]

mod api;
mod installation;
mod output;
pub(crate) mod reader;
mod screen;
mod server_options;

use reader::Reader;
use std::{collections::BTreeSet, fs};
use wharf_tests::{Cluster, Host, Options, Process, import_busybox, wait_until};

/// Has the masks for outputs, and a directory for each image that stands for one of Docker Hub.
const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/manual");

/// Starts a cluster that has the image `postgres:17`.
fn start_cluster(options: Options) -> Cluster {
    let cluster = Cluster::start_with(options);
    // So no name of an image means Docker Hub.
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--default"]);
    cluster.import_server("database");
    let context = cluster.path("postgres");
    fs::create_dir(&context).unwrap();
    fs::copy(format!("{FILES}/postgres/Dockerfile"), format!("{context}/Dockerfile")).unwrap();
    for program in ["pg_dump", "pg_dumpall", "pg_restore"] {
        fs::copy(format!("/usr/lib/postgresql/15/bin/{program}"), format!("{context}/{program}"))
            .expect("the package postgresql-client-15 is installed");
    }
    cluster.run_ok(&["build", "-t", "postgres:17", &context]);
    cluster
}

fn add_nginx(cluster: &Cluster) {
    cluster.import_server("web");
    cluster.run_ok(&["build", "-t", "nginx:1.27-alpine", &format!("{FILES}/nginx")]);
    let dockerfile = b"FROM nginx:1.27-alpine\nENV VERSION=1.28";
    let output = cluster.run_with_input(&["build", "-t", "nginx:1.28-alpine", "-"], dockerfile);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

fn assert_contains(printed: &str, expected: &str) {
    assert!(printed.contains(expected), "{expected} is missing in {printed}");
}

/// Starts `sshd` with a user `saver`. This machine's own users and its directory `/run` stay as they are.
const START_SFTP: &str = r#"
ssh-keygen -q -t ed25519 -N '' -f host_key
printf 'saver:*:0:0::%s:/bin/sh\nsshd:*:100:65534::/run/sshd:/bin/false\n' "$PWD" > passwd
mount --bind passwd /etc/passwd && mount -t tmpfs none /run && mkdir -m 755 /run/sshd || exit
exec "$0" -D -e -r -f /dev/null -h "$PWD/host_key" -o PidFile=none -o StrictModes=no -o PermitRootLogin=yes \
    -o PasswordAuthentication=no -o "AuthorizedKeysFile=$PWD/authorized_keys" -o 'Subsystem=sftp internal-sftp'
"#;

/// Starts another machine with SFTP, on which the user's home is `directory`.
pub(crate) fn start_file_server(cluster: &Cluster, directory: &str) -> (Host, Process) {
    fs::create_dir(directory).unwrap();
    let host = cluster.add_host("files", 62);
    let sshd = format!("{}/../target/ssh-server/sshd", env!("CARGO_MANIFEST_DIR"));
    let mut command = host.command("unshare");
    command.args(["--mount", "sh", "-c", START_SFTP, &sshd]).current_dir(directory).env("PWD", directory);
    let log = cluster.path("sshd.log");
    let server = Process::spawn(command, log.as_ref());
    let read_log = || fs::read_to_string(&log).unwrap_or_default();
    wait_until("the file server listens", 30, read_log, |text| text.contains("listening"));
    (host, server)
}

/// Waits until the four replicas of `site/web` run, on exactly these nodes.
fn wait_for_site(cluster: &Cluster, nodes: &[&str]) {
    let list_nodes = || Vec::from_iter(cluster.running_tasks("site/web").into_iter().map(|task| task.node));
    wait_until("the replicas are spread", 60, list_nodes, |found| {
        let used = BTreeSet::from_iter(found.iter().map(String::as_str));
        found.len() == 4 && used.iter().eq(nodes)
    });
}

/// The cluster has the nodes, the image and the example of `deploy/quickstart`.
#[test]
fn the_session_of_the_readme_works() {
    let cluster = Cluster::start_with(Options { controllers: 1, ..Options::with_real_timeouts() });
    let image = import_busybox(&cluster, "latest");
    let example = fs::read_to_string(format!("{FILES}/../../deploy/examples/hello.yaml")).unwrap();
    cluster.apply(&example.replace("10.77.0.20:5000/busybox:latest", &image));
    let disconnect = cluster.agent_host(2).format_disconnect();
    // A busy machine may need longer than the reader's.
    let wait = "until wharf get nodes a3 | grep -q down && \
                [ $(wharf get tasks site --state running -o name | wc -l) = 4 ]; do sleep 1; done";
    let replacements =
        [("ip link set wqs-a3 down", disconnect.as_str()), ("sleep 10", wait), ("10.77.0.", "10.88.0.")];
    Reader::open(&cluster, "README.md", &replacements).follow("A first session");
    wait_for_site(&cluster, &["a1", "a2"]);
}

/// `machines::the_tour_adds_three_machines` follows the first step.
#[test]
fn the_tour_works_on_three_nodes() {
    const TOUR: &str = "docs/tour.md";
    let mut cluster = Cluster::start_with(Options { controllers: 1, ..Options::with_real_timeouts() });
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--default"]);
    add_nginx(&cluster);
    let addresses =
        [("203.0.113.7", "10.88.0.31"), ("203.0.113.8", "10.88.0.32"), ("203.0.113.9", "10.88.0.33")];

    let mut reader = Reader::open(&cluster, TOUR, &addresses);
    reader.follow("2. Declare a service");
    assert_contains(&reader.run("curl -sSf --noproxy '*' http://203.0.113.9:8080/"), "Welcome");
    reader.follow("3. Scale it");
    wait_for_site(&cluster, &["a1", "a2", "a3"]);
    reader.follow("4. Query the cluster");
    reader.follow("5. Drain a node");
    wait_for_site(&cluster, &["a1", "a3"]);
    drop(reader);

    cluster.cut_power(2);
    wait_for_site(&cluster, &["a1", "a2"]);
    Reader::open(&cluster, TOUR, &addresses).follow("6. Lose a node");
    cluster.restore_power(2);
    cluster.wait_for_output("get nodes a3", &["ready"]);
    Reader::open(&cluster, TOUR, &addresses).follow("What comes next");
}

/// `tools/scripts/test-machines` types the first step, which needs a machine with SSH and systemd.
#[test]
fn the_first_guide_works_on_one_server() {
    let cluster = start_cluster(Options { controllers: 1, agents: 1, ..Options::with_real_timeouts() });
    add_nginx(&cluster);
    let served = cluster.path("served");
    let (host, _server) = start_file_server(&cluster, &served);
    let copy_key = format!("cp backup-key.pub {served}/authorized_keys");
    // The example's name is not in DNS, and gets its certificate from the cluster's CA.
    let curl = format!(
        "wharf certificate authority >ca.pem && curl -sSf --retry 30 --retry-delay 1 --retry-all-errors \
         --noproxy '*' --cacert ca.pem --connect-to ::{}: https:",
        cluster.agent_host(0).address
    );
    let replacements = [
        ("ssh-copy-id -f -i backup-key saver@198.51.100.9", copy_key.as_str()),
        ("198.51.100.9", host.address.as_str()),
        ("curl https:", curl.as_str()),
    ];
    let mut reader = Reader::open(&cluster, "docs/one-server.md", &replacements);

    let printed = reader.follow("2. Set up backups");
    assert_contains(&printed, "each written volume is saved");
    assert!(printed.contains("created backup") && !printed.contains("same disk"), "{printed}");
    assert_contains(&reader.follow("3. Deploy"), "Welcome");
    assert_contains(&reader.follow("4. Update, and go back"), "nginx:1.28-alpine");
    let tasks = cluster.wait_for_running("shop/web", 1, 60);
    assert!(tasks.iter().all(|task| task.image.contains("nginx:1.27-alpine")), "{tasks:#?}");
    let printed = reader.follow("5. Try the backup");
    for expected in ["DROP TABLE", " 4711", "(1 row)"] {
        assert_contains(&printed, expected);
    }
    Reader::open(&cluster, "docs/backups.md", &[]).follow_guide();
}

#[test]
fn an_application_is_updated_and_returns_with_its_data() {
    let cluster = start_cluster(Options { controllers: 1, agents: 1, ..Options::default() });
    let mut readers = ["docs/updating.md", "docs/outdated.md"].map(|name| Reader::open(&cluster, name, &[]));
    for reader in &mut readers {
        reader.follow_guide();
    }
}

#[test]
fn plans_and_updates_print_what_the_pages_show() {
    let cluster = start_cluster(Options { controllers: 1, agents: 1, ..Options::default() });
    add_nginx(&cluster);
    for image in ["web:1", "web:2", "web:3", "worker:1", "worker:2"] {
        let version = format!("--build-arg=VERSION={}", image.split_once(':').unwrap().1);
        cluster.run_ok(&["build", "-t", &format!("shop-{image}"), &version, &format!("{FILES}/shop")]);
    }
    let disk = cluster.path("disk");
    let replacements = [("/mnt/disk/db", disk.as_str())];
    let updates = ["An update, step by step", "An update that crashes", "Taking a release back yourself"];
    let mut readers = Vec::new();
    for (page, headings, replacements) in [
        ("docs/rollouts.md", &updates[..], &[][..]),
        ("docs/plans.md", &["A first plan", "What a change does to data"], &[]),
        ("docs/stopping.md", &["What starts a stopped service"], &[]),
        ("docs/project-files.md", &["Files that containers read"], &[]),
        ("docs/volumes.md", &["A missing disk"], &replacements),
    ] {
        let mut reader = Reader::open(&cluster, page, replacements);
        for heading in headings {
            reader.follow(heading);
        }
        reader.run("wharf rm shop --volumes --yes");
        readers.push(reader);
    }
}

#[test]
fn a_drain_and_a_lost_node_print_what_the_pages_show() {
    let mut cluster = start_cluster(Options { controllers: 1, agents: 2, ..Options::with_real_timeouts() });
    add_nginx(&cluster);
    Reader::open(&cluster, "docs/nodes.md", &[]).follow("Draining a node");
    assert_eq!(cluster.wait_for_running("shop/db", 1, 60)[0].node, "a1");
    assert_eq!(cluster.wait_for_running("shop/web", 1, 60)[0].node, "a2");

    cluster.cut_power(0);
    cluster.wait_for_exit("status", 1, &["node-lost:a1", "shop/db"]);
    Reader::open(&cluster, "docs/problems.md", &[]).follow("Read a problem");
}

#[test]
fn each_page_that_shows_an_output_is_followed() {
    for entry in fs::read_dir(format!("{FILES}/../../docs")).unwrap() {
        let path = entry.unwrap().path();
        let page = if path.is_file() { fs::read(&path).unwrap() } else { continue };
        let page = String::from_utf8_lossy(&page);
        let name = format!("\"docs/{}\"", path.file_name().unwrap().to_str().unwrap());
        assert!(!page.contains("\n    $ "), "{name} shows an output outside of a block `console`");
        assert!(!page.contains("```console") || include_str!("tutorials.rs").contains(&name), "{name}");
    }
}

#[test]
fn a_database_is_dumped_and_gets_a_new_major_version() {
    let cluster = start_cluster(Options { controllers: 1, agents: 1, ..Options::default() });
    let mut readers =
        ["docs/dumps.md", "docs/postgres-upgrade.md"].map(|name| Reader::open(&cluster, name, &[]));
    for reader in &mut readers {
        reader.follow_guide();
    }
}

#[test]
fn a_service_a_volume_and_a_project_are_renamed_with_their_data() {
    let cluster = start_cluster(Options { controllers: 1, agents: 1, ..Options::default() });
    cluster.run_ok(&["build", "-t", "nginx:1.27-alpine", &format!("{FILES}/idle")]);
    Reader::open(&cluster, "docs/renaming.md", &[]).follow_guide();
}

#[test]
fn the_steps_from_a_first_service_to_updates_work() {
    let cluster = start_cluster(Options { controllers: 1, agents: 2, ..Options::default() });
    add_nginx(&cluster);
    let mut reader = Reader::open(&cluster, "docs/services.md", &[("//NODE:", "//10.88.0.32:")]);
    let list_nodes =
        |service| Vec::from_iter(cluster.running_tasks(service).into_iter().map(|task| task.node));

    let printed = reader.follow("A first service");
    for expected in ["[y/N]", "Welcome", "site/web.1", "GET / HTTP/1.1"] {
        assert_contains(&printed, expected);
    }
    Reader::open(&cluster, "docs/replicas.md", &[]).follow_guide();
    let nodes = list_nodes("site/web");
    assert!(nodes.len() == 3 && nodes.iter().any(|node| *node != nodes[0]), "{nodes:?}");
    assert_contains(&reader.follow("Configs"), "Hello from Wharf");
    assert_eq!(list_nodes("site/web").len(), 1, "apply undoes the scaling");

    assert_contains(&reader.follow("Secrets and volumes"), "shop_data");
    let printed = reader.follow("Jobs and start order");
    assert_contains(&printed, "| CREATE TABLE");
    assert_contains(&printed, "psql (PostgreSQL)");
    let list_runs = || Vec::from_iter(cluster.all_tasks("shop/migrate").into_iter().map(|task| task.id));
    let runs = list_runs();
    reader.run("wharf apply -f shop.yaml");
    assert_eq!(list_runs(), runs, "the unchanged job does not run again");

    let printed = Reader::open(&cluster, "docs/queries.md", &[]).follow("Ask what runs where");
    assert_contains(&printed, "shop_data");
    Reader::open(&cluster, "docs/placement.md", &[]).follow_guide();
    assert_eq!((list_nodes("tools/cache"), list_nodes("tools/status").len()), (vec!["a1".to_owned()], 2));
    reader.run("wharf rm tools");
    assert_contains(&reader.follow("Updates"), "nginx:1.28-alpine");
    let tasks = cluster.wait_for_running("site/web", 3, 60);
    assert!(tasks.iter().all(|task| task.image.contains("nginx:1.27-alpine")), "{tasks:#?}");

    reader.follow("When a task does not run");
    reader.follow("Remove stacks");
    for kind in ["stacks", "volumes"] {
        wait_until("nothing is left", 60, || cluster.run_ok(&["get", kind, "-o", "name"]), String::is_empty);
    }
}
