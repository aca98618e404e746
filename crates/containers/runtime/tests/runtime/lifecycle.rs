//! Lifecycle of containers, from creation to deletion, with the embedded runtime and runc.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use crate::common::{self, Node, RUNTIMES, is_alive, wait_until, with_timeout};
use wharf_runtime::api::{ContainerRuntime, CreateError, LogOptions, RuntimeError, Status, StopSignal};
use wharf_runtime::lease::{Lease, write_deadline};
use wharf_runtime::logs::{LogDriver, SyslogOptions};

#[tokio::test]
async fn exit_codes_and_output_are_recorded() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let done = node.run(&node.script("ok", "echo out; echo err >&2; printf partial")).await;
        assert_eq!((done.exit.code, done.exit.signal, done.exit.oom_killed), (0, None, false));
        assert_eq!(done.stdout, "out\npartial");
        assert_eq!(done.stderr, "err\n");
        assert!(done.exit.finished_at >= done.exit.started_at);
        let failed = node.run(&node.script("bad", "exit 42")).await;
        assert_eq!(failed.exit.code, 42);
        // The kernel ignores a SIGKILL that a container's own process sends to pid 1, here the outer shell.
        let killed = node.run(&node.script("dead", "sh -c 'kill -9 $PPID' & wait")).await;
        assert_eq!(killed.exit.code, 0, "pid 1 cannot be killed from inside");
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn a_stopping_container_exits_by_its_signal_or_is_killed_after_the_grace_period() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let polite =
            node.script("polite", "trap 'echo bye; exit 7' TERM; echo ready; while :; do sleep 0.05; done");
        node.start(&polite).await.unwrap();
        node.wait_for_output("polite", "ready").await;
        let exit =
            with_timeout(node.shims.stop("polite", StopSignal::Own(libc::SIGTERM), Duration::from_secs(20)))
                .await
                .unwrap();
        assert_eq!(exit.code, 7);
        assert!(node.logged("polite", "stdout").ends_with("bye\n"));
        // The exit status is kept until the container is deleted, and stopping it again succeeds.
        assert_eq!(
            node.shims.stop("polite", StopSignal::Own(libc::SIGTERM), Duration::ZERO).await.unwrap(),
            exit
        );

        let deaf = node.script("deaf", "trap '' TERM; echo ready; while :; do sleep 1; done");
        node.start(&deaf).await.unwrap();
        node.wait_for_output("deaf", "ready").await;
        let exit =
            with_timeout(node.shims.stop("deaf", StopSignal::Own(libc::SIGTERM), Duration::from_millis(50)))
                .await
                .unwrap();
        assert_eq!((exit.code, exit.signal), (137, Some(9)));
        for id in ["polite", "deaf"] {
            // Deleting a container again succeeds.
            node.shims.delete(id).await.unwrap();
            node.shims.delete(id).await.unwrap();
        }
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn an_expired_lease_ends_a_container_whose_log_driver_is_blocked() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let [socket, file, mark] = ["syslog", "lease", "expired"].map(|name| node.dir.path().join(name));
        let server = UnixDatagram::bind(&socket).unwrap();
        server.set_read_timeout(Some(common::DEADLINE)).unwrap();
        write_deadline(&file, Duration::MAX).unwrap();
        let mut spec = node.command("writer", &["yes"]);
        spec.lease = Some(Lease { files: vec![file.clone()], expiry_mark: mark.clone() });
        let address = format!("unixgram://{}", socket.display());
        let syslog = SyslogOptions { address, ..SyslogOptions::default() };
        let log = LogOptions { driver: LogDriver::Syslog, syslog, ..LogOptions::default() };
        let started = node.start_with_log(&spec, log).await.unwrap();
        // The shim has read many lines at once, and the server takes only the first.
        assert!(server.recv(&mut [0; 256]).unwrap() > 0);
        assert!(is_alive(started.pid));

        write_deadline(&file, Duration::ZERO).unwrap();
        wait_until("the end of the container", || !is_alive(started.pid)).await;
        assert!(mark.exists());
        drop(server);
        assert_eq!(with_timeout(node.shims.wait("writer")).await.unwrap().signal, Some(9));
        with_timeout(node.shims.delete("writer")).await.unwrap();
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn no_process_of_a_paused_container_runs_again_when_it_is_killed() {
    let node = Node::new("wharf");
    // The end of the first process would only reach the others after a moment, in which not every attempt
    // sees them run.
    for attempt in 0..5 {
        let id = format!("writers-{attempt}");
        let script = "for n in 1 2 3 4; do (while :; do echo >>/dev/shm/lines; done) & done; sleep 0.1; echo ready; wait";
        let started = node.start(&node.script(&id, script)).await.unwrap();
        node.wait_for_output(&id, "ready").await;
        node.shims.set_paused(&id, true).await.unwrap();
        let lines = std::fs::OpenOptions::new()
            .append(true)
            .create(true)
            .open(format!("/proc/{}/root/dev/shm/lines", started.pid))
            .unwrap();
        let size = lines.metadata().unwrap().len();
        node.shims.signal(&id, libc::SIGKILL).await.unwrap();
        assert_eq!(with_timeout(node.shims.wait(&id)).await.unwrap().code, 137);
        assert_eq!(lines.metadata().unwrap().len(), size);
        node.shims.delete(&id).await.unwrap();
    }
    node.assert_clean().await;
}

#[tokio::test]
async fn a_stopping_container_gets_one_signal_and_one_grace_period() {
    let mut node = Node::new("wharf");
    let script = "trap 'echo TERM' TERM; trap 'echo INT' INT; echo ready; while :; do sleep 0.05; done";
    node.start(&node.script("deaf", script)).await.unwrap();
    node.wait_for_output("deaf", "ready").await;
    assert_eq!(node.shims.stop_request("deaf"), None);
    // The agent ends while the container stops.
    let stop = node.shims.stop("deaf", StopSignal::Own(libc::SIGTERM), Duration::from_secs(2));
    tokio::time::timeout(Duration::from_millis(300), stop).await.unwrap_err();
    node.wait_for_output("deaf", "TERM").await;
    node.restart_agent();
    // Two requests at the same time. Without the first period, they would take much longer than the test may.
    let request = |signal| node.shims.stop("deaf", signal, Duration::from_secs(1000));
    let both = async { tokio::join!(request(StopSignal::Own(libc::SIGTERM)), request(StopSignal::Own(1))) };
    let (first, second) = with_timeout(both).await;
    assert_eq!((first.unwrap().signal, second.unwrap().signal), (Some(9), Some(9)));
    assert_eq!(node.logged("deaf", "stdout"), "ready\nTERM\n");
    let request = node.shims.stop_request("deaf").unwrap();
    assert!(request.signal == libc::SIGTERM && request.killed_after >= Some(Duration::from_secs(2)));
    node.shims.delete("deaf").await.unwrap();
    node.shims.remove_logs("deaf").await.unwrap();

    // Another signal is sent once if a user has chosen it, and a shorter period counts.
    node.start(&node.script("deaf", script)).await.unwrap();
    node.wait_for_output("deaf", "ready").await;
    let chosen = StopSignal::Chosen(libc::SIGINT);
    for (signal, name) in [(StopSignal::Own(libc::SIGTERM), "TERM"), (chosen, "INT"), (chosen, "INT")] {
        let stop = node.shims.stop("deaf", signal, Duration::from_secs(1000));
        tokio::time::timeout(Duration::from_millis(300), stop).await.unwrap_err();
        // A shell with several pending signals runs their traps in the order of their numbers.
        node.wait_for_output("deaf", name).await;
    }
    let own = StopSignal::Own(libc::SIGTERM);
    let exit = with_timeout(node.shims.stop("deaf", own, Duration::from_millis(100))).await.unwrap();
    assert_eq!(exit.code, 137);
    assert_eq!(node.logged("deaf", "stdout"), "ready\nTERM\nINT\n");
    node.shims.delete("deaf").await.unwrap();
    node.assert_clean().await;
}

#[tokio::test]
async fn a_running_container_is_killed_by_delete() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let started = node.start(&node.script("run", "sleep 1000 & sleep 1000")).await.unwrap();
        assert!(is_alive(started.pid));
        with_timeout(node.shims.delete("run")).await.unwrap();
        assert!(!is_alive(started.pid));
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn a_failed_start_returns_the_reason_and_leaves_nothing() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        for init in [false, true] {
            for (id, command, reason) in [
                ("none", "foo", "exec: \"foo\": executable file not found in $PATH"),
                ("path", "/bin/foo", "no such file or directory"),
                ("perm", "/etc/passwd", "permission denied"),
            ] {
                let mut spec = node.command(id, &[command]);
                spec.init = init;
                let error = node.start(&spec).await.unwrap_err();
                assert!(matches!(error, CreateError::Command(_)), "{runtime}, init {init}: {error:?}");
                assert!(error.to_string().contains(reason), "{runtime}, init {init}: {error}");
            }
        }
        let mut spec = node.command("mount", &["true"]);
        spec.mounts.push(wharf_runtime::spec::Mount {
            kind: wharf_runtime::spec::MountKind::Bind {
                source: "/no/such/source".into(),
                propagation: wharf_runtime::spec::Propagation::Rprivate,
                submounts: Default::default(),
            },
            target: "/x".into(),
            read_only: false,
        });
        let error = node.start(&spec).await.unwrap_err();
        assert!(error.to_string().to_lowercase().contains("no such file or directory"), "{runtime}: {error}");
        assert!(matches!(node.shims.wait("mount").await, Err(RuntimeError::NotFound(_))));
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn a_script_without_interpreter_is_a_failed_start() {
    let node = Node::new("wharf");
    let script = node.rootfs.join("bin/broken");
    std::fs::write(&script, "#!/no/such/shell\n").unwrap();
    std::fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    for init in [false, true] {
        let mut spec = node.command("broken", &["/bin/broken"]);
        spec.init = init;
        let error = node.start(&spec).await.unwrap_err();
        assert!(matches!(error, CreateError::Command(_)), "{error:?}");
        assert!(error.to_string().starts_with("exec: \"/bin/broken\": its interpreter"), "{error}");
    }
    node.assert_clean().await;
}

#[tokio::test]
async fn ids_are_validated() {
    let node = Node::new("wharf");
    for id in ["", "../x", ".hidden", "a/b", &"x".repeat(65)] {
        let error = node.start(&node.command(id, &["true"])).await.unwrap_err();
        assert!(matches!(error, CreateError::Invalid(_)), "{id:?}: {error:?}");
        assert!(matches!(node.shims.wait(id).await, Err(RuntimeError::NotFound(_))));
    }
    node.start(&node.command("twice", &["sleep", "100"])).await.unwrap();
    let error = node.start(&node.command("twice", &["sleep", "100"])).await.unwrap_err();
    assert!(matches!(error, CreateError::Exists(_)));
    node.shims.delete("twice").await.unwrap();
    node.assert_clean().await;
}

#[tokio::test]
async fn a_restarted_agent_finds_running_and_exited_containers() {
    for runtime in RUNTIMES {
        let mut node = Node::new(runtime);
        let started = node.start(&node.script("stays", "sleep 1000")).await.unwrap();
        let go = node.dir.path().join("go");
        let mut ends = node.script("ends", "while [ ! -e /host/go ]; do sleep 0.02; done; exit 3");
        ends.mounts.push(wharf_runtime::spec::Mount {
            kind: wharf_runtime::spec::MountKind::Bind {
                source: node.dir.path().into(),
                propagation: wharf_runtime::spec::Propagation::Rprivate,
                submounts: wharf_runtime::spec::Submounts::Excluded,
            },
            target: "/host".into(),
            read_only: true,
        });
        let other = node.start(&ends).await.unwrap();
        // The container exits while no agent waits for it.
        std::fs::write(&go, "").unwrap();
        wait_until("the exit of the container", || !is_alive(other.pid)).await;
        node.restart_agent();
        let exit = with_timeout(node.shims.wait("ends")).await.unwrap();
        assert_eq!((exit.code, exit.lost), (3, false));
        let mut listed = node.shims.list().await.unwrap();
        listed.sort_by(|a, b| a.id.cmp(&b.id));
        assert_eq!(listed.len(), 2);
        assert_eq!(listed[0].status, Status::Exited(exit));
        assert_eq!(listed[1].status, Status::Running(started.clone()));
        assert!(is_alive(started.pid));
        for id in ["stays", "ends"] {
            with_timeout(node.shims.delete(id)).await.unwrap();
        }
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn the_container_of_a_killed_shim_is_killed() {
    for runtime in RUNTIMES {
        let mut node = Node::new(runtime);
        // A caller waits for the first container when its shim is killed. The second one is found by the next
        // agent.
        let waited = node.start(&node.script("waited", "sleep 1000 & sleep 1000")).await.unwrap();
        let found = node.start(&node.script("found", "sleep 1000")).await.unwrap();
        let shims = node.shims.clone();
        let waiter = tokio::spawn(async move { shims.wait("waited").await });
        let mut killed = Vec::new();
        for id in ["waited", "found"] {
            // The command line of a shim contains this path.
            let path = node.dir.path().join("run").join(id);
            for pid in common::find_processes_with(path.to_str().unwrap()) {
                nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::SIGKILL).unwrap();
                killed.push(pid);
            }
        }
        let exit = with_timeout(waiter).await.unwrap().unwrap();
        assert!(exit.lost && !is_alive(waited.pid), "{runtime}: {exit:?}");
        // Until a killed shim has exited, its socket is open, and its container counts as running.
        wait_until("the exit of the shims", || !killed.iter().copied().any(is_alive)).await;
        node.restart_agent();
        let listed = node.shims.list().await.unwrap();
        let lost = |id: &str| {
            let status = &listed.iter().find(|l| l.id == id).unwrap().status;
            matches!(status, Status::Exited(exit) if exit.lost && exit.code == 137)
        };
        assert!(lost("found") && lost("waited"), "{listed:?}");
        assert!(!is_alive(found.pid));
        for id in ["waited", "found"] {
            with_timeout(node.shims.delete(id)).await.unwrap();
        }
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn the_container_of_a_hanging_shim_can_be_stopped() {
    let mut node = Node::new("wharf");
    for id in ["probed", "stopped", "healthy"] {
        node.start(&node.script(id, "sleep 1000")).await.unwrap();
    }
    let mut shims = Vec::new();
    for id in ["probed", "stopped"] {
        let path = node.dir.path().join("run").join(id);
        for pid in common::find_processes_with(path.to_str().unwrap()) {
            nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::SIGSTOP).unwrap();
            shims.push(pid);
        }
    }
    node.restart_agent();
    let listed = with_timeout(node.shims.list()).await.unwrap();
    let runs = |status: &Status| matches!(status, Status::Running(_));
    assert!(listed.len() == 3 && listed.iter().all(|container| runs(&container.status)), "{listed:?}");
    let pid = node.shims.inspect("stopped").await.unwrap().pid;
    // `probe` checks that the shim responds. Its error says how to continue a stopped shim.
    let probed = node.shims.probe("probed");
    let stopped = node.shims.stop("stopped", StopSignal::Own(libc::SIGTERM), Duration::from_millis(100));
    let (probed, stopped) = with_timeout(async { tokio::join!(probed, stopped) }).await;
    let reason = probed.unwrap_err().to_string();
    assert!(reason.contains(&format!("kill -CONT {}", shims[0])), "{reason}");
    assert!(stopped.unwrap().lost && !is_alive(pid));
    assert!(runs(&node.shims.status("healthy").await.unwrap()));
    for id in ["probed", "stopped", "healthy"] {
        with_timeout(node.shims.delete(id)).await.unwrap();
    }
    node.assert_clean().await;
}

#[tokio::test]
async fn logs_are_rotated_and_long_lines_are_not_split() {
    let node = Node::new("wharf");
    let script = "i=0; while [ $i -lt 2000 ]; do echo line-$i; i=$((i+1)); done; \
                  head -c 40000 /dev/zero | tr '\\0' x; echo; echo end";
    let spec = node.script("logs", script);
    let log = LogOptions {
        driver: LogDriver::JsonFile,
        max_size: Some(60_000),
        max_files: 3,
        ..LogOptions::default()
    };
    node.start_with_log(&spec, log).await.unwrap();
    with_timeout(node.shims.wait("logs")).await.unwrap();
    let dir = node.shims.log_dir("logs");
    let mut files: Vec<_> = std::fs::read_dir(&dir).unwrap().map(|e| e.unwrap().file_name()).collect();
    files.sort();
    assert_eq!(files, ["json.log", "json.log.1", "json.log.2"]);
    let entries = node.entries("logs");
    let long: Vec<usize> =
        entries.iter().filter(|e| e.line.starts_with(b"x")).map(|e| e.line.len()).collect();
    assert_eq!(long, [40_000]);
    assert_eq!(entries.last().unwrap().line, b"end");
    with_timeout(node.shims.delete("logs")).await.unwrap();
    assert!(dir.exists(), "logs stay until they are removed");
    node.shims.remove_logs("logs").await.unwrap();
    assert!(!dir.exists());
    node.assert_clean().await;
}

#[tokio::test]
async fn local_logs_keep_the_newest_files_and_compress_full_ones() {
    let node = Node::new("wharf");
    let script = "i=0; while [ $i -lt 9000 ]; do echo line-$i; i=$((i+1)); done; echo end >&2";
    let spec = node.script("local", script);
    let log = LogOptions {
        driver: LogDriver::Local,
        max_size: Some(60_000),
        max_files: 3,
        ..LogOptions::default()
    };
    node.start_with_log(&spec, log).await.unwrap();
    with_timeout(node.shims.wait("local")).await.unwrap();
    with_timeout(node.shims.delete("local")).await.unwrap();
    let dir = node.shims.log_dir("local");
    let names = || std::fs::read_dir(&dir).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap());
    assert_eq!(names().filter(|name| name.ends_with(".zst")).count(), 2, "{:?}", names().collect::<Vec<_>>());
    assert_eq!(names().filter(|name| name.ends_with(".log")).count(), 1);
    let lines: Vec<String> = node
        .entries("local")
        .iter()
        .filter(|entry| entry.stream.as_str() == "stdout")
        .map(|entry| String::from_utf8_lossy(&entry.line).into_owned())
        .collect();
    let expected: Vec<String> = (9000 - lines.len()..9000).map(|n| format!("line-{n}")).collect();
    assert!(lines.len() > 4000);
    assert_eq!(lines, expected);
    node.shims.remove_logs("local").await.unwrap();
    node.assert_clean().await;
}

#[tokio::test]
async fn a_blocked_log_server_does_not_stop_a_container_in_non_blocking_mode() {
    let node = Node::new("wharf");
    let socket = node.dir.path().join("syslog");
    // No process reads from the socket, so its queue is full after a few datagrams.
    let server = UnixDatagram::bind(&socket).unwrap();
    let script =
        "i=0; while [ $i -lt 3000 ]; do echo line-$i 0123456789012345678901234567890; i=$((i+1)); done";
    let spec = node.script("stuck", script);
    let log = LogOptions {
        driver: LogDriver::Syslog,
        // Turns on the non-blocking mode: output that does not fit into the buffer is dropped.
        buffer: Some(20_000),
        syslog: SyslogOptions {
            address: format!("unixgram://{}", socket.display()),
            ..SyslogOptions::default()
        },
        ..LogOptions::default()
    };
    node.start_with_log(&spec, log.clone()).await.unwrap();
    let exit = with_timeout(node.shims.wait("stuck")).await.unwrap();
    assert_eq!(exit.code, 0);
    let mut buffer = [0; 1000];
    let length = server.recv(&mut buffer).unwrap();
    assert!(String::from_utf8_lossy(&buffer[..length]).contains("stuck: line-0 "), "{:?}", &buffer[..length]);
    with_timeout(node.shims.delete("stuck")).await.unwrap();
    // Output that was sent to a server cannot be read back.
    let refused = wharf_runtime::logs::Cursor::open(&node.shims.log_dir("stuck"), Default::default());
    assert!(refused.err().unwrap().to_string().contains("syslog"));
    // Without a server, the container is not started.
    drop(server);
    std::fs::remove_file(&socket).unwrap();
    let error = node.start_with_log(&spec, log).await.unwrap_err();
    assert!(error.to_string().contains("cannot connect to syslog at"), "{error}");
    node.shims.remove_logs("stuck").await.unwrap();
    node.assert_clean().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_containers_can_run_at_the_same_time() {
    let node = Node::new("wharf");
    let mut tasks = tokio::task::JoinSet::new();
    for n in 0..30 {
        let spec = node.script(&format!("many-{n}"), &format!("exit {n}"));
        let request = wharf_runtime::api::CreateRequest { spec, runtime: None, log: LogOptions::default() };
        let shims = node.shims.clone();
        tasks.spawn(async move {
            shims.create(request).await.unwrap();
            let exit = shims.wait(&format!("many-{n}")).await.unwrap();
            assert_eq!(exit.code, n);
            shims.delete(&format!("many-{n}")).await.unwrap();
        });
    }
    while let Some(result) = with_timeout(tasks.join_next()).await {
        result.unwrap();
    }
    node.assert_clean().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn containers_being_created_are_not_reported_as_lost() {
    let node = Node::new("wharf");
    let shims = node.shims.clone();
    let specs: Vec<_> = (0..20).map(|n| node.command(&format!("new-{n}"), &["sleep", "100"])).collect();
    let creator = tokio::spawn(async move {
        for spec in specs {
            let request =
                wharf_runtime::api::CreateRequest { spec, runtime: None, log: LogOptions::default() };
            shims.create(request).await.unwrap();
        }
    });
    while !creator.is_finished() {
        for listed in node.shims.list().await.unwrap() {
            assert!(matches!(listed.status, Status::Running(_)), "{listed:?}");
        }
    }
    creator.await.unwrap();
    // If there are more clients than a shim accepts, they wait for each other.
    let mut requests = tokio::task::JoinSet::new();
    for _ in 0..200 {
        let shims = node.shims.clone();
        requests.spawn(async move { shims.signal("new-0", libc::SIGWINCH).await.unwrap() });
    }
    while let Some(result) = with_timeout(requests.join_next()).await {
        result.unwrap();
    }
    let listed = node.shims.list().await.unwrap();
    assert!(listed.len() == 20 && listed.iter().all(|l| matches!(l.status, Status::Running(_))));
    for n in 0..20 {
        with_timeout(node.shims.delete(&format!("new-{n}"))).await.unwrap();
    }
    node.assert_clean().await;
}

#[tokio::test]
async fn a_long_path_of_the_run_directory_is_supported() {
    let node = Node::new("wharf");
    // The address of a Unix socket has at most 108 bytes.
    let long = node.dir.path().join("d".repeat(100)).join("e".repeat(60));
    let config = wharf_runtime::client::ShimsConfig {
        shim: env!("CARGO_BIN_EXE_wharf-shim").into(),
        run_dir: long.join("run"),
        log_dir: long.join("log"),
        runtimes: wharf_runtime::runtimes::Runtimes::default(),
        host: node.host.clone(),
    };
    let shims = wharf_runtime::client::Shims::new(config).unwrap();
    let request = wharf_runtime::api::CreateRequest {
        spec: node.script("far", "sleep 1000"),
        runtime: None,
        log: LogOptions::default(),
    };
    shims.create(request).await.unwrap();
    shims.signal("far", libc::SIGKILL).await.unwrap();
    assert_eq!(with_timeout(shims.wait("far")).await.unwrap().signal, Some(9));
    with_timeout(shims.delete("far")).await.unwrap();
}
