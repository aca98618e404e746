//! Effects of all container settings in the kernel, inspected from inside a container, with the embedded
//! runtime and runc. A test case consists of the name of a setting, a change of the container's spec, a shell
//! script that runs in the container, and the output that it must print.

use crate::common::cases::{Case, case, run_cases};
use crate::common::{self, AGENT_OOM_SCORE, Node, RUNTIMES};
use wharf_runtime::api::ContainerRuntime;
use wharf_runtime::host::{CgroupMode, HostFacts};
use wharf_runtime::spec::{
    BlockIo, CgroupNamespace, ContainerSpec, Device, DeviceRate, DeviceRights, IpcMode, Mount, MountKind,
    Resources, Seccomp, Ulimit,
};

fn namespace(kind: &str) -> String {
    std::fs::read_link(format!("/proc/self/ns/{kind}")).unwrap().display().to_string()
}

fn device(source: &str, target: &str, permissions: &str) -> Device {
    Device {
        source: source.into(),
        target: target.into(),
        permissions: permissions.into(),
        rights: DeviceRights::default(),
    }
}

/// Shell functions that print whether a file can be read and whether it can be opened for writing.
const OPEN_FUNCTIONS: &str = "r() { (head -c 1 <$1) >/dev/null 2>&1 && echo r+ || echo r-; }; \
    w() { (: >>$1) 2>/dev/null && echo w+ || echo w-; };";

fn list_isolation_cases() -> Vec<Case> {
    let host_capabilities = HostFacts::detect().unwrap().capabilities.len();
    // Counts the bits of the effective capabilities, a hexadecimal number.
    let count = "n=0; c=$(sed -n 's/^CapEff:\\t0*//p' /proc/self/status); \
        for d in $(echo $c | sed 's/./& /g'); do case $d in [1248]) n=$((n+1));; [3569ac]) n=$((n+2));; \
        [7bde]) n=$((n+3));; f) n=$((n+4));; esac; done; echo $n;";
    let seccomp = "sed -n 's/^Seccomp:\\t//p' /proc/self/status;";
    let masked = "grep -c -E ' /proc/(sys|irq) ' /proc/mounts;";
    // The test `isolation_settings_take_effect` creates this file.
    let host_shm = format!("wharf-settings-{}", std::process::id());
    vec![
        case(
            "privileged: false",
            |_| {},
            format!("{count} {seccomp} {masked} {OPEN_FUNCTIONS} r /dev/loop7"),
            // Docker's 14 default capabilities, seccomp mode 2 (a filter), two read-only paths, and an
            // unreadable device.
            "14\n2\n2\nr-\n",
        ),
        case(
            "privileged",
            |spec| spec.privileged = true,
            format!(
                "{count} {seccomp} {masked} {OPEN_FUNCTIONS} r /dev/loop7; grep -c ' /sys sysfs rw' /proc/mounts"
            ),
            format!("{host_capabilities}\n0\n0\nr+\n1\n"),
        ),
        case(
            "cap_add and cap_drop",
            |spec| {
                spec.cap_drop = vec!["ALL".into()];
                spec.cap_add = vec!["NET_ADMIN".into(), "CHOWN".into()];
            },
            "sed -n 's/^CapEff:\\t//p; s/^CapBnd:\\t//p' /proc/self/status",
            // CAP_CHOWN is bit 0, and CAP_NET_ADMIN is bit 12.
            "0000000000001001\n0000000000001001\n",
        ),
        case(
            "security_opt: no-new-privileges",
            |spec| spec.no_new_privileges = true,
            "sed -n 's/^NoNewPrivs:\\t//p; s/^Seccomp:\\t//p' /proc/self/status",
            "1\n2\n",
        ),
        case(
            "security_opt: no-new-privileges=false",
            |spec| spec.no_new_privileges = false,
            "sed -n 's/^NoNewPrivs:\\t//p' /proc/self/status",
            "0\n",
        ),
        case("security_opt: seccomp=unconfined", |spec| spec.seccomp = Seccomp::Unconfined, seccomp, "0\n"),
        case(
            "security_opt: seccomp=FILE",
            |spec| {
                let text = r#"{"defaultAction":"SCMP_ACT_ALLOW",
                    "syscalls":[{"names":["mkdir","mkdirat"],"action":"SCMP_ACT_ERRNO","errnoRet":13}]}"#;
                spec.seccomp = Seccomp::Profile(text.to_owned());
            },
            "mkdir /tmp/x 2>&1 | grep -c 'Permission denied'; touch /tmp/y && echo touched",
            "1\ntouched\n",
        ),
        case("security_opt: systempaths=unconfined", |spec| spec.unmasked = true, masked, "0\n"),
        case("ipc: private", |_| {}, compare_namespace("ipc"), "own\n"),
        case(
            "ipc: host",
            |spec| spec.ipc = IpcMode::Host,
            format!("{}; ls /dev/shm/{host_shm}", compare_namespace("ipc")),
            format!("the host's\n/dev/shm/{host_shm}\n"),
        ),
        case(
            "ipc: none",
            |spec| spec.ipc = IpcMode::None,
            format!("{}; grep -c ' /dev/shm ' /proc/mounts", compare_namespace("ipc")),
            "own\n0\n",
        ),
        case("pid: private", |_| {}, format!("{}; echo $$", compare_namespace("pid")), "own\n1\n"),
        case("pid: host", |spec| spec.host_pid = true, compare_namespace("pid"), "the host's\n"),
        case(
            "uts: private",
            |spec| spec.hostname = Some("box".into()),
            format!("{}; hostname", compare_namespace("uts")),
            "own\nbox\n",
        ),
        case("uts: host", |spec| spec.host_uts = true, compare_namespace("uts"), "the host's\n"),
        case(
            "cgroup: private",
            |spec| spec.cgroup_namespace = CgroupNamespace::Private,
            format!("{}; grep -c -v -E ':/$' /proc/self/cgroup", compare_namespace("cgroup")),
            "own\n0\n",
        ),
        case(
            "cgroup: host",
            |spec| spec.cgroup_namespace = CgroupNamespace::Host,
            format!("{}; grep -q '/case-' /proc/self/cgroup && echo seen", compare_namespace("cgroup")),
            "the host's\nseen\n",
        ),
        case(
            "devices",
            |spec| spec.devices = vec![device("/dev/loop7", "/dev/disk/mine", "r")],
            format!(
                "{OPEN_FUNCTIONS} r /dev/disk/mine; w /dev/disk/mine; test -b /dev/disk/mine && echo block"
            ),
            "r+\nw-\nblock\n",
        ),
        case(
            "device_cgroup_rules",
            |spec| spec.device_rules = vec!["b 7:* rm".into(), "c 10:1 rwm".into()],
            // The first rule allows reading a loop device (7:6), but not writing to it. No rule allows
            // /dev/kmsg (1:11).
            format!("mknod /tmp/b b 7 6; mknod /tmp/k c 1 11; {OPEN_FUNCTIONS} r /tmp/b; w /tmp/b; r /tmp/k"),
            "r+\nw-\nr-\n",
        ),
        case(
            "group_add",
            |spec| spec.group_add = vec!["logs".into(), "4711".into(), "logs".into()],
            // In the test's root filesystem, the group `logs` has the id 200.
            "id -G",
            "0 200 4711\n",
        ),
        case(
            "domainname",
            |spec| spec.domainname = Some("lan".into()),
            "cat /proc/sys/kernel/domainname",
            "lan\n",
        ),
        case(
            "sysctls",
            |spec| {
                spec.sysctls.insert("net.core.somaxconn".into(), "77".into());
            },
            "cat /proc/sys/net/core/somaxconn",
            "77\n",
        ),
        case(
            "tmpfs with an owner",
            |spec| {
                let options = ["uid=101", "gid=200", "exec"].map(str::to_owned).into();
                let kind = MountKind::Tmpfs { size: Some(1 << 20), mode: Some(0o750), options };
                spec.mounts = vec![Mount { kind, target: "/t".into(), read_only: false }];
            },
            "stat -c '%u %g %a' /t; grep ' /t ' /proc/mounts | grep -c noexec",
            "101 200 750\n0\n",
        ),
        case("read_only", |spec| spec.read_only = true, "touch /x 2>&1 | grep -c Read-only", "1\n"),
        case("tty", |spec| spec.tty = true, "test -t 0 && test -t 1 && echo terminal", "terminal\r\n"),
        case("init", |spec| spec.init = true, "cat /proc/1/comm", "init\n"),
        case(
            "init and tty: keys that send signals only send them to the command",
            |spec| (spec.init, spec.tty) = (true, true),
            // Fields of proc(5): the process group, and the terminal's foreground process group.
            "set -- $(cat /proc/1/stat); [ $5 != $8 ] && [ $8 = $$ ] && echo alone",
            "alone\r\n",
        ),
    ]
}

/// Returns a script that prints whether a namespace is the host's.
fn compare_namespace(kind: &str) -> String {
    format!(
        "[ \"$(readlink /proc/self/ns/{kind})\" = '{}' ] && echo \"the host's\" || echo own",
        namespace(kind)
    )
}

fn list_limit_cases(mode: CgroupMode) -> Vec<Case> {
    let v2 = mode == CgroupMode::V2;
    let file = |v1: &str, name: &str| format!("cat /sys/fs/cgroup/{}", if v2 { name } else { v1 });
    let value = |v1: &str, name: &str| format!("{}\n", if v2 { name } else { v1 });
    // Default values must not be inherited from the agent, unless it lacks the capability to change them.
    let may_raise = HostFacts::detect().unwrap().may_raise_limits();
    let (score, max_open_files) =
        if may_raise { (0, 524_288) } else { (AGENT_OOM_SCORE, open_files_limit().min(524_288)) };
    let mut cases = vec![
        case(
            "cpus",
            |spec| spec.resources.nano_cpus = Some(250_000_000),
            file("cpu/cpu.cfs_quota_us", "cpu.max"),
            value("25000", "25000 100000"),
        ),
        case(
            "cpu_quota and cpu_period",
            |spec| {
                spec.resources.cpu_quota = Some(20_000);
                spec.resources.cpu_period = Some(50_000);
            },
            if v2 {
                file("", "cpu.max")
            } else {
                "cd /sys/fs/cgroup/cpu; cat cpu.cfs_quota_us cpu.cfs_period_us".to_owned()
            },
            value("20000\n50000", "20000 50000"),
        ),
        case(
            "cpu_shares",
            |spec| spec.resources.cpu_shares = Some(512),
            // Runtimes convert shares to different weights, but all are lower than the default.
            if v2 {
                "test $(cat /sys/fs/cgroup/cpu.weight) -lt 100 && echo less".to_owned()
            } else {
                file("cpu/cpu.shares", "")
            },
            value("512", "less"),
        ),
        case(
            "cpuset",
            |spec| spec.resources.cpuset = Some("0".into()),
            "sed -n 's/^Cpus_allowed_list:\\t//p' /proc/self/status",
            "0\n",
        ),
        case(
            "mem_limit",
            |spec| spec.resources.memory = Some(64 << 20),
            file("memory/memory.limit_in_bytes", "memory.max"),
            "67108864\n",
        ),
        case(
            "mem_reservation",
            |spec| spec.resources.memory_reservation = Some(32 << 20),
            file("memory/memory.soft_limit_in_bytes", "memory.low"),
            format!("{}\n", find_shown_reservation()),
        ),
        case(
            "memswap_limit",
            |spec| {
                spec.resources.memory = Some(64 << 20);
                spec.resources.memory_swap = Some(96 << 20);
            },
            file("memory/memory.memsw.limit_in_bytes", "memory.swap.max"),
            value("100663296", "33554432"),
        ),
        case("pids_limit", |spec| spec.resources.pids = Some(30), file("pids/pids.max", "pids.max"), "30\n"),
        case("oom_score_adj", |spec| spec.oom_score_adj = Some(400), "cat /proc/self/oom_score_adj", "400\n"),
        case("no oom_score_adj", |_| {}, "cat /proc/self/oom_score_adj", format!("{score}\n")),
        case(
            "shm_size",
            |spec| spec.shm_size = Some(3 << 20),
            "df -k /dev/shm | awk 'END { print $2 }'",
            "3072\n",
        ),
        case(
            "ulimits",
            |spec| spec.ulimits = vec![Ulimit { name: "nofile".into(), soft: 100, hard: 200 }],
            "ulimit -n; ulimit -Hn",
            "100\n200\n",
        ),
        case("no ulimits", |_| {}, "ulimit -n; ulimit -Hn", format!("1024\n{max_open_files}\n")),
    ];
    cases.extend(if v2 { list_cgroup_v2_cases() } else { list_cgroup_v1_cases() });
    cases
}

fn open_files_limit() -> u64 {
    nix::sys::resource::getrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE).unwrap().1
}

fn list_cgroup_v2_cases() -> Vec<Case> {
    let swap = "cat /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory.swap.max";
    vec![
        case(
            "memswap_limit like mem_limit",
            |spec| {
                spec.resources =
                    Resources { memory: Some(64 << 20), memory_swap: Some(64 << 20), ..Resources::default() };
            },
            swap,
            "67108864\n0\n",
        ),
        case("memswap_limit: -1 alone", |spec| spec.resources.memory_swap = Some(-1), swap, "max\nmax\n"),
    ]
}

fn list_cgroup_v1_cases() -> Vec<Case> {
    let mut cases = vec![
        case(
            "mem_swappiness",
            |spec| spec.resources.memory_swappiness = Some(7),
            "cat /sys/fs/cgroup/memory/memory.swappiness",
            "7\n",
        ),
        case(
            "oom_kill_disable",
            |spec| spec.resources.oom_kill_disable = true,
            "grep oom_kill_disable /sys/fs/cgroup/memory/memory.oom_control",
            "oom_kill_disable 1\n",
        ),
        case(
            "memswap_limit: -1",
            |spec| {
                spec.resources =
                    Resources { memory: Some(64 << 20), memory_swap: Some(-1), ..Resources::default() };
            },
            "test $(cat /sys/fs/cgroup/memory/memory.memsw.limit_in_bytes) -gt 9000000000000000000 && echo none",
            "none\n",
        ),
    ];
    // Only a real disk supports rate limits.
    if let Some(disk) = find_disk() {
        let major = nix::sys::stat::major(disk);
        let minor = nix::sys::stat::minor(disk);
        cases.push(case(
            "blkio_config",
            |spec| {
                let rate = |rate| vec![DeviceRate { path: DISK.into(), rate }];
                spec.block_io = BlockIo {
                    read_bps: rate(1 << 20),
                    write_bps: rate(2 << 20),
                    read_iops: rate(100),
                    write_iops: rate(200),
                    ..BlockIo::default()
                };
            },
            "cd /sys/fs/cgroup/blkio; cat blkio.throttle.read_bps_device blkio.throttle.write_bps_device \
             blkio.throttle.read_iops_device blkio.throttle.write_iops_device",
            format!(
                "{major}:{minor} 1048576\n{major}:{minor} 2097152\n{major}:{minor} 100\n{major}:{minor} 200\n"
            ),
        ));
    }
    if std::path::Path::new("/sys/fs/cgroup/blkio/blkio.bfq.io_serviced").exists() {
        cases.push(case(
            "blkio_config: weight",
            |spec| spec.block_io.weight = Some(300),
            "cat /sys/fs/cgroup/blkio/blkio.bfq.weight",
            "300\n",
        ));
    }
    cases
}

/// Disk of the machine, if it is a virtual one.
const DISK: &str = "/dev/vda";

fn find_disk() -> Option<u64> {
    use std::os::unix::fs::MetadataExt;
    std::fs::metadata(DISK).ok().map(|metadata| metadata.rdev())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn isolation_settings_take_effect() {
    let shared = format!("/dev/shm/wharf-settings-{}", std::process::id());
    std::fs::write(&shared, "").unwrap();
    for runtime in RUNTIMES {
        run_cases(runtime, list_isolation_cases()).await;
    }
    std::fs::remove_file(shared).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn limits_take_effect() {
    let mode = HostFacts::detect().unwrap().cgroup_mode;
    for runtime in RUNTIMES {
        run_cases(runtime, list_limit_cases(mode)).await;
    }
}

/// Returns the value that the kernel shows for a reservation of 32 MiB. With cgroup v1, Linux 7.3 accepts a
/// reservation, but discards it.
fn find_shown_reservation() -> String {
    const RESERVED: &str = "33554432";
    let host = HostFacts::detect().unwrap();
    let memory = host.controller_mount("memory").unwrap();
    if memory.v2 {
        return RESERVED.to_owned();
    }
    let group = tempfile::tempdir_in(&memory.path).unwrap().keep();
    let file = group.join("memory.soft_limit_in_bytes");
    std::fs::write(&file, RESERVED).unwrap();
    let shown = std::fs::read_to_string(file).unwrap().trim().to_owned();
    std::fs::remove_dir(group).unwrap();
    if shown != RESERVED {
        // Unlike `eprintln!`, this is also shown if the test passes.
        let note = b"not checked: reservations of memory, because this kernel discards them on cgroup v1\n";
        std::io::Write::write_all(&mut std::io::stderr(), note).unwrap();
    }
    shown
}

#[tokio::test]
async fn reserved_memory_is_also_reserved_by_the_parent_groups() {
    let host = HostFacts::detect().unwrap();
    let memory = host.controller_mount("memory").unwrap();
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let mut spec = node.script("reserved", "sleep 1000; true");
        spec.resources.memory_reservation = Some(32 << 20);
        node.start(&spec).await.unwrap();
        let group = memory.path.join(&spec.cgroup_path()[1..]);
        let has_content = |file: std::path::PathBuf, value: &str| {
            std::fs::read_to_string(&file).unwrap_or_default().trim() == value
        };
        // With cgroup v2, the kernel protects no more memory of a group than its ancestors reserve.
        if memory.v2 {
            let parent = group.parent().unwrap().join("memory.low");
            common::wait_until("the parent group to reserve the memory", || {
                has_content(parent.clone(), "33554432")
            })
            .await;
            common::with_timeout(node.shims.delete("reserved")).await.unwrap();
            common::wait_until("the parent group to reserve no memory", || has_content(parent.clone(), "0"))
                .await;
        } else {
            assert!(
                has_content(group.join("memory.soft_limit_in_bytes"), &find_shown_reservation()),
                "{runtime}"
            );
            common::with_timeout(node.shims.delete("reserved")).await.unwrap();
        }
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn real_time_limits_need_cpu_time_of_the_parent_cgroup() {
    let host = HostFacts::detect().unwrap();
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let mut spec = node.script("rt", "cd /sys/fs/cgroup/cpu; cat cpu.rt_runtime_us cpu.rt_period_us");
        spec.resources.cpu_rt_runtime = Some(3_000);
        spec.resources.cpu_rt_period = Some(500_000);
        if !host.rt_scheduling {
            let error = node.start(&spec).await.unwrap_err();
            assert!(error.is_permanent() && error.to_string().contains("cpu_rt_runtime"), "{error}");
            continue;
        }
        let parent = host.controller_mount("cpu").unwrap().path.join(&spec.cgroup_parent[1..]);
        std::fs::create_dir_all(&parent).unwrap();
        std::fs::write(parent.join("cpu.rt_runtime_us"), "20000").unwrap();
        let done = node.run(&spec).await;
        assert_eq!(done.stdout, "3000\n500000\n", "{runtime}: {}", done.stderr);
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn processes_in_the_hosts_pid_namespace_are_killed_with_their_container() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let mut spec = node.script("shared", "sleep 1000 & echo $!; exit 3");
        spec.host_pid = true;
        let done = node.run(&spec).await;
        assert_eq!(done.exit.code, 3, "{runtime}: {done:?}");
        let left: i32 = done.stdout.trim().parse().unwrap();
        common::wait_until("the exit of the remaining process", || !common::is_alive(left)).await;
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn unsupported_settings_are_rejected_before_anything_is_created() {
    let node = Node::new("wharf");
    type Configure = fn(&mut ContainerSpec);
    let cases: [(Configure, &str); 6] = [
        (|spec| spec.devices = vec![device("/dev/no-such-device", "/dev/x", "r")], "/dev/no-such-device"),
        (|spec| spec.device_rules = vec!["c 1".into()], "device_cgroup_rules"),
        (|spec| spec.group_add = vec!["wheel".into()], "wheel"),
        (|spec| spec.resources.cpuset = Some("a".into()), "cpuset"),
        (|spec| spec.seccomp = Seccomp::Profile("{}".into()), "seccomp profile"),
        (
            |spec| {
                spec.host_uts = true;
                spec.hostname = Some("box".into());
            },
            "uts",
        ),
    ];
    for (configure, expected) in cases {
        let mut spec = node.script("wrong", "true");
        configure(&mut spec);
        let error = node.start(&spec).await.unwrap_err();
        assert!(error.is_permanent() && error.to_string().contains(expected), "{error}");
    }
    node.assert_clean().await;
}
