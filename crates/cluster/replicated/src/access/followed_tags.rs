//! Finds the services in which a user's push would run with more rights than the user has.
//!
//! Whoever moves a tag chooses the program of each service that resolves it later. A person sees that in a
//! plan ([`describe_exposed_images`]). Where no admin sees a plan, the push is refused ([`find_follower`]).
//!
//! Registries do not record who has pushed an image, so the user may have pushed before the refusals began.
//! Therefore a source gives root only to digests that an admin has applied ([`check_source_images`]), and an
//! automatic update only to those that have appeared since ([`are_updates_guarded`]).

use super::{
    Action, ImageWrite, Privilege, Refusal, Rights, Subject, check_image_write,
    containers::{check_gains, list_reachable},
    find_socket_rights,
    images::find_unpermitted_push,
    is_permitted,
    privileges::list_container_privileges,
};
use crate::{state::State, update_policy::list_updated_services};
use std::collections::BTreeSet;
use wharf_model::{
    AccessKind, AccessValue, ContainerSpec, Service, ServiceName, StackSpec, mounts_socket, strip_digest,
};
use wharf_units::CommandLine;

/// Mounts that need a permit like any path of a node, but only tell a program the time zone.
const HARMLESS_MOUNTS: [&str; 2] = ["bind-ro:/etc/localtime", "bind-ro:/etc/timezone"];

/// Way in which a service gets a pushed image without an admin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Following {
    /// An image has no digest, so each new task resolves the tag.
    Unpinned,
    /// An automatic image update installs it.
    Updates,
    /// A Git source resolves the tag, for a commit that names it, or at the request of any user who may
    /// deploy the stack.
    Source,
}

/// Returns a service that would run a user's image with more rights than the user has. `is_written` selects
/// the images of the repository. A run is left out, because it has got its image once and for all.
pub(super) fn find_follower<'a>(
    state: &'a State,
    rights: &Rights,
    is_written: &dyn Fn(&str) -> bool,
) -> Option<(&'a Service, Following)> {
    let mut services = state.services().map(|service| &**service).filter(|service| !service.is_run());
    services.find_map(|service| {
        let container = &service.spec.template.container;
        let images = Vec::from_iter(container.list_images().filter(|image| is_written(image)));
        if images.is_empty() {
            return None;
        }
        if images.iter().any(|image| !image.contains('@')) && gives_more_rights(state, rights, service) {
            return Some((service, Following::Unpinned));
        }
        if is_written(&container.image) && do_updates_give_root(state, rights, service) {
            return Some((service, Following::Updates));
        }
        let is_exposed = is_resolved_by_source(state, service, &images) && gives_root(state, rights, service);
        is_exposed.then_some((service, Following::Source))
    })
}

fn do_updates_give_root(state: &State, rights: &Rights, service: &Service) -> bool {
    let mut updated = list_updated_services(state, service).into_iter();
    updated.any(|other| gives_root(state, rights, other) && may_authors_update(state, other))
}

/// Returns whether the automatic updates of a service keep a user from writing its repository.
pub fn are_updates_guarded(state: &State, service: &Service) -> bool {
    let image = &service.spec.template.container.image;
    list_account_rights(state).any(|rights| {
        find_unpermitted_push(state, &rights, image).is_some()
            && do_updates_give_root(state, &rights, service)
    })
}

fn list_account_rights(state: &State) -> impl Iterator<Item = Rights> {
    state.access_records(AccessKind::Account).filter_map(move |record| {
        let AccessValue::Account(account) = &record.value else { return None };
        Some(Rights::of_account(state, account))
    })
}

/// Returns whether the authors of a service still have its privileges. Otherwise, its updates are blocked.
fn may_authors_update(state: &State, service: &Service) -> bool {
    let of_template = service.templates.get(&service.template_version).map(|template| &template.author);
    let mut authors = of_template.into_iter().chain([&service.spec.author]);
    authors.all(|author| !gives_root(state, &Rights::of_author(author), service))
}

/// Returns whether a source may deploy a service, and takes one of these images from a registry. The images
/// that it builds get their digests from the build.
fn is_resolved_by_source(state: &State, service: &Service, images: &[&str]) -> bool {
    let stack = &service.name.stack;
    let Some(source) = state.find_source_of(stack) else { return false };
    let is_built = |image: &str| {
        let mut specs = state.services_of(stack).map(|other| &other.spec);
        // Any user can set that hint on a further service.
        specs.any(|spec| {
            spec.rollback_hints.is_built
                && spec.template.container.image == image
                && !gives_root(state, &Rights::of_author(&spec.author), service)
        })
    };
    images.iter().any(|image| !is_built(image))
        && !gives_root(state, &Rights::of_source(state, source, stack), service)
}

/// Like [`gives_root`], but any roles through Docker's socket count too. In the user's own stacks, so do the
/// objects of others.
fn gives_more_rights(state: &State, rights: &Rights, service: &Service) -> bool {
    let container = &service.spec.template.container;
    if rights.allows(Action::Exec, &service.name.stack) {
        check_gains(state, rights, service, container, Privilege::can_give_root).is_err()
    } else {
        mounts_socket(container) || gives_root(state, rights, service)
    }
}

/// Returns whether a program in a service gets root on a node in a way that the user's permits do not allow.
fn gives_root(state: &State, rights: &Rights, service: &Service) -> bool {
    let reachable = list_reachable(state, service, &service.spec.template.container);
    let stack = &service.name.stack;
    reachable.into_iter().any(|(_, container)| !list_gains(state, rights, stack, container).is_empty())
}

/// Returns the settings of a container that give root, and that a user may not use in its stack.
fn list_gains(state: &State, rights: &Rights, stack: &str, container: &ContainerSpec) -> Vec<String> {
    if rights.is_admin() {
        return Vec::new();
    }
    let may_use =
        |privilege: &Privilege| rights.allows(Action::Exec, stack) && is_permitted(state, stack, privilege);
    let mut privileges = list_container_privileges(container);
    for volume in container.volume_names().map(Subject::Volume) {
        if !may_use(&volume.to_privilege()) {
            privileges.extend(volume.list_privileges(state));
        }
    }
    privileges.retain(|privilege| privilege.can_give_root() && !may_use(privilege));
    let mut gains = Vec::from_iter(privileges.iter().map(ToString::to_string));
    gains.retain(|gain| !HARMLESS_MOUNTS.contains(&gain.as_str()));
    if find_socket_rights(state, container).is_some_and(|gained| gained.is_admin()) {
        gains.push("Docker's socket".to_owned());
    }
    gains
}

/// Returns the images that begin to run with settings that can give root.
fn list_new_root_images<'a>(state: &State, name: &ServiceName, container: &'a ContainerSpec) -> Vec<&'a str> {
    let list_settings = |container: &ContainerSpec| {
        BTreeSet::from_iter(list_gains(state, &Rights::default(), &name.stack, container))
    };
    let settings = list_settings(container);
    if settings.is_empty() {
        return Vec::new();
    }
    let mut images = BTreeSet::from_iter(container.list_images());
    let known = state.service_named(name).map(|service| &service.spec.template.container);
    // A user may have deployed the image without these settings.
    let approved = known.filter(|known| settings.is_subset(&list_settings(known)));
    for image in approved.into_iter().flat_map(ContainerSpec::list_images) {
        images.remove(image);
    }
    Vec::from_iter(images)
}

/// Returns a warning for each image that is new in a service's container, if a user may have pushed it and
/// would gain root by that.
#[must_use]
pub fn describe_exposed_images(state: &State, name: &ServiceName, container: &ContainerSpec) -> Vec<String> {
    let describe = |image: &str| {
        let (tag, digest) = image.split_once('@').unwrap_or((image, "without a digest"));
        list_account_rights(state).find_map(|rights| {
            let gains = list_gains(state, &rights, &name.stack, container).join(", ");
            let is_exposed = !gains.is_empty()
                && (find_unpermitted_push(state, &rights, tag).is_some()
                    || check_image_write(state, &rights, ImageWrite::Push(tag)).is_ok());
            is_exposed.then(|| {
                format!(
                    "it runs a new image of {tag} with {gains}, and users without these rights may have pushed \
                     that tag; make sure that you trust this build ({digest})"
                )
            })
        })
    };
    list_new_root_images(state, name, container).into_iter().filter_map(describe).collect()
}

/// Checks that the commit of a source gives root to no new image that a user may have pushed without a
/// permit. A preview has only the permits of its stack, which are meant for whoever chooses its program.
///
/// # Errors
/// When it does.
pub fn check_source_images(state: &State, stack: &StackSpec) -> Result<(), Refusal> {
    let mut names = stack.services.keys().map(|name| ServiceName::new(&stack.name, name));
    names.try_for_each(|name| check_service_images(state, stack, &name))
}

/// Works as [`check_source_images`], for one service of `stack`.
///
/// # Errors
/// When it gives root to such an image.
pub fn check_service_images(state: &State, stack: &StackSpec, name: &ServiceName) -> Result<(), Refusal> {
    let Some(spec) = stack.services.get(&*name.service) else { return Ok(()) };
    if state.find_source_of_preview(&stack.name).is_some() {
        return Ok(());
    }
    let is_built = |image: &str| {
        let mut specs = stack.services.values();
        specs.any(|spec| spec.rollback_hints.is_built && spec.template.container.image == image)
    };
    let container = &spec.template.container;
    for image in list_new_root_images(state, name, container).into_iter().filter(|image| !is_built(image)) {
        let tag = strip_digest(image);
        for rights in list_account_rights(state) {
            let Some((owner, push)) = find_unpermitted_push(state, &rights, tag) else { continue };
            let gains = list_gains(state, &rights, &stack.name, container).join(", ");
            if gains.is_empty() {
                continue;
            }
            let apply = CommandLine::wharf(["apply", "-p", &*name.stack, "--accept-loss"]);
            let permit = CommandLine::wharf(["permit", "add", owner, &push.to_string()]);
            let deploy = CommandLine::wharf(["source", "deploy", &*name.stack]);
            return Err(Refusal::new(format!(
                "service {name} would run {tag} with {gains}, and users of stack {owner} may have pushed that \
                 tag; an admin can accept this build in a checkout ({apply}), or all of theirs ({permit}); then \
                 run: {deploy}"
            )));
        }
    }
    Ok(())
}
