//! Log drivers, the first content of volumes and the modes of tmpfs mounts, as users of `docker` know them.

use std::{fs, os::unix::net::UnixDatagram, time::Duration};
use wharf_tests::{Cluster, Options, import_busybox, wait_until};

/// Starts a cluster with one node, and returns the name of an image in its registry.
fn start_cluster() -> (Cluster, String) {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    (cluster, image)
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
fn log_drivers_name_containers_as_docker_ps_does_and_reject_unknown_options() {
    let (mut cluster, image) = start_cluster();
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--cache"]);
    let socket = cluster.path("syslog");
    let server = UnixDatagram::bind(&socket).expect("a socket can be created");
    server.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout can be set");
    let format = "{{.FullID}}/{{.Name}}/{{.ImageName}}";
    let log =
        format!("--log-driver syslog --log-opt syslog-address=unixgram://{socket} --log-opt tag={format}");
    let service = "service create -d --restart-condition none --name";
    let global = "service create -d --restart-condition none --mode global --name";
    let on_node = cluster.docker_on_node(0);
    let on_cluster = cluster.docker();
    let cases = [
        (&on_node, "run -d --name", "local"),
        (&on_cluster, "run -d --name", "remote"),
        (&on_cluster, service, "replica"),
        (&on_cluster, global, "global"),
    ];
    for (docker, create, name) in cases {
        let (_, error) = docker
            .run_err(&words(&format!("{create} {name} --log-driver local --log-opt max-fil=2 {image} true")));
        assert!(error.contains("unknown log opt 'max-fil'") && error.contains("\"max-file\"?"), "{error}");
        docker.run_ok(&words(&format!("{create} {name} {log} {image} echo hello")));
        let mut buffer = [0; 1000];
        let length = server.recv(&mut buffer).expect("the line arrives");
        let line = String::from_utf8_lossy(&buffer[..length]).into_owned();
        let list = format!(
            "ps -a --no-trunc --filter name={name} --format {{{{.ID}}}}/{{{{.Names}}}}/{{{{.Image}}}}"
        );
        let listed =
            wait_until("it is listed", 60, || docker.run_ok(&words(&list)), |listed| !listed.is_empty());
        assert!(line.ends_with(&format!(" {listed}: hello")), "{line} names {listed}");
    }

    // The default of the node applies to containers that select no driver.
    cluster.kill_agent(0);
    cluster.start_agent_with_options(0, &["--log-driver", "none"]);
    let docker = cluster.docker_on_node(0);
    let run = || docker.run(&words(&format!("run -d {image} echo hello")));
    let id = wharf_tests::wait_until("the agent is back", 60, run, |output| output.status.success()).stdout;
    let id = String::from_utf8_lossy(&id);
    assert_eq!(docker.run_ok(&["inspect", "-f", "{{.HostConfig.LogConfig.Type}}", id.trim()]), "none");
    docker.run_err(&["logs", id.trim()]);
}

#[test]
fn empty_volumes_get_the_files_of_the_image() {
    let (cluster, image) = start_cluster();
    let docker = cluster.docker_on_node(0);
    let run = |options: &str, command: &str| {
        docker.run_ok(&words(&format!("run --rm {options} {image} {command}")))
    };
    // The first container leaves the volume empty.
    assert_eq!(run("-v old:/etc:nocopy", "find /etc -name version"), "");
    // This volume is mounted as one on a file server is.
    let share = cluster.path("share");
    fs::create_dir(&share).expect("a directory can be created");
    docker.run_ok(&words(&format!("volume create -o type=none -o o=bind -o device={share} shared")));
    // The mount points of files such as `/etc/hosts` would count as content.
    run("-v old:/d", "find /d -type f -exec rm {} +");
    for mount in ["src=old", "src=shared"] {
        let options = format!("--mount type=volume,dst=/etc,{mount}");
        assert_eq!(run(&options, "cat /etc/version"), "1", "{mount}");
    }
    // Debian's `docker` is too old for subpaths.
    let run_task = |options: &str, command: &str| {
        cluster.run_ok(&words(&format!("run --rm {options} {image} {command}")))
    };
    run_task("-v parts:/d", "mkdir /d/sub");
    run_task("--mount type=volume,src=parts,dst=/etc,volume-subpath=sub", "test -f /etc/version");
    assert_eq!(run_task("-v parts:/d", "ls -A /d").trim(), "sub");

    // Only the creation of a container fills its volumes.
    docker.run_ok(&words(&format!("create --name again -v shared:/etc {image} find /etc -name version")));
    run("-v shared:/d", "find /d -type f -exec rm {} +");
    assert_eq!(docker.run_ok(&["start", "-a", "again"]), "");
}

#[test]
fn a_tmpfs_has_the_mode_of_the_directory_that_it_hides() {
    let (cluster, image) = start_cluster();
    let docker = cluster.docker_on_node(0);
    docker.run_ok(&words(&format!("run --rm -v data:/d {image} mkdir -m 710 /d/private")));
    let mounts = "--tmpfs /root --tmpfs /tmp --tmpfs /data:mode=700 --tmpfs /new -v data:/d --tmpfs /d/private --tmpfs /d/new";
    let command = "stat -c %a /root /tmp /data /new /d/private /d/new";
    docker.run_ok(&words(&format!("create --name modes {mounts} {image} {command}")));
    // The second start finds the mount points of the first one.
    for _ in 0..2 {
        assert_eq!(docker.run_ok(&["start", "-a", "modes"]), "755\n1777\n700\n1777\n710\n1777");
    }
}
