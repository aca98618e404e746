//! Runs the agent as an ordinary user, as podman and rootlesskit do. The agent enters namespaces in which
//! this user is root, and then works like any other agent.
//!
//! * [`host`] detects what the machine offers this user, and [`setup`] decides how the agent can run and what
//!   it lacks
//! * [`holder`] is a process that keeps the namespaces while no agent runs, and forwards published ports;
//!   the agent controls it through [`holder_client`]
//! * [`uplink`] runs `pasta` or `slirp4netns`, which connect the namespaces to the machine's network
//! * [`network`] publishes the ports of tasks through the holder
//!
//! [`enter`] must be called before any thread is started: a process with several threads cannot change its
//! user namespace.

pub mod holder;
pub mod holder_client;
pub mod host;
pub mod network;
pub mod setup;
pub mod uplink;

use std::env;
use std::fs::File;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use nix::fcntl::{Flock, FlockArg};
use nix::sched::{CloneFlags, setns};
use nix::unistd::{geteuid, setgroups};

use crate::host::directories;
use crate::host::local_address::{OUTSIDE_ADDRESS, find_route};
use crate::settings::Settings;
use holder_client::HolderClient;
use host::HostCapabilities;
use uplink::Uplink;

/// Directories of programs such as `nft`, which only root has in its search path.
const ADMIN_PROGRAM_DIRS: &str = "/usr/local/sbin:/usr/sbin:/sbin";

/// Namespaces that this process has entered.
#[derive(Debug, Clone)]
pub struct Namespaces {
    /// Process that keeps the namespaces.
    holder: HolderClient,
    /// Set if the namespaces have their own network instead of the machine's.
    has_own_network: bool,
    /// Address of the machine, which is not visible inside the namespaces.
    pub address: Option<IpAddr>,
    /// MTU of the link with this address.
    pub mtu: Option<u32>,
}

impl Namespaces {
    /// Releases the namespaces. The kernel deletes them with the last process in them, which is this one.
    ///
    /// # Errors
    /// If the holder doesn't exit.
    pub async fn release(&self) -> Result<()> {
        uplink::stop(self.holder.directory())?;
        self.holder.stop().await.context("cannot stop the holder of the agent's namespaces")
    }
}

/// Enters the namespaces that a previous agent process with the same run directory created, or creates them.
///
/// # Errors
/// If the machine doesn't allow an ordinary user to do this. The error says how to change that.
pub fn enter(settings: &Settings) -> Result<Namespaces> {
    if geteuid().is_root() {
        bail!("--rootless is for ordinary users; omit it, or run the agent as another user");
    }
    extend_search_path();
    let setup = setup::choose_setup(&HostCapabilities::detect()?)?;
    let directory = directories::create(&directories::create(&settings.run_dir)?.join("rootless"))?;
    let _lock = lock(&directory)?;
    let holder = match HolderClient::find(&directory) {
        Some(holder) => holder,
        None => {
            for limitation in &setup.limitations {
                tracing::warn!("{limitation}");
            }
            holder::start(&directory, &setup)?
        }
    };
    // Without root, the agent can only move processes within its own part of the cgroup tree. So it joins the
    // cgroup of the holder, which also contains the containers' cgroups.
    holder.join_cgroup()?;
    let has_own_network = holder.has_own_network()?;
    // The uplink is not running if the holder has just been started, or if the program has exited since.
    if has_own_network && !uplink::is_connected(holder.pid()) {
        let uplink = setup.uplink.context(
            "the programs that connected the agent's network to the machine's, pasta and slirp4netns, are no longer \
             installed; install one of them (packages passt, slirp4netns)",
        )?;
        uplink.start(holder.pid(), &directory)?;
    }
    // The machine's address must be determined now, because it is not visible inside the namespaces. It is
    // the source address of connections to a controller, or to the outside if no controller has a route.
    let destinations: Vec<String> =
        settings.join_addresses.iter().cloned().chain([OUTSIDE_ADDRESS.to_owned()]).collect();
    let (address, mtu) = match find_route(&destinations) {
        Some((address, mtu)) => (Some(address), mtu),
        None => (None, None),
    };
    enter_namespaces(holder.pid(), has_own_network)?;
    tracing::info!(
        network =
            if has_own_network { setup.uplink.map_or("existing", Uplink::name) } else { "the machine's" },
        "running without root in separate namespaces"
    );
    Ok(Namespaces { holder, has_own_network, address, mtu })
}

fn extend_search_path() {
    let path = env::var("PATH").unwrap_or_default();
    // SAFETY: this process has no other thread yet that could read the environment.
    unsafe { env::set_var("PATH", format!("{path}:{ADMIN_PROGRAM_DIRS}")) };
}

/// Locks the run directory, so that only one agent at a time creates or enters its namespaces.
fn lock(directory: &Path) -> Result<Flock<File>> {
    let path = directory.join("lock");
    let file = File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
    Flock::lock(file, FlockArg::LockExclusive)
        .map_err(|(_, error)| error)
        .with_context(|| format!("cannot lock {}", path.display()))
}

/// Enters the namespaces of a process. Inside them, this user is root.
fn enter_namespaces(pid: i32, has_own_network: bool) -> Result<()> {
    let mut namespaces = vec![
        ("user", CloneFlags::CLONE_NEWUSER),
        ("mnt", CloneFlags::CLONE_NEWNS),
        ("cgroup", CloneFlags::CLONE_NEWCGROUP),
    ];
    if has_own_network {
        namespaces.push(("net", CloneFlags::CLONE_NEWNET));
    }
    // All files are opened first, because the kernel restricts access to the process from inside the new
    // namespaces.
    let files: Vec<_> = namespaces
        .iter()
        .map(|(name, kind)| {
            let path = PathBuf::from(format!("/proc/{pid}/ns/{name}"));
            File::open(&path)
                .map(|file| (file, *kind))
                .with_context(|| format!("cannot open {}", path.display()))
        })
        .collect::<Result<_>>()?;
    for (file, kind) in files {
        setns(file, kind).context("cannot enter the agent's namespaces")?;
    }
    setgroups(&[]).context("cannot drop the user's supplementary groups")
}
