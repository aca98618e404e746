//! Decides who may download images. An image has the code of its stack, and often its keys.
//!
//! The image of a stack is for those who may enter its containers anyway. Names that no stack owns are open
//! to every role. Where a name does not tell whose image it is, it is for those who deploy, and so can run
//! it.

use super::{
    Action, Privilege, Refusal, Rights, find_service_owner,
    images::{find_flat_owner, is_in_use, is_own_registry, is_reserved, shorten, split_name},
    is_permitted_for,
};
use crate::{model::DOCKER_HUB, state::State};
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

fn may_be_id(text: &str) -> bool {
    text.strip_prefix("sha256:").unwrap_or(text).bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn check_repository(state: &State, rights: &Rights, repository: &str) -> Result<(), Refusal> {
    let owner = match repository.split_once('/') {
        Some((first, _)) if is_reserved(first) && may_be_private(state, first) => {
            return check_unknown_owner(rights, repository);
        }
        Some((first, _)) => Some(first).filter(|first| !is_reserved(first) && is_in_use(state, first)),
        None => find_flat_owner(state, rights, repository),
    };
    let privilege = Privilege::new("pull", repository);
    // Clients read a repository before they push to it.
    let is_allowed = owner.is_none_or(|stack| rights.allows(Action::ReadValues, stack))
        || is_permitted_for(state, rights, Action::ReadValues, &privilege)
        || is_permitted_for(state, rights, Action::Deploy, &Privilege::new("push", repository))
        || is_run_by_own_stack(state, rights, repository);
    if is_allowed {
        return Ok(());
    }
    let advice = match rights.list_patterns(Action::ReadValues).next() {
        Some(stacks) => {
            let command = CommandLine::wharf(["permit", "add", &stacks.to_string(), &privilege.to_string()]);
            format!("an admin can allow it: {command}")
        }
        None => "ask an admin for that role".to_owned(),
    };
    Err(Refusal::new(format!(
        "you may not use the image {repository:.200?}: that needs the role operate in the stack that its \
         name begins with, and you have {rights}; {advice}"
    )))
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

/// Returns whether a service that the user may enter has an image of the repository. So a stack keeps what it
/// runs, whoever has given it that image.
fn is_run_by_own_stack(state: &State, rights: &Rights, repository: &str) -> bool {
    let is_of_repository = |image: &str| {
        let (host, name) = split_name(image);
        name == repository && is_own_registry(state, host)
    };
    state
        .services()
        .filter(|service| rights.allows(Action::ReadValues, find_service_owner(&service.name, &service.spec)))
        .flat_map(|service| service.templates.values())
        .any(|template| template.spec.container.list_images().any(is_of_repository))
}
