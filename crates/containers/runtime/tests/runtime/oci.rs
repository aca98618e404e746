//! Requirements (MUST) of the OCI runtime specification for containers on Linux, as far as Wharf uses them.
//! Each requirement is a test case for the embedded runtime and runc: a name, a setting of a container, a
//! script that runs in the container, and the expected output.

use crate::common::cases::{Case, case, run_cases};
use crate::common::{Node, RUNTIMES, is_alive, wait_until, with_timeout};
use wharf_runtime::api::{ContainerRuntime, CreateError};
use wharf_runtime::host::{CgroupMode, HostFacts};
use wharf_runtime::spec::{
    ContainerSpec, Device, DeviceRights, Mount, MountKind, Network, Propagation, Resources, Seccomp,
    Submounts, Ulimit, User,
};

fn no_change(_: &mut ContainerSpec) {}

fn tmpfs(target: &str) -> Mount {
    let kind = MountKind::Tmpfs { size: Some(1 << 20), mode: None, options: Vec::new() };
    Mount { kind, target: target.into(), read_only: false }
}

/// config-linux.md: default file systems, devices and links.
fn list_file_system_cases() -> Vec<Case> {
    let kinds =
        "for d in /proc /sys /dev/pts /dev/shm; do grep \" $d \" /proc/mounts | cut -d ' ' -f 3; done";
    // Prints the type and mode of each device, and compares its numbers, which `stat` prints in hexadecimal.
    let devices = "for d in null zero full random urandom tty; do stat -c '%n %F %a' /dev/$d; done; \
        for d in null:1:3 zero:1:5 full:1:7 random:1:8 urandom:1:9 tty:5:0; do IFS=: read n a b <<E\n$d\nE\n\
        [ $(stat -c %t:%T /dev/$n) = $(printf %x:%x $a $b) ] || echo wrong $n; done";
    let device = |name| format!("/dev/{name} character special file 666\n");
    vec![
        case(
            "/proc, /sys, /dev/pts and /dev/shm are mounted",
            no_change,
            kinds,
            "proc\nsysfs\ndevpts\ntmpfs\n",
        ),
        case(
            "the default devices exist",
            no_change,
            devices,
            ["null", "zero", "full", "random", "urandom", "tty"].map(device).concat(),
        ),
        case(
            "/dev/console is bound to the terminal",
            |spec| spec.tty = true,
            "test -c /dev/console && grep -c ' /dev/console ' /proc/mounts",
            "1\r\n",
        ),
        case("/dev/ptmx links to /dev/pts/ptmx", no_change, "readlink -f /dev/ptmx", "/dev/pts/ptmx\n"),
        case(
            "links in /dev to /proc/self/fd",
            no_change,
            "for l in fd stdin stdout stderr; do readlink /dev/$l; done",
            "/proc/self/fd\n/proc/self/fd/0\n/proc/self/fd/1\n/proc/self/fd/2\n",
        ),
        case(
            "devices have the requested type, numbers, mode and owner",
            |spec| {
                let (source, target) = ("/dev/full".into(), "/dev/below/device".into());
                spec.devices = vec![Device {
                    source,
                    target,
                    permissions: "rwm".into(),
                    rights: DeviceRights::default(),
                }];
            },
            "stat -c '%F %t:%T %a %u:%g' /dev/below/device",
            "character special file 1:7 666 0:0\n",
        ),
        case(
            "mounts are created in order with their options",
            |spec| {
                spec.mounts = vec![tmpfs("/a"), tmpfs("/a/b")];
                spec.mounts[1].read_only = true;
            },
            "touch /a/x && echo written; touch /a/b/x 2>&1 | grep -c Read-only; \
             grep -E ' /a(/b)? ' /proc/mounts | cut -d ' ' -f 2",
            "written\n1\n/a\n/a/b\n",
        ),
        case(
            "the root is read-only if requested",
            |spec| spec.read_only = true,
            "grep ' / ' /proc/mounts | tail -n 1 | cut -d ' ' -f 4 | grep -c '^ro'; touch /x 2>/dev/null || echo no",
            "1\nno\n",
        ),
        case(
            "masked paths cannot be read, read-only ones cannot be written",
            no_change,
            "cat /proc/keys /proc/timer_list 2>/dev/null | wc -c; ls /sys/firmware 2>/dev/null | wc -l; \
             echo 1 2>/dev/null >/proc/sys/kernel/panic || echo denied",
            "0\n0\ndenied\n",
        ),
    ]
}

/// config.md: the process.
fn list_process_cases() -> Vec<Case> {
    vec![
        case("cwd is the working directory", |spec| spec.cwd = "/tmp/new".into(), "pwd", "/tmp/new\n"),
        case("cwd may contain ..", |spec| spec.cwd = "/srv/../data".into(), "pwd", "/data\n"),
        case(
            "env is the complete environment",
            |spec| spec.env = vec!["A=1 2".into(), "PATH=/bin".into(), "HOME=/".into()],
            "tr '\\0' '\\n' </proc/$$/environ; true",
            "A=1 2\nPATH=/bin\nHOME=/\n",
        ),
        case(
            "args are passed unchanged",
            |spec| {
                let script = spec.args[2].clone();
                spec.args = ["sh", "-c", &script, "zero", "a b", ""].map(str::to_owned).into();
            },
            "echo \"$0 $1 $#\"",
            "zero a b 2\n",
        ),
        case(
            "rlimits are set",
            |spec| {
                spec.ulimits = vec![
                    Ulimit { name: "core".into(), soft: 0, hard: 0 },
                    Ulimit { name: "nofile".into(), soft: 64, hard: 128 },
                ];
            },
            "ulimit -c; ulimit -n; ulimit -Hn",
            "0\n64\n128\n",
        ),
        case(
            "user, group and additional groups",
            |spec| spec.user = User::Ids { uid: 1000, gid: 1001, additional_gids: vec![5, 1002] },
            "id -u; id -g; id -G; sed -n 's/^Uid:\\t//p; s/^Groups:\\t//p' /proc/self/status | tr '\\t' ' '",
            "1000\n1001\n1001 5 1002\n1000 1000 1000 1000\n5 1001 1002 \n",
        ),
        case(
            "each set has the requested capabilities",
            |spec| {
                spec.cap_drop = vec!["ALL".into()];
                spec.cap_add = vec!["KILL".into(), "CHOWN".into()];
            },
            "sed -n 's/^Cap[A-Z][a-z]*:\\t//p' /proc/self/status",
            // The inheritable, permitted, effective, bounding and ambient set. 21 is CAP_CHOWN (bit 0) and
            // CAP_KILL (bit 5).
            "0000000000000000\n0000000000000021\n0000000000000021\n0000000000000021\n0000000000000000\n",
        ),
        case(
            "noNewPrivileges",
            |spec| spec.no_new_privileges = true,
            "sed -n 's/^NoNewPrivs:\\t//p' /proc/self/status",
            "1\n",
        ),
        case("oomScoreAdj", |spec| spec.oom_score_adj = Some(177), "cat /proc/self/oom_score_adj", "177\n"),
        case("hostname", |spec| spec.hostname = Some("box".into()), "hostname", "box\n"),
        case(
            "domainname",
            |spec| spec.domainname = Some("lan".into()),
            "cat /proc/sys/kernel/domainname",
            "lan\n",
        ),
        case(
            "only the three standard descriptors are inherited",
            no_change,
            "for f in /proc/$$/fd/*; do n=${f##*/}; [ $n -gt 2 ] && readlink $f; done | grep -v -c -E '^(pipe|/bin)'",
            "0\n",
        ),
        case(
            "terminal",
            |spec| spec.tty = true,
            "test -t 0 && test -t 1 && test -t 2 && cut -d ' ' -f 7 /proc/self/stat | grep -c -v '^0$'",
            "1\r\n",
        ),
    ]
}

/// config-linux.md: namespaces, kernel parameters, system calls, cgroups.
fn list_kernel_cases(mode: CgroupMode) -> Vec<Case> {
    let compare = |kind: &str| {
        let host = std::fs::read_link(format!("/proc/self/ns/{kind}")).unwrap().display().to_string();
        format!("[ \"$(readlink /proc/self/ns/{kind})\" = '{host}' ] && echo the same || echo new")
    };
    let all = ["pid", "ipc", "uts", "mnt", "net"].map(compare).join("; ");
    let limit = if mode == CgroupMode::V2 { "memory.max" } else { "memory/memory.limit_in_bytes" };
    vec![
        case("listed namespaces are new", no_change, all, "new\n".repeat(5)),
        case(
            "a new network namespace has a working loopback interface, as with runc",
            no_change,
            "ip -o -4 address | grep -c 127.0.0.1",
            "1\n",
        ),
        case(
            "other namespaces are the runtime's",
            |spec| {
                spec.network = Network::Host;
                spec.host_pid = true;
            },
            ["net", "pid"].map(compare).join("; "),
            "the same\n".repeat(2),
        ),
        case(
            "sysctl",
            |spec| {
                spec.sysctls.insert("kernel.msgmax".into(), "4096".into());
                spec.sysctls.insert("net.ipv4.ip_forward".into(), "1".into());
            },
            "cat /proc/sys/kernel/msgmax /proc/sys/net/ipv4/ip_forward",
            "4096\n1\n",
        ),
        case(
            "seccomp: the action and errno of a call",
            |spec| {
                // 28 is ENOSPC, "No space left on device".
                let text = r#"{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[
                    {"names":["rmdir","unlinkat"],"action":"SCMP_ACT_ERRNO","errnoRet":28}]}"#;
                spec.seccomp = Seccomp::Profile(text.to_owned());
            },
            "mkdir /tmp/r && rmdir /tmp/r 2>&1 | grep -c 'No space left'",
            "1\n",
        ),
        case(
            "cgroupsPath and resources",
            |spec| {
                spec.resources = Resources { memory: Some(32 << 20), pids: Some(9), ..Resources::default() }
            },
            format!("cat /sys/fs/cgroup/{limit}"),
            "33554432\n",
        ),
        case(
            "devices that are not allowed cannot be opened",
            no_change,
            "mknod /tmp/kmsg c 1 11 && (head -c 1 </tmp/kmsg) 2>&1 | grep -c 'not permitted'",
            "1\n",
        ),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn file_systems_and_devices_follow_the_specification() {
    for runtime in RUNTIMES {
        run_cases(runtime, list_file_system_cases()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn process_settings_follow_the_specification() {
    for runtime in RUNTIMES {
        run_cases(runtime, list_process_cases()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn namespaces_and_kernel_settings_follow_the_specification() {
    let mode = HostFacts::detect().unwrap().cgroup_mode;
    for runtime in RUNTIMES {
        run_cases(runtime, list_kernel_cases(mode)).await;
    }
}

/// Shared mount, which is detached with all mounts below it when dropped.
struct SharedMount(std::path::PathBuf);

impl SharedMount {
    fn new(path: std::path::PathBuf) -> Self {
        use nix::mount::{MsFlags, mount};
        std::fs::create_dir_all(&path).unwrap();
        mount(Some("x"), &path, Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
        mount(None::<&str>, &path, None::<&str>, MsFlags::MS_SHARED, None::<&str>).unwrap();
        std::fs::create_dir(path.join("below")).unwrap();
        Self(path)
    }
}

impl Drop for SharedMount {
    fn drop(&mut self) {
        let _ = nix::mount::umount2(&self.0, nix::mount::MntFlags::MNT_DETACH);
    }
}

/// Mounts created in the container appear on the host only if the mount is shared. Mounts created on the host
/// appear in the container if the mount is shared or a slave.
#[tokio::test]
async fn mounts_have_the_requested_propagation() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        for (propagation, to_container, to_host) in [
            (Propagation::Rprivate, false, false),
            (Propagation::Rslave, true, false),
            (Propagation::Rshared, true, true),
        ] {
            let shared = SharedMount::new(node.dir.path().join("shared"));
            let script = "mkdir /m/inner; mount -t tmpfs x /m/inner && echo ready; \
                while [ ! -e /tmp/go ]; do sleep 0.02; done; grep -c ' /m/below ' /proc/mounts; true";
            let mut spec = node.script("propagation", script);
            spec.cap_add = vec!["SYS_ADMIN".into()];
            let kind =
                MountKind::Bind { source: shared.0.clone(), propagation, submounts: Default::default() };
            spec.mounts = vec![Mount { kind, target: "/m".into(), read_only: false }];
            node.start(&spec).await.unwrap();
            node.wait_for_output("propagation", "ready").await;
            let flags = nix::mount::MsFlags::empty();
            nix::mount::mount(Some("y"), &shared.0.join("below"), Some("tmpfs"), flags, None::<&str>)
                .unwrap();
            let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap();
            let inner = shared.0.join("inner").display().to_string();
            assert_eq!(mounts.contains(&inner), to_host, "{runtime}: {propagation:?} to the host");
            std::fs::write(node.rootfs.join("tmp/go"), "").unwrap();
            with_timeout(node.shims.wait("propagation")).await.unwrap();
            let expected = format!("ready\n{}\n", u8::from(to_container));
            assert_eq!(node.logged("propagation", "stdout"), expected, "{runtime}: {propagation:?}");
            node.shims.delete("propagation").await.unwrap();
            node.shims.remove_logs("propagation").await.unwrap();
            std::fs::remove_file(node.rootfs.join("tmp/go")).unwrap();
        }
        node.assert_clean().await;
    }
}

/// File systems below a read-only mount are read-only, too, unless the spec says otherwise.
#[tokio::test]
async fn read_only_mounts_include_the_mounts_below_them() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let outer = SharedMount::new(node.dir.path().join("outer"));
        let inner = outer.0.join("below");
        let flags = nix::mount::MsFlags::empty();
        nix::mount::mount(Some("y"), &inner, Some("tmpfs"), flags, None::<&str>).unwrap();
        std::fs::write(inner.join("marker"), "").unwrap();
        for (submounts, expected) in [
            (Submounts::Included, "refused"),
            (Submounts::ReadOnly, "refused"),
            (Submounts::Writable, "written"),
            (Submounts::Excluded, "missing"),
        ] {
            let script = "cd /m/below; touch /m/new && exit 1; [ -e marker ] || { echo missing; exit; }; \
                touch new && echo written || echo refused";
            let mut spec = node.script("below", script);
            let kind =
                MountKind::Bind { source: outer.0.clone(), propagation: Propagation::Rprivate, submounts };
            spec.mounts = vec![Mount { kind, target: "/m".into(), read_only: true }];
            node.start(&spec).await.unwrap();
            with_timeout(node.shims.wait("below")).await.unwrap();
            assert_eq!(node.logged("below", "stdout").trim(), expected, "{runtime}: {submounts:?}");
            node.shims.delete("below").await.unwrap();
            node.shims.remove_logs("below").await.unwrap();
        }
        drop(outer);
        node.assert_clean().await;
    }
}

/// runtime.md: ids are unique, `kill` sends the signal, `delete` removes everything, and a failed start
/// leaves no files or processes.
#[tokio::test]
async fn the_lifecycle_of_a_container() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let spec = node.script("life", "trap 'echo got; exit 4' USR1; echo up; while :; do sleep 0.05; done");
        let started = node.start(&spec).await.unwrap();
        node.wait_for_output("life", "up").await;
        let duplicate = node.start(&spec).await.unwrap_err();
        assert!(matches!(duplicate, CreateError::Exists(_)), "{runtime}: {duplicate}");
        assert!(is_alive(started.pid), "the first container continues");
        node.shims.signal("life", libc::SIGUSR1).await.unwrap();
        let exit = with_timeout(node.shims.wait("life")).await.unwrap();
        assert_eq!((exit.code, exit.signal), (4, None));
        assert!(node.logged("life", "stdout").ends_with("got\n"));
        // A signal to a container that has exited has no effect.
        node.shims.signal("life", libc::SIGUSR1).await.unwrap();
        with_timeout(node.shims.delete("life")).await.unwrap();
        wait_until("the exit of its process", || !is_alive(started.pid)).await;
        let missing = node.start(&node.command("missing", &["no-such-program"])).await.unwrap_err();
        assert!(matches!(missing, CreateError::Command(_)), "{runtime}: {missing}");
        node.assert_clean().await;
    }
}
