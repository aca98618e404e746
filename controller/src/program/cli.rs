//! Defines and evaluates the command line.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, anyhow, bail};
use clap::{Args, Parser, Subcommand};

use crate::{
    base::{
        data_dir::{DEFAULT_DATA_DIR, LOG_FILE},
        settings::{Settings, StartMode, Timings, is_address},
    },
    features::disaster::inspect::InspectOptions,
};
use wharf_identity::JoinToken;
use wharf_model::level::Level;
use wharf_units::{MAX_TEXT_BYTES, read_text};

/// Port at which clients of Docker expect an API with TLS.
const DEFAULT_DOCKER_PORT: u16 = 2376;
const DEFAULT_METRICS_PORT: u16 = 7480;

/// Description at the beginning of the long help. Each paragraph is one line, so that clap wraps it.
const DESCRIPTION: &str = "\
Run a Wharf controller

Controllers replicate the state of the cluster through Raft and decide what the agents run. A cluster has one to \
five controllers. With three, it keeps working when any one of them fails.

Create a cluster by starting its first controller:

  wharf-controller --bootstrap --advertise 10.0.0.1:7400

This writes the first admin's context to admin.json in the data directory. Add it with `wharf context add FILE`. \
Start the other controllers with the token that `wharf token show --role controller` prints:

  wharf-controller --join 10.0.0.1:7400 --token wharf-controller-... --advertise 10.0.0.2:7400

If most controllers are lost for good, make a remaining one the only controller with --recover. If all are lost, \
restore the cluster from a backup (created with `wharf backup FILE`):

  wharf-controller --restore FILE --advertise 10.0.0.1:7400

A controller that already has data ignores --bootstrap. It uses --join to find controllers whose addresses have changed.

Exit codes: 74 if the disk is full or fails, 65 if the log is corrupt, 2 for a wrong command line, 1 for other \
errors.";

/// Run a Wharf controller
#[derive(Parser, Debug)]
#[command(name = "wharf-controller", version, max_term_width = 110, long_about = DESCRIPTION)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Cli {
    #[command(subcommand)]
    command: Option<Command>,

    #[command(flatten)]
    start: StartArgs,

    /// Address and port to listen on for clients, agents and other controllers
    #[arg(long, env = "WHARF_LISTEN", value_name = "ADDRESS:PORT", default_value = "0.0.0.0:7400")]
    listen: SocketAddr,

    /// Address at which other machines reach this controller [default: the host name and the listening port]
    #[arg(long, env = "WHARF_ADVERTISE", value_name = "HOST:PORT")]
    advertise: Option<String>,

    /// Address and port of the Docker Engine API, for clients with a certificate of the cluster; port 0
    /// disables it [default: port 2376 at the address of --listen]
    #[arg(long, env = "WHARF_DOCKER_LISTEN", value_name = "ADDRESS:PORT")]
    docker_listen: Option<SocketAddr>,

    /// Address and port of the metrics for Prometheus, and of the console for browsers with a certificate;
    /// port 0 disables them [default: port 7480 at the address of --listen]
    #[arg(long, env = "WHARF_METRICS_LISTEN", value_name = "ADDRESS:PORT")]
    metrics_listen: Option<SocketAddr>,

    /// Name of this controller [default: the host name]
    #[arg(long, env = "WHARF_NAME")]
    name: Option<String>,

    /// Directory for the log and the identity; created with access for its owner only
    #[arg(long, env = "WHARF_DATA_DIR", value_name = "DIR", default_value = DEFAULT_DATA_DIR)]
    data_dir: PathBuf,

    /// Highest feature level to use; a lower one allows a downgrade to an older version
    #[arg(long, env = "WHARF_MAX_LEVEL", value_name = "LEVEL", default_value_t = Level::NEWEST.0,
          value_parser = parse_max_level)]
    max_level: u8,

    #[command(flatten)]
    timings: TimingArgs,

    /// Log level (error, warn, info, debug, trace) or filter, such as info,wharf_controller=debug
    #[arg(long, env = "WHARF_LOG", value_name = "FILTER", default_value = "info")]
    pub log: String,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Print the Raft log and the state of a stopped controller
    ///
    /// Changes nothing on the disk. Fails while a controller uses the data directory. Keys, tokens, passwords
    /// and the contents of secrets and configs are not printed.
    Inspect(InspectOptions),
    /// Parse a Compose file for the console
    #[command(name = wharf_console::PARSER_COMMAND, hide = true)]
    Parse,
    /// Parse the files of a commit for a source
    #[command(name = crate::features::sources::PARSER_COMMAND, hide = true)]
    ParseCommit,
}

#[derive(Args, Debug)]
struct StartArgs {
    /// Create a cluster with this controller as the first one
    #[arg(long, group = "new_cluster", conflicts_with_all = ["join", "token", "token_file", "recover"])]
    bootstrap: bool,

    /// Create a cluster from a backup with this controller as the only one; needs an empty data directory
    ///
    /// The cluster keeps its id, certificate authority and tokens. Agents reconnect by themselves to an
    /// address that they know; for another address, start them with `wharf-agent --join NEW`. The previous
    /// controllers are rejected; join new ones.
    #[arg(long, value_name = "FILE", group = "new_cluster",
          conflicts_with_all = ["join", "token", "token_file", "recover"])]
    restore: Option<PathBuf>,

    /// With --bootstrap or --restore: file for an admin's context [default: admin.json in the data directory]
    #[arg(long, value_name = "FILE")]
    admin_context: Option<PathBuf>,

    /// With --bootstrap or --restore: also save the context as the current user's default context
    #[arg(long)]
    default_context: bool,

    /// Make this controller the only one after most others were lost for good, then exit
    ///
    /// Run this on the data directory of a stopped controller. It prints which data will be lost and asks for
    /// confirmation. The controller keeps its identity and all changes in its log; the others are removed
    /// from the cluster and rejected. Start the controller as usual afterwards.
    #[arg(long, conflicts_with_all = ["join", "token", "token_file"])]
    recover: bool,

    /// With --recover: do not ask for confirmation
    #[arg(long, requires = "recover")]
    yes: bool,

    /// Join the cluster of these controllers
    #[arg(
        long,
        env = "WHARF_JOIN",
        value_name = "HOST:PORT",
        value_delimiter = ',',
        conflicts_with = "new_cluster"
    )]
    join: Vec<String>,

    /// With --join: join token, as printed by `wharf token show --role controller`
    #[arg(
        long,
        env = "WHARF_TOKEN",
        hide_env_values = true,
        requires = "join",
        conflicts_with = "token_file"
    )]
    token: Option<String>,

    /// With --join: file that contains the join token, which keeps it out of process lists
    #[arg(long, value_name = "FILE", requires = "join")]
    token_file: Option<PathBuf>,
}

#[derive(Args, Debug)]
struct TimingArgs {
    /// Interval between the heartbeats of an agent
    #[arg(long, env = "WHARF_HEARTBEAT", value_name = "TIME", default_value = "1s", value_parser = parse_duration)]
    heartbeat: Duration,

    /// Number of consecutive missed heartbeats after which a node is down [default: 5, or 3 if its machine is
    /// unreachable too]
    #[arg(long, env = "WHARF_MISSED_HEARTBEATS", value_name = "NUMBER",
          value_parser = clap::value_parser!(u32).range(2..=1000))]
    missed_heartbeats: Option<u32>,

    /// Time to wait when more than a third of the nodes vanish at once. Their tasks are replaced only if
    /// nothing changes for this long, or after `wharf node down`
    #[arg(long, env = "WHARF_MASS_LOSS_HOLD", value_name = "TIME", default_value = "2m", value_parser = parse_duration)]
    mass_loss_hold: Duration,

    /// Lifetime of the certificates that this controller signs
    #[arg(long, env = "WHARF_CERTIFICATE_LIFETIME", value_name = "TIME", default_value = "90d", value_parser = parse_duration)]
    certificate_lifetime: Duration,
}

/// Options of `--recover`.
pub(crate) struct RecoverOptions {
    /// Data directory of the stopped controller.
    pub(crate) data_dir: PathBuf,
    /// Whether `--yes` was given.
    pub(crate) skip_confirmation: bool,
}

fn parse_duration(text: &str) -> anyhow::Result<Duration> {
    let time = humantime::parse_duration(text)
        .map_err(|error| anyhow!("{error}: expected a duration such as 500ms, 1s or 90d"))?;
    if time < Duration::from_millis(10) { bail!("must be at least 10ms") } else { Ok(time) }
}

impl Cli {
    /// Returns the options of the `inspect` command, if it was given.
    #[must_use]
    pub fn inspect_options(&self) -> Option<&InspectOptions> {
        if let Some(Command::Inspect(options)) = &self.command { Some(options) } else { None }
    }

    /// Returns whether this process was started only to parse a Compose file for the web console. Such files
    /// are parsed in a child process, whose memory is limited.
    #[must_use]
    pub fn is_parser(&self) -> bool {
        matches!(self.command, Some(Command::Parse))
    }

    /// Returns whether this process was started only to parse the files of a commit. The commit belongs to a
    /// *source*, which is a Git repository from which the leader deploys a stack.
    #[must_use]
    pub fn is_source_parser(&self) -> bool {
        matches!(self.command, Some(Command::ParseCommit))
    }

    /// Returns the options of `--recover`, if it was given.
    #[must_use]
    pub(crate) fn recover_options(&self) -> Option<RecoverOptions> {
        self.start
            .recover
            .then(|| RecoverOptions { data_dir: self.data_dir.clone(), skip_confirmation: self.start.yes })
    }

    /// Converts the command line and the environment to settings for starting a controller.
    ///
    /// # Errors
    /// When options are invalid or contradictory, or a file cannot be read.
    pub fn into_settings(self) -> anyhow::Result<Settings> {
        let host = host_name();
        let advertise = match self.advertise {
            Some(advertise) => advertise,
            None if self.listen.ip().is_unspecified() => format!("{host}:{}", self.listen.port()),
            None => self.listen.to_string(),
        };
        // Controllers send this address to each other in a header, which must be ASCII.
        if !is_address(&advertise) || !advertise.is_ascii() {
            bail!("--advertise {advertise}: expected HOST:PORT");
        }
        // Returns the address of an optional port, or `None` if the user has disabled it with the port 0.
        let choose_address = |given: Option<SocketAddr>, default_port| {
            let address = given.unwrap_or(SocketAddr::new(self.listen.ip(), default_port));
            (address.port() != 0).then_some(address)
        };
        let start = self.start.into_start_mode(&self.data_dir)?;
        Ok(Settings {
            name: self.name.unwrap_or(host),
            listen: self.listen,
            docker_listen: choose_address(self.docker_listen, DEFAULT_DOCKER_PORT),
            metrics_listen: choose_address(self.metrics_listen, DEFAULT_METRICS_PORT),
            traces: read_exporter(),
            advertise,
            data_dir: self.data_dir,
            start,
            timings: Timings {
                heartbeat: self.timings.heartbeat,
                // `--missed-heartbeats` sets both limits. Only their defaults differ.
                missed_heartbeats: self
                    .timings
                    .missed_heartbeats
                    .unwrap_or(Timings::default().missed_heartbeats),
                missed_if_unreachable: self
                    .timings
                    .missed_heartbeats
                    .unwrap_or(Timings::default().missed_if_unreachable),
                mass_loss_hold: self.timings.mass_loss_hold,
                certificate_lifetime: self.timings.certificate_lifetime,
            },
            max_feature_level: Level(self.max_level),
        })
    }
}

impl StartArgs {
    /// Decides how an empty data directory is initialized:
    ///
    /// * `--restore` or `--bootstrap`: as a new cluster;
    /// * `--join` with a token: by joining a cluster;
    /// * otherwise not at all (`Existing`), so the directory must have data already.
    fn into_start_mode(self, data_dir: &Path) -> anyhow::Result<StartMode> {
        if self.bootstrap || self.restore.is_some() {
            // Paths for the admin's context, which is a file with the address and credentials for a client.
            let mut contexts = vec![self.admin_context.unwrap_or_else(|| data_dir.join("admin.json"))];
            if self.default_context {
                contexts.push(default_context_path()?);
            }
            return Ok(match self.restore {
                Some(file) => StartMode::Restore { file, contexts },
                None => StartMode::Bootstrap { contexts },
            });
        }
        if self.join.is_empty() {
            if self.admin_context.is_some() || self.default_context {
                bail!("--admin-context and --default-context need --bootstrap or --restore");
            }
            return Ok(StartMode::Existing { addresses: Vec::new() });
        }
        if let Some(bad) = self.join.iter().find(|address| !is_address(address)) {
            bail!("--join {bad}: expected HOST:PORT");
        }
        let token = match (self.token, self.token_file) {
            (Some(token), _) => token,
            (None, Some(path)) => std::fs::File::open(&path)
                .and_then(|file| read_text(file, MAX_TEXT_BYTES))
                .with_context(|| format!("cannot read the token from {}", path.display()))?,
            // A controller that already has data needs no token.
            (None, None) if data_dir.join(LOG_FILE).exists() => {
                return Ok(StartMode::Existing { addresses: self.join });
            }
            (None, None) => {
                bail!(
                    "--join needs --token or --token-file; run `wharf token show --role controller` to get a token"
                )
            }
        };
        let token: JoinToken = token.trim().parse()?;
        Ok(StartMode::Join { addresses: self.join, token })
    }
}

/// Returns the path at which `wharf` expects the default context.
fn default_context_path() -> anyhow::Result<PathBuf> {
    let config = std::env::var_os("XDG_CONFIG_HOME").filter(|path| !path.is_empty()).map(PathBuf::from);
    let home = || std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".config"));
    let directory = config.or_else(home).context("--default-context needs HOME or XDG_CONFIG_HOME")?;
    Ok(directory.join("wharf/contexts/default.json"))
}

fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let name = name.trim();
    if name.is_empty() { "localhost".to_owned() } else { name.to_owned() }
}

/// Returns the exporter of OpenTelemetry traces that the environment variables configure, if any. These
/// variables may be meant for other programs, so an invalid value is only logged and does not stop the
/// controller.
fn read_exporter() -> Option<std::sync::Arc<wharf_traces::Exporter>> {
    match wharf_traces::Exporter::from_environment("wharf-controller") {
        Ok(exporter) => exporter.map(Into::into),
        Err(reason) => {
            tracing::error!(reason = format!("{reason:#}"), "sending no traces");
            None
        }
    }
}

fn parse_max_level(text: &str) -> Result<u8, String> {
    let (previous, newest) = (Level::PREVIOUS, Level::NEWEST);
    text.parse::<u8>().ok().filter(|level| (previous.0..=newest.0).contains(level)).ok_or_else(|| {
        format!(
            "this version runs at feature levels {previous} to {newest}. Data of a lower level opens \
             without this option, and then rises (docs/upgrading.md)"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    fn parse_settings(args: &[&str]) -> anyhow::Result<Settings> {
        Cli::try_parse_from([&["wharf-controller"], args].concat())?.into_settings()
    }

    #[test]
    fn the_command_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn invalid_options_are_rejected() {
        for args in [
            &["--bootstrap", "--join", "a:1", "--token", "x"][..],
            // Without data, the controller needs a token.
            &["--join", "a:1", "--data-dir", "/nonexistent"],
            &["--join", "nonsense", "--token", "x"],
            &["--join", "a:1", "--token", "nonsense"],
            &["--token", "x"],
            &["--admin-context", "x"],
            &["--bootstrap", "--advertise", "host"],
            &["--bootstrap", "--heartbeat", "soon"],
            &["--bootstrap", "--missed-heartbeats", "1"],
            &["--bootstrap", "--restore", "f"],
            &["--restore", "f", "--join", "a:1", "--token", "x"],
            &["--recover", "--bootstrap"],
            &["--recover", "--restore", "f"],
            &["--yes"],
            &["--admin-context", "f"],
            &["--bootstrap", "--max-level", "0"],
            &["--bootstrap", "--max-level", "8"],
            &["--bootstrap", "--max-level", "200"],
        ] {
            assert!(parse_settings(args).is_err(), "{args:?}");
        }
    }

    #[test]
    fn inspect_accepts_no_options_of_a_controller() {
        let args = ["wharf-controller", "inspect", "--data-dir", "/d", "--from", "5", "-o", "json"];
        let cli = Cli::try_parse_from(args).unwrap();
        let options = cli.inspect_options().expect("the command is inspect");
        assert_eq!((options.data_dir.as_path(), options.from, options.to), (Path::new("/d"), Some(5), None));
        Cli::try_parse_from(["wharf-controller", "--bootstrap", "inspect"]).unwrap_err();
        Cli::try_parse_from(["wharf-controller", "inspect", "--bootstrap"]).unwrap_err();
    }

    #[test]
    fn a_joining_controller_accepts_an_admin_context() {
        // The option has no effect here, but earlier versions accepted it too.
        let args = ["wharf-controller", "--join", "a:1", "--token", "x", "--admin-context", "f"];
        Cli::try_parse_from(args).unwrap();
    }

    #[test]
    fn options_change_when_a_node_is_down() {
        let read = |args: &[&str]| {
            let timings = parse_settings(args).unwrap().timings;
            let Timings { heartbeat, missed_if_unreachable, mass_loss_hold, .. } = timings;
            [heartbeat * missed_if_unreachable, timings.node_timeout(3), mass_loss_hold]
                .map(|time| time.as_secs())
        };
        assert_eq!(read(&[]), [3, 5, 120]);
        assert_eq!(read(&["--missed-heartbeats", "20", "--mass-loss-hold", "1m"]), [20, 20, 60]);
    }

    #[test]
    fn the_ports_for_docker_and_metrics_can_be_moved_and_disabled() {
        let read = |docker: &str, metrics: &str| {
            let settings = parse_settings(&["--docker-listen", docker, "--metrics-listen", metrics]).unwrap();
            [settings.docker_listen, settings.metrics_listen].map(|address| Some(address?.port()))
        };
        assert_eq!(read("127.0.0.1:1000", "127.0.0.1:0"), [Some(1000), None]);
        assert_eq!(read("127.0.0.1:0", "127.0.0.1:1000"), [None, Some(1000)]);
    }

    #[test]
    fn missing_options_get_defaults_from_others() {
        let settings =
            parse_settings(&["--bootstrap", "--listen", "127.0.0.1:7411", "--data-dir", "/d"]).unwrap();
        assert_eq!(settings.advertise, "127.0.0.1:7411");
        assert_eq!(settings.docker_listen, Some("127.0.0.1:2376".parse().unwrap()));
        let StartMode::Bootstrap { contexts } = settings.start else { panic!("not a bootstrap") };
        assert_eq!(contexts, [PathBuf::from("/d/admin.json")]);
    }
}
