//! Command line arguments.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Result, anyhow};
use clap::{Parser, Subcommand};

use crate::{AccountName, AnonymousAccess, Grants, Location, Pattern, RepoName, RetentionRule};

/// Store container images and serve them to clients (OCI distribution).
#[derive(Parser)]
#[command(version, max_term_width = 100, args_conflicts_with_subcommands = true, after_help = EXAMPLES)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,

    #[command(flatten)]
    pub(crate) serve: ServeArgs,

    /// Log filter, as in RUST_LOG: `debug` logs every request.
    #[arg(long, global = true, value_name = "FILTER", default_value = "info", env = "WHARF_LOG")]
    pub(crate) log: String,
}

const EXAMPLES: &str = "\
Examples:
  Run a registry for trials on this machine, over plain HTTP and open to everyone:
    wharf-registry --listen 127.0.0.1:5000 --data-dir /tmp/registry --allow-everyone
    skopeo copy --dest-tls-verify=false docker://busybox docker://127.0.0.1:5000/busybox

  Join a cluster, whose nodes then use the registry with their certificates (get the token with
  `wharf token show --role registry`):
    WHARF_TOKEN=... wharf-registry --join 10.0.0.1:7400 --advertise reg.example.org,10.0.0.9

  Use your own certificate, and create an account that pushes images of the shop:
    wharf-registry --tls-cert /etc/ssl/reg.pem --tls-key /etc/ssl/reg.key
    wharf-registry user add ci --push 'shop/*' --pull '*'

  Free the disk space of images that are no longer needed:
    wharf-registry gc --data-dir /var/lib/wharf/registry";

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Delete images without a tag, and content that no image refers to; the registry can keep running.
    Gc(GcArgs),
    /// List the images of a repository that no tag refers to. Garbage collection deletes them.
    Untagged {
        /// Repository, such as shop/web.
        repository: RepoName,
        #[command(flatten)]
        store: StoreArgs,
    },
    /// Manage accounts, also while the registry is running. For a registry of a cluster,
    /// `wharf registry user` does the same from any machine.
    #[command(subcommand)]
    User(UserCommand),
}

/// Place of the registry's data.
#[derive(clap::Args)]
pub(crate) struct StoreArgs {
    /// Directory for all data; only one registry can use it at a time.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/wharf/registry")]
    pub(crate) data_dir: PathBuf,

    /// Store images and accounts in a bucket of an S3 server, which several registries can share. The
    /// variables AWS_ENDPOINT_URL, AWS_REGION, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY contain its
    /// address and credentials.
    #[arg(long, value_name = "s3://BUCKET/PREFIX")]
    pub(crate) storage: Option<Location>,
}

impl StoreArgs {
    /// Returns the place of images and accounts.
    pub(crate) fn location(&self) -> Location {
        self.storage.clone().unwrap_or_else(|| Location::Directory(self.data_dir.clone()))
    }
}

/// Images that garbage collection deletes.
#[derive(clap::Args, Clone)]
pub(crate) struct RetentionArgs {
    /// Delete old tags of the repositories that match PATTERN: `shop/*=10` keeps the last 10 tags of each,
    /// and `shop/*=30days` those of the last 30 days; can be repeated. Images that services use are always
    /// kept. Images of docker at the cluster's endpoint need a rule for `docker/*`.
    #[arg(long, value_name = "PATTERN=N|TIME")]
    pub(crate) retention: Vec<RetentionRule>,

    /// Time after its last use until a cached image of another registry is deleted.
    #[arg(long, value_name = "TIME", default_value = "30days")]
    pub(crate) cache_ttl: humantime::Duration,
}

#[derive(clap::Args)]
pub(crate) struct ServeArgs {
    /// Address and port to listen on.
    #[arg(long, value_name = "IP:PORT", default_value = "0.0.0.0:5000")]
    pub(crate) listen: SocketAddr,

    #[command(flatten)]
    pub(crate) store: StoreArgs,

    /// Controllers of the cluster to join. Needed only for the first start: the certificate and the addresses
    /// of the controllers are stored in DIR/identity.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', conflicts_with = "plain_http")]
    pub(crate) join: Vec<String>,

    /// Join token, from `wharf token show --role registry`. Prefer the environment variable: every user of
    /// this machine can see arguments.
    #[arg(long, value_name = "TOKEN", env = "WHARF_TOKEN", hide_env_values = true)]
    pub(crate) token: Option<String>,

    /// Names and addresses for the certificate from the cluster, as clients use them [default: this machine's
    /// host name, and the address of --listen].
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(crate) advertise: Vec<String>,

    /// Keep a copy of this registry of the cluster, and take over if it is lost. Needs an empty store, or
    /// one that this registry has used.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) standby_for: Option<String>,

    /// Your own certificate chain (PEM). It is read again when the file changes.
    #[arg(long, value_name = "FILE", requires = "tls_key", conflicts_with = "plain_http")]
    pub(crate) tls_cert: Option<PathBuf>,

    /// Private key of --tls-cert (PEM).
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub(crate) tls_key: Option<PathBuf>,

    /// Serve plain HTTP to other machines; they can read and modify all traffic, including passwords.
    #[arg(long)]
    pub(crate) plain_http: bool,

    /// Address at which clients reach the registry, if a proxy changes it.
    #[arg(long, value_name = "URL", value_parser = parse_url)]
    pub(crate) external_url: Option<String>,

    /// Let everyone pull, except images of other registries. Pushes and deletions still need an account or a
    /// certificate of the cluster.
    #[arg(long)]
    pub(crate) anonymous_pull: bool,

    /// Let everyone pull, push and delete, for trials and tests.
    #[arg(long, conflicts_with = "anonymous_pull")]
    pub(crate) allow_everyone: bool,

    /// Also serve the images of this registry, and keep copies; can be repeated. In a cluster,
    /// `wharf registry set HOST:PORT --cache` enables this for all registries.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub(crate) cache: Vec<String>,

    /// Docker's config.json with credentials for the registries of --cache.
    #[arg(long, value_name = "FILE")]
    pub(crate) registry_config: Option<PathBuf>,

    /// Reject changes of existing tags that match PATTERN, such as `v*`; can be repeated.
    #[arg(long, value_name = "PATTERN")]
    pub(crate) immutable_tags: Vec<Pattern>,

    /// Time between garbage collections; 0s turns them off [default: 6hours for a registry that has joined a
    /// cluster, which knows the images that services use; otherwise off].
    #[arg(long, value_name = "TIME")]
    pub(crate) gc_interval: Option<humantime::Duration>,

    /// Age until which garbage collection keeps images without a tag and unused content.
    #[arg(long, value_name = "TIME", default_value = "1day")]
    pub(crate) gc_grace: humantime::Duration,

    #[command(flatten)]
    pub(crate) retention: RetentionArgs,

    /// Maximum size of a blob (image layer), in bytes.
    #[arg(long, value_name = "BYTES", default_value_t = 64 << 30)]
    pub(crate) max_blob_bytes: u64,

    /// Time without new data after which an unfinished upload is removed.
    #[arg(long, value_name = "TIME", default_value = "1hour")]
    pub(crate) upload_ttl: humantime::Duration,
}

impl ServeArgs {
    /// Returns the access of clients without an identity.
    pub(crate) fn anonymous_access(&self) -> AnonymousAccess {
        match (self.allow_everyone, self.anonymous_pull) {
            (true, _) => AnonymousAccess::Everything,
            (false, true) => AnonymousAccess::Pull,
            (false, false) => AnonymousAccess::None,
        }
    }
}

fn parse_url(text: &str) -> Result<String> {
    let uri = text.parse::<http::Uri>()?;
    match (uri.scheme_str(), uri.host()) {
        (Some("http" | "https"), Some(_)) if uri.query().is_none() => Ok(text.to_owned()),
        _ => Err(anyhow!("use the form https://HOST or https://HOST:PORT")),
    }
}

#[derive(clap::Args)]
pub(crate) struct GcArgs {
    #[command(flatten)]
    pub(crate) store: StoreArgs,

    /// Keep newer content, which may belong to a push in progress.
    #[arg(long, value_name = "TIME", default_value = "1hour")]
    pub(crate) grace: humantime::Duration,

    #[command(flatten)]
    pub(crate) retention: RetentionArgs,

    /// Only count what would be deleted.
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Subcommand)]
pub(crate) enum UserCommand {
    /// Create an account and print its password, which is not shown again.
    Add {
        /// Name of the account.
        name: AccountName,
        #[command(flatten)]
        grants: GrantArgs,
        /// Read the password from standard input instead of generating one.
        #[arg(long)]
        password_stdin: bool,
        #[command(flatten)]
        store: StoreArgs,
    },
    /// List accounts with the repositories that they may use.
    Ls {
        #[command(flatten)]
        store: StoreArgs,
    },
    /// Replace the repositories that an account may use.
    Set {
        /// Name of the account.
        name: AccountName,
        #[command(flatten)]
        grants: GrantArgs,
        #[command(flatten)]
        store: StoreArgs,
    },
    /// Replace the password of an account, and print the new one.
    Password {
        /// Name of the account.
        name: AccountName,
        /// Read the password from standard input instead of generating one.
        #[arg(long)]
        password_stdin: bool,
        #[command(flatten)]
        store: StoreArgs,
    },
    /// Remove accounts. Their tokens become invalid within seconds.
    Rm {
        /// Names of the accounts.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<AccountName>,
        #[command(flatten)]
        store: StoreArgs,
    },
}

/// Repositories that an account may use.
#[derive(clap::Args)]
#[group(required = true, multiple = true)]
pub(crate) struct GrantArgs {
    /// Repositories from which the account may pull; can be repeated. `*` stands for any characters.
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    pull: Vec<Pattern>,

    /// Repositories to which the account may push; this includes pulling.
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    push: Vec<Pattern>,

    /// Repositories in which the account may delete images.
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    delete: Vec<Pattern>,
}

impl From<GrantArgs> for Grants {
    fn from(args: GrantArgs) -> Self {
        Grants { pull: args.pull, push: args.push, delete: args.delete }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn unused_data_is_kept_as_long_as_the_manual_says() {
        let serve = Args::parse_from(["wharf-registry"]).serve;
        let Some(Command::Gc(gc)) = Args::parse_from(["wharf-registry", "gc"]).command else {
            panic!("not gc")
        };
        let times = [serve.upload_ttl, gc.grace, serve.gc_grace, serve.retention.cache_ttl];
        assert_eq!(times.map(|time| time.as_secs() / 3600), [1, 1, 24, 30 * 24]);
    }

    #[test]
    fn the_command_line_is_consistent() {
        Args::command().debug_assert();
        let parse = |line: &str| Args::try_parse_from(line.split(' ')).map(|_| ()).map_err(|e| e.to_string());
        assert!(parse("wharf-registry --join a:1,b:2 --token T --advertise x,y").is_ok());
        assert!(parse("wharf-registry --join a:1 --tls-cert a --tls-key b").is_ok());
        assert!(parse("wharf-registry gc --dry-run --log debug").is_ok());
        assert!(parse("wharf-registry --tls-cert a").unwrap_err().contains("--tls-key"));
        assert!(parse("wharf-registry --tls-cert a --tls-key b --plain-http").is_err());
        assert!(parse("wharf-registry --plain-http --join a:1").is_err());
        assert!(parse("wharf-registry --anonymous-pull --allow-everyone").is_err());
        assert!(parse("wharf-registry --external-url https://reg.example.org:444").is_ok());
        assert!(parse("wharf-registry --external-url reg.example.org").is_err());
        assert!(parse("wharf-registry user add ci --push shop/*,web/* --data-dir d").is_ok());
        assert!(parse("wharf-registry user add ci").unwrap_err().contains("--push"));
    }
}
