//! Decides who may write images. `image_reads.rs` decides who may download them.
//!
//! A repository belongs to the stack at the beginning of its name: `shop/web` and `shop-web` belong to
//! `shop`. A user who may deploy that stack may write the repository. Other repositories, and pushes to
//! registries outside of the cluster, need the permit `push:REPOSITORY`.
//!
//! That permit is also needed while a service that could give the user root follows a tag of the repository
//! (`followed_tags.rs`).
//!
//! The cluster also serves Docker's API, at its "Docker endpoint". All users share the images there, so the
//! same rules apply to `docker tag` and `docker rmi`.

use super::{
    Action, Privilege, Refusal, Rights, find_service_owner,
    followed_tags::{Following, find_follower},
    is_permitted_for,
};
use crate::state::State;
use std::net::IpAddr;
use wharf_model::{DOCKER_HUB, RUN_STACK, explicit_registry, image_registry};
use wharf_units::CommandLine;

/// Change of a repository: a push, a new tag, a removal, or the export of a build cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageWrite<'a> {
    /// A node pushes to the registry in this image name, with its certificate or with the cluster's login.
    Push(&'a str),
    /// A node adds or removes this image name at the cluster's endpoint of Docker's API.
    Store(&'a str),
    /// A client changes this repository in the cluster's registry.
    Repository(&'a str),
}

/// Checks that a caller may make a node call a registry. Nodes call other machines only with TLS, unless an
/// admin has configured plain HTTP, so only a registry's own certificate lets a request through. Their
/// loopback addresses need no TLS, and have the node's local services.
///
/// # Errors
/// When the host is the node itself, and neither a setting nor a permit allows it.
pub fn check_registry_call(state: &State, rights: &Rights, host: &str) -> Result<(), Refusal> {
    // The host of a login can be a URL.
    let host = host.trim().trim_start_matches("https://").trim_start_matches("http://").trim_end_matches('/');
    if !is_local_registry(host)
        || state.registry(host).is_some()
        || is_permitted_for(state, rights, Action::Deploy, &Privilege::new("host-network", ""))
    {
        return Ok(());
    }
    let command = CommandLine::wharf(["permit", "add", &suggest_stacks(rights), "host-network"]);
    Err(Refusal::new(format!(
        "the registry {host:.200?} is on the node itself; an admin can configure it with wharf registry set, or \
         allow it: {command}"
    )))
}

/// Returns the registries at a loopback address that admins have configured.
#[must_use]
pub fn list_local_registries(state: &State) -> Vec<String> {
    state
        .registries()
        .map(|registry| registry.host.to_string())
        .filter(|host| is_local_registry(host))
        .collect()
}

/// Returns whether a text begins with a host that means the machine itself.
fn is_local_registry(host: &str) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => host.split([':', '/']).next(),
    };
    // Nodes take what precedes the last colon for the host.
    let before_port = host.rsplit_once(':').map(|(name, _)| name);
    [name, before_port].into_iter().flatten().any(|name| {
        name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    })
}

/// Checks that a caller may write an image.
///
/// # Errors
/// When the image belongs to no stack that the caller may deploy, and no permit allows it.
pub fn check_image_write(state: &State, rights: &Rights, write: ImageWrite<'_>) -> Result<(), Refusal> {
    if rights.is_admin() {
        return Ok(());
    }
    rights.check_anywhere(Action::Deploy)?;
    let (ImageWrite::Push(name) | ImageWrite::Store(name) | ImageWrite::Repository(name)) = write;
    // Errors put the name into a shell command that admins copy, so it must have no special characters.
    if !name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:/@".contains(c)) {
        return Err(Refusal::new(format!("{name:.200?} is no name of an image that you may write")));
    }
    let (host, repository) = split_name(name);
    match write {
        ImageWrite::Repository(repository) => check_repository(state, rights, repository),
        _ if is_own_registry(state, host) => check_repository(state, rights, repository),
        ImageWrite::Push(_) => check_permit(state, rights, &format!("{host}/{repository}")).map_err(|advice| {
            Refusal::new(format!(
                "you may not push {name}: {host} is not the cluster's own registry (see: wharf registry ls); {advice}"
            ))
        }),
        // A name without a registry formally belongs to Docker Hub, but users also give such names to their
        // own builds. So these names follow the rules of the cluster's own repositories.
        ImageWrite::Store(_) if host == DOCKER_HUB => check_repository(state, rights, shorten(repository)),
        ImageWrite::Store(_) => Err(Refusal::new(format!(
            "you may not give or remove the name {name}: only admins change names of other registries, because all stacks \
             rely on them; to push there, run: wharf image build -t {name}"
        ))),
    }
}

/// Returns the permit that a caller lacks to push an image, or `None` if a permit is needless or no help.
pub(super) fn find_push_privilege(state: &State, rights: &Rights, name: &str) -> Option<Privilege> {
    check_image_write(state, rights, ImageWrite::Push(name)).err()?;
    let (host, repository) = split_name(name);
    if !is_own_registry(state, host) {
        return Some(Privilege::new("push", format!("{host}/{repository}")));
    }
    let is_for_admins = repository.split_once('/').is_some_and(|(first, _)| is_reserved(first));
    (!is_for_admins).then(|| Privilege::new("push", repository))
}

/// Returns whether a pull may replace an image at the cluster's Docker endpoint, although the caller may not
/// write its name.
///
/// This is allowed, except for an image of Docker Hub whose name begins with an existing stack. Anybody can
/// register `shop` at Docker Hub, so its `shop/web` must not replace the image that the stack `shop` has
/// built.
#[must_use]
pub fn may_refresh_image(state: &State, name: &str) -> bool {
    let (host, repository) = split_name(name);
    if host != DOCKER_HUB {
        return true;
    }
    match shorten(repository).split_once('/') {
        Some((stack, _)) => !is_in_use(state, stack),
        None => true,
    }
}

/// Returns the registry that stores the images of the cluster's endpoint of Docker's API, if there is one.
#[must_use]
pub fn find_image_store(state: &State) -> Option<&str> {
    state.cache_registry().or_else(|| Some(&state.registries().find(|registry| registry.default)?.host))
}

/// Returns the registry and the repository in the name of an image: `ghcr.io` and `shop/web` for
/// `ghcr.io/shop/web:1`.
pub(super) fn split_name(name: &str) -> (&str, &str) {
    let path = explicit_registry(name).map_or(name, |host| &name[host.len() + 1..]);
    (image_registry(name), path.split([':', '@']).next().unwrap_or(path))
}

/// Returns a repository of Docker Hub as users write it: `nginx` for `library/nginx`.
pub(super) fn shorten(repository: &str) -> &str {
    repository.strip_prefix("library/").filter(|rest| !rest.contains('/')).unwrap_or(repository)
}

/// Returns whether a registry belongs to the cluster: it is the cluster's pull-through cache, or the default
/// registry if nodes need no login for it.
#[must_use]
pub fn is_own_registry(state: &State, host: &str) -> bool {
    host != DOCKER_HUB
        && state
            .registry(host)
            .is_some_and(|registry| registry.cache || (registry.default && registry.login.is_none()))
}

/// Returns whether somebody has pushed an image to the cluster's own registry. The copies that its cache and
/// Docker's endpoint keep of other registries' images have reserved names. A default registry may be a mirror
/// of outside images, unless it has joined the cluster.
pub fn is_pushed_to_cluster(state: &State, image: &str) -> bool {
    let (host, repository) = split_name(image);
    state.registry(host).is_some_and(|registry| registry.cache || registry.roles.is_some())
        && repository.split_once('/').is_none_or(|(first, _)| !is_reserved(first))
}

/// Checks that a user may write a repository of the cluster. The user must be allowed to deploy the stack
/// that owns it, or have a permit. Reserved repositories are only for admins.
fn check_repository(state: &State, rights: &Rights, repository: &str) -> Result<(), Refusal> {
    let cause = match repository.split_once('/') {
        Some((first, _)) if is_reserved(first) => {
            return Err(Refusal::new(format!(
                "you may not write {repository}: only admins change the images of Docker's endpoint and of other registries \
                 there; use a name such as STACK/NAME"
            )));
        }
        Some((stack, _)) if rights.allows(Action::Deploy, stack) => {
            return check_followers(state, rights, repository);
        }
        Some((stack, _)) => format!("that needs the role deploy:{stack}"),
        None => match find_flat_owner(state, rights, repository) {
            Some(stack) if rights.allows(Action::Deploy, stack) => {
                return check_followers(state, rights, repository);
            }
            Some(stack) => format!("that needs the role deploy:{stack}"),
            None => "its name must begin with a stack that you may deploy, as in STACK/NAME or STACK-NAME"
                .to_owned(),
        },
    };
    check_permit(state, rights, repository).map_err(|advice| {
        Refusal::new(format!("you may not write {repository}: {cause}, and you have {rights}; {advice}"))
    })
}

/// Returns the stack through which a user's roles alone let an image into the cluster's registry under this
/// name, as long as no service follows it, and the permit with which an admin would accept that.
pub(super) fn find_unpermitted_push<'a>(
    state: &State,
    rights: &Rights,
    image: &'a str,
) -> Option<(&'a str, Privilege)> {
    let (host, repository) = split_name(image);
    let stack = match repository.split_once('/') {
        Some((first, _)) => Some(first).filter(|first| !is_reserved(first)),
        None => find_flat_owner(state, rights, repository),
    }?;
    let privilege = Privilege::new("push", repository);
    let is_unpermitted = is_own_registry(state, host)
        && rights.allows(Action::Deploy, stack)
        && !is_permitted_for(state, rights, Action::Deploy, &privilege);
    is_unpermitted.then_some((stack, privilege))
}

/// Returns the stacks of a user for which an admin can give a permit that belongs to no single stack.
fn suggest_stacks(rights: &Rights) -> String {
    rights.list_patterns(Action::Deploy).next().map_or_else(|| "STACK".to_owned(), ToString::to_string)
}

/// Checks that a new image in the user's own repository would not run with more rights than the user has.
fn check_followers(state: &State, rights: &Rights, repository: &str) -> Result<(), Refusal> {
    let is_written = |image: &str| {
        let (host, name) = split_name(image);
        name == repository && is_own_registry(state, host)
    };
    let Some((service, following)) = find_follower(state, rights, &is_written) else { return Ok(()) };
    let (how, remedy) = match following {
        Following::Unpinned => ("", "an admin's apply with --resolve-image always pins that image"),
        Following::Updates => (
            " by automatic updates",
            "an admin can remove its x-wharf-update, or the label that turns them on",
        ),
        Following::Source => (" through its Git source", "push to another repository"),
    };
    let service = if rights.allows(Action::Read, &service.name.stack) {
        format!("service {}", service.name)
    } else {
        "a service of another stack".to_owned()
    };
    check_permit(state, rights, repository).map_err(|advice| {
        Refusal::new(format!(
            "you may not write {repository}: {service} has more rights than you, and follows one of its \
             tags{how}; {remedy}, or {advice}"
        ))
    })
}

/// Returns whether a first path component is reserved for the cluster itself. `docker` holds the images of
/// the Docker endpoint. A host name such as `docker.io`, `localhost` or `reg_5000` (for `reg:5000`) holds
/// copies from another registry.
pub(super) fn is_reserved(first: &str) -> bool {
    let is_port = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    matches!(first, "docker" | "localhost")
        || first.contains('.')
        || first.split_once('_').is_some_and(|(_, port)| is_port(port))
}

/// Returns the stack that owns a name without a slash: the longest prefix that is an existing stack, or a
/// stack that the caller may deploy. So `shop-eu-web` belongs to `shop`, unless there is a stack `shop-eu`.
pub(super) fn find_flat_owner<'a>(state: &State, rights: &Rights, name: &'a str) -> Option<&'a str> {
    let parts = name.rmatch_indices(['-', '_']).map(|(end, _)| &name[..end]);
    std::iter::once(name)
        .chain(parts)
        .find(|stack| rights.allows(Action::Deploy, stack) || is_in_use(state, stack))
}

/// Returns whether a stack of this name exists, or owns a single container, such as one that Docker Compose
/// has created for a project of this name. Single containers are stored as services of `RUN_STACK`.
pub(super) fn is_in_use(state: &State, stack: &str) -> bool {
    state.stack(stack).is_some()
        || state.services_of(RUN_STACK).any(|run| find_service_owner(&run.name, &run.spec) == stack)
}

/// Checks that a permit allows a repository. The error says how to get one.
fn check_permit(state: &State, rights: &Rights, repository: &str) -> Result<(), Refusal> {
    let privilege = Privilege::new("push", repository);
    if is_permitted_for(state, rights, Action::Deploy, &privilege) {
        return Ok(());
    }
    let command = CommandLine::wharf(["permit", "add", &suggest_stacks(rights), &privilege.to_string()]);
    Err(Refusal::new(format!("an admin can allow it: {command}")))
}
