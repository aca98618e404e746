//! Membership of a cluster: the registry joins with a token, stores its identity in a directory, and renews
//! its certificate.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail};
use wharf_files::{Durability, if_exists, write_atomically};
use wharf_identity::{
    Credentials, CredentialsCell, Dialer, IdentityDirectory, JoinDetails, JoinResult, JoinToken, Role,
    SubjectName, is_foreign_token, join_with_retries, spawn_renewal,
};

use super::args::ServeArgs;
use crate::Cluster;

const IDENTITY_DIRECTORY: &str = "identity";
/// File with the addresses of the cluster's controllers, one per line.
const CONTROLLERS_FILE: &str = "controllers";
/// Interval between checks whether these addresses have changed.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the registry's identity and the cluster's controllers, and renews the certificate while the
/// process is running. Joins the cluster first if necessary. Returns `None` if the registry is not a member
/// of a cluster and the arguments contain none to join.
pub(crate) async fn join_or_load(args: &ServeArgs) -> Result<Option<Cluster>> {
    let directory = identity_directory(&args.store.data_dir);
    let Some(credentials) = obtain_credentials(args, &directory).await? else { return Ok(None) };
    tracing::info!(identity = %credentials.identity(), "the registry is a member of a cluster");
    let mut cluster = create_cluster(credentials, &args.join, directory.path())?;
    let own_addresses = args.advertise.iter().filter_map(|text| match SubjectName::from_address(text) {
        Ok(SubjectName::Ip(address)) => Some(address),
        _ => None,
    });
    cluster.dialer = cluster.dialer.with_own_addresses(own_addresses);
    // Both tokio tasks run until the process exits, so their handles are dropped.
    tokio::spawn(save_changed_controllers(cluster.dialer.clone(), directory.path().to_owned()));
    drop(spawn_renewal(cluster.credentials.clone(), directory, cluster.dialer.clone()));
    Ok(Some(cluster))
}

/// Returns the registry's certificate and key.
///
/// * A stored certificate is used unless it has expired. It is an error if `--token` is for another cluster.
/// * Otherwise, the registry joins with `--join` and `--token`. It is an error if only one of them is given.
/// * Without both options, the result is `None`, or an error if the stored certificate has expired.
async fn obtain_credentials(args: &ServeArgs, directory: &IdentityDirectory) -> Result<Option<Credentials>> {
    let token = args.token.as_deref().map(str::parse::<JoinToken>).transpose().context("invalid --token")?;
    let stored = directory.load()?;
    if let (Some(stored), Some(token)) = (&stored, &token)
        && is_foreign_token(token, stored, directory, &args.join).await?
    {
        bail!(
            "{} contains the identity of another cluster than the token, or one that has missed a whole rotation of the \
             certificate authority: to join the token's cluster, remove only that directory. The images stay, but garbage \
             collection then protects only those that this cluster uses",
            directory.path().display()
        );
    }
    // With an expired certificate, the registry has to join again.
    let has_expired = stored.as_ref().is_some_and(|stored| stored.is_expired(SystemTime::now()));
    let usable = if has_expired { None } else { stored };
    let credentials = match (usable, token) {
        (Some(credentials), _) => {
            // With --tls-cert, clients see that certificate, so the names in this one do not matter.
            if args.tls_cert.is_none() {
                warn_of_missing_names(&credentials, args, directory.path());
            }
            credentials
        }
        (None, Some(token)) if !args.join.is_empty() => {
            join_cluster(args, &token, directory).await?.credentials
        }
        (None, Some(_)) => bail!("--token requires --join with the address of a controller"),
        (None, None) if !args.join.is_empty() => {
            bail!("--join requires --token: get it with `wharf token show --role registry`")
        }
        // Continuing outside the cluster is not safe: the registry could not tell which images services use,
        // and might delete them as garbage.
        (None, None) if has_expired => bail!(
            "the registry's certificate has expired: to join the cluster again, start it once with --join and --token \
             (get the token with `wharf token show --role registry`); to leave the cluster, remove {}",
            directory.path().display()
        ),
        (None, None) => return Ok(None),
    };
    Ok(Some(credentials))
}

/// Returns the stored identity of a registry and the cluster's controllers. Returns `None` if the registry is
/// not a member of a cluster.
pub(crate) fn load(data_dir: &Path) -> Result<Option<Cluster>> {
    let directory = identity_directory(data_dir);
    let Some(credentials) = directory.load()? else { return Ok(None) };
    create_cluster(credentials, &[], directory.path()).map(Some)
}

fn identity_directory(data_dir: &Path) -> IdentityDirectory {
    IdentityDirectory::new(data_dir.join(IDENTITY_DIRECTORY))
}

fn create_cluster(credentials: Credentials, configured: &[String], directory: &Path) -> Result<Cluster> {
    let credentials = CredentialsCell::new(credentials);
    let dialer = Dialer::new(read_controllers(configured, directory)?, credentials.clone());
    Ok(Cluster { dialer, credentials })
}

async fn join_cluster(
    args: &ServeArgs,
    token: &JoinToken,
    directory: &IdentityDirectory,
) -> Result<JoinResult> {
    let names = choose_certificate_names(args)?;
    let details = JoinDetails {
        role: Role::Registry,
        name: read_host_name()?,
        advertise_address: choose_advertise_address(args, &names),
        names: names.iter().map(ToString::to_string).collect(),
        description: None,
        // Only controllers and agents report a feature level.
        level: 0,
    };
    let joined =
        join_with_retries(&args.join, token, &details, directory).await.context("cannot join the cluster")?;
    save_controllers(&joined.controllers, directory.path())?;
    Ok(joined)
}

/// Returns `HOST:PORT` at which other machines reach the registry.
pub(crate) fn find_address(args: &ServeArgs) -> Result<String> {
    Ok(choose_advertise_address(args, &choose_certificate_names(args)?))
}

/// Returns the names for the certificate.
fn choose_certificate_names(args: &ServeArgs) -> Result<Vec<SubjectName>> {
    if args.advertise.is_empty() {
        let mut names = vec![
            read_host_name()?.parse().context("this machine's host name is not valid: use --advertise")?,
        ];
        if !args.listen.ip().is_unspecified() {
            names.push(SubjectName::Ip(args.listen.ip()));
        }
        return Ok(names);
    }
    let parse = |text: &String| SubjectName::from_address(text).context("invalid --advertise");
    args.advertise.iter().map(parse).collect()
}

/// Returns the address at which others reach the registry: the first name, with its own port or the port of
/// `--listen`.
fn choose_advertise_address(args: &ServeArgs, names: &[SubjectName]) -> String {
    let port = match args.advertise.first().and_then(|text| text.rsplit_once(':')) {
        // In an IPv6 address without brackets, the last colon does not separate a port.
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => port.parse().ok(),
        _ => None,
    };
    let port: u16 = port.unwrap_or(args.listen.port());
    match names.first() {
        Some(SubjectName::Ip(ip)) => std::net::SocketAddr::new(*ip, port).to_string(),
        Some(name) => format!("{name}:{port}"),
        None => String::new(),
    }
}

fn read_host_name() -> Result<String> {
    let name = nix::unistd::gethostname().context("cannot read this machine's host name")?;
    Ok(name.to_string_lossy().into_owned())
}

/// Logs a warning for each name that is missing in the certificate. Renewal keeps a certificate's names, so
/// new ones require a new identity.
fn warn_of_missing_names(credentials: &Credentials, args: &ServeArgs, directory: &Path) {
    let Ok(wanted) = choose_certificate_names(args) else { return };
    for name in wanted.iter().filter(|name| !credentials.leaf().names.contains(name)) {
        tracing::warn!(
            %name,
            directory = %directory.display(),
            "the certificate does not contain this name: remove only this directory, which has no images, and join again to get a new certificate"
        );
    }
}

/// Stores the addresses of the controllers after each change, so that the next start finds the controllers
/// that have joined or moved.
async fn save_changed_controllers(dialer: Dialer, directory: PathBuf) {
    let mut saved = Vec::new();
    loop {
        let mut current = dialer.addresses();
        current.sort();
        if current != saved {
            if let Err(error) = save_controllers(&current, &directory) {
                tracing::warn!("{error:#}: after a restart, the registry may need --join");
            }
            saved = current;
        }
        tokio::time::sleep(SAVE_INTERVAL).await;
    }
}

fn save_controllers(addresses: &[String], directory: &Path) -> Result<()> {
    let path = directory.join(CONTROLLERS_FILE);
    write_atomically(&path, addresses.join("\n").as_bytes(), 0o600, Durability::Full)
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Returns the configured controllers, and the stored ones.
fn read_controllers(configured: &[String], directory: &Path) -> Result<Vec<String>> {
    let path = directory.join(CONTROLLERS_FILE);
    let saved = if_exists(std::fs::read_to_string(&path));
    let saved = saved.with_context(|| format!("cannot read {}", path.display()))?.unwrap_or_default();
    let configured = configured.iter().map(String::as_str);
    let controllers: BTreeSet<_> = configured.chain(saved.lines()).filter(|line| !line.is_empty()).collect();
    Ok(controllers.into_iter().map(str::to_owned).collect())
}
