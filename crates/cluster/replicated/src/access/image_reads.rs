//! Decides who may download images. An image has the code of its stack, and often its keys.
//!
//! The image of a stack is for those who may enter its containers anyway. It has the stack's name, or the
//! stack builds it. Where nothing tells whose image it is, it is for those who deploy, and so can run it:
//! several stacks may run one `postgres`. Other images, which no service runs, are open to every role.

use super::{
    Action, Privilege, Refusal, Rights, find_service_owner,
    images::{find_flat_owner, is_in_use, is_own_registry, is_reserved, shorten, split_name},
    is_permitted_for,
};
use crate::state::State;
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{DOCKER_HUB, RUN_STACK, Service, ServiceSpec};
use wharf_units::CommandLine;

/// Use of the content of an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageRead<'a> {
    /// A node pulls this image name from its registry for the caller.
    Pull(&'a str),
    /// A client saves the image with this name or id at the cluster's endpoint of Docker's API.
    Store(&'a str),
    /// A client pulls from this repository in the cluster's registry.
    Repository(&'a str),
}

/// Checks that a caller may read the content of an image.
///
/// # Errors
/// When the image is, or may be, that of another stack, and no permit allows it.
pub fn check_image_read(state: &State, rights: &Rights, read: ImageRead<'_>) -> Result<(), Refusal> {
    if rights.is_admin() {
        return Ok(());
    }
    let (ImageRead::Pull(name) | ImageRead::Store(name) | ImageRead::Repository(name)) = read;
    let (host, repository) = split_name(name);
    match read {
        ImageRead::Repository(repository) => check_repository(state, rights, repository),
        _ if is_own_registry(state, host) => check_repository(state, rights, repository),
        ImageRead::Pull(_) => Ok(()),
        ImageRead::Store(_) if host != DOCKER_HUB || may_be_id(name) => check_unknown_owner(rights, name),
        ImageRead::Store(_) => check_repository(state, rights, shorten(repository)),
    }
}

/// Returns the rule for [`ImageRead::Pull`] as a table, for the node of a user's build: only that learns
/// which images the Dockerfile names.
///
/// A key is `REGISTRY/REPOSITORY`, or the beginning of such names followed by a star, which stands for any
/// text. In a repository without a slash, it stands for no slash. The exact name decides whether the user may
/// read an image, or else the longest key that matches. Other images are open.
#[must_use]
pub fn tabulate_image_reads(state: &State, rights: &Rights) -> BTreeMap<String, bool> {
    // The decision can change only at the name of a stack, at a permit, and at the image of a service.
    let runs = state.services_of(RUN_STACK).map(|run| find_service_owner(&run.name, &run.spec).to_owned());
    let stacks: BTreeSet<String> = (state.stacks().map(|stack| stack.name.clone()))
        .chain(runs)
        .chain(rights.list_patterns(Action::Read).map(ToString::to_string))
        .collect();
    let mut keys = BTreeSet::new();
    for stack in stacks {
        if !stack.ends_with('*') {
            keys.extend(["/*", "-*", "_*"].map(|rest| format!("{stack}{rest}")));
        }
        keys.insert(stack);
    }
    let permitted =
        state.permits().flat_map(|permit| &permit.allowed).filter_map(|entry| entry.split_once(':'));
    keys.extend(
        permitted.filter(|(kind, _)| matches!(*kind, "pull" | "push")).map(|(_, name)| name.to_owned()),
    );

    let closed = list_closed_repositories(state, rights);
    keys.extend(closed.iter().map(|repository| (*repository).to_owned()));

    // No stack or permit has a question mark, so it stands for the names that no longer key matches.
    let decide = |key: &String| (key.clone(), is_open(state, rights, &closed, &key.replace('*', "?")));
    let mut decisions: BTreeMap<String, bool> = keys.iter().map(decide).collect();
    decisions.extend(list_own_repositories(state, rights).map(|repository| (repository.to_owned(), true)));
    let hosts = state.registries().map(|registry| &registry.host).filter(|host| is_own_registry(state, host));
    hosts
        .flat_map(|host| decisions.iter().map(move |(key, is_open)| (format!("{host}/{key}"), *is_open)))
        .collect()
}

fn may_be_id(text: &str) -> bool {
    text.strip_prefix("sha256:").unwrap_or(text).bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn check_repository(state: &State, rights: &Rights, repository: &str) -> Result<(), Refusal> {
    if repository.split_once('/').is_some_and(|(first, _)| is_reserved(first) && may_be_private(state, first))
    {
        return check_unknown_owner(rights, repository);
    }
    let closed = list_closed_repositories(state, rights);
    if is_open(state, rights, &closed, repository)
        || list_own_repositories(state, rights).any(|own| own == repository)
    {
        return Ok(());
    }
    let privilege = Privilege::new("pull", repository);
    let advice = match rights.list_patterns(Action::ReadValues).next() {
        Some(stacks) => {
            let command = CommandLine::wharf(["permit", "add", &stacks.to_string(), &privilege.to_string()]);
            format!("an admin can allow it: {command}")
        }
        None => "ask an admin for that role".to_owned(),
    };
    Err(Refusal::new(format!(
        "you may not use the image {repository:.200?}: that needs the role operate in the stack that it \
         belongs to, and you have {rights}; {advice}"
    )))
}

/// Returns whether a repository belongs to no stack, or a role or a permit lets the user read it. `closed` is
/// the result of [`list_closed_repositories`].
fn is_open(state: &State, rights: &Rights, closed: &BTreeSet<&str>, repository: &str) -> bool {
    let owner = match repository.split_once('/') {
        Some((first, _)) => Some(first).filter(|first| !is_reserved(first) && is_in_use(state, first)),
        None => find_flat_owner(state, rights, repository),
    };
    // Clients read a repository before they push to it.
    owner.map_or_else(|| !closed.contains(repository), |stack| rights.allows(Action::ReadValues, stack))
        || is_permitted_for(state, rights, Action::ReadValues, &Privilege::new("pull", repository))
        || is_permitted_for(state, rights, Action::Deploy, &Privilege::new("push", repository))
}

/// Returns whether the repositories with a reserved first component have images of the Docker endpoint, or
/// copies that the cache has pulled with a login.
fn may_be_private(state: &State, first: &str) -> bool {
    let mut with_login = state.registries().filter(|registry| registry.login.is_some());
    first == "docker"
        || with_login.any(|registry| registry.host.replace(':', "_").eq_ignore_ascii_case(first))
}

fn check_unknown_owner(rights: &Rights, name: &str) -> Result<(), Refusal> {
    rights.check_anywhere(Action::Deploy).map_err(|_| {
        Refusal::new(format!(
            "you may not download {name:.200?}, which may be the image of any stack: that needs the role \
             deploy in some stack, and you have {rights}"
        ))
    })
}

/// Returns the cluster's repositories with the images of the services that the user may enter. So a stack
/// keeps what it runs, whoever has given it that image.
fn list_own_repositories<'a>(state: &'a State, rights: &'a Rights) -> impl Iterator<Item = &'a str> {
    let own = state.services().filter(move |service| may_enter(rights, service));
    own.flat_map(move |service| list_repositories(state, service))
}

/// Returns the repositories that other services keep from the user, although their names belong to no stack.
fn list_closed_repositories<'a>(state: &'a State, rights: &Rights) -> BTreeSet<&'a str> {
    let deploys = rights.check_anywhere(Action::Deploy).is_ok();
    let mut closed = BTreeSet::new();
    for service in state.services().filter(|service| !may_enter(rights, service)) {
        if deploys {
            closed.extend(find_built_repository(state, &service.spec));
        } else {
            closed.extend(list_repositories(state, service).chain(find_named_repository(state, service)));
        }
    }
    closed.retain(|name| name.split_once('/').is_none_or(|(first, _)| !is_reserved(first)));
    closed
}

/// Returns the cluster's repository to which the build of a service pushes. The images of its steps and of
/// its earlier versions may be shared ones.
fn find_built_repository<'a>(state: &State, spec: &'a ServiceSpec) -> Option<&'a str> {
    let (host, repository) = split_name(&spec.template.container.image);
    (spec.rollback_hints.is_built && is_own_registry(state, host)).then_some(repository)
}

/// Checks that a user who declares an image as the build of `stack` could have pushed it. The declaration
/// closes an image without an owner to all other stacks.
///
/// # Errors
/// With the permit that is missing.
pub(super) fn check_build_claim(
    state: &State,
    rights: &Rights,
    stack: &str,
    spec: &ServiceSpec,
) -> Result<(), Refusal> {
    let Some(repository) = find_built_repository(state, spec) else { return Ok(()) };
    let has_owner = match repository.split_once('/') {
        Some((first, _)) => {
            is_reserved(first) || rights.allows(Action::Deploy, first) || is_in_use(state, first)
        }
        None => find_flat_owner(state, rights, repository).is_some(),
    };
    let privilege = Privilege::new("push", repository);
    if has_owner
        || is_permitted_for(state, rights, Action::Deploy, &privilege)
        || state.services_of(stack).any(|own| find_built_repository(state, &own.spec) == Some(repository))
    {
        return Ok(());
    }
    let command = CommandLine::wharf(["permit", "add", stack, &privilege.to_string()]);
    Err(Refusal::new(format!(
        "you may not build the image {repository:.200?}, whose name belongs to no stack; remove the key build, \
         or an admin can allow it: {command}"
    )))
}

fn may_enter(rights: &Rights, service: &Service) -> bool {
    rights.allows(Action::ReadValues, find_service_owner(&service.name, &service.spec))
}

/// Returns the cluster's repositories with the present and the earlier images of a service.
fn list_repositories<'a>(state: &'a State, service: &'a Service) -> impl Iterator<Item = &'a str> {
    let images = service.templates.values().flat_map(|template| template.spec.container.list_images());
    images.map(split_name).filter(move |(host, _)| is_own_registry(state, host)).map(|(_, name)| name)
}

/// Returns the repository by which the user of a container of Docker's API knows its image: the spec has only
/// an id. That user chooses the name, so it may close a repository, but must never open one.
fn find_named_repository<'a>(state: &State, service: &'a Service) -> Option<&'a str> {
    let lifecycle = service.spec.template.container.lifecycle.as_ref();
    let (host, repository) = split_name(&lifecycle.filter(|own| !own.image_name.is_empty())?.image_name);
    // The name of an own build has no registry.
    if host == DOCKER_HUB {
        return Some(shorten(repository));
    }
    is_own_registry(state, host).then_some(repository)
}
