//! Writes the fixtures of a level with real programs. `fixtures/level9/README.md` says how to run it.

use crate::fixtures::locate;
use std::{env, fs, path::Path, process::Command};
use wharf_tests::{Cluster, Dockerd, Engine, Options, Process, busybox_rootfs, program_directory};

#[test]
#[ignore = "replaces the fixtures of the programs' level, which must not be published yet"]
fn write_the_fixtures() {
    let cluster = start_cluster();
    let dockerd = Dockerd::start_on_node(&cluster, 0, Engine::Debian13);
    dockerd.import_ledger("ledger:1", /* more */ None);
    let docker = dockerd.client_command("docker");
    let mut shell = cluster.client_host().command("bash");
    shell.envs(docker.get_envs().filter_map(|(name, value)| Some((name, value?))));
    shell.env("DOCKER", docker.get_program());
    run_script(&cluster, shell, "write.sh");
}

#[test]
#[ignore = "replaces the fixtures of the programs' level, which must not be published yet"]
fn write_the_fixtures_of_whole_nodes() {
    let cluster = start_cluster();
    run_script(&cluster, cluster.client_host().command("bash"), "write-whole.sh");
}

fn start_cluster() -> Cluster {
    Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::with_real_disk() })
}

fn run_script(cluster: &Cluster, mut shell: Command, script: &str) {
    fs::create_dir(cluster.path("shop")).expect("create a directory");
    busybox_rootfs(Path::new(&cluster.path("rootfs")));
    shell.arg(locate(script)).current_dir(cluster.path("shop"));
    shell.env("PATH", format!("{}:{}", program_directory().display(), env::var("PATH").expect("a path")));
    shell.env("WHARF_CONFIG_DIR", cluster.path("client")).env("REGISTRY", cluster.registry_address());
    shell.env("RUN_A1", cluster.agent_dirs(0).0);
    let host = cluster.agent_host(0);
    shell.env("NETWORK_A1", host.network()).env("ADDRESS_A1", &host.address);
    for (name, process) in [("C1", cluster.controller(0)), ("A1", cluster.agent(0)), ("A2", cluster.agent(1))]
    {
        let pid = process.map(Process::pid).expect("the program runs");
        shell.env(format!("PID_{name}"), pid.to_string());
    }
    assert!(shell.status().expect("run the shell").success());
}
