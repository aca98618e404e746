//! Looks at the machine around Docker: its processes, units, jobs of cron and ports. `wharf_adopt` decides
//! what they mean.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Read;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use procfs::net::TcpState;
use procfs::process::FDTarget;
use tokio::process::Command;
use tokio::time::timeout;
use wharf_adopt::api::{Container, Network};
use wharf_adopt::surroundings::{self, Job, Machine, Process, SHOW_UNITS, Subject};
use wharf_files::run_blocking;
use wharf_image::rootfs::file_copy::FileHandle;
use wharf_proto::v1::AdoptionRecord;

use super::containers::list_in_order;
use super::docker::Docker;

const MAX_SCRIPT_BYTES: u64 = 256 << 10;
const SYSTEMD_TIMEOUT: Duration = Duration::from_secs(30);
/// Programs that have the directories of volumes open on behalf of containers, or of the adoption.
const ENGINES: [&str; 4] = ["dockerd", "containerd", "runc", "wharf-agent"];

/// Files of this machine.
struct Files {
    docker_socket: PathBuf,
}

impl Machine for Files {
    fn read(&self, path: &Path) -> Option<String> {
        // Any user can name a pipe or a file of the kernel in a job, and reading those may never end.
        let file = FileHandle::open_local(path, /* follow */ true).ok()?;
        if !file.metadata().is_file() || file.is_virtual() || file.metadata().len() > MAX_SCRIPT_BYTES {
            return None;
        }
        let mut content = Vec::new();
        File::open(file.path()).ok()?.take(MAX_SCRIPT_BYTES).read_to_end(&mut content).ok()?;
        (!content.contains(&0)).then(|| String::from_utf8_lossy(&content).into_owned())
    }

    fn list(&self, directory: &Path) -> Vec<String> {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    fn is_executable(&self, path: &Path) -> bool {
        fs::metadata(path).is_ok_and(|metadata| metadata.permissions().mode() & 0o111 != 0)
    }

    fn resolve(&self, path: &Path) -> PathBuf {
        fs::canonicalize(path).unwrap_or_else(|_| path.to_owned())
    }

    fn docker_socket(&self) -> &Path {
        &self.docker_socket
    }
}

/// Returns the jobs that concern these containers, and the error if the units could not be examined.
pub(super) async fn find_jobs(
    docker: &Docker,
    containers: Vec<Container>,
) -> Result<(Vec<Job>, Option<anyhow::Error>)> {
    let (units, error) = match show_units().await {
        Ok(units) => (units, None),
        Err(error) => (String::new(), Some(error)),
    };
    let files = Files { docker_socket: docker.socket().to_owned() };
    let jobs = run_blocking(move || -> Result<_> {
        let subjects = Vec::from_iter(containers.iter().map(|container| Subject::new(container, &files)));
        Ok(surroundings::find_jobs(&files, &list_processes()?, &units, &subjects))
    });
    Ok((jobs.await?, error))
}

/// Fails if the machine would start a second writer for the records. The plan may be hours old.
pub(super) async fn check_jobs(docker: &Docker, records: &[AdoptionRecord], node: &str) -> Result<()> {
    let containers = list_in_order(records)?.concat().into_iter().map(|container| container.model).collect();
    // The plan has named units that cannot be examined.
    let (jobs, _) = find_jobs(docker, containers).await?;
    for record in records {
        let is_own = |job: &&Job| record.containers.iter().any(|it| job.container.as_ref() == Some(&it.id));
        if let Some(reason) = jobs.iter().filter(is_own).find_map(|job| job.describe_refusal(node)) {
            bail!("{}: {reason}", record.name);
        }
    }
    Ok(())
}

async fn show_units() -> Result<String> {
    if !Path::new("/run/systemd/system").exists() {
        return Ok(String::new());
    }
    let mut command = Command::new("systemctl");
    let running = timeout(SYSTEMD_TIMEOUT, command.args(SHOW_UNITS).kill_on_drop(true).output());
    let output = running.await.context("systemd does not answer")?.context("cannot run systemctl")?;
    ensure!(output.status.success(), "systemctl fails: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Leaves out the processes that end meanwhile. Blocks.
fn list_processes() -> Result<Vec<Process>> {
    let all = procfs::process::all_processes().context("cannot list the processes")?;
    Ok(all.flatten().filter_map(|process| describe_process(&process)).collect())
}

fn describe_process(process: &procfs::process::Process) -> Option<Process> {
    let stat = process.stat().ok().filter(|stat| !ENGINES.contains(&stat.comm.as_str()))?;
    let (words, directory) = (process.cmdline().ok()?, process.cwd().ok()?);
    let mut variables = Vec::new();
    // Variables can choose the daemon and the project. Those of other programs are of no use here.
    if words.iter().any(|word| word.ends_with("docker") || word.ends_with("docker-compose")) {
        let all = process.environ().unwrap_or_default().into_iter();
        variables
            .extend(all.filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok())));
    }
    variables.push(("PWD".to_owned(), directory.to_string_lossy().into_owned()));
    let open = process.fd().into_iter().flatten().flatten();
    let open_files =
        open.filter_map(|fd| if let FDTarget::Path(path) = fd.target { Some(path) } else { None });
    let groups = fs::read_to_string(format!("/proc/{}/cgroup", process.pid)).unwrap_or_default();
    let unit = groups.lines().filter_map(|line| line.rsplit('/').next()).find(|it| it.ends_with(".service"));
    Some(Process {
        pid: process.pid,
        parent: stat.ppid,
        program: stat.comm,
        words,
        variables,
        unit: unit.map(str::to_owned),
        open_files: open_files.collect(),
    })
}

/// Returns the address for which `host-gateway` stands in Docker.
pub(super) async fn find_host_gateway(docker: &Docker) -> Result<Option<Ipv4Addr>> {
    let bridge: Option<Network> = docker.inspect("/networks/bridge").await?;
    Ok(bridge.and_then(|bridge| bridge.find_gateway()))
}

/// Returns the ports that containers and other programs open at this one address. Those of stopped containers
/// count, because Wharf may have adopted them.
pub(super) fn list_ports_at(address: Ipv4Addr, containers: &[Container]) -> BTreeSet<u16> {
    let bindings = containers.iter().flat_map(|it| it.host_config.port_bindings.values().flatten());
    let published = bindings.filter(|binding| binding.host_ip.parse() == Ok(address));
    let tcp = procfs::net::tcp().unwrap_or_default().into_iter().filter(|it| it.state == TcpState::Listen);
    let udp = procfs::net::udp().unwrap_or_default().into_iter().filter(|it| it.remote_address.port() == 0);
    let listening = tcp.map(|it| it.local_address).chain(udp.map(|it| it.local_address));
    // A server that also listens at all addresses has the port at Wharf's gateway too.
    let (own, other): (Vec<_>, Vec<_>) = listening.partition(|local| local.ip() == IpAddr::V4(address));
    let is_elsewhere = |port: &u16| other.iter().any(|it| it.port() == *port && it.ip().is_unspecified());
    let of_programs = own.iter().map(std::net::SocketAddr::port).filter(|port| !is_elsewhere(port));
    published.filter_map(|binding| binding.host_port.parse().ok()).chain(of_programs).collect()
}
