//! Command line of `wharf-agent`, and its conversion into the agent's [`Settings`].

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::{Parser, Subcommand};
use nix::unistd::geteuid;
use wharf_identity::JoinToken;
use wharf_image::{DiskThresholds, RegistrySettings};
use wharf_runtime::logs::LogDriver;
use wharf_units::{MAX_TEXT_BYTES, parse_bytes, parse_cpus, read_text};

use crate::dns::process::DnsServerArgs;
use crate::host::users::UsernsRemap;
use crate::network::address::Subnet;
use crate::network::wireguard::process::WireguardArgs;
use crate::rootless::holder::HoldArgs;
use crate::settings::{Action, Settings, Snapshotter};

/// Description at the beginning of the long help. Each paragraph is one line, so that clap wraps it.
const DESCRIPTION: &str = "\
Run the containers that a Wharf cluster assigns to this machine

At its first start, the agent joins a cluster. Print a token with `wharf token show --role agent`, \
write it to a file, and run:

  wharf-agent --join CONTROLLER:7400 --token-file FILE

Later, the agent uses the identity in --data-dir and needs no token. It connects to the controllers, never the \
reverse. It must run as root, or with --rootless as an ordinary user.

Containers keep running when the agent is stopped (SIGTERM) or killed. The next agent with the same directories \
continues to manage them.";

/// Run the containers that a Wharf cluster assigns to this machine
#[derive(Debug, Parser)]
#[command(name = "wharf-agent", version, long_about = DESCRIPTION)]
pub struct Cli {
    /// Addresses of controllers, separated by commas, to join a cluster or to find its controllers again
    #[arg(long, env = "WHARF_JOIN", value_delimiter = ',', value_name = "HOST:PORT")]
    join: Vec<String>,

    /// Join token; prefer WHARF_TOKEN or --token-file, as every user can see arguments
    #[arg(long, env = "WHARF_TOKEN", hide_env_values = true, conflicts_with = "token_file")]
    token: Option<String>,

    /// File that contains the join token
    #[arg(long, env = "WHARF_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<PathBuf>,

    /// Directory for the identity, images, volumes, logs and the agent's database
    #[arg(
        long,
        global = true,
        env = "WHARF_DATA_DIR",
        default_value_os_t = choose_default_dir("/var/lib/wharf", find_user_data_dir),
        value_name = "DIR"
    )]
    data_dir: PathBuf,

    /// Directory for the state of running containers; must be empty after a restart of the machine
    #[arg(
        long,
        global = true,
        env = "WHARF_RUN_DIR",
        default_value_os_t = choose_default_dir("/run/wharf", find_user_runtime_dir),
        value_name = "DIR"
    )]
    run_dir: PathBuf,

    /// Run as an ordinary user, in a user namespace; the log lists missing requirements and their effects
    #[arg(long, global = true, env = "WHARF_ROOTLESS")]
    pub rootless: bool,

    /// Name of the node [default: the host name]
    #[arg(long, env = "WHARF_NAME")]
    name: Option<String>,

    /// Address at which other nodes reach this one [default: detected]
    #[arg(long, env = "WHARF_ADVERTISE", value_name = "IP")]
    advertise: Option<IpAddr>,

    /// Largest packet size that reaches other nodes; containers get less [default: that of the link with the
    /// node's address]
    #[arg(long, env = "WHARF_MTU", value_name = "BYTES", value_parser = clap::value_parser!(u32).range(1000..=65535))]
    mtu: Option<u32>,

    /// Label of the machine (engine.labels.KEY in placement constraints); can be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    labels: Vec<(String, String)>,

    /// Memory that is kept for the system and for Wharf's programs [default: 256M, at most a quarter]
    #[arg(long, env = "WHARF_SYSTEM_MEMORY", value_name = "SIZE", value_parser = parse_bytes)]
    system_memory: Option<u64>,

    /// Processor time that is kept for the system and for Wharf's programs
    #[arg(long, env = "WHARF_SYSTEM_CPUS", value_name = "CPUS", default_value = "0.1", value_parser = parse_cpus)]
    system_cpus: u64,

    /// Additional OCI runtime that services can select, such as runc=/usr/sbin/runc; can be repeated
    #[arg(long = "runtime", value_name = "NAME=/PATH")]
    runtimes: Vec<String>,

    /// Runtime of services that select none: `wharf` (built in) or one given with --runtime
    #[arg(long, value_name = "NAME")]
    default_runtime: Option<String>,

    /// Log driver of containers that select none: local, json-file, journald, syslog, fluentd, gelf, loki
    /// or none [default: local, and json-file for containers of docker run]
    #[arg(long, env = "WHARF_LOG_DRIVER", value_name = "DRIVER")]
    log_driver: Option<LogDriver>,

    /// Map users of containers to unprivileged ids of the node: auto, FIRST:COUNT, or a user in /etc/subuid
    #[arg(long, env = "WHARF_USERNS_REMAP", value_name = "RANGE", conflicts_with = "rootless")]
    userns_remap: Option<UsernsRemap>,

    /// Registry to access by plain HTTP, besides those on loopback; can be repeated
    #[arg(long, value_name = "HOST:PORT")]
    registry_plain_http: Vec<String>,

    /// Mirror to try before the registry itself; can be repeated
    #[arg(long, value_name = "REGISTRY=HOST:PORT", value_parser = parse_key_value)]
    registry_mirror: Vec<(String, String)>,

    /// Docker's config.json with credentials for registries, as `docker login` writes it
    #[arg(long, value_name = "FILE")]
    registry_config: Option<PathBuf>,

    /// PEM file of certificates to trust for registries, besides the cluster's and the system's; can be
    /// repeated
    #[arg(long, value_name = "FILE")]
    registry_ca: Vec<PathBuf>,

    /// Way to create root filesystems: overlay, copy, or auto (overlay where it can be mounted)
    #[arg(long, value_name = "MODE", default_value = "auto")]
    snapshotter: Snapshotter,

    /// Number of image layers to download at the same time
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=64))]
    image_downloads: u16,

    /// TCP port at which other nodes get the images of their tasks from this one; 0 opens none
    #[arg(long, value_name = "PORT", default_value_t = crate::network::ports::DEFAULT_IMAGE_PORT)]
    image_port: u16,

    /// Disk usage, in percent, above which unused images are deleted; 100 disables deletion
    #[arg(long, value_name = "PERCENT", default_value_t = 85, value_parser = clap::value_parser!(u8).range(1..=100))]
    image_gc_high: u8,

    /// Disk usage, in percent, at which the deletion of unused images stops
    #[arg(long, value_name = "PERCENT", default_value_t = 75, value_parser = clap::value_parser!(u8).range(0..=100))]
    image_gc_low: u8,

    /// Subnet of the node's bridge, with a prefix of at most 29 bits [default: an unused subnet]
    #[arg(long, env = "WHARF_BRIDGE_SUBNET", value_name = "ADDRESS/BITS")]
    bridge_subnet: Option<Subnet>,

    /// Name of the node's bridge and of its packet filter table
    #[arg(long, global = true, env = "WHARF_BRIDGE", default_value = "wharf0", value_name = "NAME", value_parser = parse_link_name)]
    bridge: String,

    /// Ports of this node that its containers cannot connect to, separated by commas; 0 for none
    #[arg(long, value_delimiter = ',', default_values_t = [7400], value_name = "PORT")]
    guarded_ports: Vec<u16>,

    /// File that lists this node's name servers, for containers and builds
    #[arg(long, value_name = "FILE", default_value = "/etc/resolv.conf")]
    resolv_conf: PathBuf,

    /// Directory with CNI network configurations (*.conflist), for networks with driver: cni
    #[arg(long, value_name = "DIR", default_value = "/etc/cni/net.d")]
    cni_lists: PathBuf,

    /// Directories with CNI plugins
    #[arg(long, value_name = "DIR", value_delimiter = ',', default_values = ["/opt/cni/bin", "/usr/lib/cni"])]
    cni_plugins: Vec<PathBuf>,

    /// Directories with CDI specifications of this machine's devices; later directories take precedence
    #[arg(long, value_name = "DIR", value_delimiter = ',', default_values = ["/etc/cdi", "/var/run/cdi"])]
    cdi_specs: Vec<PathBuf>,

    /// Directories with the sockets or addresses of Docker's volume plugins
    #[arg(long, value_name = "DIR", value_delimiter = ',',
          default_values = ["/run/docker/plugins", "/etc/docker/plugins", "/usr/lib/docker/plugins"])]
    volume_plugins: Vec<PathBuf>,

    /// Directory that has the same files on every node; services with a bind mount of it can move to other
    /// nodes; can be repeated
    #[arg(long = "shared-dir", value_name = "DIR")]
    shared_dirs: Vec<PathBuf>,

    /// Socket of the Docker Engine API for this node's containers; `none` disables it [default: docker.sock
    /// in --run-dir]
    ///
    /// Its users have the rights of root on this node: the agent's own user, and members of the group `wharf`
    /// if that group exists when the agent starts.
    #[arg(long, env = "WHARF_DOCKER_SOCKET", value_name = "PATH")]
    docker_socket: Option<PathBuf>,

    /// Serve this node's metrics by HTTP at this address, too. Controllers serve those of all nodes without
    /// this
    #[arg(
        long,
        env = "WHARF_AGENT_METRICS_LISTEN",
        value_name = "ADDRESS:PORT",
        requires = "metrics_token_file",
        conflicts_with = "rootless"
    )]
    metrics_listen: Option<std::net::SocketAddr>,

    /// File with the token that readers of --metrics-listen must send
    #[arg(long, env = "WHARF_AGENT_METRICS_TOKEN_FILE", value_name = "FILE", requires = "metrics_listen")]
    metrics_token_file: Option<PathBuf>,

    /// Seconds for containers to stop when the machine shuts down; 0 leaves stopping them to the machine
    ///
    /// Services stop before the services that they depend on. TimeoutStopSec of the agent's systemd unit must
    /// be longer.
    #[arg(long, env = "WHARF_SHUTDOWN_SECONDS", value_name = "SECONDS", default_value_t = 60)]
    shutdown_seconds: u64,

    /// Print the interfaces, routes and packet filter rules of this node as a shell script, and exit
    ///
    /// Does not change anything, and works while an agent is running. Give the same options as to the agent.
    /// To see what exists now, use `ip` and `nft list table inet wharf0`.
    #[arg(long, conflicts_with = "rootless")]
    network_plan: bool,

    /// Messages to log: error, warn, info, debug, trace, or a filter such as info,wharf_agent=debug
    #[arg(long, env = "WHARF_LOG", default_value = "info", value_name = "FILTER")]
    pub log: String,

    /// Path of the program wharf-shim; wharf-proxy must be in the same directory [default: in the directory
    /// of this program]
    #[arg(long, global = true, value_name = "PATH")]
    shim: Option<PathBuf>,

    /// Command to run instead of the agent
    #[command(subcommand)]
    pub command: Option<Command>,
}

/// Command to run instead of the agent.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Stop this node's containers and remove everything that the agent created, including images and
    /// identity
    ///
    /// The agent must not be running. Remove the node from the cluster with `wharf node rm`. The files of
    /// containers and their unnamed volumes are deleted. This machine may have the only copy of its other
    /// volumes' data: they are listed, and deleted only if you confirm it. If this machine joins a cluster
    /// again that uses volumes of the same names, their data is used again.
    Reset {
        /// Do not ask for confirmation; keeps volumes with data unless --delete-volumes is given too
        #[arg(long)]
        yes: bool,
        /// Also delete the data of this node's volumes
        #[arg(long)]
        delete_volumes: bool,
    },
    /// Keep the namespaces of a rootless agent; started by the agent
    #[command(hide = true)]
    Hold(HoldArgs),
    /// Encrypt traffic to other nodes; started by the agent
    #[command(hide = true)]
    Encrypt(WireguardArgs),
    /// Answer DNS queries of containers; started by the agent
    #[command(hide = true)]
    Names(DnsServerArgs),
}

/// Returns the agent's default directory. For root, it is `SYSTEM_DIR/agent`. For other users, it is
/// `USER_DIR/wharf/agent`, unless `find_user_dir` finds no directory.
fn choose_default_dir(system_dir: &str, find_user_dir: fn() -> Option<PathBuf>) -> PathBuf {
    if !geteuid().is_root()
        && let Some(user_dir) = find_user_dir()
    {
        return user_dir.join("wharf").join("agent");
    }
    PathBuf::from(system_dir).join("agent")
}

/// Reads a directory from the environment. Returns `None` if the variable is missing, or if the path is
/// relative: the XDG specification says to ignore relative paths.
fn read_directory_variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute())
}

fn find_user_data_dir() -> Option<PathBuf> {
    read_directory_variable("XDG_DATA_HOME")
        .or_else(|| Some(read_directory_variable("HOME")?.join(".local/share")))
}

fn find_user_runtime_dir() -> Option<PathBuf> {
    read_directory_variable("XDG_RUNTIME_DIR").or_else(|| Some(format!("/run/user/{}", geteuid()).into()))
}

fn parse_key_value(text: &str) -> Result<(String, String)> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => bail!("write it as KEY=VALUE"),
    }
}

/// Parses the name of a network interface. The kernel allows 15 characters.
fn parse_link_name(text: &str) -> Result<String> {
    let is_legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    if text.len() <= 15 && text.starts_with(|c: char| c.is_ascii_alphabetic()) && text.chars().all(is_legal) {
        Ok(text.to_owned())
    } else {
        bail!("use up to 15 letters, digits, '-' and '_', and start with a letter")
    }
}

impl Cli {
    /// Returns the action that this process performs. The hidden commands, with which the agent starts its
    /// background processes, are handled before this function is called.
    pub fn action(&self) -> Action {
        match self.command {
            Some(Command::Reset { yes, delete_volumes }) => Action::Reset { yes, delete_volumes },
            _ if self.network_plan => Action::PrintNetworkPlan,
            _ => Action::Run,
        }
    }

    /// Converts the arguments into the agent's settings, whose paths are absolute.
    ///
    /// # Errors
    /// If the join token cannot be read, the machine has no usable host name and no name is given, or a path
    /// is relative to a deleted directory.
    pub fn settings(&self) -> Result<Settings> {
        let join_token = if self.action() == Action::Run { self.join_token()? } else { None };
        // A user may lower only the high threshold, below the default of the low one.
        let image_gc_low = self.image_gc_low.min(self.image_gc_high);
        let mut settings = Settings {
            join_addresses: self.join.clone(),
            join_token,
            data_dir: self.data_dir.clone(),
            run_dir: self.run_dir.clone(),
            node_name: self.node_name()?,
            advertise_address: self.advertise,
            mtu: self.mtu,
            labels: self.labels(),
            system_memory: self.system_memory,
            system_cpus: self.system_cpus,
            shim: self.shim()?,
            runtimes: self.runtimes.clone(),
            default_runtime: self.default_runtime.clone(),
            log_driver: self.log_driver,
            userns_remap: self.userns_remap.clone(),
            registries: self.registries(),
            plain_http_registries: self.registry_plain_http.iter().cloned().collect(),
            registry_cas: self.registry_ca.clone(),
            snapshotter: self.snapshotter,
            image_downloads: usize::from(self.image_downloads),
            image_port: self.image_port,
            image_gc: (self.image_gc_high < 100)
                .then_some(DiskThresholds { high: self.image_gc_high, low: image_gc_low }),
            bridge_subnet: self.bridge_subnet,
            bridge: self.bridge.clone(),
            guarded_ports: self.guarded_ports.iter().copied().filter(|port| *port > 0).collect(),
            resolv_conf: self.resolv_conf.clone(),
            cni_lists: self.cni_lists.clone(),
            cni_plugins: self.cni_plugins.clone(),
            cdi_specs: self.cdi_specs.clone(),
            shared_dirs: self.shared_dirs.clone(),
            plugin_dirs: self.volume_plugins.clone(),
            docker_socket: self.docker_socket(),
            metrics: self.metrics_listen.zip(self.metrics_token_file.clone()),
            shutdown_timeout: Duration::from_secs(self.shutdown_seconds),
        };
        settings.make_paths_absolute()?;
        Ok(settings)
    }

    fn docker_socket(&self) -> Option<PathBuf> {
        match &self.docker_socket {
            Some(path) if path.as_os_str() == "none" => None,
            Some(path) => Some(path.clone()),
            None => Some(self.run_dir.join("docker.sock")),
        }
    }

    fn join_token(&self) -> Result<Option<JoinToken>> {
        let text = match (&self.token, &self.token_file) {
            (Some(token), _) => token.clone(),
            (None, Some(path)) => std::fs::File::open(path)
                .and_then(|file| read_text(file, MAX_TEXT_BYTES))
                .with_context(|| format!("cannot read the join token from {}", path.display()))?,
            (None, None) => return Ok(None),
        };
        Ok(Some(text.trim().parse::<JoinToken>().context("the join token is not valid")?))
    }

    fn node_name(&self) -> Result<String> {
        if let Some(name) = &self.name {
            return Ok(name.clone());
        }
        let name = nix::unistd::gethostname().context("cannot read the host name: give --name")?;
        match name.to_str() {
            Some(name) if !name.is_empty() => Ok(name.to_owned()),
            _ => bail!("the host name {} cannot be used as node name: give --name", name.display()),
        }
    }

    /// Returns the node's labels. A rootless agent has the label `rootless=true`, unless the user gives it
    /// another value.
    fn labels(&self) -> BTreeMap<String, String> {
        let rootless = self.rootless.then(|| ("rootless".to_owned(), "true".to_owned()));
        rootless.into_iter().chain(self.labels.iter().cloned()).collect()
    }

    fn shim(&self) -> Result<PathBuf> {
        match &self.shim {
            Some(path) => Ok(path.clone()),
            None => {
                Ok(std::env::current_exe().context("cannot find this program")?.with_file_name("wharf-shim"))
            }
        }
    }

    fn registries(&self) -> RegistrySettings {
        let mut mirrors: HashMap<String, Vec<String>> = HashMap::new();
        for (registry, mirror) in &self.registry_mirror {
            mirrors.entry(registry.clone()).or_default().push(mirror.clone());
        }
        let docker_config = self.registry_config.clone();
        RegistrySettings { mirrors, docker_config, ..RegistrySettings::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn a_byte_order_mark_is_no_part_of_a_token() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("token");
        let find_fault = |content: &[u8]| {
            std::fs::write(&path, content).unwrap();
            let cli = Cli::try_parse_from(["wharf-agent", "--token-file", path.to_str().unwrap()]).unwrap();
            format!("{:#}", cli.join_token().err().unwrap())
        };
        let marked = "\u{feff}wharf-cut\r\n";
        let plain = find_fault(b"wharf-cut");
        assert_ne!(find_fault(b"cut"), plain);
        assert_eq!(find_fault(marked.as_bytes()), plain);
        let given = Cli::try_parse_from(["wharf-agent", "--token", marked]).unwrap();
        assert_eq!(format!("{:#}", given.join_token().err().unwrap()), plain);
        assert_eq!(find_fault(&Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes))), plain);
    }

    #[test]
    fn arguments_become_settings() {
        Cli::command().debug_assert();
        let args = ["wharf-agent", "--name", "a1", "--join", "a:1,b:2", "--label", "disk=ssd"];
        let settings = Cli::try_parse_from(args).unwrap().settings().unwrap();
        assert_eq!(settings.join_addresses, ["a:1", "b:2"]);
        assert_eq!(settings.labels["disk"], "ssd");
        let socket = |args: &[&str]| {
            let args = [&["wharf-agent", "--name", "a1", "--run-dir", "/r"], args].concat();
            Cli::try_parse_from(args).unwrap().settings().unwrap().docker_socket
        };
        assert_eq!(socket(&[]), Some(PathBuf::from("/r/docker.sock")));
        assert_eq!(socket(&["--docker-socket", "/s"]), Some(PathBuf::from("/s")));
        assert_eq!(socket(&["--docker-socket", "none"]), None);
        assert_eq!(socket(&["--docker-socket", "s"]), Some(std::env::current_dir().unwrap().join("s")));
        for invalid in [["--label", "disk"], ["--bridge", "0x"], ["--bridge-subnet", "10.0.0.0"]] {
            assert!(Cli::try_parse_from(["wharf-agent", invalid[0], invalid[1]]).is_err(), "{invalid:?}");
        }
    }
}
