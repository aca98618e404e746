//! `wharf registry replace`: recovers from the loss of a registry, from the images that the nodes still have.
//!
//! 1. With `--machine`, start a new registry on that machine.
//! 2. If the replacement is a replica of the lost registry, promote it. It keeps the lost registry's name.
//! 3. Let the nodes push the images that services use to the replacement.
//! 4. If the replacement has another name, make it the mirror of the lost registry, so that existing image
//!    names keep working, and give it that registry's other roles.
//!
//! The command can be repeated after a failure in any step.
//!
//! A registry is known by its `host`, which is part of image names. It can have several replicas: the
//! `primary` serves that name, and the standbys copy it. A mirror is another registry that nodes try first.

use crate::{
    cli::ReplaceRegistry,
    client::Client,
    contexts::Contexts,
    failure::{Failure, Result},
    operations::registry_roles::{plan_settings, promote, wait_for_answer},
    output::{print_line, print_sentence},
    prompts::confirm,
    registries::{Registries, check_registry},
    steps::registry_logins::parse_host,
};
use wharf_machines::registry::RegistryMachine;
use wharf_model::DOCKER_HUB;
use wharf_proto::v1::{
    NodeImagesRequest, RefillRegistry, node_images_reply::Reply, node_images_request::What,
};

pub(super) async fn replace(client: &Client, args: &ReplaceRegistry) -> Result<()> {
    let lost = parse_host(&args.lost)?;
    let machine = match &args.machine {
        Some(word) => Some(RegistryMachine::inspect(client, word).await?),
        None => None,
    };
    let new = match &machine {
        Some(machine) => machine.format_registry_address(),
        None => parse_host(args.with.as_deref().unwrap_or_default())?,
    };
    if lost == DOCKER_HUB || new == DOCKER_HUB {
        return Err(Failure::usage(
            "Docker Hub cannot be replaced, and replaces no registry; see wharf registry set --mirror",
        ));
    }
    let registries = Registries::fetch(client).await?;
    // Refuse if the registry is not lost. But an answer proves nothing if it may come from the replacement.
    if !may_answer_from_replacement(&registries, &lost, &new) && check_registry(client, &lost).await.is_ok() {
        return Err(Failure::failed(format!(
            "registry {lost} still answers, and only the images of services would be copied; nothing was changed"
        )));
    }
    let is_replica = is_replica_of(&registries, &lost, &new);
    if let Some(machine) = &machine {
        machine.describe_plan().iter().try_for_each(|line| print_line(line))?;
    }
    confirm(&format!("Fill {new} from the nodes, and use it in place of {lost}?"), args.yes).await?;
    if let Some(machine) = &machine {
        machine.start_registry(client, /* primary */ None).await?;
    }
    // From here on, `new` is the name in image names. A promoted replica continues under the lost registry's
    // name.
    let new = if is_replica {
        promote(client, &lost, &new).await?;
        lost.clone()
    } else {
        new
    };
    wait_for_answer(client, &new).await?;
    let failures = fill(client, &lost, &new).await?;
    if lost != new {
        switch_to_new_name(client, &registries, &lost, &new).await?;
    }
    match failures {
        0 => Ok(()),
        _ => Err(Failure::failed(format!(
            "{new} lacks {failures} of the images that services use; build or push them again, or repeat this command when \
             more nodes are ready"
        ))),
    }
}

/// Returns whether a request for the registry `lost` may be answered by its replacement: because both have
/// the same address, or because an earlier run may have added a mirror or promoted the replacement.
fn may_answer_from_replacement(registries: &Registries, lost: &str, new: &str) -> bool {
    let has_mirrors = registries.list().any(|registry| registry.host == lost && !registry.mirrors.is_empty());
    let is_promoted = registries.list().any(|registry| registry.host == lost && registry.primary == new);
    lost == new || has_mirrors || is_promoted
}

/// Returns whether the registry `host` is replicated, and `address` is one of its replicas.
fn is_replica_of(registries: &Registries, host: &str, address: &str) -> bool {
    registries.list().any(|registry| {
        let mut replicas = [&registry.host, &registry.primary]
            .into_iter()
            .chain(&registry.standbys)
            .chain(&registry.standbys_behind);
        registry.host == host && !registry.primary.is_empty() && replicas.any(|replica| replica == address)
    })
}

/// Step 4: makes the cluster use `new` in place of `lost`. Also updates the user's context, if it pushes
/// images to the lost registry.
async fn switch_to_new_name(client: &Client, registries: &Registries, lost: &str, new: &str) -> Result<()> {
    for request in plan_settings(registries, lost, new) {
        client.write(request, async |mut api, request| api.set_registry(request).await).await?;
    }
    print_line(&format!("registry {new} replaces {lost}"))?;
    if client.has_stored_context() && client.registry.as_deref() == Some(lost) {
        let context = client.context.clone();
        let host = new.to_owned();
        Contexts::open()?.update_settings(|settings| drop(settings.registries.insert(context, host)))?;
        print_line(&format!("context {} uses it", client.context))?;
    }
    print_line(&format!("on other computers, run: wharf context set NAME --registry {new}"))
}

/// Has the nodes push the images. Returns the number of images that services use, and that are still missing.
async fn fill(client: &Client, lost: &str, new: &str) -> Result<usize> {
    let refill = RefillRegistry { lost: lost.to_owned(), replacement: new.to_owned() };
    let request = &NodeImagesRequest { nodes: Vec::new(), what: Some(What::Refill(refill)) };
    let mut replies = client.call(|mut api| async move { api.node_images(request.clone()).await }).await?;
    let mut failures = 0;
    while let Some(reply) = replies.message().await? {
        match reply.reply {
            Some(Reply::Copied(image)) => print_sentence(&format!("{}: pushed {image}", reply.node))?,
            // This reports an image that only a rollback would need, so it is not a failure.
            Some(Reply::Progress(text)) => eprintln!("warning: cannot restore {text}"),
            Some(Reply::Error(text)) => {
                eprintln!("error: cannot restore {text}");
                failures += 1;
            }
            _ => {}
        }
    }
    Ok(failures)
}
