//! Limits, privileges, mounts, users and namespaces, as seen from inside a container.

use crate::common::{self, Node, RUNTIMES};
use wharf_runtime::host::CgroupMode;
use wharf_runtime::spec::{Mount, MountKind, Network, Propagation, Resources, Seccomp, Ulimit, User};

#[tokio::test]
async fn cgroups_are_mounted_with_all_restrictions() {
    let node = Node::new(wharf_runtime::runtimes::EMBEDDED);
    let mounts = node.run(&node.script("cgroups", "grep ' - cgroup' /proc/self/mountinfo")).await.stdout;
    let is_restricted = |line: &str| line.contains(" ro,nosuid,nodev,noexec") && !line.contains("shared:");
    assert!(!mounts.is_empty() && mounts.lines().all(is_restricted), "{mounts}");
}

#[tokio::test]
async fn limits_are_enforced_and_cannot_be_raised() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let files = match node.host.cgroup_mode {
            CgroupMode::V2 => "memory.max pids.max cpu.max",
            _ => "memory/memory.limit_in_bytes pids/pids.max cpu/cpu.cfs_quota_us",
        };
        let limit_file = files.split(' ').next().unwrap();
        let script = format!(
            "cd /sys/fs/cgroup; cat {files}; echo 99999999999 > {limit_file} || echo denied; cat {limit_file}"
        );
        let mut spec = node.script("limits", &script);
        spec.resources = Resources {
            nano_cpus: Some(500_000_000),
            cpu_shares: Some(512),
            memory: Some(64 << 20),
            pids: Some(20),
            ..Resources::default()
        };
        let done = node.run(&spec).await;
        let quota = if node.host.cgroup_mode == CgroupMode::V2 { "50000 100000" } else { "50000" };
        assert_eq!(
            done.stdout,
            format!("67108864\n20\n{quota}\ndenied\n67108864\n"),
            "{runtime}: {}",
            done.stderr
        );

        // The limit leaves room for runc, which has several threads in the container before the command
        // starts.
        let script = "i=0; while [ $i -lt 40 ]; do sleep 1 & i=$((i+1)); done; wait; echo all";
        let mut bomb = node.script("bomb", script);
        bomb.resources.pids = Some(16);
        let done = node.run(&bomb).await;
        assert!(!done.stdout.contains("all") && done.stderr.contains("fork"), "{runtime}: {done:?}");
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn a_process_killed_by_the_oom_killer_is_reported() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        // `tail` keeps an endless line in memory. The second limit includes swap, so there is none.
        let mut spec = node.script("oom", "exec tail /dev/zero");
        spec.resources =
            Resources { memory: Some(16 << 20), memory_swap: Some(16 << 20), ..Resources::default() };
        let done = node.run(&spec).await;
        assert!(done.exit.oom_killed, "{runtime}: {done:?}");
        assert_eq!(done.exit.code, 137);
        node.assert_clean().await;
    }
}

/// Script that prints the privileges of its process, and what the process is not allowed to do. The last
/// command shows that the system call filter allows new processes.
const PRIVILEGES: &str = "grep -E '^(CapBnd|CapEff|Seccomp|NoNewPrivs):' /proc/self/status; \
    unshare -n true 2>/dev/null || echo no-unshare; mount -t tmpfs x /tmp 2>/dev/null || echo no-mount; \
    (echo forked)";

#[tokio::test]
async fn privileges_are_the_same_as_in_docker() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        // In the output, a80425fb is the set of Docker's default capabilities.
        let done = node.run(&node.script("default", PRIVILEGES)).await;
        let out = done.stdout.replace('\t', " ");
        for expected in
            ["NoNewPrivs: 1", "Seccomp: 2", "CapEff: 00000000a80425fb", "no-unshare", "no-mount", "forked"]
        {
            assert!(out.contains(expected), "{runtime}: no {expected:?} in {out}{}", done.stderr);
        }
        let mut spec = node.script("less", PRIVILEGES);
        spec.cap_drop = vec!["ALL".into()];
        // `CAP_CHOWN` is bit 0 of the sets in the output.
        spec.cap_add = vec!["chown".into()];
        let out = node.run(&spec).await.stdout.replace('\t', " ");
        assert!(
            out.contains("CapEff: 0000000000000001") && out.contains("CapBnd: 0000000000000001"),
            "{out}"
        );

        let mut spec = node.script("more", PRIVILEGES);
        spec.cap_add = vec!["SYS_ADMIN".into()];
        spec.seccomp = Seccomp::Unconfined;
        let out = node.run(&spec).await.stdout.replace('\t', " ");
        assert!(out.contains("Seccomp: 0") && !out.contains("no-unshare"), "{runtime}: {out}");

        // With `CAP_SYS_ADMIN`, the default seccomp profile allows `unshare`.
        let mut spec = node.script("admin", PRIVILEGES);
        spec.cap_add = vec!["SYS_ADMIN".into()];
        let out = node.run(&spec).await.stdout.replace('\t', " ");
        assert!(out.contains("Seccomp: 2") && !out.contains("no-unshare"), "{runtime}: {out}");
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn the_seccomp_filter_also_applies_without_no_new_privileges() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let mut spec = node.script("plain", PRIVILEGES);
        spec.no_new_privileges = false;
        let done = node.run(&spec).await;
        let out = done.stdout.replace('\t', " ");
        for expected in ["NoNewPrivs: 0", "Seccomp: 2", "no-unshare", "forked"] {
            assert!(out.contains(expected), "{runtime}: no {expected:?} in {out}{}", done.stderr);
        }
        spec.user = User::Name("web".into());
        let done = node.run(&spec).await;
        assert!(done.stdout.contains("Seccomp:\t2"), "{runtime}: {done:?}");
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn a_custom_seccomp_profile_is_used() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let text = r#"{"defaultAction":"SCMP_ACT_ALLOW",
            "syscalls":[{"names":["mkdir","mkdirat"],"action":"SCMP_ACT_ERRNO","errnoRet":13}]}"#;
        let mut spec = node.script("own", "mkdir /tmp/x && echo made; echo went on");
        spec.seccomp = Seccomp::Profile(text.to_owned());
        let done = node.run(&spec).await;
        assert_eq!(done.stdout, "went on\n");
        assert!(done.stderr.contains("Permission denied"), "{}", done.stderr);
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn mounts_have_the_requested_options() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let data = node.dir.path().join("data");
        std::fs::create_dir(&data).unwrap();
        std::fs::write(data.join("given"), "from the host").unwrap();
        let bind = |target: &str, read_only: bool| Mount {
            kind: MountKind::Bind {
                source: data.clone(),
                propagation: Propagation::Rprivate,
                submounts: Default::default(),
            },
            target: target.into(),
            read_only,
        };
        let script = "cat /ro/given; touch /ro/x 2>/dev/null || echo ro-denied; touch /rw/made; \
            touch /x 2>/dev/null || echo root-denied; touch /scratch/x && echo scratch; \
            grep ' /scratch ' /proc/mounts; df -k /dev/shm | tail -1; cat /etc/hosts; touch /proc/sys/kernel/x \
            2>/dev/null || echo sys-denied; cat /proc/kcore 2>&1 | head -c 1; ls /dev";
        let mut spec = node.script("mounts", script);
        spec.read_only = true;
        spec.mounts = vec![bind("/ro", true), bind("/rw", false)];
        spec.mounts.push(Mount {
            kind: MountKind::Tmpfs { size: Some(1 << 20), mode: Some(0o700), options: vec!["exec".into()] },
            target: "/scratch".into(),
            read_only: false,
        });
        spec.shm_size = Some(2 << 20);
        let hosts = node.dir.path().join("hosts");
        std::fs::write(&hosts, "10.0.0.9 other\n").unwrap();
        spec.hosts_file = Some(hosts);
        let done = node.run(&spec).await;
        let out = &done.stdout;
        for expected in
            ["from the host", "ro-denied", "root-denied", "scratch\n", "size=1024k", "2048", "10.0.0.9 other"]
        {
            assert!(out.contains(expected), "{runtime}: no {expected:?} in {out}{}", done.stderr);
        }
        for expected in ["sys-denied", "null", "pts", "tty", "urandom"] {
            assert!(out.contains(expected), "{runtime}: no {expected:?} in {out}");
        }
        let scratch = out.lines().find(|l| l.contains(" /scratch ")).unwrap();
        assert!(
            scratch.contains("nosuid") && scratch.contains("nodev") && !scratch.contains("noexec"),
            "{scratch}"
        );
        assert!(data.join("made").exists() && !node.rootfs.join("x").exists());
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn users_are_found_in_the_image() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let mut spec =
            node.script("user", "id -u; id -g; id -G; echo $HOME; pwd; grep CapEff /proc/self/status");
        // `Node::new` creates this user with the id 101, the groups 102 and 200, and the home directory
        // `/home/web`.
        spec.user = User::Name("web".into());
        spec.cwd = "/srv/app".into();
        let done = node.run(&spec).await;
        let out = done.stdout.replace('\t', " ");
        assert_eq!(
            out, "101\n102\n102 200\n/home/web\n/srv/app\nCapEff: 0000000000000000\n",
            "{}",
            done.stderr
        );
        let mut spec = node.script("number", "id -u; id -g; echo $HOME");
        spec.user = User::Name("5000:6000".into());
        assert_eq!(node.run(&spec).await.stdout, "5000\n6000\n/\n");
        let mut spec = node.script("nobody", "id");
        spec.user = User::Name("no-such-user".into());
        let error = node.start(&spec).await.unwrap_err();
        assert!(error.to_string().contains("no-such-user"), "{error}");
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn kernel_settings_take_effect() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let script = "hostname; ulimit -n; ulimit -Hn; cat /proc/sys/net/ipv4/ip_unprivileged_port_start; \
            cat /proc/sys/kernel/shm_rmid_forced; cat /proc/self/oom_score_adj; echo $FOO $HOSTNAME; umask; \
            trap '' PIPE; grep SigIgn /proc/self/status; ls -l /proc/self/fd | wc -l";
        let mut spec = node.script("kernel", script);
        spec.hostname = Some("box".into());
        spec.ulimits = vec![Ulimit { name: "nofile".into(), soft: 100, hard: 200 }];
        spec.sysctls.insert("kernel.shm_rmid_forced".into(), "1".into());
        spec.oom_score_adj = Some(500);
        spec.env = vec!["FOO=a b".into()];
        let done = node.run(&spec).await;
        let out = done.stdout.replace('\t', " ");
        // The last number counts the three standard streams, the directory that `ls` opens, and the line with
        // the total.
        // The only ignored signal is SIGPIPE, which the script ignores itself.
        let expected = "box\n100\n200\n0\n1\n500\na b box\n0022\nSigIgn: 0000000000001000\n5\n";
        assert_eq!(out, expected, "{runtime}: {}", done.stderr);
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn containers_can_use_the_hosts_a_new_or_an_existing_network_namespace() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let namespace = |path: &str| std::fs::read_link(path).unwrap().to_str().unwrap().to_owned();
        let script = "readlink /proc/self/ns/net; grep -c : /proc/net/dev";
        let mut spec = node.script("net", script);
        spec.network = Network::Host;
        let host = node.run(&spec).await.stdout;
        assert!(host.starts_with(&namespace("/proc/self/ns/net")), "{host}");

        spec.network = Network::Isolated;
        let isolated = node.run(&spec).await.stdout;
        assert!(
            isolated.ends_with("\n1\n") && !isolated.starts_with(&namespace("/proc/self/ns/net")),
            "{isolated}"
        );

        // The existing namespace belongs to a waiting thread, so that no bind mount is needed.
        let (sender, receiver) = std::sync::mpsc::channel::<()>();
        let (path_sender, path_receiver) = std::sync::mpsc::channel();
        let thread = std::thread::spawn(move || {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
            path_sender.send(format!("/proc/{}/ns/net", nix::unistd::gettid())).unwrap();
            let _ = receiver.recv();
        });
        let path = path_receiver.recv().unwrap();
        let expected = namespace(&path);
        spec.network = Network::Path(path.into());
        let actual = node.run(&spec).await.stdout;
        drop(sender);
        thread.join().unwrap();
        assert!(actual.starts_with(&expected), "{runtime}: {actual} is not {expected}");
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn init_reaps_orphans_and_forwards_signals() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        // The first `sleep` is an orphan that exits during the loop. If the init did not reap it, the script
        // would print the path of its status file, which contains `zombie`.
        let script = "(sleep 0.05 &) ; trap 'echo got; exit 9' TERM; echo $$ $(cat /proc/1/comm); \
            n=0; while [ $n -lt 100 ]; do ls /proc | grep -c '^[0-9]' > /tmp/n; sleep 0.01; n=$((n+1)); done; \
            grep -l zombie /proc/[0-9]*/status; echo ready; while :; do sleep 0.05; done";
        let mut spec = node.script("init", script);
        spec.init = true;
        node.start(&spec).await.unwrap();
        node.wait_for_output("init", "ready").await;
        use wharf_runtime::api::{ContainerRuntime, StopSignal};
        let stop = node.shims.stop("init", StopSignal::Own(libc::SIGTERM), common::DEADLINE);
        assert_eq!(common::with_timeout(stop).await.unwrap().code, 9);
        let out = node.logged("init", "stdout");
        let first = out.lines().next().unwrap();
        assert!(first.ends_with(" init") && !first.starts_with("1 "), "{out}");
        assert!(out.ends_with("ready\ngot\n") && !out.contains("/status"), "{out}");
        node.shims.delete("init").await.unwrap();
        let mut missing = node.command("missing", &["no-such-command"]);
        missing.init = true;
        let error = node.try_run(&missing).await.unwrap_err().to_string();
        assert!(error.contains("executable file not found"), "{runtime}: {error}");
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn a_terminal_is_only_created_if_requested() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let mut spec = node.script("tty", "test -t 0 && test -t 1 && test -t 2 && echo terminal $TERM");
        spec.tty = true;
        let done = node.run(&spec).await;
        assert_eq!(done.stdout, "terminal xterm\r\n", "{runtime}: {done:?}");
        let plain = node.run(&node.script("plain", "test -t 1 || echo none; cat")).await;
        assert_eq!((plain.stdout.as_str(), plain.exit.code), ("none\n", 0));
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn limits_are_enforced_on_a_host_without_a_devices_controller() {
    let mut node = Node::new("wharf");
    // With cgroup v2, this removes nothing, because there is no devices controller.
    node.host.cgroup_mounts.retain(|m| !m.controllers.iter().any(|c| c == "devices"));
    node.restart_agent();
    let (files, limits) = match node.host.cgroup_mode {
        CgroupMode::V2 => ("memory.max pids.max cpu.max", "33554432\n30\n25000 100000\n"),
        _ => ("memory/memory.limit_in_bytes pids/pids.max cpu/cpu.cfs_quota_us", "33554432\n30\n25000\n"),
    };
    let mut spec = node.script("few", &format!("cd /sys/fs/cgroup; ls; cat {files}"));
    spec.resources = Resources {
        nano_cpus: Some(250_000_000),
        memory: Some(32 << 20),
        pids: Some(30),
        ..Resources::default()
    };
    let done = node.run(&spec).await;
    assert!(done.stdout.ends_with(limits) && !done.stdout.contains("devices"), "{done:?}");
    // `assert_clean` searches all of the host's cgroup mounts for leftovers.
    node.host = wharf_runtime::host::HostFacts::detect().unwrap();
    node.assert_clean().await;
}

#[tokio::test]
async fn missing_controllers_are_reported_before_the_start() {
    let mut node = Node::new("wharf");
    node.host.cgroup_mounts.retain(|m| !m.controllers.iter().any(|c| c == "pids"));
    node.restart_agent();
    let mut spec = node.script("pids", "true");
    spec.resources.pids = Some(10);
    let error = node.start(&spec).await.unwrap_err();
    assert!(error.is_permanent() && error.to_string().contains("pids"), "{error}");
    spec.resources.pids = None;
    assert_eq!(node.run(&spec).await.exit.code, 0, "only requested limits need a controller");
    // `assert_clean` searches all of the host's cgroup mounts for leftovers.
    node.host = wharf_runtime::host::HostFacts::detect().unwrap();
    node.assert_clean().await;
}
