//! AppArmor profiles. For a kernel that has AppArmor, run these tests with `cargo xtask emulate`, after
//! mounting securityfs and installing the package `apparmor` there. Ubuntu also sets
//! `kernel.apparmor_restrict_unprivileged_unconfined` to 1, which needs a current kernel.

use std::io::Write;
use std::os::unix::fs::lchown;
use std::path::Path;
use std::process::{Command, Stdio};

use wharf_runtime::api::{ContainerRuntime, ExecSpec};
use wharf_runtime::apparmor::{DEFAULT_PROFILE, read_profile};
use wharf_runtime::host::HostFacts;
use wharf_runtime::spec::{ContainerSpec, IdRange, Seccomp, build_oci_spec};

use crate::common::{DEADLINE, Node, RUNTIMES};

/// Prints the profile of a process, or `none` on a kernel without AppArmor. With Ubuntu's setting, the kernel
/// stacks `unconfined` with the profile.
const PRINT_PROFILE: &str =
    "sed 's|^unconfined//&||' /proc/self/attr/apparmor/current 2>/dev/null || echo none";

/// Program that prints the families of sockets that AppArmor denies. It connects nowhere.
const PRINT_DENIED_FAMILIES: &str = r#"
#include <errno.h>
#include <stdio.h>
#include <sys/socket.h>
#define CHECK(family, type) if (socket(family, type, 0) < 0 && errno == EACCES) puts(#family)
int main(void) {
    CHECK(AF_INET, SOCK_STREAM);
    CHECK(AF_ALG, SOCK_SEQPACKET);
    CHECK(AF_VSOCK, SOCK_STREAM);
    return 0;
}
"#;

fn run_parser(parser: &mut Command, profile: &str) {
    let mut parser = parser.arg("--skip-cache").stdin(Stdio::piped()).spawn().expect("run cargo xtask test");
    parser.stdin.take().unwrap().write_all(profile.as_bytes()).unwrap();
    assert!(parser.wait().unwrap().success());
}

#[test]
fn the_parser_accepts_the_default_profile() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../target/apparmor");
    let settings = package.join("etc/apparmor.d");
    let mut parser = Command::new(package.join("sbin/apparmor_parser"));
    parser.args(["--config-file=/dev/null", "--skip-kernel-load", "--warn=all", "--Werror", "-I"]);
    run_parser(parser.arg(&settings).arg("--features-file").arg(settings.join("abi/3.0")), DEFAULT_PROFILE);
}

#[test]
fn the_profile_is_chosen_as_in_docker() {
    for (apparmor, privileged, requested, expected) in [
        (true, false, None, Some("wharf-default")),
        (true, false, Some("unconfined"), Some("unconfined")),
        (true, true, None, Some("unconfined")),
        (true, true, Some("mine"), Some("mine")),
        (false, false, None, None),
        (false, false, Some("mine"), None),
    ] {
        let mut spec = ContainerSpec::new("c", "/r", vec!["true".to_owned()]);
        spec.privileged = privileged;
        spec.apparmor = requested.map(str::to_owned);
        let host = HostFacts { apparmor, ..HostFacts::detect().unwrap() };
        let oci = build_oci_spec(&spec, &host, None).unwrap();
        assert_eq!(oci.process().as_ref().unwrap().apparmor_profile().as_deref(), expected, "{spec:?}");
    }
}

#[tokio::test]
async fn containers_are_confined_exactly_if_the_profile_can_be_loaded() {
    for runtime in RUNTIMES {
        let mut node = Node::new(runtime);
        if node.host.apparmor {
            check_processes(&node).await;
            check_restrictions(&node).await;
            check_stacked_profile();
            check_sockets_after_upgrade(&mut node).await;
        } else {
            // The parser is missing, or the kernel refuses the profile.
            node.host.apparmor = true;
            node.restart_agent();
            let mut spec = node.script("plain", PRINT_PROFILE);
            spec.apparmor = Some("mine".to_owned());
            let done = node.run(&spec).await;
            assert!(done.exit.code == 0 && !done.stdout.contains("wharf"), "{done:?}");
        }
        node.assert_clean().await;
    }
}

/// Checks the first process and commands, also with a user namespace.
async fn check_processes(node: &Node) {
    let confined = "wharf-default (enforce)\n";
    for users in [None, Some(IdRange { first: 100_000, count: 65_536 })] {
        let mut spec = node.script("confined", &format!("{PRINT_PROFILE}; exec sleep 1000"));
        spec.users = users;
        if let Some(users) = users {
            Command::new("chmod").arg("-R").arg("o+x").arg(node.dir.path()).status().unwrap();
            lchown(&node.rootfs, Some(users.first), Some(users.first)).unwrap();
        }
        let started = node.start(&spec).await.unwrap();
        node.wait_for_output("confined", confined).await;
        assert_eq!(read_profile(&started.pid.to_string()).unwrap(), "wharf-default");
        // A health check may signal the container's program, and read its details.
        let script = format!("kill -CONT 1 && readlink /proc/1/exe >/dev/null && {PRINT_PROFILE}");
        let command =
            ExecSpec { args: ["sh", "-c", &script].map(str::to_owned).into(), ..ExecSpec::default() };
        let done = node.shims.exec("confined", command, DEADLINE).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&done.output), confined, "{}: {users:?}", node.runtime);
        node.shims.delete("confined").await.unwrap();
        node.shims.remove_logs("confined").await.unwrap();
    }
    lchown(&node.rootfs, Some(0), Some(0)).unwrap();
}

async fn check_restrictions(node: &Node) {
    let script = "mount -t tmpfs none /tmp && echo mounts; echo 1 >/proc/sys/kernel/shm_rmid_forced && echo shm; \
        echo 1 >/proc/sys/net/ipv4/ip_forward && echo net; echo 500 >/proc/self/oom_score_adj && echo own";
    let mut spec = node.script("restricted", script);
    spec.cap_add = vec!["SYS_ADMIN".to_owned(), "NET_ADMIN".to_owned()];
    spec.unmasked = true;
    assert_eq!(node.run(&spec).await.stdout, "shm\nown\n");
    spec.apparmor = Some("unconfined".to_owned());
    assert_eq!(node.run(&spec).await.stdout, "mounts\nshm\nnet\nown\n");
    spec.apparmor = Some("mine".to_owned());
    let error = node.start(&spec).await.unwrap_err().to_string();
    assert!(error.contains("no AppArmor profile mine"), "{error}");
}

/// Requests the stack that Ubuntu's setting causes, so that this check needs neither the setting nor a
/// current kernel. The shell may signal and inspect its child, but not this test, which is unconfined.
fn check_stacked_profile() {
    let request = r#"echo -n 'exec unconfined//&wharf-default' >/proc/self/attr/apparmor/exec && exec "$@""#;
    let script = "cat /proc/self/attr/apparmor/current; sleep 10 & for pid in $! $PPID; do \
        readlink /proc/$pid/exe >/dev/null && echo inspects; kill -CONT $pid && echo signals; echo done; done; kill $!";
    let mut shell = Command::new("/bin/busybox");
    let output =
        shell.args(["sh", "-c", request, "sh", "/bin/busybox", "sh", "-c", script]).output().unwrap();
    let expected = "unconfined//&wharf-default (enforce)\ninspects\nsignals\ndone\ndone\n";
    assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{output:?}");
}

/// An agent that starts replaces the loaded profile of an older version, here one that denies no sockets.
async fn check_sockets_after_upgrade(node: &mut Node) {
    let source = node.dir.path().join("families.c");
    std::fs::write(&source, PRINT_DENIED_FAMILIES).unwrap();
    let program = node.rootfs.join("bin/families");
    assert!(Command::new("cc").arg("-static").arg(source).arg("-o").arg(program).status().unwrap().success());
    let older: Vec<&str> = DEFAULT_PROFILE.lines().filter(|line| !line.contains("deny network")).collect();
    run_parser(Command::new("apparmor_parser").arg("--replace"), &older.join("\n"));
    node.restart_agent();
    let mut spec = node.command("sockets", &["families"]);
    // The filter would answer first. Without it, `socket` reaches the same check as x86's `socketcall`.
    spec.seccomp = Seccomp::Unconfined;
    assert_eq!(node.run(&spec).await.stdout, "AF_ALG\nAF_VSOCK\n");
}
