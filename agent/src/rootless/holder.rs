//! The *holder*: a process that keeps a rootless agent's namespaces and forwards its published ports, even
//! while no agent runs. The first agent with a run directory starts it, and `wharf-agent --rootless reset`
//! stops it.
//!
//! `start` runs in the agent, and `hold` in the new process. They take turns over its standard input and
//! output:
//!
//! 1. The holder creates a user namespace, and prints `unmapped`.
//! 2. The agent maps the ids with `newuidmap` and `newgidmap`, and sends a line.
//! 3. The holder creates the other namespaces, opens its socket for requests, and prints `ready`.
//!
//! An *uplink*, which is a program such as `pasta`, later connects the network namespace to the machine's
//! network.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::unistd::{getgid, getuid, setgroups, setsid};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use wharf_files::if_exists;

use super::holder_client::{HolderClient, Request, Response, SOCKET};
use super::setup::Setup;
use super::uplink::NAME_SERVER;
use crate::host::subprocess::{READY, open_null, print_line, report_ready};
use crate::host::users::SubIdRange;
use crate::network::forward::{ERROR_DELAY, HostSocket, PortForward, SourceLimit};
use crate::network::ports::{BoundPort, PortBinder as _, SocketBinder};

/// Cgroup of the agent's own processes, next to the cgroups of the containers.
pub(super) const AGENT_CGROUP: &str = "wharf-agent";
/// Line that the holder prints when it has created its user namespace. Its parent process must then map the
/// user and group ids, because the holder itself cannot.
const UNMAPPED: &str = "unmapped";
/// Size limit of a request in bytes.
const MAX_REQUEST_SIZE: u64 = 4096;
/// Timeout for reading a request. A client sends it at once, or connects only to check that the holder runs.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Arguments of the holder.
#[derive(Debug, Clone, Args)]
pub struct HoldArgs {
    /// Directory for the socket
    directory: PathBuf,
    /// Create a network namespace, too
    #[arg(long)]
    network: bool,
    /// Create a cgroup for the agent below that of this process
    #[arg(long)]
    cgroup: bool,
}

/// Starts a holder and waits until its namespaces are ready.
pub(super) fn start(directory: &Path, setup: &Setup) -> Result<HolderClient> {
    let program = std::env::current_exe().context("cannot determine the path of this program")?;
    let mut command = Command::new(program);
    command.arg("hold").arg(directory);
    if setup.uplink.is_some() {
        command.arg("--network");
    }
    if setup.cgroups {
        command.arg("--cgroup");
    }
    // The holder must not see secrets such as a join token.
    command.current_dir("/").env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().context("cannot start the holder of the agent's namespaces")?;
    let created = create_namespaces(&mut child, setup);
    if let Err(error) = created {
        // The holder has most likely exited and reported the reason.
        let _ = child.kill();
        let mut output = String::new();
        if let Some(mut stderr) = child.stderr.take() {
            stderr
                .read_to_string(&mut output)
                .context("cannot read the output of the holder of the agent's namespaces")?;
        }
        child.wait().context("cannot wait for the holder of the agent's namespaces")?;
        let output = output.trim().trim_start_matches("Error: ");
        if output.is_empty() {
            return Err(error);
        }
        bail!("cannot create the agent's namespaces: {output}");
    }
    HolderClient::find(directory).context("the holder of the agent's namespaces exited immediately")
}

/// Maps the ids of the holder's user namespace, and waits until the holder has created the other namespaces.
///
/// The holder's standard input is only borrowed, so it stays open after a failure. If it were closed, the
/// holder would report that the agent has exited, which would hide the real reason.
fn create_namespaces(child: &mut Child, setup: &Setup) -> Result<()> {
    let pid = child.id();
    let (Some(stdin), Some(stdout)) = (child.stdin.as_mut(), child.stdout.take()) else {
        bail!("the holder has no standard input and output")
    };
    let mut output = BufReader::new(stdout).lines();
    let mut expect_line = |wanted: &str| match output.next() {
        Some(Ok(line)) if line == wanted => Ok(()),
        _ => bail!("the holder of the agent's namespaces has exited"),
    };
    expect_line(UNMAPPED)?;
    let (subuids, subgids) = setup.ids;
    map_ids("newuidmap", pid, getuid().as_raw(), subuids)?;
    map_ids("newgidmap", pid, getgid().as_raw(), subgids)?;
    send_continue(stdin).context("cannot write to the holder of the agent's namespaces")?;
    expect_line(READY)
}

fn send_continue(stdin: &mut ChildStdin) -> io::Result<()> {
    stdin.write_all(b"\n")
}

/// Maps the user to id 0 in the process's user namespace, and the user's range to the ids after it.
fn map_ids(program: &str, pid: u32, user_id: u32, range: SubIdRange) -> Result<()> {
    // After the process id, each mapping has three numbers: first id in the namespace, first id outside, and
    // count.
    let numbers = [pid, 0, user_id, 1, 1, range.first(), range.count()].map(|number| number.to_string());
    let output =
        Command::new(program).args(&numbers).output().with_context(|| format!("cannot run {program}"))?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr);
        bail!("{program} {}: {}", numbers.join(" "), message.trim());
    }
    Ok(())
}

/// Creates the namespaces and keeps them until a client sends the request to exit.
///
/// # Errors
/// If the kernel refuses to create a namespace.
pub fn hold(args: &HoldArgs) -> Result<()> {
    setsid().context("cannot create a session")?;
    unshare(CloneFlags::CLONE_NEWUSER).context("cannot create a user namespace")?;
    print_line(UNMAPPED)?;
    // Waits until the agent has mapped the ids.
    ensure!(io::stdin().lock().read_line(&mut String::new())? != 0, "the agent has exited");
    setgroups(&[]).context("cannot drop the user's supplementary groups")?;
    let mut kinds = CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWCGROUP;
    let socket_opener = if args.network {
        // `HostSocketOpener` starts its thread before the current thread enters a new network namespace. So
        // its thread stays in the machine's network.
        kinds |= CloneFlags::CLONE_NEWNET;
        Some(HostSocketOpener::start()?)
    } else {
        None
    };
    unshare(kinds).context("cannot create namespaces")?;
    mount_filesystems(args).context("cannot create the agent's mounts")?;
    let path = args.directory.join(SOCKET);
    if_exists(fs::remove_file(&path)).context("cannot remove an old socket")?;
    let listener =
        UnixListener::bind(&path).with_context(|| format!("cannot listen on {}", path.display()))?;
    listener.set_nonblocking(true)?;
    // Each forwarded connection takes two file descriptors, so the limit is raised as far as the kernel
    // allows.
    let (_, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard_limit, hard_limit)?;
    report_ready(&open_null()?)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(serve(listener, socket_opener))
}

/// Creates the mounts of the agent's mount namespace: the cgroups, and a `resolv.conf` for its own network.
fn mount_filesystems(args: &HoldArgs) -> Result<()> {
    let none = None::<&str>;
    // Later mounts of the machine also appear here, but not vice versa.
    mount(none, "/", none, MsFlags::MS_SLAVE | MsFlags::MS_REC, none).context("/")?;
    let cgroups = "/sys/fs/cgroup";
    // The kernel refuses to mount a file system directly on a mount of itself, which a machine with only
    // cgroup v2 has here. A user cannot unmount it, so a tmpfs separates the two.
    mount(Some("tmpfs"), cgroups, Some("tmpfs"), MsFlags::MS_RDONLY, none).context(cgroups)?;
    mount(Some("cgroup2"), cgroups, Some("cgroup2"), MsFlags::empty(), none).context(cgroups)?;
    if args.cgroup {
        // The kernel only enables controllers such as `memory` for child cgroups if the parent has no
        // processes of its own. So this process moves to a child cgroup (0 stands for the writing process).
        let group = Path::new(cgroups).join(AGENT_CGROUP);
        fs::create_dir_all(&group)
            .and_then(|()| fs::write(group.join("cgroup.procs"), "0"))
            .context("the agent's cgroup")?;
    }
    let machine_file = Path::new("/etc/resolv.conf");
    if args.network && machine_file.exists() {
        let agent_file = args.directory.join("resolv.conf");
        fs::write(&agent_file, adapt_resolv_conf(&fs::read_to_string(machine_file)?))?;
        mount(Some(&agent_file), machine_file, none, MsFlags::MS_BIND, none).context("/etc/resolv.conf")?;
    }
    Ok(())
}

/// Returns the text of a `resolv.conf` without the name servers that are only reachable in the machine's own
/// network: those on loopback addresses, and those with IPv6 addresses, because the uplink only carries IPv4.
/// If none is left, queries go through the uplink.
fn adapt_resolv_conf(machine_conf: &str) -> String {
    let mut adapted = String::new();
    let mut server_count = 0;
    for line in machine_conf.lines() {
        if let Some(address) = line.strip_prefix("nameserver") {
            let address = address.trim().parse::<std::net::IpAddr>();
            let is_unreachable = address.is_ok_and(|address| address.is_loopback() || address.is_ipv6());
            if is_unreachable {
                continue;
            }
            server_count += 1;
        }
        adapted.push_str(line);
        adapted.push('\n');
    }
    if server_count == 0 {
        adapted.push_str(&format!("nameserver {NAME_SERVER}\n"));
    }
    adapted
}

/// Thread that stays in the machine's network namespace and opens sockets there.
struct HostSocketOpener(mpsc::Sender<OpenRequest>);

/// Port to open, and the channel for the result.
type OpenRequest = (PortForward, oneshot::Sender<io::Result<HostSocket>>);

impl HostSocketOpener {
    fn start() -> Result<Self> {
        let (sender, receiver) = mpsc::channel::<OpenRequest>();
        let open_sockets = move || {
            for (forward, result_sender) in receiver {
                // The receiver may have been dropped.
                let _ = result_sender.send(HostSocket::open(forward.protocol, forward.from));
            }
        };
        thread::Builder::new().name("sockets".into()).spawn(open_sockets).context("cannot start a thread")?;
        Ok(HostSocketOpener(sender))
    }

    async fn open(&self, forward: PortForward) -> io::Result<HostSocket> {
        let exited = || io::Error::other("the thread in the machine's network has exited");
        let (sender, receiver) = oneshot::channel();
        self.0.send((forward, sender)).map_err(|_| exited())?;
        receiver.await.map_err(|_| exited())?
    }
}

/// Handles requests until a client sends the request to exit.
async fn serve(listener: UnixListener, socket_opener: Option<HostSocketOpener>) -> Result<()> {
    let listener = tokio::net::UnixListener::from_std(listener)?;
    let mut forwards: BTreeMap<PortForward, OpenForward> = BTreeMap::new();
    loop {
        // Accepting fails if forwarded connections have taken all file descriptors. The holder must not exit
        // then, because containers need its namespaces and ports.
        let Ok((mut stream, _)) = listener.accept().await else {
            sleep(ERROR_DELAY).await;
            continue;
        };
        let mut line = String::new();
        // A client that only checks whether the holder runs sends nothing.
        let mut reader = tokio::io::BufReader::new((&mut stream).take(MAX_REQUEST_SIZE));
        let Ok(Ok(_)) = timeout(REQUEST_TIMEOUT, reader.read_line(&mut line)).await else { continue };
        let Ok(request) = serde_json::from_str::<Request>(&line) else { continue };
        let is_last = matches!(request, Request::Stop);
        let opener = socket_opener.as_ref();
        let response = match request {
            Request::ListForwards => Response::Forwards(forwards.keys().copied().collect()),
            Request::AddForward(forward) => {
                add_forward(&mut forwards, opener, forward, /* limit */ None).await
            }
            Request::AddLimitedForward(forward, ranges) => {
                add_forward(&mut forwards, opener, forward, Some(ranges)).await
            }
            Request::RemoveForward(forward) => {
                if let Some(OpenForward { task, reservation, .. }) = forwards.remove(&forward) {
                    task.abort();
                    // The port is released when the task has ended. The result is always a cancellation.
                    let _ = task.await;
                    drop(reservation);
                }
                Response::Done
            }
            Request::Stop => Response::Done,
        };
        let mut line = serde_json::to_vec(&response)?;
        line.push(b'\n');
        // If the agent was killed meanwhile, the next agent process sends the request again.
        let _ = stream.write_all(&line).await;
        if is_last {
            return Ok(());
        }
    }
}

/// Forwards a port. `limit` has the source addresses that may connect, or is `None` for all. If the port is
/// forwarded already, only its limit is replaced.
async fn add_forward(
    forwards: &mut BTreeMap<PortForward, OpenForward>,
    socket_opener: Option<&HostSocketOpener>,
    forward: PortForward,
    limit: SourceLimit,
) -> Response {
    if let Some(opened) = forwards.get(&forward) {
        opened.limit.send_replace(limit);
        return Response::Done;
    }
    match start_forward(socket_opener, forward, limit).await {
        Ok(opened) => {
            forwards.insert(forward, opened);
            Response::Done
        }
        Err(error) => Response::Failed(error.raw_os_error().unwrap_or(libc::EIO)),
    }
}

/// Port that is forwarded from the machine's network.
struct OpenForward {
    task: JoinHandle<()>,
    limit: watch::Sender<SourceLimit>,
    /// Reservation of the same port inside the namespace. The agent has one too, but only while it runs.
    /// Without any reservation, `pasta` would bind the port, as it does with all ports that are in use on the
    /// machine, and the next agent process could not reserve it again.
    reservation: BoundPort,
}

/// Forwards a port of the machine's network. Fails without a `socket_opener`: the holder then has no network
/// namespace, and its agent uses the machine's network directly.
async fn start_forward(
    socket_opener: Option<&HostSocketOpener>,
    forward: PortForward,
    limit: SourceLimit,
) -> io::Result<OpenForward> {
    let socket_opener = socket_opener.ok_or_else(|| io::Error::from_raw_os_error(libc::ENETUNREACH))?;
    let address = Some(*forward.from.ip()).filter(|address| !address.is_unspecified());
    let reservation = SocketBinder.bind_port(address, forward.protocol, forward.from.port())?;
    let (limit, receiver) = watch::channel(limit);
    Ok(OpenForward {
        task: socket_opener.open(forward).await?.serve(forward.to, receiver)?,
        limit,
        reservation,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_holder_does_not_report_the_end_of_its_input_if_its_ids_cannot_be_mapped() {
        // This process has no user namespace of its own.
        let mut command = Command::new("sh");
        command.args(["-c", "echo unmapped; read line"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let ids = crate::host::users::find_range("alice:100000:65536", "alice").unwrap();
        let setup = Setup { ids: (ids, ids), uplink: None, cgroups: false, limitations: Vec::new() };
        let error = create_namespaces(&mut child, &setup).unwrap_err();
        assert!(error.to_string().contains("newuidmap"), "{error}");
        assert!(child.stdin.is_some(), "the input is open");
        child.kill().unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn name_servers_on_loopback_are_replaced_by_the_uplink() {
        let stub = "# systemd\nnameserver 127.0.0.53\noptions edns0\nsearch lan\n";
        assert_eq!(adapt_resolv_conf(stub), "# systemd\noptions edns0\nsearch lan\nnameserver 10.0.2.3\n");
        assert_eq!(adapt_resolv_conf("nameserver 9.9.9.9\nnameserver ::1\n"), "nameserver 9.9.9.9\n");
        assert_eq!(adapt_resolv_conf(""), "nameserver 10.0.2.3\n");
    }
}
