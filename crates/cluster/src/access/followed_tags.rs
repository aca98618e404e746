//! Finds the services in which a user's push would run with more rights than the user has.
//!
//! Whoever moves a tag chooses the program of each service that resolves it later. A person sees that in a
//! plan ([`describe_exposed_images`]). Where no admin sees a plan, the push is refused ([`find_follower`]).

use super::{
    Action, ImageWrite, Privilege, Rights, Subject, check_image_write,
    containers::{check_gains, list_reachable},
    find_socket_rights, is_permitted,
    privileges::list_container_privileges,
};
use crate::{
    image_updates::list_updated_services,
    model::{AccessKind, AccessValue, ContainerSpec, Service, ServiceName, mounts_socket},
    state::State,
};
use std::collections::BTreeSet;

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
        let is_at_risk =
            |other: &Service| gives_root(state, rights, other) && may_authors_update(state, other);
        if is_written(&container.image) && list_updated_services(state, service).into_iter().any(is_at_risk) {
            return Some((service, Following::Updates));
        }
        let is_exposed = is_resolved_by_source(state, service, &images) && gives_root(state, rights, service);
        is_exposed.then_some((service, Following::Source))
    })
}

/// Returns whether the authors of a service still have its privileges. Otherwise, its updates are blocked.
fn may_authors_update(state: &State, service: &Service) -> bool {
    let of_template = service.templates.get(&service.template_version).map(|template| &template.author);
    let mut authors = of_template.into_iter().chain([&service.spec.author]);
    authors.all(|author| !gives_root(state, &author.to_rights(), service))
}

/// Returns whether a source may deploy a service, and takes one of these images from a registry. The images
/// that it builds get their digests from the build.
fn is_resolved_by_source(state: &State, service: &Service, images: &[&str]) -> bool {
    let stack = &service.name.stack;
    let Some(source) = state.find_source_of(stack) else { return false };
    let is_built = |image: &str| {
        let mut specs = state.services_of(stack).map(|other| &other.spec);
        specs.any(|spec| spec.rollback_hints.is_built && spec.template.container.image == image)
    };
    images.iter().any(|image| !is_built(image))
        && !gives_root(state, &source.find_rights(state, stack), service)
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
    if find_socket_rights(state, container).is_some_and(|gained| gained.is_admin()) {
        gains.push("Docker's socket".to_owned());
    }
    gains
}

/// Returns a warning for each image that is new in a service's container, if a user may push it and would
/// gain root by that.
#[must_use]
pub fn describe_exposed_images(state: &State, name: &ServiceName, container: &ContainerSpec) -> Vec<String> {
    let known = state.service_named(name).map(|service| &service.spec.template.container);
    let mut new_images = BTreeSet::from_iter(container.list_images());
    for image in known.into_iter().flat_map(ContainerSpec::list_images) {
        new_images.remove(image);
    }
    let describe = |image: &str| {
        let tag = image.split_once('@').map_or(image, |(tag, _)| tag);
        state.access_records(AccessKind::Account).find_map(|record| {
            let AccessValue::Account(account) = &record.value else { return None };
            let rights = Rights::of_account(state, account);
            let gains = list_gains(state, &rights, &name.stack, container).join(", ");
            (!gains.is_empty() && check_image_write(state, &rights, ImageWrite::Push(tag)).is_ok()).then(|| {
                format!(
                    "it runs a new image of {tag} with {gains}, and users without these rights may push that \
                     tag; make sure that you trust this build"
                )
            })
        })
    };
    new_images.into_iter().filter_map(describe).collect()
}
