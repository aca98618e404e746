//! `wharf compose pull` and `wharf compose build`.

use super::Invocation;
use crate::{
    cli::{
        ProgressMode,
        compose::{Build, Pull},
    },
    failure::{Failure, Result},
    interact::resolve_env,
    project::{Warnings, load_stack},
    registries::Registries,
    steps::stacks::{
        builds::build_images, image_names::resolve_image_names, permits::check_before_builds,
        pin::LocalResolver, pulled_images,
    },
};
use futures::future::join_all;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::timeout;
use wharf_client::{
    apply::Stack,
    images::{CurrentImages, Resolver, list_images},
    selection::add_dependencies,
};
use wharf_compose::{BuildContext, Project};

/// Longest wait for a registry.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the services `names`, or all.
fn select(project: &Project, names: &[String], has_dependencies: bool) -> BTreeSet<String> {
    if names.is_empty() {
        project.services.keys().cloned().collect()
    } else if has_dependencies {
        add_dependencies(project, names)
    } else {
        names.iter().cloned().collect()
    }
}

pub(super) async fn pull(invocation: Invocation<'_>, args: &Pull) -> Result<()> {
    let (client, names) = (invocation.client, &args.services.names);
    let Stack { mut spec, project, intent, .. } =
        load_stack(&invocation.args.files, names, Warnings::Hidden)?;
    let (current, registries) = CurrentImages::fetch_with_registries(client, &spec.name).await?;
    let registries = Registries::from(registries);
    resolve_image_names(client, &registries, &current, &mut spec, &project, /* builds_now */ false).await?;
    let mut outside = BTreeMap::new();
    for image in list_images(&mut spec) {
        if intent.outside_services.iter().any(|name| name == image.service) {
            outside.insert(image.service.to_owned(), image.container.image.clone());
        }
    }
    let selected = select(&project, names, args.include_deps);
    let wanted = BTreeSet::from_iter(selected.iter().filter_map(|name| outside.get(name)));
    let resolver = LocalResolver::new(client, &registries);
    let answers =
        join_all(wanted.iter().map(|image| timeout(RESOLVE_TIMEOUT, resolver.resolve_tag(image)))).await;
    let (mut pulled, mut failures) = (BTreeMap::new(), Vec::new());
    for (image, answer) in wanted.into_iter().zip(answers) {
        let digest = match answer {
            Ok(Ok(resolved)) if !resolved.is_unconfirmed => resolved.digest,
            Ok(Err(cause)) => {
                failures.push(format!("cannot pull {image}: {cause}"));
                continue;
            }
            _ => {
                failures.push(format!("cannot pull {image}: its registry does not answer"));
                continue;
            }
        };
        // As on a Docker host, the image is new for all services that name it.
        for (service, _) in outside.iter().filter(|(_, other)| *other == image) {
            let pinned = format!("{image}@{digest}");
            if !args.quiet {
                let is_present = current.find(service, image) == Some(&pinned);
                let state = if is_present { "is up to date" } else { "is new, and the next up takes it" };
                eprintln!("{service}: {image} {state}");
            }
            pulled.insert(service.clone(), pinned);
        }
    }
    if !pulled.is_empty() && !invocation.args.dry_run {
        pulled_images::add(client, &spec.name, pulled)?;
    }
    if !failures.is_empty() && !args.ignore_pull_failures {
        return Err(Failure::failed(failures.join("\n")));
    }
    for failure in failures {
        eprintln!("warning: {failure}");
    }
    Ok(())
}

pub(super) async fn build(invocation: Invocation<'_>, args: &Build) -> Result<()> {
    invocation.reject_dry_run()?;
    let (client, names) = (invocation.client, &args.services.names);
    let stack = load_stack(&invocation.args.files, names, Warnings::Shown)?;
    let Stack { mut spec, mut project, .. } = crate::decryption::decrypt_stack(client, stack).await?;
    let (current, registries) = CurrentImages::fetch_with_registries(client, &spec.name).await?;
    let registries = Registries::from(registries);
    resolve_image_names(client, &registries, &current, &mut spec, &project, /* builds_now */ true).await?;
    let mut selected = select(&project, names, args.with_dependencies);
    selected.extend(list_base_services(&project, &selected));
    let variables = resolve_env(args.build_arg.clone());
    for service in project.services.values_mut() {
        if !selected.contains(&service.name) {
            service.build = None;
        }
        let Some(build) = &mut service.build else { continue };
        build.no_cache |= args.no_cache;
        build.pull |= args.pull;
        build.args.extend(variables.iter().map(|text| split_pair(text)));
        build.ssh.extend(args.ssh.iter().map(|text| split_pair(text)));
    }
    if project.services.values().all(|service| service.build.is_none()) {
        eprintln!("warning: there is no service to build");
        return Ok(());
    }
    let progress =
        if args.quiet { ProgressMode::Quiet } else { args.progress.unwrap_or(invocation.args.progress) };
    check_before_builds(client, &registries, &spec, &project).await?;
    build_images(client, &registries, &mut spec, &project, progress).await
}

/// Returns the services whose images are contexts of the builds of these services.
fn list_base_services(project: &Project, names: &BTreeSet<String>) -> Vec<String> {
    let builds = names.iter().filter_map(|name| project.services.get(name)?.build.as_ref());
    let contexts = builds.flat_map(|build| build.additional_contexts.values());
    let find_service = |context: &BuildContext| {
        if let BuildContext::Service(name) = context { Some(name.clone()) } else { None }
    };
    contexts.filter_map(find_service).collect()
}

fn split_pair(text: &str) -> (String, String) {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    (key.to_owned(), value.to_owned())
}
