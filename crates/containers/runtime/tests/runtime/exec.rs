//! Commands in running containers, and resource usage of containers.

use std::time::{Duration, Instant};

use crate::common::{self, AGENT_OOM_SCORE, Node, RUNTIMES, with_timeout};
use wharf_runtime::api::{ContainerRuntime, EXEC_OUTPUT_LIMIT, ExecSpec, RuntimeError};
use wharf_runtime::spec::{Resources, User};

const EXEC_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout of commands that never end. If a busy machine needs ten times as long to start and observe one,
/// the result is `NodeOverloaded` instead.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);

fn shell(script: &str) -> ExecSpec {
    ExecSpec::new(["sh", "-c", script].map(str::to_owned).into())
}

#[tokio::test]
async fn a_command_runs_with_the_containers_privileges() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        // With `true`, the shell stays the first process, whose name is compared below.
        let mut spec = node.script("box", "sleep 1000; true");
        spec.env = vec!["A=1".into(), "B=2".into()];
        spec.resources.memory = Some(64 << 20);
        node.start(&spec).await.unwrap();
        let exec = |command: ExecSpec| {
            let shims = node.shims.clone();
            async move { with_timeout(shims.exec("box", command, EXEC_TIMEOUT)).await.unwrap() }
        };
        let mut command = shell("echo $A $B; pwd; id -u; echo err >&2; exit 5");
        command.env = vec!["B=3".into()];
        command.cwd = Some("/tmp".into());
        command.user = Some(User::Name("web".into()));
        let done = exec(command).await;
        assert_eq!(done.code, Some(5), "{runtime}: {done:?}");
        // The user `web` has the id 101 in the test's root filesystem.
        assert_eq!(String::from_utf8(done.output).unwrap(), "1 3\n/tmp\n101\nerr\n");

        let print_privileges = "cmp /proc/1/cgroup /proc/self/cgroup && echo box; grep -E '^(Seccomp|CapEff):' /proc/self/status; \
            unshare -n true 2>/dev/null || echo denied; cat /proc/1/comm";
        let done = exec(shell(print_privileges)).await;
        let out = String::from_utf8(done.output).unwrap().replace('\t', " ");
        // a80425fb is the set of Docker's default capabilities.
        assert_eq!(out, "box\nCapEff: 00000000a80425fb\nSeccomp: 2\ndenied\nsh\n", "{runtime}");

        let done = exec(shell("cat /proc/self/oom_score_adj; ulimit -Sn; ulimit -Hn")).await;
        // Commands in containers do not inherit the agent's score, unless it lacks the capability to lower
        // it.
        let score = if node.host.may_raise_limits() { 0 } else { AGENT_OOM_SCORE };
        let output = String::from_utf8(done.output).unwrap();
        let [own_score, soft, hard] = output.lines().collect::<Vec<_>>()[..] else { panic!("{output}") };
        assert_eq!(own_score, score.to_string(), "{runtime}");
        // Debian's runc sometimes raises the soft limit of a command, as `ExternalRuntime::exec` explains.
        assert!(soft == "1024" || runtime == "runc" && soft == hard, "{runtime}: {output}");

        let done = exec(shell("yes | head -c 100000; exit 1")).await;
        assert_eq!((done.code, done.output.len()), (Some(1), EXEC_OUTPUT_LIMIT));
        let done = exec(ExecSpec::new(vec!["no-such-command".into()])).await;
        assert_ne!(done.code, Some(0));
        assert!(String::from_utf8_lossy(&done.output).contains("not found in $PATH"), "{done:?}");
        let done = exec(shell("kill -9 $$")).await;
        assert_eq!(done.code, Some(137), "{runtime}: {done:?}");
        with_timeout(node.shims.delete("box")).await.unwrap();
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn a_command_that_times_out_is_killed_with_its_children() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        node.start(&node.script("box", "sleep 1000")).await.unwrap();
        let begin = Instant::now();
        // The numbers of seconds identify the processes in the output of `ps`.
        let command = shell("echo started; sleep 333 & (sleep 334 &) ; sleep 335");
        let done = with_timeout(node.shims.exec("box", command, SHORT_TIMEOUT)).await.unwrap();
        assert!(done.code.is_none() && begin.elapsed() < common::DEADLINE, "{runtime}: {done:?}");
        assert_eq!(done.output, b"started\n");
        let left =
            with_timeout(node.shims.exec("box", shell("ps | grep 'sleep 33' | grep -v grep"), EXEC_TIMEOUT))
                .await
                .unwrap();
        assert_eq!(String::from_utf8_lossy(&left.output), "", "{runtime}");
        // The container itself continues.
        assert!(
            with_timeout(node.shims.exec("box", shell("true"), EXEC_TIMEOUT)).await.unwrap().code == Some(0)
        );
        // The output of a remaining child process does not delay the result.
        let done =
            with_timeout(node.shims.exec("box", shell("sleep 336 & echo left"), EXEC_TIMEOUT)).await.unwrap();
        assert_eq!((done.code, done.output.as_slice()), (Some(0), &b"left\n"[..]));
        with_timeout(node.shims.delete("box")).await.unwrap();
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn calls_for_stopped_containers_are_rejected() {
    let node = Node::new("wharf");
    let unknown = node.shims.exec("nothing", shell("true"), EXEC_TIMEOUT).await;
    assert!(matches!(unknown, Err(RuntimeError::NotFound(_))));
    node.start(&node.script("short", "true")).await.unwrap();
    with_timeout(node.shims.wait("short")).await.unwrap();
    assert!(matches!(
        node.shims.exec("short", shell("true"), EXEC_TIMEOUT).await,
        Err(RuntimeError::NotRunning(_))
    ));
    assert!(matches!(node.shims.stats("short").await, Err(RuntimeError::NotRunning(_))));
    with_timeout(node.shims.delete("short")).await.unwrap();
    node.assert_clean().await;
}

#[tokio::test]
async fn resource_usage_is_counted() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let script = "i=0; while [ $i -lt 20000 ]; do i=$((i+1)); done; echo ready; sleep 1000 & sleep 1000";
        let mut spec = node.script("busy", script);
        spec.resources = Resources { memory: Some(64 << 20), ..Resources::default() };
        node.start(&spec).await.unwrap();
        node.wait_for_output("busy", "ready").await;
        let stats = node.shims.stats("busy").await.unwrap();
        assert!(stats.cpu_nanos > 1_000_000 && stats.memory > 0 && stats.pids >= 1, "{runtime}: {stats:?}");
        assert_eq!(stats.memory_limit, Some(64 << 20));
        with_timeout(node.shims.delete("busy")).await.unwrap();
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn a_container_of_an_earlier_version_gets_the_default_score() {
    let mut node = Node::new("wharf");
    let started = node.start(&node.script("old", "sleep 1000")).await.unwrap();
    let score = format!("/proc/{}/oom_score_adj", started.pid);
    let read = || std::fs::read_to_string(&score).unwrap().trim().to_owned();
    // Creates the files and the score of an earlier version.
    let path = node.dir.path().join("run/old/config.json");
    let mut config: serde_json::Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    config["process"].as_object_mut().unwrap().remove("oomScoreAdj").unwrap();
    std::fs::write(&path, config.to_string()).unwrap();
    std::fs::write(&score, AGENT_OOM_SCORE.to_string()).unwrap();
    node.restart_agent();
    assert_eq!(read(), "0");
    std::fs::write(&score, "300").unwrap();
    node.restart_agent();
    assert_eq!(read(), "300", "an explicit score is kept");
    with_timeout(node.shims.delete("old")).await.unwrap();
    node.assert_clean().await;
}

/// First process that prints a line for each child process that it inherits and that exits.
const FIRST_PROCESS: &str = "mkfifo /tmp/f; exec 3<>/tmp/f; trap 'echo child' CHLD; echo ready; \
    while :; do read -t 1 x <&3; done";

#[tokio::test]
async fn the_first_process_inherits_no_killed_child_of_a_check_that_times_out() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        node.start(&node.script("db", FIRST_PROCESS)).await.unwrap();
        node.wait_for_output("db", "ready").await;
        // Health checks are read-only commands. With `true`, the shell stays the parent of `sleep`, and the
        // check has a child process to kill.
        let check = ExecSpec { is_read_only: true, ..shell("sleep 337; true") };
        let done = with_timeout(node.shims.exec("db", check, SHORT_TIMEOUT)).await.unwrap();
        assert_eq!(done.code, None, "{runtime}: {done:?}");
        // This child process is inherited by the first process.
        with_timeout(node.shims.exec("db", shell("(sleep 0.1 &)"), EXEC_TIMEOUT)).await.unwrap();
        node.wait_for_output("db", "child").await;
        assert_eq!(node.logged("db", "stdout"), "ready\nchild\n", "{runtime}");
        with_timeout(node.shims.delete("db")).await.unwrap();
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn users_other_than_root_can_open_their_standard_streams() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let script = "echo out >/dev/stdout; echo err >/dev/stderr";
        let mut spec = node.script("streams", script);
        spec.user = User::Name("web".into());
        let done = node.run(&spec).await;
        assert_eq!([done.stdout, done.stderr], ["out\n", "err\n"], "{runtime}");

        node.start(&node.script("box", "sleep 1000")).await.unwrap();
        let command = ExecSpec { user: Some(spec.user), ..shell(script) };
        let done = with_timeout(node.shims.exec("box", command, EXEC_TIMEOUT)).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&done.output), "out\nerr\n", "{runtime}");
        with_timeout(node.shims.delete("box")).await.unwrap();
    }
}
