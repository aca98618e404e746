//! Tests exec, attach and run on a real cluster, with input, output, terminals, signals and exit codes. The
//! client exits with the code of the remote command: 126 if the program cannot be executed, 127 if it does
//! not exist, and 128 plus the number of the signal that ended it. Its own codes are 2 for wrong arguments, 4
//! for missing objects and 5 for conflicts and lost connections.

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs,
    io::{Read, Seek},
    path::Path,
    process::{Child, Stdio},
};
use wharf_tests::{Cluster, Options, Terminal, import_busybox, stack, wait_for};

const TASK: &str = "idle/sleeper.1";

fn start_cluster() -> Cluster {
    start_cluster_with(Options::with_slow_link())
}

fn start_cluster_with(options: Options) -> Cluster {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..options });
    let image = import_busybox(&cluster, "1");
    cluster.apply(&stack::sleeper(&image, 1));
    cluster
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Returns pseudorandom bytes, in which misplaced or repeated buffers can be detected.
fn random_bytes(size: usize) -> Vec<u8> {
    let mut random = 0x9e37_79b9_7f4a_7c15_u64;
    let step = |_| {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        (random >> 32) as u8
    };
    (0..size).map(step).collect()
}

/// Returns the ids, on this machine, of processes with this command line. Each command of the tests sleeps
/// for a different time, so that only this one is found.
fn find_processes(command: &str) -> Vec<i32> {
    let entries = fs::read_dir("/proc").expect("list /proc").flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let has_command = |pid: &i32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        text(&line).trim_end_matches('\0').replace('\0', " ") == command
    };
    pids.filter(has_command).collect()
}

fn signal(child: &Child, signal: Signal) {
    kill(Pid::from_raw(child.id().cast_signed()), signal).expect("send a signal to the client");
}

#[test]
fn exec_forwards_streams_and_exit_codes() {
    let cluster = start_cluster();
    let run = cluster.run(&["exec", TASK, "sh", "-c", "echo out; echo err >&2; exit 7"]);
    assert_eq!(
        (run.status.code(), text(&run.stdout), text(&run.stderr)),
        (Some(7), "out\n".into(), "err\n".into())
    );
    // The name of a service selects its first task, and the stack can be omitted.
    let args =
        ["exec", "-e", "A=1", "-u", "nobody", "-w", "/tmp", "sleeper", "sh", "-c", "echo $A $(id -un) $PWD"];
    assert_eq!(cluster.run_ok(&args), "1 nobody /tmp\n");
    let file = cluster.write_file("variables", "# some\nA=2\nB='x y'\n");
    let args = ["exec", "--env-file", &file, "-e", "A=3", "sleeper", "sh", "-c", "echo \"$A $B\""];
    assert_eq!(cluster.run_ok(&args), "3 'x y'\n");
    // The command has the default capabilities of containers, and all capabilities with --privileged.
    let print_capabilities = ["awk", "/CapEff/ { print $2 }", "/proc/self/status"];
    assert_eq!(
        cluster.run_ok(&[&["exec", TASK], print_capabilities.as_slice()].concat()),
        "00000000a80425fb\n"
    );
    let all = cluster.run_ok(&[&["exec", "--privileged", TASK], print_capabilities.as_slice()].concat());
    let status = fs::read_to_string("/proc/self/status").expect("read the status");
    assert!(status.contains(&format!("CapEff:\t{all}")), "{all}");
    cluster.run_ok(&["exec", "--privileged", "-u", "nobody", TASK, "true"]);
    let (code, output) = cluster.run_err(&["exec", TASK, "no-such-command"]);
    assert_eq!(code, 127, "{output}");
    assert!(output.contains("not found"), "{output}");
    assert_eq!(cluster.run_err(&["exec", TASK, "/etc/passwd"]).0, 126);
    assert_eq!(cluster.run_err(&["exec", TASK, "sh", "-c", "kill -9 $$"]).0, 137);
    let (code, output) = cluster.run_err(&["exec", "idle/nothing.1", "true"]);
    assert_eq!(code, 4, "{output}");
    let (code, output) = cluster.run_err(&["exec", "-it", TASK, "true"]);
    assert!(code == 2 && output.contains("omit --tty"), "{output}");

    // Large binary input is forwarded completely, including its end.
    let bytes = random_bytes(5 << 20);
    let echoed = cluster.run_with_input(&["exec", "-i", TASK, "cat"], &bytes);
    assert!(echoed.status.success(), "{}", text(&echoed.stderr));
    assert!(echoed.stdout == bytes, "received {} bytes of {}", echoed.stdout.len(), bytes.len());
    // A command can end without reading its input.
    let first_bytes = cluster.run_with_input(&["exec", "-i", TASK, "head", "-c", "10"], &bytes);
    assert!(first_bytes.status.success() && first_bytes.stdout == bytes[..10]);
    // Without -i, the command has no input.
    let unread = cluster.run_with_input(&["exec", TASK, "cat"], b"nobody reads this");
    assert!(unread.status.success() && unread.stdout.is_empty(), "{unread:?}");

    // List the processes and the resource usage of the task.
    let top = cluster.run_ok(&["top", TASK]);
    assert!(top.contains("sleep 1000000") && top.contains("UID"), "{top}");
    let stats = cluster.run_ok(&["stats", "--no-stream", "idle/sleeper"]);
    assert!(stats.contains(TASK) && stats.contains('%'), "{stats}");
    let json = cluster.run_ok(&["stats", "--no-stream", "-o", "json"]);
    let line: serde_json::Value = serde_json::from_str(json.lines().next().expect("the output has a line"))
        .expect("the output is valid JSON");
    assert_eq!(line["task"], TASK);
    for command in [&["top", TASK][..], &["stats", "--no-stream", "idle/sleeper"]] {
        let yaml = cluster.run_ok(&[command, &["-o", "yaml"]].concat());
        assert!(yaml.starts_with("-") && yaml.contains("memory: "), "{yaml}");
    }

    // A detached command keeps running.
    cluster.run_ok(&["exec", "-d", TASK, "sh", "-c", "sleep 1; echo done > /tmp/detached"]);
    wait_for("the output of the detached command", 30, || {
        cluster.run(&["exec", TASK, "cat", "/tmp/detached"]).status.success().then_some(())
    });
}

/// Changes the size of the terminal, and waits until the shell has the new size.
fn resize(terminal: &mut Terminal, rows: u16, columns: u16) {
    terminal.resize(rows, columns);
    wait_for("the new size", 30, || {
        terminal.send_keys(b"stty size\r");
        terminal.screen().contains(&format!("{rows} {columns}")).then_some(())
    });
}

#[test]
fn exec_can_use_a_terminal() {
    let cluster = start_cluster();
    let mut terminal = Terminal::start(cluster.client_command(&["exec", "-it", TASK, "sh"]), 33, 101);
    terminal.send_keys(b"stty size; tty\r");
    terminal.wait_for_text("33 101");
    terminal.wait_for_text("/dev/pts/");
    resize(&mut terminal, 44, 90);
    // Ctrl+C sends a signal to the remote command.
    terminal.send_keys(b"sleep 4242\r");
    wait_for("the command runs", 30, || find_processes("sleep 4242").first().copied());
    terminal.send_keys(b"\x03");
    wait_for("Ctrl+C ends the command", 30, || find_processes("sleep 4242").is_empty().then_some(()));
    terminal.send_keys(b"exit 5\r");
    assert_eq!(terminal.wait_for_exit(), 5);
}

/// Waits for the first output of a client's command, which is the line `on`.
fn wait_for_output(client: &mut Child) {
    let mut output = [0; 3];
    client
        .stdout
        .as_mut()
        .expect("the output is a pipe")
        .read_exact(&mut output)
        .expect("read the first output");
}

/// Starts a client whose command sleeps for `seconds`, and waits until the command runs.
fn start_sleep(cluster: &Cluster, seconds: &str) -> Child {
    let script = format!("echo on; exec sleep {seconds}");
    let mut command = cluster.client_command(&["exec", TASK, "sh", "-c", &script]);
    let mut client = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("start the client");
    wait_for_output(&mut client);
    wait_for("the command runs", 30, || is_sleeping(seconds).then_some(()));
    client
}

/// Returns whether a command that sleeps for `seconds` is running.
fn is_sleeping(seconds: &str) -> bool {
    !find_processes(&format!("sleep {seconds}")).is_empty()
}

fn wait_for_end(seconds: &str) {
    wait_for("the command ends", 30, || (!is_sleeping(seconds)).then_some(()));
}

fn check_that_commands_outlive_clients(cluster: &Cluster) {
    // If the client is killed, the input of the command ends, but the command continues.
    let script =
        "trap 'echo hung up > /tmp/after; exit' HUP PIPE; cat; echo went on > /tmp/after; sleep 5151";
    let mut client = cluster.client_command(&["exec", "-i", TASK, "sh", "-c", script]);
    let mut client = client.stdin(Stdio::piped()).spawn().expect("start the client");
    wait_for("the command runs", 30, || find_processes(&format!("sh -c {script}")).first().copied());
    signal(&client, Signal::SIGKILL);
    client.wait().expect("wait for the client");
    let after = wait_for("the command detects the end of its input", 30, || {
        let output = cluster.run(&["exec", TASK, "cat", "/tmp/after"]);
        output.status.success().then(|| text(&output.stdout))
    });
    assert_eq!(after, "went on\n");

    // The command also continues when the client's terminal is closed.
    let mut client = start_sleep(cluster, "5252");
    signal(&client, Signal::SIGHUP);
    assert_eq!(client.wait().expect("wait for the client").code(), Some(129));
    assert!(is_sleeping("5252"));
}

fn check_signals(cluster: &Cluster) {
    let mut client = start_sleep(cluster, "5353");
    signal(&client, Signal::SIGINT);
    assert_eq!(
        client.wait().expect("wait for the client").code(),
        Some(130),
        "the client did not forward the signal"
    );
    wait_for_end("5353");

    // The client exits after repeated signals if the command ignores them.
    let script = "trap '' INT; echo on; exec sleep 5757";
    let mut client = cluster.client_command(&["exec", TASK, "sh", "-c", script]);
    let mut client = client.stdout(Stdio::piped()).spawn().expect("start the client");
    wait_for_output(&mut client);
    let code = wait_for("the client exits", 30, || {
        signal(&client, Signal::SIGINT);
        client.try_wait().expect("wait for the client")
    });
    assert_eq!(code.code(), Some(130));
    assert!(is_sleeping("5757"));

    // If the client's output is closed, the command ends, as in a pipeline.
    let mut command = cluster.client_command(&["exec", TASK, "yes", "5858"]);
    let mut endless = command.stdout(Stdio::piped()).spawn().expect("start the client");
    let mut output = [0; 5];
    endless
        .stdout
        .take()
        .expect("the output is a pipe")
        .read_exact(&mut output)
        .expect("read the first output");
    assert_eq!(endless.wait().expect("wait for the client").code(), Some(141));
    wait_for("the endless command ends", 30, || find_processes("yes 5858").is_empty().then_some(()));

    // Signals are delivered even if the command does not read its input.
    let mut command = cluster.client_command(&["exec", "-i", TASK, "sleep", "5656"]);
    let endless = fs::File::open("/dev/zero").expect("open /dev/zero");
    let mut client = command.stdin(endless).spawn().expect("start the client");
    wait_for("the command runs", 30, || find_processes("sleep 5656").first().copied());
    // Give the input time to fill all buffers on the way.
    std::thread::sleep(std::time::Duration::from_secs(1));
    signal(&client, Signal::SIGINT);
    assert_eq!(client.wait().expect("wait for the client").code(), Some(130));
    wait_for_end("5656");
}

#[test]
fn commands_outlive_the_client_and_the_agent_and_receive_signals() {
    let mut cluster = start_cluster();
    check_that_commands_outlive_clients(&cluster);
    check_signals(&cluster);

    // Clients report that the agent has ended, but the command continues.
    let mut attached = cluster.client_command(&["attach", "--no-stdin", TASK]);
    let mut attached =
        attached.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("start the client");
    // Only output shows that the client is attached, and the task has none of its own.
    let script = "(while sleep 1; do echo tick; done) > /proc/1/fd/1 2> /dev/null < /dev/null &";
    cluster.run_ok(&["exec", TASK, "sh", "-c", script]);
    wait_for_output(&mut attached);
    let client = start_sleep(&cluster, "5454");
    cluster.kill_agent(0);
    let exited = client.wait_with_output().expect("wait for the client");
    let output = text(&exited.stderr);
    assert!(exited.status.code() == Some(5) && output.contains("connection to node a1 was lost"), "{output}");
    let exited = attached.wait_with_output().expect("wait for the client");
    let output = text(&exited.stderr);
    assert!(
        !exited.status.success() && output.contains("to reconnect, run: wharf attach idle/sleeper.1"),
        "{output}"
    );
    cluster.start_agent(0);
    wait_for("the agent is back", 60, || cluster.run(&["exec", TASK, "true"]).status.success().then_some(()));
    assert!(is_sleeping("5454"));
}

/// Returns the resident memory of a process in KiB.
fn resident_memory(pid: u32) -> u64 {
    let status =
        fs::read_to_string(Path::new("/proc").join(pid.to_string()).join("status")).expect("read the status");
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))
        .expect("the status has the resident memory");
    line.trim().trim_end_matches(" kB").parse().expect("the value is a number")
}

#[test]
fn a_slow_reader_blocks_the_command_without_using_memory() {
    // This output would take a minute over the slow link.
    let cluster = start_cluster_with(Options::default());
    let mut command =
        cluster.client_command(&["exec", TASK, "sh", "-c", "yes 0123456789abcdef | head -c 268435456"]);
    let mut client = command.stdout(Stdio::piped()).spawn().expect("start the client");
    let mut stdout = client.stdout.take().expect("the output is a pipe");
    let mut buffer = vec![0; 1 << 16];
    let mut total = stdout.read(&mut buffer).expect("read the first output");
    let agent = cluster.agent(0).expect("the agent is running").pid();
    let controller = cluster.controller(0).expect("the controller is running").pid();
    let before = (resident_memory(agent), resident_memory(controller));
    // Other commands and heartbeats are not blocked. The loop takes longer than the timeout of nodes.
    for _ in 0..30 {
        assert_eq!(cluster.run_ok(&["exec", TASK, "echo", "here"]), "here\n");
    }
    assert_eq!(cluster.nodes()[0].state, "ready");
    let after = (resident_memory(agent), resident_memory(controller));
    let max_growth = 24 << 10;
    assert!(
        after.0 < before.0 + max_growth && after.1 < before.1 + max_growth,
        "memory in KiB: {before:?}, then {after:?}"
    );
    while let Ok(count) = stdout.read(&mut buffer)
        && count > 0
    {
        total += count;
    }
    assert_eq!(total, 268_435_456);
    assert!(client.wait().expect("wait for the client").success());
    check_output_in_flight(&cluster);
    check_input_in_flight(&cluster);
}

/// Checks that a command's output fills the large windows of the client and the controller, and little more.
fn check_output_in_flight(cluster: &Cluster) {
    let mut command = cluster.client_command(&["exec", TASK, "dd", "if=/dev/zero", "bs=64k", "count=1717"]);
    let mut client = command.stdout(Stdio::piped()).spawn().expect("start the client");
    // BusyBox splits the arguments in place.
    let find_command = || find_processes("dd if /dev/zero bs 64k count 1717").first().copied();
    let pid = wait_for("the command runs", 30, find_command);
    let count_written = || -> u64 {
        let counters = fs::read_to_string(format!("/proc/{pid}/io")).expect("the command still runs");
        let written = counters.lines().find_map(|line| line.strip_prefix("wchar: "));
        written.expect("the kernel counts writes").parse().expect("the value is a number")
    };
    wait_for("both windows are full", 60, || (count_written() >= 15 << 20).then_some(()));
    assert_eq!(cluster.run_ok(&["exec", TASK, "echo", "here"]), "here\n");
    assert!(count_written() < 24 << 20, "{} bytes are in flight", count_written());
    drop(client.stdout.take());
    client.wait().expect("wait for the client");
}

/// Checks that a command that has read much input gets a large window, which does not delay signals.
fn check_input_in_flight(cluster: &Cluster) {
    let mut input = tempfile::tempfile().expect("create a file");
    input.set_len(100 << 20).expect("enlarge the file");
    let script = "head -c 1000000 > /dev/null; exec sleep 7272";
    let mut command = cluster.client_command(&["exec", "-i", TASK, "sh", "-c", script]);
    // The copy shares its position, which shows how much the client has read.
    let copy = input.try_clone().expect("copy the descriptor");
    let mut client = command.stdin(copy).spawn().expect("start the client");
    let mut count_read = || input.stream_position().expect("read the position");
    wait_for("the window is full", 60, || (count_read() >= 8 << 20).then_some(()));
    wait_for("the command stops reading", 30, || find_processes("sleep 7272").first().copied());
    signal(&client, Signal::SIGINT);
    assert_eq!(client.wait().expect("wait for the client").code(), Some(130));
    let read = count_read();
    assert!(read < 12 << 20, "{read} bytes were in flight");
}

#[test]
fn exec_works_through_every_controller() {
    let mut cluster = Cluster::start_with(Options { agents: 1, ..Options::with_slow_link() });
    let image = import_busybox(&cluster, "1");
    cluster.apply(&stack::sleeper(&image, 1));
    let leader = cluster.leader();
    let bytes = random_bytes(1 << 20);
    for address in cluster.controller_addresses() {
        let args = ["exec", "-i", "--controller", &address, TASK, "cat"];
        let echoed = cluster.run_with_input(&args, &bytes);
        assert!(echoed.stdout == bytes, "{address}: {}", text(&echoed.stderr));
    }
    let follower = (0..3).find(|index| *index != leader).expect("there are three controllers");
    let address = cluster.controller_addresses()[follower].clone();
    // A follower forwards the call to the leader. If the leader ends, the client fails, but the command
    // continues.
    let mut command = cluster.client_command(&["exec", "--controller", &address, TASK, "sleep", "6161"]);
    let client = command.stderr(Stdio::piped()).spawn().expect("start the client");
    wait_for("the command runs", 30, || find_processes("sleep 6161").first().copied());
    cluster.kill_controller(leader);
    let exited = client.wait_with_output().expect("wait for the client");
    assert!(!exited.status.success(), "{}", text(&exited.stderr));
    wait_for("exec works with the next leader", 60, || {
        cluster.run(&["exec", TASK, "true"]).status.success().then_some(())
    });
    assert_eq!(find_processes("sleep 6161").len(), 1, "the command has ended");
}

/// Returns the services that `wharf run` has created.
fn list_runs(cluster: &Cluster) -> Vec<String> {
    let names = cluster.run_ok(&["get", "services", "-o", "name"]);
    names.lines().map(str::to_owned).filter(|name| name.starts_with("run/")).collect()
}

#[test]
fn run_starts_a_task_and_can_remove_it() {
    let cluster = start_cluster();
    let image = format!("{}/busybox:1", cluster.registry_address());
    let run = |args: &[&str]| cluster.run(&[&["run", "--rm"][..], args].concat());
    // No output is lost, even if the task ends before the client has attached.
    for _ in 0..5 {
        let result = run(&[&image, "sh", "-c", "echo out; echo err >&2; exit 3"]);
        // On a busy machine, the client says that it waits for the image.
        let stderr = text(&result.stderr);
        let own = stderr.split_inclusive('\n').skip_while(|line| line.contains(": getting image "));
        assert_eq!(
            (result.status.code(), text(&result.stdout), String::from_iter(own)),
            (Some(3), "out\n".into(), "err\n".into())
        );
    }
    let long_output = run(&[&image, "sh", "-c", "yes | head -c 5000000"]);
    assert_eq!((long_output.status.code(), long_output.stdout.len()), (Some(0), 5_000_000));
    let bytes = random_bytes(3 << 20);
    let args = ["run", "--rm", "-i", &image, "cat"];
    let echoed = cluster.run_with_input(&args, &bytes);
    assert!(echoed.status.success() && echoed.stdout == bytes, "{}", text(&echoed.stderr));
    let args = ["-e", "A=x", "-w", "/tmp", "-u", "nobody", "-m", "32m", "--hostname", "here", &image];
    let output = run(&[&args[..], &["sh", "-c", "echo $A $PWD $(id -un) $(hostname)"]].concat());
    assert_eq!(text(&output.stdout), "x /tmp nobody here\n", "{}", text(&output.stderr));
    let missing = run(&[&image, "no-such-command"]);
    assert_eq!(missing.status.code(), Some(127), "{}", text(&missing.stderr));
    let missing = run(&["--init", &image, "no-such-command"]);
    let output = text(&missing.stderr);
    assert!(missing.status.code() == Some(127) && output.contains("not found in $PATH"), "{output}");
    assert_eq!(run(&["--init", &image, "sh", "-c", "kill -9 $$"]).status.code(), Some(137));
    let missing_image = run(&[&format!("{}/nothing:1", cluster.registry_address()), "true"]);
    assert!(
        !missing_image.status.success() && text(&missing_image.stderr).contains("nothing"),
        "{}",
        text(&missing_image.stderr)
    );
    wait_for("all runs are removed", 60, || list_runs(&cluster).is_empty().then_some(()));

    // Without --rm, the logs and the exit code remain available.
    let name = cluster.run_ok(&["run", "-d", "--name", "kept", &image, "sh", "-c", "echo said; exit 4"]);
    assert_eq!(name, "run/kept\n");
    wait_for("the task has ended", 30, || {
        cluster.all_tasks("run/kept").first().and_then(|task| task.exit_code).filter(|code| *code == 4)
    });
    let logs = cluster.run_ok(&["logs", "run/kept"]);
    assert!(logs.contains("said"), "{logs:?}");
    let (code, output) = cluster.run_err(&["run", "-d", "--name", "kept", &image, "true"]);
    assert!(code == 5 && output.contains("another name"), "{output}");
    let (_, output) = cluster.run_err(&["rollout", "restart", "run/kept"]);
    assert!(output.contains("start another"), "{output}");
    // The stack `run` is reserved for the services that `wharf run` creates.
    let file = cluster.write_file("run.yaml", &stack::sleeper(&image, 1).replace("name: idle", "name: run"));
    let (code, output) = cluster.run_err(&["apply", "--yes", "-f", &file]);
    assert!(code == 2 && output.contains("another name"), "{output}");
    cluster.run_ok(&["rm", "service", "run/kept", "--yes"]);
    wait_for("the run is removed", 30, || list_runs(&cluster).is_empty().then_some(()));

    // The client waits while no node is eligible, and removes the run when it exits.
    let mut command = cluster.client_command(&["run", "--rm", "--node", "nowhere", &image, "true"]);
    let mut waiting = command.stderr(Stdio::piped()).spawn().expect("start the client");
    let mut output = [0; 64];
    waiting.stderr.as_mut().expect("the output is a pipe").read_exact(&mut output).expect("read the message");
    assert!(text(&output).contains("waits for a node"), "{}", text(&output));
    // The client may inherit an ignored SIGINT from a test that runs in the background.
    signal(&waiting, Signal::SIGTERM);
    waiting.wait().expect("wait for the client");
    wait_for("the run is removed", 30, || list_runs(&cluster).is_empty().then_some(()));
}

#[test]
fn a_run_that_waits_for_a_node_survives_the_end_of_the_leader() {
    let mut cluster = Cluster::start_with(Options { agents: 1, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    cluster.run_ok(&["node", "cordon", "a1"]);
    let leader = cluster.leader();
    let addresses = cluster.controller_addresses();
    let follower = &addresses[(leader + 1) % addresses.len()];
    // One client is connected to the leader, and the follower forwards the call of the other.
    let mut clients =
        [[&addresses[leader], follower].map(String::as_str).join(","), follower.clone()].map(|controllers| {
            let args = ["run", "--rm", "--controller", &controllers, &image, "echo", "done"];
            let mut command = cluster.client_command(&args);
            command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("start the client")
        });
    for client in &mut clients {
        let mut output = [0; 64];
        client
            .stderr
            .as_mut()
            .expect("the output is a pipe")
            .read_exact(&mut output)
            .expect("read the message");
        assert!(text(&output).contains("waits for a node"), "{}", text(&output));
    }
    cluster.kill_controller(leader);
    wait_for("the node can be used again", 60, || {
        cluster.run(&["node", "activate", "a1"]).status.success().then_some(())
    });
    for client in clients {
        let ended = client.wait_with_output().expect("wait for the client");
        assert!(ended.status.success() && ended.stdout == b"done\n", "{}", text(&ended.stderr));
    }
    wait_for("the runs are removed", 30, || list_runs(&cluster).is_empty().then_some(()));
}

#[test]
fn a_client_can_detach_and_attach_again() {
    let cluster = start_cluster();
    let image = format!("{}/busybox:1", cluster.registry_address());
    let start = |args: &[&str]| Terminal::start(cluster.client_command(args), 21, 73);
    let mut first = start(&["run", "-it", "--rm", "--name", "shell", &image, "sh"]);
    first.send_keys(b"stty size; X=remembered\r");
    first.wait_for_text("21 73");
    // Ctrl+P and Ctrl+Q detach the client.
    first.send_keys(b"\x10\x11");
    assert_eq!(first.wait_for_exit(), 0, "{}", first.screen());
    first.wait_for_text("wharf attach run/shell.1");
    let mut second = start(&["attach", "run/shell"]);
    second.send_keys(b"\r");
    second.wait_for_text("# ");
    second.send_keys(b"echo $X-$X\r");
    second.wait_for_text("remembered-remembered");
    resize(&mut second, 31, 83);
    second.send_keys(b"exit 6\r");
    assert_eq!(second.wait_for_exit(), 6);
    wait_for("the run is removed", 30, || list_runs(&cluster).is_empty().then_some(()));

    // If the client is killed, another client can attach to the terminal.
    let mut owner = start(&["run", "-it", "--rm", "--name", "left", &image, "sh"]);
    // The terminal also shows the typed command. Only the output contains `on` without quotes.
    owner.send_keys(b"Y=kept; echo o''n\r");
    owner.wait_for_text("\non");
    owner.kill();
    let mut next = start(&["attach", "run/left"]);
    next.send_keys(b"\r");
    next.wait_for_text("# ");
    next.send_keys(b"echo $Y-$Y\r");
    next.wait_for_text("kept-kept");
    next.send_keys(b"exit\r");
    assert_eq!(next.wait_for_exit(), 0);
    wait_for("the run is removed", 60, || list_runs(&cluster).is_empty().then_some(()));

    // A task without input continues when its client is killed.
    let mut command = cluster.client_command(&[
        "run",
        "--rm",
        "--name",
        "worker",
        &image,
        "sh",
        "-c",
        "echo on; sleep 7171",
    ]);
    let mut owner = command.stdout(Stdio::piped()).spawn().expect("start the client");
    wait_for_output(&mut owner);
    signal(&owner, Signal::SIGKILL);
    owner.wait().expect("wait for the client");
    assert_eq!(cluster.run_ok(&["exec", "run/worker", "echo", "there"]), "there\n");
    // Without --init, `sleep` would be the first process of the container, to which the kernel delivers no
    // SIGINT.
    let name = cluster.run_ok(&["run", "-d", "--name", "brief", "--init", &image, "sleep", "1000"]);
    assert_eq!(name, "run/brief\n");
    wait_for("the task is running", 30, || {
        cluster.run(&["kill", "-s", "INT", "run/brief"]).status.success().then_some(())
    });
    assert_eq!(cluster.run_ok(&["wait", "run/brief.1"]), "130\n");
    let mut watcher = cluster.client_command(&["attach", "run/worker"]).spawn().expect("start the client");
    wait_for("the command of the worker runs", 30, || find_processes("sleep 7171").first().copied());
    cluster.run_ok(&["rm", "service", "run/worker", "--yes"]);
    assert_ne!(watcher.wait().expect("wait for the client").code(), Some(0));
}
