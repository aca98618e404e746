//! `wharf context`: manages the clusters that this user can connect to. A *context* is a local file with the
//! addresses of one cluster and the user's credentials for it.

mod docker;

use crate::{
    cli::{ContextCommand, ListArgs},
    client::Client,
    contexts::Contexts,
    failure::{Failure, Result, format_error},
    login::EnvironmentLogin,
    output::{self, print_line},
    prompts::confirm,
};
use serde::Serialize;
use std::path::Path;
use wharf_identity::ClientContext;

/// Runs a subcommand of `wharf context`.
///
/// # Errors
/// If files cannot be read or written.
pub(crate) async fn run<'a>(
    open_client: impl Fn() -> Result<&'a Client>,
    command: ContextCommand,
) -> Result<()> {
    // A login through environment variables replaces the current context. It has no file, so it comes from
    // the client.
    if let ContextCommand::Docker { name: None, docker_name, host } = &command
        && EnvironmentLogin::is_requested()
    {
        return docker::create(&open_client()?.to_context(), docker_name.clone(), host.clone()).await;
    }
    let contexts = Contexts::open()?;
    match command {
        ContextCommand::Ls { list: args } => list(&contexts, &args),
        ContextCommand::Use { name } => {
            // Fails if the context does not exist.
            contexts.load(&name)?;
            Ok(contexts.update_settings(|settings| settings.current = Some(name))?)
        }
        ContextCommand::Show { name } => show(&contexts, name.as_deref()),
        ContextCommand::Add { file, name, make_current, force } => {
            add(&contexts, &file, name, make_current, force)
        }
        ContextCommand::Set { name, registry, addresses } => {
            if registry.is_none() && addresses.is_empty() {
                return Err(Failure::usage("no option is given; use --registry or --addresses"));
            }
            let mut changed = contexts.load(&name)?;
            if !addresses.is_empty() {
                changed.addresses = addresses;
                contexts.save(&changed)?;
            }
            if let Some(registry) = registry {
                contexts.update_settings(|settings| {
                    settings.registries.insert(name, registry);
                })?;
            }
            Ok(())
        }
        // Creates a context of the command `docker` for the same cluster.
        ContextCommand::Docker { name, docker_name, host } => {
            let context = contexts.load(&contexts.select(name.as_deref())?)?;
            docker::create(&context, docker_name, host).await
        }
        ContextCommand::Rm { name, yes } => {
            // Fails before the question if the context does not exist.
            contexts.load(&name)?;
            confirm(&format!("Remove context {name} and its private key?"), yes).await?;
            Ok(contexts.remove(&name)?)
        }
    }
}

fn add(
    contexts: &Contexts,
    file: &Path,
    name: Option<String>,
    make_current: bool,
    force: bool,
) -> Result<()> {
    let mut added = ClientContext::load(file).map_err(|error| Failure::failed(format_error(&error)))?;
    if let Some(name) = name {
        added.name = name;
    }
    // Compares the cluster ids in the certificates. The CA does not identify a cluster, because it can be
    // rotated.
    let find_cluster = |context: &ClientContext| {
        context.credentials().ok().map(|credentials| credentials.identity().cluster.clone())
    };
    let belongs_to_other =
        contexts.load(&added.name).is_ok_and(|known| find_cluster(&known) != find_cluster(&added));
    if belongs_to_other && !force {
        return Err(Failure::conflict(format!(
            "context {} already exists for another cluster; use --name to choose another name, or --force to replace it",
            added.name
        )));
    }
    contexts.save(&added)?;
    if make_current {
        contexts.update_settings(|settings| settings.current = Some(added.name.clone()))?;
    }
    print_line(&format!("context {} added", added.name))
}

/// Output of `wharf context ls`. It must not contain the private key.
#[derive(Serialize)]
struct ContextOutput {
    name: String,
    current: bool,
    addresses: Vec<String>,
    registry: Option<String>,
    /// Reason why the context cannot be used.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
}

fn list(contexts: &Contexts, args: &ListArgs) -> Result<()> {
    let settings = contexts.settings()?;
    let mut all = Vec::new();
    for name in contexts.names()? {
        let (addresses, problem) = match contexts.load(&name) {
            Ok(context) => (context.addresses, None),
            Err(failure) => (Vec::new(), Some(failure.message)),
        };
        let current = settings.current.as_deref() == Some(&name);
        let registry = settings.registries.get(&name).cloned();
        all.push(ContextOutput { name, current, addresses, registry, problem });
    }
    output::print_list(&all, args, &["NAME", "CURRENT", "CONTROLLERS", "REGISTRY"], |context| {
        let current = if context.current { "*" } else { "" };
        let addresses = context.problem.clone().unwrap_or_else(|| context.addresses.join(","));
        vec![
            context.name.clone(),
            current.to_owned(),
            addresses,
            context.registry.clone().unwrap_or_default(),
        ]
    })
}

fn show(contexts: &Contexts, name: Option<&str>) -> Result<()> {
    let name = contexts.select(name)?;
    let context = contexts.load(&name)?;
    let credentials = context.credentials().map_err(|error| Failure::failed(format_error(&error)))?;
    let settings = contexts.settings()?;
    let identity = credentials.identity();
    print_line(&format!("name: {name}"))?;
    print_line(&format!("cluster: {}", identity.cluster))?;
    print_line(&format!("identity: {} ({})", identity.id, identity.role))?;
    print_line(&format!("controllers: {}", context.addresses.join(",")))?;
    print_line(&format!("registry: {}", settings.registries.get(&name).map_or("", String::as_str)))
}
