//! Clients that are attached to a container's first process, and changes of a running container.

use crate::common::{self, Node, RUNTIMES, with_timeout};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use wharf_runtime::api::{AttachOptions, ContainerRuntime, RuntimeError, StopSignal};
use wharf_runtime::interactive::{Output, WindowSize};
use wharf_runtime::spec::Resources;

/// Reads output up to the given text, which must be its end so far.
async fn read_until(output: &mut Option<Output>, end: &str) -> String {
    let mut bytes = Vec::new();
    while !bytes.ends_with(end.as_bytes()) {
        let mut buffer = [0; 1024];
        let count = with_timeout(output.as_mut().unwrap().read(&mut buffer)).await.unwrap();
        assert!(count > 0, "{:?} has no {end:?}", String::from_utf8_lossy(&bytes));
        bytes.extend_from_slice(&buffer[..count]);
    }
    String::from_utf8(bytes).unwrap()
}

#[tokio::test]
async fn several_clients_receive_the_first_byte_and_share_the_input() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let mut spec =
            node.script("box", "echo first; while read line; do echo \"got $line\"; done; echo end");
        // With `awaits_client`, the output is not read before a client attaches, so the client receives all
        // of it.
        spec.stdin_open = true;
        spec.awaits_client = true;
        node.start(&spec).await.unwrap();
        // The container's input ends when an owner closes it, unless `shares_input` is set.
        let owner = AttachOptions { input: true, owner: true, ..AttachOptions::default() };
        let options = AttachOptions { shares_input: true, more_follow: true, ..owner };
        // The container's output waits for the second client, because `more_follow` is set for the first one.
        let mut one = node.shims.attach("box", options).await.unwrap();
        let mut two = node.shims.attach("box", owner).await.unwrap();
        assert_eq!(read_until(&mut one.output, "first\n").await, "first\n", "{runtime}");
        assert_eq!(read_until(&mut two.output, "first\n").await, "first\n", "{runtime}");
        one.input.as_mut().unwrap().write_all(b"one\n").await.unwrap();
        assert_eq!(read_until(&mut two.output, "one\n").await, "got one\n", "{runtime}");
        // The first client leaves the input open, and the second one closes it.
        drop(one);
        two.input.as_mut().unwrap().write_all(b"two\n").await.unwrap();
        assert_eq!(read_until(&mut two.output, "two\n").await, "got two\n", "{runtime}");
        two.input = None;
        assert_eq!(read_until(&mut two.output, "end\n").await, "end\n", "{runtime}");
        assert_eq!(with_timeout(two.process.wait()).await.unwrap(), 0);
        with_timeout(node.shims.delete("box")).await.unwrap();
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn the_pid_of_an_exited_container_is_not_reused_while_a_client_may_attach() {
    let node = Node::new("wharf");
    let mut spec = node.script("box", "echo first; exit 3");
    spec.awaits_client = true;
    let started = node.start(&spec).await.unwrap();
    common::wait_until("the exit of the container", || !common::is_alive(started.pid)).await;
    // The shim has noticed the exit when it replies to the second request.
    for _ in 0..2 {
        node.shims.signal("box", libc::SIGTERM).await.unwrap();
    }
    // The directory exists until the process is reaped.
    assert!(std::path::Path::new(&format!("/proc/{}", started.pid)).exists());
    let mut client = node.shims.attach("box", AttachOptions::default()).await.unwrap();
    assert_eq!(read_until(&mut client.output, "first\n").await, "first\n");
    assert_eq!(with_timeout(client.process.wait()).await.unwrap(), 3);
    with_timeout(node.shims.delete("box")).await.unwrap();
    node.assert_clean().await;
}

#[tokio::test]
async fn an_attached_client_gets_the_exit_code_of_a_deleted_container() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let mut spec = node.script("box", "read line; exit 3");
        spec.stdin_open = true;
        node.start(&spec).await.unwrap();
        let options = AttachOptions { input: true, owner: true, ..AttachOptions::default() };
        let mut client = node.shims.attach("box", options).await.unwrap();
        client.input = None;
        with_timeout(node.shims.wait("box")).await.unwrap();
        with_timeout(node.shims.delete("box")).await.unwrap();
        assert_eq!(with_timeout(client.process.wait()).await.unwrap(), 3, "{runtime}");
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn the_terminal_of_a_container_can_be_resized_without_a_client() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let mut spec =
            node.script("box", "trap 'stty size; exit' WINCH; echo ready; while :; do sleep 0.05; done");
        spec.tty = true;
        node.start(&spec).await.unwrap();
        node.wait_for_output("box", "ready").await;
        node.shims.resize("box", WindowSize { rows: 12, columns: 34 }).await.unwrap();
        with_timeout(node.shims.wait("box")).await.unwrap();
        assert!(node.logged("box", "stdout").contains("12 34"), "{runtime}");
        with_timeout(node.shims.delete("box")).await.unwrap();
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn limits_of_a_running_container_can_be_changed() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let mut spec = node.script("box", "sleep 1000; true");
        spec.resources.pids = Some(70);
        node.start(&spec).await.unwrap();
        let stats = node.shims.stats("box").await.unwrap();
        assert_eq!(stats.pids_limit, Some(70), "{runtime}");
        assert!(stats.node_cpu_nanos > 0 && stats.node_cpus > 0);
        let limits = Resources { memory: Some(64 << 20), pids: Some(50), ..Resources::default() };
        node.shims.update("box", &limits).await.unwrap();
        let stats = node.shims.stats("box").await.unwrap();
        assert_eq!((stats.pids_limit, stats.memory_limit), (Some(50), Some(64 << 20)), "{runtime}");
        node.shims.update("box", &Resources::default()).await.unwrap();
        let stats = node.shims.stats("box").await.unwrap();
        assert_eq!((stats.pids_limit, stats.memory_limit), (None, None), "{runtime}");
        with_timeout(node.shims.stop("box", StopSignal::Own(libc::SIGKILL), common::DEADLINE)).await.unwrap();
        let refused = node.shims.update("box", &limits).await;
        assert!(matches!(refused, Err(RuntimeError::NotRunning(_))), "{refused:?}");
        with_timeout(node.shims.delete("box")).await.unwrap();
        node.assert_clean().await;
    }
}
