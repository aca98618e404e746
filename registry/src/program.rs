//! Entry point of `wharf-registry`.

mod args;
mod certificate;
mod collector;
mod membership;
mod users;

use std::process::ExitCode;
use std::sync::Arc;
use wharf_units::text::clean_message;

use anyhow::{Context, Result, ensure};
use clap::{CommandFactory, FromArgMatches};
use rustls::ServerConfig;
use tokio::signal::unix::{SignalKind, signal};
use wharf_identity::Protocols;

use crate::options::store_immutable_tags;
use crate::replication::Replication;
use crate::{AnonymousAccess, CacheSettings, Cluster, Limits, Location, Server, Settings};
use args::{Args, Command, ServeArgs};

/// Runs the program with the arguments of the process. `version` is the text for `--version`.
///
/// This function is in the library and not in `main.rs`, because the body of an `async fn` is compiled in the
/// crate that polls it. This way, the server's code is compiled with the library.
#[must_use]
pub fn run_program(version: &'static str) -> ExitCode {
    let matches = Args::command().version(version).get_matches();
    let args = Args::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    wharf_logging::start_log(tracing_subscriber::EnvFilter::new(&args.log));
    let runtime = match tokio::runtime::Runtime::new().context("cannot start the async runtime") {
        Ok(runtime) => runtime,
        Err(error) => return report_failure(&error),
    };
    let result = runtime.block_on(async {
        match args.command {
            Some(Command::Gc(args)) => collector::run(args).await,
            Some(Command::Untagged { repository, store }) => {
                collector::list_untagged(&repository, &store).await
            }
            Some(Command::User(command)) => users::run(command).await,
            None => serve(args.serve).await,
        }
    });
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => report_failure(&error),
    }
}

fn report_failure(error: &anyhow::Error) -> ExitCode {
    eprintln!("wharf-registry: {}", clean_message(&format!("{error:#}")));
    ExitCode::FAILURE
}

async fn serve(args: ServeArgs) -> Result<()> {
    let mut stop = std::pin::pin!(listen_for_stop()?);
    let cluster = tokio::select! {
        cluster = membership::join_or_load(&args) => cluster?,
        // Joining waits until a controller responds. A signal stops the registry during this time, too.
        () = &mut stop => return Ok(()),
    };
    let tls = build_tls_config(&args, cluster.as_ref())?;
    let scheme = if tls.is_some() { "https" } else { "http" };
    warn_of_access(&args, scheme);
    let mut server = Server::start(build_settings(&args, tls, cluster.clone())).await?;
    // `wharf-registry gc` and other replicas can collect garbage in the same store. These two records tell
    // them which tags are immutable, and which cluster they have to ask for the images in use.
    store_immutable_tags(&server.storage(), &args.immutable_tags).await?;
    collector::store_cluster(&server.storage(), &args.store.location(), cluster.as_ref()).await?;
    let replication = start_replication(&mut server, &args, cluster.as_ref()).await?;
    if let Some(interval) = collector::choose_interval(&args, cluster.as_ref()) {
        let retention = args.retention.clone();
        let grace = args.gc_grace.into();
        // It runs until the process exits.
        tokio::spawn(collector::run_at_intervals(
            server.storage(),
            cluster,
            replication,
            retention,
            grace,
            interval,
        ));
    }
    let storage = args.store.location();
    tracing::info!(listen = %server.local_addr(), scheme, %storage, "registry is ready");
    server.run(stop).await;
    tracing::info!("registry stopped");
    Ok(())
}

/// Starts to take part in replication, in which the cluster's leader makes this registry the primary or a
/// standby. Returns `None` if replication is impossible: it needs a cluster, TLS, and a store in a directory.
async fn start_replication(
    server: &mut Server,
    args: &ServeArgs,
    cluster: Option<&Cluster>,
) -> Result<Option<Arc<Replication>>> {
    let is_possible = matches!(args.store.location(), Location::Directory(_)) && !args.plain_http;
    let cluster = match cluster {
        Some(cluster) if is_possible => cluster,
        _ => {
            ensure!(
                args.standby_for.is_none(),
                "--standby-for needs a member of a cluster (--join), TLS, and a store in a directory"
            );
            return Ok(None);
        }
    };
    let address = membership::find_address(args)?;
    let options = collector::list_store_options(args, &address);
    let replication =
        Replication::open(server.storage(), cluster.clone(), address, args.standby_for.clone(), options);
    let replication = Arc::new(replication.await?);
    replication.report_at_start().await;
    server.set_replication(Arc::clone(&replication));
    // It runs until the process exits.
    tokio::spawn(Arc::clone(&replication).run());
    Ok(Some(replication))
}

fn build_settings(args: &ServeArgs, tls: Option<Arc<ServerConfig>>, cluster: Option<Cluster>) -> Settings {
    Settings {
        listen: args.listen,
        data_dir: args.store.data_dir.clone(),
        location: args.store.location(),
        limits: Limits {
            max_blob: args.max_blob_bytes,
            upload_ttl: args.upload_ttl.into(),
            immutable_tags: args.immutable_tags.clone(),
        },
        tls,
        anonymous: args.anonymous_access(),
        external_url: args.external_url.clone(),
        cache: CacheSettings {
            upstreams: args.cache.clone(),
            docker_config: args.registry_config.clone(),
            cluster,
            ..CacheSettings::default()
        },
    }
}

fn warn_of_access(args: &ServeArgs, scheme: &str) {
    if args.allow_everyone {
        tracing::warn!("--allow-everyone: everyone who reaches the port can pull, push and delete images");
    } else if scheme == "http" && !args.listen.ip().is_loopback() {
        tracing::warn!("--plain-http: passwords are sent without encryption");
    }
    if args.anonymous_access() == AnonymousAccess::None {
        tracing::info!("clients need an account or a certificate of the cluster, also to pull");
    }
}

/// Returns the TLS configuration for the arguments, or none for plain HTTP.
fn build_tls_config(args: &ServeArgs, cluster: Option<&Cluster>) -> Result<Option<Arc<ServerConfig>>> {
    let credentials = cluster.map(|cluster| &cluster.credentials);
    if let (Some(certificate), Some(key)) = (&args.tls_cert, &args.tls_key) {
        // `credentials` lets clients still identify themselves with certificates of the cluster.
        return certificate::load_server_config(certificate, key, credentials).map(Some);
    }
    if args.plain_http {
        return Ok(None);
    }
    if let Some(credentials) = credentials {
        return Ok(Some(wharf_identity::server_config(credentials, Protocols::Http2AndHttp1)?));
    }
    ensure!(
        args.listen.ip().is_loopback(),
        "{} can be reached from other machines, but there is no certificate: use --join and --token to get \
             one from your cluster, --tls-cert and --tls-key to set your own, --listen 127.0.0.1:5000 to serve only \
             this machine, or --plain-http to accept the risk",
        args.listen
    );
    Ok(None)
}

/// Returns a future that completes at the first signal that stops the registry.
fn listen_for_stop() -> Result<impl Future<Output = ()>> {
    let listen = |kind| signal(kind).context("cannot handle signals");
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}
