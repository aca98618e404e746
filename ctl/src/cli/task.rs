//! Arguments of the commands that work on tasks.

use super::{Format, RegistryArgs};
use clap::Args;
use std::{ffi::OsString, net::IpAddr, path::PathBuf};

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf exec -it shop/web sh
  wharf exec shop/web.3 cat /etc/hosts
  wharf exec -it --image busybox shop/web sh
  wharf exec -i shop/db psql -U shop < dump.sql
  wharf exec -d -e DEBUG=1 shop/web touch /tmp/reload")]
pub struct Exec {
    /// Keep standard input open
    #[arg(short, long)]
    pub interactive: bool,
    /// Allocate a terminal for the command
    #[arg(short, long)]
    pub tty: bool,
    /// Run the command in the background, and discard its output
    #[arg(short, long, conflicts_with = "interactive")]
    pub detach: bool,
    /// Environment variable; without =VALUE, the value is taken from this client's environment; can be
    /// repeated
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub env: Vec<String>,
    /// File with environment variables, one KEY=VALUE per line; can be repeated
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
    /// User that runs the command, as USER[:GROUP], by name or ID in the container
    #[arg(short, long, value_name = "USER")]
    pub user: Option<String>,
    /// Working directory of the command [default: that of the container]
    #[arg(short, long, value_name = "DIR")]
    pub workdir: Option<String>,
    /// Give the command all capabilities; the container's seccomp profile still applies
    #[arg(long)]
    pub privileged: bool,
    /// Take the command from this image. It sees the task's processes and network, finds the task's files in
    /// /proc/1/root, and ends with this client
    #[arg(long, value_name = "IMAGE", conflicts_with_all = ["detach", "privileged"])]
    pub image: Option<String>,
    /// Task; for a service, its first running task is used
    #[arg(value_name = "TASK|SERVICE")]
    pub target: String,
    /// Command with its arguments
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf port-forward shop/db 5432
  wharf port-forward shop/web.3 8080:80 9090")]
pub struct PortForward {
    /// Local address to listen on; everybody who reaches it can connect to the task
    #[arg(long, value_name = "IP", default_value = "127.0.0.1")]
    pub address: IpAddr,
    /// Task; for a service, each connection goes to its first running task
    #[arg(value_name = "TASK|SERVICE")]
    pub target: String,
    /// TCP port in the container; the local port is the same unless LOCAL is given, and 0 chooses a free port
    #[arg(required = true, value_name = "[LOCAL:]PORT", value_parser = parse_port_pair)]
    pub ports: Vec<PortPair>,
}

/// Local port, and the port of a task to which it leads.
#[derive(Clone, Copy, Debug)]
pub struct PortPair {
    pub local: u16,
    pub remote: u16,
}

fn parse_port_pair(text: &str) -> Result<PortPair, &'static str> {
    if text.ends_with("/udp") {
        return Err("only TCP can be forwarded");
    }
    let text = text.strip_suffix("/tcp").unwrap_or(text);
    let (local, remote) = text.split_once(':').unwrap_or((text, text));
    // kubectl's users write `:5432` for a free port.
    let local = if local.is_empty() { Ok(0) } else { local.parse() };
    match (local, remote.parse()) {
        (Ok(local), Ok(remote @ 1..)) => Ok(PortPair { local, remote }),
        _ => Err("write a port from 1 to 65535, such as 5432, or two ports, such as 15432:5432"),
    }
}

/// Options for detaching from a task, and for forwarding signals to it.
#[derive(Debug, Args)]
pub struct DetachArgs {
    /// Keys that detach from the terminal while the task keeps running: letters and ctrl-KEY, separated by
    /// commas
    #[arg(long, value_name = "KEYS", default_value = "ctrl-p,ctrl-q")]
    pub detach_keys: String,
    /// Do not forward signals to the task
    #[arg(long = "no-sig-proxy")]
    pub no_sig_proxy: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf attach run/db-check
  wharf attach --no-stdin shop/web.2")]
pub struct Attach {
    /// Do not attach standard input
    #[arg(long)]
    pub no_stdin: bool,
    #[command(flatten)]
    pub detach: DetachArgs,
    /// Task; for a service, its first running task is used
    #[arg(value_name = "TASK|SERVICE")]
    pub target: String,
}

/// Options of `wharf run` for the settings that `--service` takes from the service.
const SETTINGS_OF_SERVICES: [&str; 25] = [
    "secret",
    "config",
    "memory",
    "cpus",
    "pids_limit",
    "hostname",
    "network",
    "add_host",
    "dns",
    "label",
    "device",
    "group_add",
    "security_opt",
    "sysctl",
    "ulimit",
    "shm_size",
    "stop_signal",
    "pull",
    "platform",
    "init",
    "read_only",
    "cap_add",
    "cap_drop",
    "privileged",
    "runtime",
];

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf run --rm -it alpine:3 sh
  wharf run --rm --service shop/web ./manage.py migrate
  wharf run --rm -m 256m --cpus 1 -e MODE=fast registry:5000/report:7 --all > report.txt
  wharf run --rm -it --network shop_back busybox nslookup db
  wharf run -d --name db-check --node a3 -v data:/data busybox du -s /data
  wharf logs run/db-check; wharf rm run/db-check")]
pub struct Run {
    /// Take the name of a service in place of the image, and use its variables, secrets, mounts, user and
    /// networks, as docker compose run does
    #[arg(long, conflicts_with_all = SETTINGS_OF_SERVICES)]
    pub service: bool,
    /// Image that a run of `wharf compose` has in place of that of its service.
    #[arg(skip)]
    pub service_image: Option<String>,
    /// Remove the service and its task after the task exits
    #[arg(long)]
    pub rm: bool,
    /// Keep standard input open
    #[arg(short, long)]
    pub interactive: bool,
    /// Allocate a terminal for the task
    #[arg(short, long)]
    pub tty: bool,
    /// Run the task in the background, and print its name
    #[arg(short, long)]
    pub detach: bool,
    #[command(flatten)]
    pub detach_args: DetachArgs,
    /// Name of the service, which becomes run/NAME [default: derived from the image]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Environment variable; without =VALUE, the value is taken from this client's environment; can be
    /// repeated
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub env: Vec<String>,
    /// Mount a volume or a path of the node, as SOURCE:/TARGET[:ro]; can be repeated
    #[arg(short, long, value_name = "VOLUME")]
    pub volume: Vec<String>,
    /// Provide a secret in /run/secrets: NAME, or source=NAME,target=FILE[,uid=,gid=,mode=]; can be repeated
    #[arg(long, value_name = "SECRET")]
    pub secret: Vec<String>,
    /// Provide a config: NAME, or source=NAME,target=FILE[,uid=,gid=,mode=]; can be repeated
    #[arg(long, value_name = "CONFIG")]
    pub config: Vec<String>,
    /// File with environment variables, one KEY=VALUE per line; can be repeated
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
    /// Add a mount: type=volume|bind|tmpfs,source=NAME,target=PATH[,readonly]; can be repeated
    #[arg(long, value_name = "MOUNT")]
    pub mount: Vec<String>,
    /// Mount a tmpfs, as /TARGET[:OPTIONS]; can be repeated
    #[arg(long, value_name = "TARGET")]
    pub tmpfs: Vec<String>,
    /// Publish a port on the task's node, as [IP:]PORT:TARGET[/udp]; can be repeated
    #[arg(short, long, value_name = "PORT")]
    pub publish: Vec<String>,
    /// Memory limit, such as 64m or 2g
    #[arg(short, long, value_name = "SIZE")]
    pub memory: Option<String>,
    /// CPU limit in CPUs, such as 0.5
    #[arg(long, value_name = "NUMBER")]
    pub cpus: Option<String>,
    /// Maximum number of processes
    #[arg(long, value_name = "NUMBER")]
    pub pids_limit: Option<u32>,
    /// User that runs the command, as USER[:GROUP]
    #[arg(short, long, value_name = "USER")]
    pub user: Option<String>,
    /// Working directory of the command
    #[arg(short, long, value_name = "DIR")]
    pub workdir: Option<String>,
    /// Program to run instead of the image's entrypoint
    #[arg(long, value_name = "PROGRAM")]
    pub entrypoint: Option<String>,
    /// Host name of the container
    #[arg(long, value_name = "NAME")]
    pub hostname: Option<String>,
    /// Network of your stack or attachable network (can be repeated), or the network mode bridge, host or
    /// none [default: bridge]
    #[arg(long, value_name = "NETWORK")]
    pub network: Vec<String>,
    /// Additional entry in /etc/hosts; can be repeated
    #[arg(long, value_name = "NAME:ADDRESS")]
    pub add_host: Vec<String>,
    /// DNS server; can be repeated
    #[arg(long, value_name = "ADDRESS")]
    pub dns: Vec<String>,
    /// Label of the container; can be repeated
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub label: Vec<String>,
    /// Add a device of the node, as PATH[:PATH[:rwm]]; can be repeated
    #[arg(long, value_name = "DEVICE")]
    pub device: Vec<String>,
    /// Additional group of the user; can be repeated
    #[arg(long, value_name = "GROUP")]
    pub group_add: Vec<String>,
    /// Security option, such as no-new-privileges or seccomp=FILE; can be repeated
    #[arg(long, value_name = "OPTION")]
    pub security_opt: Vec<String>,
    /// Kernel parameter of the container; can be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    pub sysctl: Vec<String>,
    /// Resource limit, such as nofile=1024:2048; can be repeated
    #[arg(long, value_name = "NAME=SOFT[:HARD]")]
    pub ulimit: Vec<String>,
    /// Size of /dev/shm
    #[arg(long, value_name = "SIZE")]
    pub shm_size: Option<String>,
    /// Signal that stops the container
    #[arg(long, value_name = "SIGNAL")]
    pub stop_signal: Option<String>,
    /// When to pull the image: always, missing or never [default: always, but the node's image if the
    /// registry does not respond]
    #[arg(long, value_name = "WHEN")]
    pub pull: Option<String>,
    /// Platform of the image, as OS/ARCHITECTURE
    #[arg(long)]
    pub platform: Option<String>,
    /// Run an init process that forwards signals and reaps processes
    #[arg(long)]
    pub init: bool,
    /// Mount the root file system read-only
    #[arg(long)]
    pub read_only: bool,
    /// Add a capability; can be repeated
    #[arg(long, value_name = "CAPABILITY")]
    pub cap_add: Vec<String>,
    /// Drop a capability; can be repeated
    #[arg(long, value_name = "CAPABILITY")]
    pub cap_drop: Vec<String>,
    /// Give the container all capabilities and all devices of the node
    #[arg(long)]
    pub privileged: bool,
    /// OCI runtime, which must be installed on the node
    #[arg(long, value_name = "NAME")]
    pub runtime: Option<String>,
    /// Placement constraint, such as node.labels.disk==ssd; can be repeated
    #[arg(long, value_name = "CONSTRAINT")]
    pub constraint: Vec<String>,
    /// Node to run the task on
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Image to run, or the service with --service
    pub image: String,
    /// Command with its arguments [default: the command of the image]
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

impl Run {
    /// Returns whether one of the options is given that `--service` excludes.
    pub fn has_settings_of_services(&self) -> bool {
        let lists = [
            &self.secret,
            &self.config,
            &self.network,
            &self.add_host,
            &self.dns,
            &self.label,
            &self.device,
            &self.group_add,
            &self.security_opt,
            &self.sysctl,
            &self.ulimit,
            &self.cap_add,
            &self.cap_drop,
        ];
        let values = [
            &self.memory,
            &self.cpus,
            &self.hostname,
            &self.shm_size,
            &self.stop_signal,
            &self.pull,
            &self.platform,
            &self.runtime,
        ];
        lists.iter().any(|list| !list.is_empty())
            || values.iter().any(|value| value.is_some())
            || self.pids_limit.is_some()
            || self.init
            || self.read_only
            || self.privileged
    }
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf kill -s HUP shop/web.2
  wharf kill run/db-check")]
pub struct Kill {
    /// Signal to send, by name or number
    #[arg(short, long, default_value = "KILL", value_name = "SIGNAL")]
    pub signal: String,
    /// Tasks; for each service, its first running task is used
    #[arg(required = true, value_name = "TASK|SERVICE")]
    pub targets: Vec<String>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf cp shop/web.3:/var/log/nginx/error.log .
  wharf cp nginx.conf shop/web.3:/etc/nginx/
  wharf cp -a shop/db.1:/var/lib/data/. backup/
  wharf cp shop/web.3:/etc - | tar tv
  tar c assets | wharf cp - shop/web.3:/srv
  wharf cp chat_dir.files:/homeserver.yaml files/
  wharf cp --backup latest wiki_uploads:/2024/logo.png .")]
pub struct Cp {
    /// Copy from this backup of the volume: its ID, or latest
    #[arg(long, value_name = "ID", group = "origin")]
    pub backup: Option<String>,
    /// Copy from this snapshot of the volume
    #[arg(long, value_name = "NAME", group = "origin")]
    pub snapshot: Option<String>,
    /// Copy from the restore point with the data of this release, as its stack's history lists it
    #[arg(long, value_name = "RELEASE", group = "origin")]
    pub point: Option<u64>,
    /// Copy the target of a symbolic link instead of the link
    #[arg(short = 'L', long)]
    pub follow_link: bool,
    /// Preserve owners (user and group IDs) and all attributes
    #[arg(short, long)]
    pub archive: bool,
    /// TASK:PATH, VOLUME:PATH, a local path, or - for a tar archive on standard input
    #[arg(value_name = "SOURCE")]
    pub source: OsString,
    /// TASK:PATH, VOLUME:PATH, a local path, or - for a tar archive on standard output
    #[arg(value_name = "DESTINATION")]
    pub destination: OsString,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  wharf diff shop/web.3")]
pub struct Diff {
    /// Task; for a service, its first running task is used
    #[arg(value_name = "TASK|SERVICE")]
    pub target: String,
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT")]
    pub output: Format,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf inspect shop/web
  wharf inspect service/shop/web node/a1
  wharf inspect web.3 | jq -r .[0].live.address")]
pub struct Inspect {
    /// Name of an object, or KIND/NAME if the name is ambiguous: node/a1, volume/data, task/shop/web.3
    #[arg(required = true, value_name = "[KIND/]NAME")]
    pub targets: Vec<String>,
    /// Output format; only json and yaml are accepted
    #[arg(short, long, default_value = "json", value_name = "FORMAT")]
    pub output: Format,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf restart shop/web.3
  wharf restart shop/web shop/db --detach")]
pub struct Restart {
    /// Exit immediately instead of waiting until the new tasks run
    #[arg(short, long)]
    pub detach: bool,
    /// On a full disk, delete the files outside of volumes with which a service fills it
    #[arg(long)]
    pub accept_loss: bool,
    /// Print the plan, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Accepted as in the commands that ask; a restart never asks
    #[arg(short = 'y', long = "yes", hide = true)]
    _yes: bool,
    /// Tasks, services or stacks; NAME/ always means the stack [default: the project in this directory]
    #[arg(default_value = super::LOCAL_STACK, hide_default_value = true, value_name = "TASK|SERVICE|STACK")]
    pub targets: Vec<String>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf move shop/cache.1 --to a2
  wharf move shop/web.3 --to a2 --restart     Stop the task, and start it on a2")]
pub struct Move {
    /// Task, or a service or container with one task
    #[arg(value_name = "TASK|SERVICE")]
    pub target: String,
    /// Name or ID of the new node; by default, the suitable node with the fewest tasks
    #[arg(long, value_name = "NODE")]
    pub to: Option<String>,
    /// Stop the task and start a new one, instead of moving its memory. Its volumes move too
    #[arg(long, requires = "to")]
    pub restart: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf commit shop/web.3 web-debug:1
  wharf commit -m 'with tools' -a ops -c 'CMD [\"sh\"]' -c 'ENV DEBUG=1' shop/web.3 10.0.0.20:5000/web:debug")]
pub struct Commit {
    /// Commit message, for the history of the image
    #[arg(short, long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    pub message: String,
    /// Author of the image
    #[arg(short, long, default_value = "", hide_default_value = true, value_name = "NAME")]
    pub author: String,
    /// Apply a Dockerfile instruction to the image: CMD, ENTRYPOINT, ENV, EXPOSE, LABEL, USER, …; can be
    /// repeated
    #[arg(short, long, value_name = "INSTRUCTION")]
    pub change: Vec<String>,
    /// Pause the task while its files are read
    #[arg(
        short,
        long,
        num_args = 0..=1,
        require_equals = true,
        default_value_t = true,
        default_missing_value = "true",
        action = clap::ArgAction::Set,
        value_name = "true|false"
    )]
    pub pause: bool,
    /// Output format; table prints only the digest
    #[arg(short, long, default_value = "table", value_name = "FORMAT")]
    pub output: Format,
    #[command(flatten)]
    pub registry: RegistryArgs,
    /// Task; for a service, its first running task is used
    #[arg(value_name = "TASK|SERVICE")]
    pub target: String,
    /// Name of the image, as HOST:PORT/NAME:TAG [default registry: that of the context]
    pub name: String,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf export shop/web.3 > web.tar
  wharf export shop/web.3 | wharf import - web-flat:1 --cmd 'nginx -g \"daemon off;\"'")]
pub struct Export {
    /// File to write [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Task; for a service, its first running task is used
    #[arg(value_name = "TASK|SERVICE")]
    pub target: String,
}

#[derive(Debug, Args)]
pub struct Pause {
    /// Tasks; for services and stacks, all running tasks are used [default: the project in this directory]
    #[arg(default_value = super::LOCAL_STACK, hide_default_value = true, value_name = "TASK|SERVICE|STACK")]
    pub targets: Vec<String>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  wharf top shop/web.3")]
pub struct Top {
    /// Task; for a service, its first running task is used
    #[arg(value_name = "TASK|SERVICE")]
    pub target: String,
    /// Output format; wide and name print the same as table
    #[arg(short, long, default_value = "table", value_name = "FORMAT")]
    pub output: Format,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  wharf wait run/db-check.1")]
pub struct Wait {
    /// Tasks, or services that are jobs or were created by wharf run
    #[arg(required = true, value_name = "TASK")]
    pub tasks: Vec<String>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf stats
  wharf stats --no-stream shop
  wharf stats --since 12h shop/db
  wharf stats --since 12h --replicas --routes shop
  wharf stats --since 7d --nodes
  wharf stats -o json shop/db.1 > usage.jsonl")]
pub struct Stats {
    /// Print the usage once and exit
    #[arg(long)]
    pub no_stream: bool,
    /// Show the history of services since a time (2026-01-31T12:00:00Z) or a duration ago (12h)
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// End the history at a time or a duration ago
    #[arg(long, value_name = "TIME", requires = "since")]
    pub until: Option<String>,
    /// Show the history of nodes; the arguments are their names
    #[arg(long, requires = "since", conflicts_with = "routes")]
    pub nodes: bool,
    /// Show the history of routes; the arguments are their names or stacks
    #[arg(long, requires = "since")]
    pub routes: bool,
    /// Split the history of services or routes by replica
    #[arg(long, requires = "since", conflicts_with = "nodes")]
    pub replicas: bool,
    /// Output format; without --since, json prints a line per task and second, yaml a document, others a
    /// table
    #[arg(short, long, default_value = "table", value_name = "FORMAT")]
    pub output: Format,
    /// Tasks, services or stacks [default: all running tasks]
    #[arg(value_name = "TASK|SERVICE|STACK")]
    pub targets: Vec<String>,
}
