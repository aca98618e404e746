//! Measures how long it takes to start containers, first one at a time and then N at the same time.
//!
//! `cargo build --release -p wharf-runtime && cargo run --release -p wharf-runtime --example start_many --
//! 50` (run it as root; uses /bin/busybox; an optional second argument is the program of another OCI runtime,
//! such as /usr/sbin/runc)

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use wharf_runtime::api::{ContainerRuntime, CreateRequest, LogOptions};
use wharf_runtime::client::{Shims, ShimsConfig};
use wharf_runtime::host::HostFacts;
use wharf_runtime::runtimes::Runtimes;
use wharf_runtime::spec::{ContainerSpec, Resources};

/// Parent cgroup of the started containers. With cgroup v1, this program enters it too, so that its CPU time
/// is counted.
const PARENT_CGROUP: &str = "/wharf-start-many";

fn main() -> anyhow::Result<()> {
    let mut args = std::env::args().skip(1);
    // Fails with cgroup v2, where `cpu_time` uses the CPU time of the whole host.
    let _ = enter_cpu_cgroup();
    let count: usize =
        args.next().as_deref().unwrap_or("50").parse().context("usage: start_many N [RUNTIME]")?;
    let mut runtimes = Runtimes::default();
    if let Some(path) = args.next() {
        runtimes.add(&format!("other={path}"))?;
        runtimes.set_default("other")?;
    }
    let dir = tempfile::tempdir()?;
    let rootfs = dir.path().join("rootfs");
    for name in ["bin", "proc", "dev", "sys", "etc", "tmp"] {
        std::fs::create_dir_all(rootfs.join(name))?;
    }
    std::fs::copy("/bin/busybox", rootfs.join("bin/busybox")).context("busybox-static is needed")?;
    let shims = Shims::new(ShimsConfig {
        shim: shim_program()?,
        run_dir: dir.path().join("run"),
        log_dir: dir.path().join("log"),
        runtimes,
        host: HostFacts::detect()?,
    })?;
    let result = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?
        .block_on(measure(&shims, &rootfs, count));
    // Leaves the cgroup, so that it can be removed.
    let _ = std::fs::write("/sys/fs/cgroup/cpuacct/cgroup.procs", std::process::id().to_string());
    for mount in HostFacts::detect()?.cgroup_mounts {
        let _ = std::fs::remove_dir(mount.path.join(&PARENT_CGROUP[1..]));
    }
    result
}

/// Returns the path of the shim, which cargo places next to this example's directory.
fn shim_program() -> anyhow::Result<PathBuf> {
    let own = std::env::current_exe()?;
    let path =
        own.parent().and_then(Path::parent).context("there is no target directory")?.join("wharf-shim");
    ensure!(path.exists(), "{} is missing: build it first", path.display());
    Ok(path)
}

fn new_request(rootfs: &Path, n: usize) -> CreateRequest {
    let args = ["/bin/busybox", "sleep", "1000"].map(str::to_owned).into();
    let mut spec = ContainerSpec::new(format!("bench-{n}"), rootfs, args);
    PARENT_CGROUP.clone_into(&mut spec.cgroup_parent);
    spec.resources = Resources { memory: Some(64 << 20), pids: Some(100), ..Resources::default() };
    CreateRequest { spec, runtime: None, log: LogOptions::default() }
}

async fn measure(shims: &Shims, rootfs: &Path, count: usize) -> anyhow::Result<()> {
    // The first container compiles the system call filter.
    start_one(shims, rootfs).await?;
    let mut durations = Vec::new();
    for _ in 0..20 {
        durations.push(start_one(shims, rootfs).await?);
    }
    durations.sort();
    println!(
        "one: {:.1} ms (median of {}; {:.1} to {:.1})",
        to_millis(durations[durations.len() / 2]),
        durations.len(),
        to_millis(durations[0]),
        to_millis(durations[durations.len() - 1])
    );

    let cpu = cpu_time();
    let begin = Instant::now();
    let mut tasks = tokio::task::JoinSet::new();
    for n in 0..count {
        // `create` also starts the container.
        let shims = shims.clone();
        let request = new_request(rootfs, n);
        tasks.spawn(async move { shims.create(request).await });
    }
    while let Some(result) = tasks.join_next().await {
        result??;
    }
    let took = begin.elapsed();
    let used = cpu_time() - cpu;
    println!(
        "{count} at once: {:.0} ms, {:.1} ms of cpu each",
        to_millis(took),
        to_millis(used) / count as f64
    );
    // Shims release memory shortly after the start of their containers.
    tokio::time::sleep(Duration::from_millis(300)).await;
    print_memory(shims)?;

    let begin = Instant::now();
    let mut tasks = tokio::task::JoinSet::new();
    for n in 0..count {
        let shims = shims.clone();
        tasks.spawn(async move { shims.delete(&format!("bench-{n}")).await });
    }
    while let Some(result) = tasks.join_next().await {
        result??;
    }
    println!("all killed and deleted: {:.0} ms", to_millis(begin.elapsed()));
    Ok(())
}

/// Creates, starts and deletes a container. Returns the time until it ran.
async fn start_one(shims: &Shims, rootfs: &Path) -> anyhow::Result<Duration> {
    let begin = Instant::now();
    shims.create(new_request(rootfs, 0)).await?;
    let took = begin.elapsed();
    shims.delete("bench-0").await?;
    Ok(took)
}

fn to_millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

/// Returns the CPU time of this process and its children with cgroup v1, and of the whole host otherwise.
fn cpu_time() -> Duration {
    let own = std::fs::read_to_string(format!("/sys/fs/cgroup/cpuacct{PARENT_CGROUP}/cpuacct.usage"));
    if let Some(nanos) = own.ok().and_then(|text| text.trim().parse().ok()) {
        return Duration::from_nanos(nanos);
    }
    let text = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let first = text.lines().next().unwrap_or_default();
    let fields: Vec<u64> = first.split_whitespace().skip(1).filter_map(|f| f.parse().ok()).collect();
    // Time for programs, the kernel and interrupts, in units of 10 ms.
    let busy: u64 = [0, 1, 2, 5, 6].iter().filter_map(|i| fields.get(*i)).sum();
    Duration::from_millis(busy * 10)
}

fn enter_cpu_cgroup() -> std::io::Result<()> {
    let dir = PathBuf::from(format!("/sys/fs/cgroup/cpuacct{PARENT_CGROUP}"));
    std::fs::create_dir_all(&dir)?;
    std::fs::write(dir.join("cgroup.procs"), std::process::id().to_string())
}

/// Prints the memory usage of the running shims.
fn print_memory(shims: &Shims) -> anyhow::Result<()> {
    let mut all = Vec::new();
    for entry in std::fs::read_dir("/proc")?.flatten() {
        let read = |file: &str| std::fs::read_to_string(entry.path().join(file)).unwrap_or_default();
        // The command line of a shim is `wharf-shim run BUNDLE`, with the bundle in the run directory.
        let command = read("cmdline");
        let run_dir = shims.run_dir();
        if command.split('\0').nth(1) == Some("run") && command.contains(&*run_dir.to_string_lossy()) {
            let status = read("status");
            let field = |name: &str| -> u64 {
                let value =
                    status.lines().find_map(|l| l.strip_prefix(name)?.trim().split(' ').next()?.parse().ok());
                value.unwrap_or(0)
            };
            all.push((field("VmRSS:"), field("RssAnon:")));
        }
    }
    let (rss, anon) = all.iter().copied().max().unwrap_or_default();
    println!("{} shims; the largest: VmRSS {rss} KiB, RssAnon {anon} KiB", all.len());
    Ok(())
}
