//! `wharf image`: manages images in registries, on nodes and in the local store on this machine.
//!
//! This file dispatches the subcommands, and completes image names that have no registry. Two settings apply
//! to such names: the registry of the user's context (the stored connection to a cluster), and the cluster's
//! default registry. `client` is `None` if the command runs without a cluster.

mod archive;
pub mod build;
mod import;
mod inspect;
pub mod nodes;
mod progress;
mod remove;
mod transfer;
mod updates;

use crate::{
    cli::ImageCommand,
    client::Client,
    failure::{Failure, Result},
    registries::Registries,
    steps::images::{
        full_names::FullNames,
        list,
        names::{parse_name, parse_target},
        nodes::pull,
        registry::REGISTRIES_TIMEOUT,
    },
};
use wharf_image::{ImageName, Images};
use wharf_model::explicit_registry;

/// Returns whether a command uses the nodes of a cluster.
fn needs_cluster(command: &ImageCommand) -> bool {
    match command {
        ImageCommand::Build(_) | ImageCommand::Prune { .. } | ImageCommand::Updates(_) => true,
        ImageCommand::Pull(args) => args.nodes.selected().is_some(),
        ImageCommand::Ls(args) => args.nodes.selected().is_some(),
        _ => false,
    }
}

/// Runs a subcommand of `wharf image`.
///
/// # Errors
/// If the registry rejects the request or is unreachable.
pub(crate) async fn run<'a>(
    open_client: impl Fn() -> Result<&'a Client>,
    command: ImageCommand,
) -> Result<()> {
    // Most commands also work without a cluster. They then lack the cluster's CA, so they only trust the CAs
    // of the operating system.
    let client = match open_client() {
        Ok(client) => Some(client),
        // These commands need a cluster, and report this error themselves below.
        Err(_) if needs_cluster(&command) => None,
        Err(failure) => {
            eprintln!("warning: continuing without a cluster: {}", failure.message);
            None
        }
    };
    match command {
        ImageCommand::Build(args) => build::build(open_client()?, *args).await,
        ImageCommand::Import(args) => import::import(client, *args).await,
        ImageCommand::Push(args) => {
            transfer::push_from_local_store(client, &args.name, args.target.as_deref(), &args.registry).await
        }
        ImageCommand::Pull(args) => match args.nodes.selected() {
            Some(nodes) => pull(open_client()?, nodes, &args.name, /* prints_digests */ true).await,
            None => transfer::pull(client, &args.name, args.platform.as_deref(), &args.registry).await,
        },
        ImageCommand::Ls(args) => match args.nodes.selected() {
            Some(nodes) => nodes::list(open_client()?, nodes, &args.list).await,
            None => list::list(client, args).await,
        },
        ImageCommand::Prune { all, unused_for, nodes, yes } => {
            nodes::prune(open_client()?, &nodes, all, unused_for, yes).await
        }
        ImageCommand::Updates(args) => updates::run(open_client()?, args).await,
        ImageCommand::Inspect(args) => inspect::inspect(client, args).await,
        ImageCommand::History(args) => inspect::history(client, args).await,
        ImageCommand::Tag { source, target, registry } => {
            inspect::tag(client, &source, &target, &registry).await
        }
        ImageCommand::Save(args) => archive::save(client, args).await,
        ImageCommand::Load(args) => archive::load(client, args).await,
        ImageCommand::Rm { name, local: true, .. } => remove::remove_local(client, &name).await,
        ImageCommand::Rm { name, local: false, yes, registry } => {
            remove::remove(client, &name, yes, &registry).await
        }
    }
}

/// Returns the full name of an image to read. As in Compose files and for `wharf run`, a name without a
/// registry refers to the context's registry if that has the image, and otherwise to the cluster's default
/// one.
async fn resolve_source(client: Option<&Client>, name: &str) -> Result<ImageName> {
    let client = match client {
        Some(client) if explicit_registry(name).is_none() => client,
        _ => return parse_name(name),
    };
    match fetch_registries(client, name).await {
        Ok(registries) => parse_name(&registries.resolve_image(client, name).await?),
        // The cluster's default registry is unknown, but it does not matter if the context's registry has the
        // image. With empty settings, `resolve_image` changes the name only in that case.
        Err(failure) => {
            let resolved = Registries::default().resolve_image(client, name).await?;
            let is_in_context_registry = resolved != name;
            if is_in_context_registry { parse_name(&resolved) } else { Err(failure) }
        }
    }
}

/// Returns the full name of an image to write or to remove. A name without a registry refers to the context's
/// registry, or to the cluster's default one if the context has none.
async fn resolve_target(client: Option<&Client>, name: &str) -> Result<ImageName> {
    match client {
        Some(client) if client.registry.is_none() && explicit_registry(name).is_none() => {
            fetch_registries(client, name).await?.resolve_target(client, name)
        }
        _ => parse_target(client, name),
    }
}

/// Returns the cluster's registry settings. `name` is the image that needs them, for the error message.
///
/// Fails if the cluster does not answer. Falling back to Docker Hub would be dangerous: a pull could get a
/// stranger's image, and a push could publish a private one.
async fn fetch_registries(client: &Client, name: &str) -> Result<Registries> {
    let fetched = match client.connect().await {
        Ok(()) => tokio::time::timeout(REGISTRIES_TIMEOUT, Registries::fetch(client))
            .await
            .unwrap_or_else(|_| Err(Failure::unreachable("no leader responds"))),
        Err(failure) => Err(failure),
    };
    fetched.map_err(|mut failure| {
        failure.message = format!(
            "cannot ask the cluster for its default registry: {}; try again, or write {name} with its registry",
            failure.message
        );
        failure
    })
}

/// Returns the full name of an image in the local store. A name without a registry refers to the context's
/// registry if the store has such an image, and otherwise to Docker Hub.
fn resolve_local(client: Option<&Client>, images: &Images, name: &str) -> Result<ImageName> {
    let in_context = parse_target(client, name)?;
    if images.get(&in_context).is_some() { Ok(in_context) } else { parse_name(name) }
}
