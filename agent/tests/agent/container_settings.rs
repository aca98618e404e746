//! Tests of settings in a task's spec, such as names, isolation and limits. A script in the container prints
//! what it finds there.

use crate::support::real_node::{Node, script_task};
use crate::support::{in_own_network, wait_until};
use wharf_model::TaskState;
use wharf_proto::v1::{
    AssignedFile, ContainerSpec, DeviceNode, Devices, Dns, FileUse, HostEntry, Isolation, KernelSettings,
    Reservation, Resources, StringList, Terminal,
};

/// A script, the settings, and the output that the script must print.
type Case = (&'static str, fn(&mut ContainerSpec), String);

fn host_name() -> String {
    nix::unistd::gethostname().unwrap().into_string().unwrap()
}

fn words(text: &str) -> Vec<String> {
    text.split(' ').map(str::to_owned).collect()
}

fn case(script: &'static str, configure: fn(&mut ContainerSpec), expected: &str) -> Case {
    (script, configure, expected.to_owned())
}

fn cases() -> Vec<Case> {
    vec![
        case(
            "cat /etc/resolv.conf",
            |c| {
                c.dns = Some(Dns {
                    servers: words("9.9.9.9 1.1.1.1"),
                    search: words("lan example.com"),
                    options: words("ndots:2"),
                });
            },
            "nameserver 9.9.9.9\nnameserver 1.1.1.1\nsearch lan example.com\noptions ndots:2",
        ),
        case(
            "hostname; cat /proc/sys/kernel/domainname /etc/hostname; tail -n 1 /etc/hosts | cut -f 2",
            |c| {
                c.hostname = Some("box".into());
                c.domainname = Some("lan".into());
            },
            "box\nlan\nbox\nbox.lan box",
        ),
        case(
            "cat /sys/class/net/eth0/address",
            |c| c.mac_address = Some("02:42:AC:11:00:07".into()),
            "02:42:ac:11:00:07",
        ),
        case(
            "g=$(ip route | sed -n 's/^default via \\([0-9.]*\\).*/\\1/p'); grep -c \"^$g\tnode$\" /etc/hosts",
            |c| c.extra_hosts = vec![HostEntry { name: "node".into(), address: "host-gateway".into() }],
            "1",
        ),
        (
            "hostname; tail -n 1 /etc/hosts | cut -f 2 | cut -d ' ' -f 1",
            |c| c.isolation = Some(Isolation { host_uts: true, ..Isolation::default() }),
            format!("{0}\n{0}", host_name()),
        ),
        case("id -G", |c| c.group_add = words("4711 4712"), "0 4711 4712"),
        case(
            "test -t 0 && test -t 1 && echo terminal",
            |c| c.terminal = Some(Terminal { tty: true, ..Terminal::default() }),
            // A terminal ends lines with a carriage return and a line feed.
            "terminal\r",
        ),
        case(
            "test -b /dev/loop7 && sed -n 's/^Seccomp:\\t//p' /proc/self/status",
            // A privileged container has the node's devices, and no filter of system calls (mode 0).
            |c| c.isolation = Some(Isolation { privileged: true, ..Isolation::default() }),
            "0",
        ),
        case(
            "stat -c %t:%T /dev/mine; df -k /dev/shm | awk 'END { print $2 }'; cat /proc/self/oom_score_adj",
            |c| {
                let (source, target, permissions) = ("/dev/loop7".into(), "/dev/mine".into(), "r".into());
                let nodes = vec![DeviceNode { source, target, permissions }];
                c.devices = Some(Devices { nodes, ..Devices::default() });
                c.kernel_settings = Some(KernelSettings {
                    shm_size: 2 << 20,
                    oom_score_adj: 300,
                    ..KernelSettings::default()
                });
            },
            // `/dev/loop7` has the device number 7:7, and `df -k` prints KiB.
            "7:7\n2048\n300",
        ),
        case(
            "mkdir /tmp/x 2>&1 | grep -c denied",
            |c| {
                // Error 13 is "permission denied" (EACCES).
                let profile = r#"{"defaultAction":"SCMP_ACT_ALLOW",
                    "syscalls":[{"names":["mkdir","mkdirat"],"action":"SCMP_ACT_ERRNO","errnoRet":13}]}"#;
                let seccomp = Some(wharf_proto::v1::Seccomp { profile: Some(profile.into()) });
                c.isolation = Some(Isolation { seccomp, ..Isolation::default() });
            },
            "1",
        ),
        case("echo here", |c| c.pull_policy = "never".into(), "here"),
        case("cat /proc/1/comm", |c| c.init = true, "init"),
    ]
}

#[test]
fn a_container_has_the_settings_of_its_task() {
    in_own_network(|| async {
        let node = Node::new().await;
        let mut agent = node.start_agent().await;
        let cases = cases();
        let tasks = cases.iter().zip(1..).map(|((text, configure, _), id)| {
            let mut task = script_task(id, text);
            configure(task.container.as_mut().unwrap());
            task
        });
        agent.assign(tasks.collect()).await;
        for ((text, _, expected), id) in cases.iter().zip(1..) {
            agent.wait_for_state(id, TaskState::Complete).await;
            assert_eq!(agent.output(id).join("\n"), *expected, "{text}");
        }
        agent.remove_all(&node).await;
    });
}

#[test]
fn exit_codes_and_signals_are_reported() {
    in_own_network(|| async {
        let node = Node::new().await;
        let mut agent = node.start_agent().await;
        let mut killed = script_task(1, "kill -SEGV $$");
        // This container has no PID namespace of its own, because the first process of such a namespace would
        // ignore the signal.
        killed.container.as_mut().unwrap().isolation =
            Some(Isolation { host_pid: true, ..Isolation::default() });
        let mut oversized = script_task(2, "exec tail /dev/zero");
        // With the same limit for memory and for memory plus swap, the container cannot swap.
        oversized.container.as_mut().unwrap().kernel_settings =
            Some(KernelSettings { memory_swap: Some(16 << 20), ..KernelSettings::default() });
        oversized.resources = Some(Resources {
            limits: Some(Reservation { nano_cpus: 0, memory: 16 << 20 }),
            ..Resources::default()
        });
        let before = std::time::SystemTime::now();
        agent.assign(vec![killed, oversized]).await;
        let status = agent.wait_for_state(1, TaskState::Failed).await;
        let exit = status.exit.unwrap();
        // The exit code of a killed process is 128 plus the number of the signal.
        assert_eq!((exit.code, exit.signal, exit.oom_killed), (139, Some(11), false));
        let since = before.duration_since(std::time::UNIX_EPOCH).unwrap().as_millis();
        assert!(u128::from(status.at.0) >= since, "the time of the end is reported");
        let status = agent.wait_for_state(2, TaskState::Failed).await;
        let exit = status.exit.unwrap();
        assert_eq!((exit.code, exit.signal, exit.oom_killed), (137, Some(9), true));
        assert!(status.message.contains("out of memory"), "{}", status.message);
        agent.remove_all(&node).await;
    });
}

#[test]
fn a_config_can_be_an_executable() {
    in_own_network(|| async {
        let node = Node::new().await;
        let mut agent = node.start_agent().await;
        let file = AssignedFile {
            kind: "config".into(),
            name: "start".into(),
            version: "1f".into(),
            data: b"#!/bin/sh\necho started with $1\n".to_vec().into(),
        };
        agent.worker.secrets().store(&file).unwrap();
        let mut task = script_task(1, "true");
        let container = task.container.as_mut().unwrap();
        container.files = vec![FileUse {
            kind: file.kind,
            source: file.name,
            version: file.version,
            target: "/start.sh".into(),
            mode: 0o755,
            ..FileUse::default()
        }];
        container.entrypoint = Some(StringList { items: words("/start.sh") });
        container.command = Some(StringList { items: words("care") });
        agent.assign(vec![task]).await;
        agent.wait_for_state(1, TaskState::Complete).await;
        assert_eq!(agent.output(1), ["started with care"]);
        agent.remove_all(&node).await;
    });
}

/// Returns the clock ticks that a process and its ended children have used.
fn ticks(pid: u32) -> u64 {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let fields: Vec<&str> = stat.rsplit_once(')').unwrap().1.split_whitespace().collect();
    // Fields 14 to 17 of the file: `utime`, `stime`, `cutime` and `cstime` (proc(5)). The first two fields
    // are cut off.
    fields[11..15].iter().map(|field| field.parse::<u64>().unwrap()).sum()
}

#[test]
fn a_container_that_reserves_a_processor_gets_a_larger_share() {
    in_own_network(|| async {
        let node = Node::new().await;
        let mut agent = node.start_agent().await;
        let busy = |id| {
            let mut task = script_task(id, "while :; do :; done");
            // Both containers compete for the same processor.
            let kernel_settings = KernelSettings { cpuset: "0".into(), ..KernelSettings::default() };
            task.container.as_mut().unwrap().kernel_settings = Some(kernel_settings);
            task
        };
        let plain = busy(1);
        let mut reserving = busy(2);
        reserving.resources = Some(Resources {
            reservations: Some(Reservation { nano_cpus: 1_000_000_000, memory: 0 }),
            ..Resources::default()
        });
        agent.assign(vec![plain, reserving]).await;
        let mut pids = Vec::new();
        for id in 1..=2 {
            pids.push(agent.wait_for_state(id, TaskState::Running).await.pid.unwrap());
        }
        let before: Vec<u64> = pids.iter().map(|pid| ticks(*pid)).collect();
        let used = |index: usize| ticks(pids[index]) - before[index];
        wait_until("both containers to have run for a while", || used(0) + used(1) > 100).await;
        // The reservation doubles the container's share, so it should use twice as much time. One and a half
        // times as much is enough here, because the measurement is short.
        assert!(used(1) * 2 > used(0) * 3, "{} ticks without a reservation, {} with one", used(0), used(1));
        agent.remove_all(&node).await;
    });
}
