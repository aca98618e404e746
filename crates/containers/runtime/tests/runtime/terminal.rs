//! Interactive commands in running containers, with the embedded runtime and runc.

use crate::common::{self, Node, RUNTIMES, wait_until, with_timeout};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use wharf_runtime::api::{ContainerRuntime, ExecSpec, RuntimeError};
use wharf_runtime::interactive::{Stdio, Streams, WindowSize};

/// Script of the containers. With `true`, the shell stays their first process, see `Node::script`.
const IDLE: &str = "sleep 1000; true";

fn shell(script: &str) -> ExecSpec {
    ExecSpec::new(["sh", "-c", script].map(str::to_owned).into())
}

async fn read_all(output: Option<wharf_runtime::interactive::Output>) -> String {
    let mut bytes = Vec::new();
    with_timeout(output.unwrap().read_to_end(&mut bytes)).await.unwrap();
    String::from_utf8(bytes).unwrap()
}

#[tokio::test]
async fn streams_are_separate_and_the_exit_code_is_returned() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        node.start(&node.script("box", IDLE)).await.unwrap();
        let command = shell("cat; echo err >&2; exit 7");
        let opened = node.shims.exec_interactive("box", command, Stdio::Pipes { input: true }).await.unwrap();
        let Streams { input, output, error, process, has_complete_output: _ } = opened;
        let mut input = input.unwrap();
        input.write_all(b"in\n").await.unwrap();
        drop(input);
        assert_eq!(with_timeout(process.wait()).await.unwrap(), 7, "{runtime}");
        assert_eq!((read_all(output).await, read_all(error).await), ("in\n".into(), "err\n".into()));

        let none = node.shims.exec_interactive(
            "box",
            ExecSpec::new(vec!["nothing".into()]),
            Stdio::Pipes { input: false },
        );
        let Err(RuntimeError::Command(reason)) = none.await else { panic!("{runtime}: it must not start") };
        assert!(reason.to_string().contains("not found in $PATH"), "{runtime}: {reason}");
        with_timeout(node.shims.delete("box")).await.unwrap();
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn a_terminal_has_its_size_from_the_start() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        node.start(&node.script("box", IDLE)).await.unwrap();
        let size = Some(WindowSize { rows: 12, columns: 34 });
        let stdio = Stdio::Terminal { input: true, size };
        let opened = node
            .shims
            .exec_interactive("box", shell("stty size; tty; read x; stty size"), stdio)
            .await
            .unwrap();
        let Streams { input, mut output, error, process, has_complete_output: _ } = opened;
        assert!(error.is_none());
        let mut shown = Vec::new();
        while !String::from_utf8_lossy(&shown).contains("/dev/pts/") {
            let mut buffer = [0; 1024];
            let count = with_timeout(output.as_mut().unwrap().read(&mut buffer)).await.unwrap();
            assert!(count > 0, "{runtime}: {}", String::from_utf8_lossy(&shown));
            shown.extend_from_slice(&buffer[..count]);
        }
        assert!(String::from_utf8_lossy(&shown).starts_with("12 34\r\n"), "{runtime}");
        process.resize(WindowSize { rows: 56, columns: 78 }).await.unwrap();
        input.unwrap().write_all(b"\n").await.unwrap();
        assert!(read_all(output).await.contains("56 78"), "{runtime}");
        assert_eq!(with_timeout(process.wait()).await.unwrap(), 0);
        with_timeout(node.shims.delete("box")).await.unwrap();
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn a_terminal_belongs_to_its_user() {
    let script = "grep CapPrm /proc/self/status >/dev/stdout";
    let expected = "CapPrm:\t0000000000000000\r\n";
    for runtime in RUNTIMES {
        for no_new_privileges in [true, false] {
            let node = Node::new(runtime);
            let create_spec = |name, script| {
                let mut spec = node.script(name, script);
                spec.user = wharf_runtime::spec::User::Name("web".into());
                spec.no_new_privileges = no_new_privileges;
                spec.tty = true;
                spec
            };
            assert_eq!(node.run(&create_spec("first", script)).await.stdout, expected, "{runtime}");

            node.start(&create_spec("box", IDLE)).await.unwrap();
            let stdio = Stdio::Terminal { input: true, size: None };
            let opened = node.shims.exec_interactive("box", shell(script), stdio).await.unwrap();
            assert_eq!(read_all(opened.output).await, expected, "{runtime}");
            with_timeout(node.shims.delete("box")).await.unwrap();
        }
    }
}

/// Waits until its client has disconnected, then writes more than the buffer of any pipe or terminal.
const OUTLIVES_CLIENT: &str = "trap 'echo hung up > /tmp/signal; exit' HUP PIPE; echo on; \
    while [ ! -e /tmp/gone ]; do sleep 0.05; done; yes | head -c 300000; echo $? > /tmp/done; sleep 4441";

#[tokio::test]
async fn a_command_continues_after_its_client_has_disconnected() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        node.start(&node.script("box", IDLE)).await.unwrap();
        let file = |name: &str| node.rootfs.join("tmp").join(name);
        for stdio in [Stdio::Pipes { input: true }, Stdio::Terminal { input: true, size: None }] {
            let mut streams =
                node.shims.exec_interactive("box", shell(OUTLIVES_CLIENT), stdio).await.unwrap();
            let mut word = [0; 2];
            with_timeout(streams.output.as_mut().unwrap().read_exact(&mut word)).await.unwrap();
            drop(streams);
            std::fs::write(file("gone"), "").unwrap();
            let over = || file("done").exists() || file("signal").exists();
            wait_until("the command to write its output", over).await;
            let signal = std::fs::read_to_string(file("signal")).unwrap_or_default();
            assert_eq!(signal, "", "{runtime}, {stdio:?}");
            std::fs::remove_file(file("gone")).unwrap();
            std::fs::remove_file(file("done")).unwrap();
        }
        let detached = shell("sleep 1; echo on > /tmp/on; sleep 4442");
        let tty = true;
        node.shims.exec_detached("box", detached, tty).await.unwrap();
        wait_until("the detached command to continue", || file("on").exists()).await;
        with_timeout(node.shims.delete("box")).await.unwrap();
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn a_command_gets_all_signals_and_its_child_processes_get_interrupts() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        node.start(&node.script("box", IDLE)).await.unwrap();
        let stdio = Stdio::Pipes { input: false };
        let command = ExecSpec::new(vec!["sleep".into(), "4443".into()]);
        let streams = node.shims.exec_interactive("box", command, stdio).await.unwrap();
        streams.process.signal(libc::SIGTERM).await.unwrap();
        assert_eq!(with_timeout(streams.process.wait()).await.unwrap(), 143);

        // A shell runs its trap only after the program that it waits for has exited. So it exits with 9 only
        // if `sleep` is interrupted too. The number identifies the processes of this test.
        let waits = shell("trap 'echo interrupted; exit 9' INT; echo on; sleep 4440444; echo over");
        let mut streams = node.shims.exec_interactive("box", waits, stdio).await.unwrap();
        let mut word = [0; 3];
        with_timeout(streams.output.as_mut().unwrap().read_exact(&mut word)).await.unwrap();
        let runs = || !common::find_processes_with("4440444").is_empty();
        // The shell's child can lose the signal until it executes `sleep`. Until then it has the command line
        // of the shell, where a space separates these words instead of NUL.
        wait_until("the program that the shell waits for", || {
            !common::find_processes_with("sleep\x004440444").is_empty()
        })
        .await;
        streams.process.signal(libc::SIGINT).await.unwrap();
        assert_eq!(with_timeout(streams.process.wait()).await.unwrap(), 9, "{runtime}");
        assert_eq!(read_all(streams.output).await, "interrupted\n");
        assert!(!runs());
        with_timeout(node.shims.delete("box")).await.unwrap();
        node.assert_clean().await;
    }
}
