//! Part of `wharf machine add`: creates a cluster on the first machine, and a context for it on this
//! computer. A context is a named file with the addresses and credentials for one cluster.

use super::{Addition, advise};
use crate::{
    client_addresses::format_address,
    contexts::{Contexts, DEFAULT_CONTEXT},
    facts::{CONTROLLER, Machine},
    failure::{Failure, Result, UNREACHABLE},
    login::{EnvironmentLogin, GlobalOptions},
    output::print_line,
};
use wharf_identity::ClientContext;

pub(super) const CONTROLLER_PORT: u16 = 7400;
pub(super) const REGISTRY_PORT: u16 = 5000;

/// Returns the name of the context to create, or `None` if the user has a cluster already. A context is
/// created if `--context` names one that does not exist, or if the user has neither a context nor a login in
/// environment variables.
pub(super) fn find_new_context(options: GlobalOptions<'_>) -> Result<Option<String>> {
    if options.context.is_none() && EnvironmentLogin::is_requested() {
        return Ok(None);
    }
    let contexts = Contexts::open()?;
    Ok(match options.context {
        Some(name) => (!contexts.contains(name)?).then(|| name.to_owned()),
        None => contexts.names()?.is_empty().then(|| DEFAULT_CONTEXT.to_owned()),
    })
}

/// Creates the cluster unless it exists, and saves its context.
pub(super) async fn create_cluster(first: &Addition, name: &str) -> Result<()> {
    let Machine { shell, facts } = &first.machine;
    // The machine is the founder if it has no controller yet, or if its controller was started with
    // `--bootstrap` in an earlier attempt. Otherwise its controller has joined an existing cluster. Then only
    // the context is created, without a registry.
    let is_founder = facts.find_id(CONTROLLER).is_none() || facts.has("feature", "bootstrap");
    if is_founder {
        eprintln!("{}: starting the cluster", shell.name);
        shell.call(&["create_cluster", &first.address]).await?;
    }
    save_context(first, name, is_founder).await
}

/// Saves the admin's context of the machine's controller. A founder also has the cluster's registry.
pub(super) async fn save_context(first: &Addition, name: &str, is_founder: bool) -> Result<()> {
    let shell = &first.machine.shell;
    let text = shell.call(&["print_admin_context"]).await?;
    // The parser's error is discarded, because its message could quote the private key.
    let context =
        serde_json::from_str::<ClientContext>(&text).ok().filter(|context| context.credentials().is_ok());
    let mut context = context.ok_or_else(|| {
        Failure::failed(format!(
            "{}: /var/lib/wharf/controller/admin.json is damaged; delete it, and restart wharf-controller",
            shell.name
        ))
    })?;
    name.clone_into(&mut context.name);
    // `create_cluster` has started a registry on the same host as the controller. If the machine has moved
    // since, the registry has kept its name.
    let registry = match context.addresses.first().and_then(|address| address.rsplit_once(':')) {
        Some((host, _)) if is_founder => {
            let kept = first.machine.facts.find("registry_name");
            Some(kept.map_or_else(|| format!("{host}:{REGISTRY_PORT}"), str::to_owned))
        }
        _ => None,
    };
    // The addresses that the cluster itself knows. They are saved separately, so that later updates of the
    // context do not drop the public address.
    let reported = context.addresses.clone();
    // In a cloud, this computer often reaches only the public address, which the machine does not know.
    let public = shell.find_host().await.map(|host| format_address(&host, CONTROLLER_PORT));
    if let Some(public) = public.filter(|address| !context.addresses.contains(address)) {
        context.addresses.insert(0, public);
    }

    let contexts = Contexts::open()?;
    // If the user has a selected context, it stays selected, so that commands without --context keep using
    // the same cluster.
    let current =
        contexts.select(/* given */ None).ok().filter(|current| contexts.contains(current).unwrap_or(false));
    contexts.save(&context)?;
    contexts.save_reported_addresses(name, &reported)?;
    contexts.update_settings(|settings| {
        settings.current = current.or_else(|| Some(name.to_owned()));
        if let Some(registry) = registry {
            settings.registries.insert(name.to_owned(), registry);
        }
    })?;
    print_line(&format!("context {name} added"))
}

/// Adds advice about firewalls to the failure for an unreachable controller.
pub(super) fn explain_unreachable(failure: Failure) -> Failure {
    match failure.exit_code {
        UNREACHABLE => advise(
            failure,
            &format!(
                "This computer must reach port {CONTROLLER_PORT}/tcp of the controller; open it in the firewalls"
            ),
        ),
        _ => failure,
    }
}
