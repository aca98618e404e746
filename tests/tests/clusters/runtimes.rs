//! Tests the selection of an OCI runtime for a service.

use wharf_tests::{Cluster, Options, import_busybox, wait_until};

#[test]
fn a_service_can_select_its_runtime() {
    let agent_args =
        ["--runtime", "runc=/usr/sbin/runc", "--runtime", "other=/usr/sbin/runc"].map(str::to_owned).into();
    let cluster =
        Cluster::start_with(Options { controllers: 1, agents: 1, agent_args, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    let stack = |name: &str, runtime: &str| {
        format!(
            "name: {name}\nservices:\n  main:\n    image: {image}\n    runtime: {runtime}\n    init: true\n    \
             command: [sleep, '1000000']\n    stop_grace_period: 1s\n    deploy:\n      resources: {{ limits: {{ \
             memory: 48M, pids: 16, cpus: '0.5' }} }}\n"
        )
    };
    for (name, runtime) in [("builtin", "wharf"), ("external", "runc")] {
        cluster.apply(&stack(name, runtime));
        let service = format!("{name}/main");
        let task = cluster.wait_for_running(&service, 1, 30).remove(0);
        let pid = task.pid.expect("a running task has a process");
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("read the status");
        // The process has a seccomp filter, although set-user-id programs work.
        assert!(status.contains("NoNewPrivs:\t0"), "{runtime}: {status}");
        assert!(status.contains("Seccomp:\t2"), "{runtime}: {status}");
        // Docker's default capabilities.
        assert!(status.contains("CapBnd:\t00000000a80425fb"), "{runtime}: {status}");
    }

    // Only the built-in runtime saves the memory of containers. To `docker`, the name `runc` means the
    // default one.
    let docker = cluster.docker_on_node(0);
    docker.run_ok(&["run", "-d", "--init", "--name", "other", "--runtime", "other", &image, "sleep", "1000"]);
    let (_, error) = docker.run_err(&["checkpoint", "create", "other", "one"]);
    assert!(error.contains("only containers of the built-in runtime"), "{error}");

    // No node has the runtime. The task stays pending and reports the reason.
    let file = cluster.write_file("absent.yaml", &stack("absent", "kata"));
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &file]);
    wait_until(
        "the task reports the missing runtime",
        30,
        || cluster.tasks("absent/main"),
        |tasks| tasks.iter().any(|task| task.message.contains("kata")),
    );
}
