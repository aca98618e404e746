//! `wharf update`: changes a single service, or installs the new images of a stack.

use crate::{
    cli::Update,
    client::{Client, into_services, into_stacks, list_request, request_id},
    failure::{Failure, Result},
    interact::resolve_env,
    names,
    prompts::confirm,
    registries::Registries,
    steps::{
        follow::{self, Scope},
        images::full_names::FullNames,
        stacks::{image_names, new_images, pin, plan, published},
        versions::get_service,
    },
};
use std::time::Duration;
use wharf_client::{
    images::{CurrentImages, ShortNames},
    outdated::{describe_missing_answer, warn_of_pins},
};
use wharf_proto::v1::{ApplyStackRequest, ContainerSpec, GetRequest, Kind, PlannedNote, StackSpec};

/// Shows the plan for a changed service, asks for confirmation, applies the change, and waits until the new
/// tasks run.
///
/// # Errors
/// If the service does not exist, the stack was changed in the meantime, or tasks fail.
pub(crate) async fn update(client: &Client, args: Update, wait_timeout: Duration) -> Result<()> {
    if args.image.is_none() && args.env.is_empty() && args.env_rm.is_empty() {
        return Box::pin(update_stack(client, &args, wait_timeout)).await;
    }
    let name = names::resolve_service(client, &args.service).await?;
    let (stack, short_name) =
        name.split_once('/').ok_or_else(|| Failure::usage(format!("{name} is not a service")))?;
    // Request the version before the service, so that a change of the stack in between is detected.
    let version = stack_version(client, stack).await?;
    let mut spec = get_service(client, &name).await?.spec.unwrap_or_default();
    if let Some(container) = spec.template.as_mut().and_then(|template| template.container.as_mut()) {
        change_container(container, &args);
    }
    let services = [(short_name.to_owned(), spec)].into();
    let mut changed = StackSpec { name: stack.to_owned(), services, ..StackSpec::default() };
    let notes = match &args.image {
        Some(image) => change_image(client, &mut changed, image, &args).await?,
        None => Vec::new(),
    };
    apply_changes(client, changed, version, notes, &args, wait_timeout).await
}

/// Gives the services of a stack the new images of their tags, in one release.
async fn update_stack(client: &Client, args: &Update, wait_timeout: Duration) -> Result<()> {
    // Without a change for a service, the name means the stack, also if one of its services has that name.
    let stack = args.service.strip_suffix('/').unwrap_or(&args.service);
    let services =
        into_services(client.get(&GetRequest { brief: true, ..list_request(Kind::Service) }).await?);
    if !services.iter().any(|service| service.stack == stack) {
        names::resolve_service(client, stack).await?;
        return Err(Failure::usage(
            "no change is given; use --image, --env or --env-rm, or name a stack to install its new images",
        ));
    }
    let version = stack_version(client, stack).await?;
    let mut rows = new_images::check(client, stack).await?;
    new_images::print_new_images(stack, &rows)?;
    let changed = client.prepare_new_images(stack, &rows).await?;
    if !changed.services.is_empty() {
        apply_changes(client, changed, version, warn_of_pins(&rows), args, wait_timeout).await?;
        if !args.plan {
            Box::pin(new_images::renew_notes(client, stack, &mut rows)).await;
        }
    }
    new_images::print_lines_to_change(&rows)?;
    // The update is complete without the higher tags.
    for row in rows.iter_mut().filter(|row| row.error.is_empty()) {
        if let Some(reason) = describe_missing_answer(row) {
            eprintln!("warning: {} was {reason}", row.service);
            row.tags_error.clear();
        }
    }
    new_images::require_answers(&rows)
}

/// Plans and applies new specs of some services, if their stack still has `version`, and waits for them.
async fn apply_changes(
    client: &Client,
    mut changed: StackSpec,
    version: u64,
    notes: Vec<PlannedNote>,
    args: &Update,
    wait_timeout: Duration,
) -> Result<()> {
    changed.skips_point = args.no_restore_point;
    let stack = &changed.name.clone();
    let names = Vec::from_iter(changed.services.keys().map(|name| format!("{stack}/{name}")));
    let mut planned = client.plan_changes(&changed, args.show_values).await?;
    planned.notes.extend(notes);
    if planned.version != version {
        return Err(Failure::conflict(format!(
            "stack {stack} was changed in the meantime; run the command again"
        )));
    }
    planned.has_unshown_loss &= !args.accept_loss;
    plan::print_plan(stack, &planned)?;
    if args.plan || !wharf_proto::plans::has_changes(&planned) {
        return Ok(());
    }
    plan::check_losses(&planned, args.accept_loss)?;
    confirm("Apply these changes?", args.yes).await?;
    let before = follow::record_state(client, &[stack.as_str()]).await?;
    let request = ApplyStackRequest {
        request_id: request_id(),
        // `changes` replaces only the named services, and `spec` would replace the whole stack.
        spec: None,
        expected_version: Some(version),
        changes: Some(changed),
        accepts_loss: args.accept_loss,
        compose: None,
    };
    client.write(request, async |mut api, request| api.apply_stack(request).await).await?;
    if args.detach {
        return Ok(());
    }
    follow::wait_until_running(client, &Scope::Services(names.clone()), &before, wait_timeout).await?;
    for name in &names {
        published::check_service_ports(client, stack, name).await?;
    }
    Ok(())
}

/// Gives the service in `changed` a new image, with its registry and digest. Returns notes for the plan.
///
/// # Errors
/// If the image does not exist, or would come from another registry than before and the user does not agree.
async fn change_image(
    client: &Client,
    changed: &mut StackSpec,
    image: &str,
    args: &Update,
) -> Result<Vec<PlannedNote>> {
    let registries = Registries::fetch(client).await?;
    let full_name = registries.resolve_image(client, image).await?;
    // `ShortNames` records whether the user has left out the registry, so it must see the name as it was
    // typed.
    set_image(changed, image);
    let short_names = ShortNames::find(changed);
    set_image(changed, &full_name);
    // A move means that such a name now leads to another registry, which may have a stranger's image.
    let mut current = CurrentImages::fetch(client, &changed.name).await?;
    let moves = short_names.list_moves(changed, &current, registries.list());
    if args.plan {
        image_names::warn_about_moves(&moves);
    } else {
        image_names::confirm_moves(&moves, args.yes).await?;
    }
    // Somebody else may have changed the service during the question.
    if !moves.is_empty() {
        current = CurrentImages::fetch(client, &changed.name).await?;
    }
    // Adds the digest of the tag, so that all tasks run the same image.
    let unpinned = pin::pin_images(client, &registries, &current, changed, args.resolve_image).await;
    if let Some(missing) = unpinned.missing.first() {
        return Err(Failure::not_found(format!("{}; nothing was changed", missing.cause)));
    }
    Ok(unpinned.notes)
}

fn set_image(changed: &mut StackSpec, name: &str) {
    for image in wharf_client::images::list_images(changed) {
        name.clone_into(&mut image.container.image);
    }
}

fn change_container(container: &mut ContainerSpec, args: &Update) {
    for name in &args.env_rm {
        container.environment.remove(name);
    }
    for variable in resolve_env(args.env.clone()) {
        if let Some((name, value)) = variable.split_once('=') {
            container.environment.insert(name.to_owned(), value.to_owned());
        }
    }
}

async fn stack_version(client: &Client, stack: &str) -> Result<u64> {
    let request = GetRequest { names: vec![stack.to_owned()], ..list_request(Kind::Stack) };
    Ok(into_stacks(client.get(&request).await?).first().map_or(0, |stack| stack.version))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{Cli, Command};
    use clap::Parser;

    #[test]
    fn variables_are_set_and_removed() {
        let line = ["wharf", "update", "web", "--env", "A=b=c", "-e", "NEW=", "--env-rm", "OLD"];
        let Command::Update(args) = Cli::try_parse_from(line).unwrap().command else {
            panic!("the command is update")
        };
        let variables = |all: &[(&str, &str)]| {
            all.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
        };
        let environment = variables(&[("A", "1"), ("OLD", "2"), ("STAYS", "3")]);
        let mut container = ContainerSpec { environment, ..ContainerSpec::default() };
        change_container(&mut container, &args);
        assert_eq!(container.environment, variables(&[("A", "b=c"), ("NEW", ""), ("STAYS", "3")]));
    }
}
