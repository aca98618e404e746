//! Plans the takeover of a Docker host: Docker's answers become Compose projects, with the data to copy and
//! the containers to stop.
//!
//! The crate has no access to its surroundings. The caller fills a [`Survey`], adds the files that
//! [`list_wanted_files`] asks for until it asks for none, and calls [`plan`].

pub mod api;
mod compare;
pub mod connections;
mod docker;
mod document;
mod draft;
mod groups;
pub mod layers;
mod model;
mod outage;
mod own_files;
mod paths;
mod print;
mod privileges;
mod profiles;
mod projects;
pub mod proxies;
mod service;
mod stack;
pub mod surroundings;
pub mod swarm;
mod unconfirmed;
mod written;

use std::path::PathBuf;

pub use model::*;
pub use projects::assign_slots;

/// Returns the files of the node that the plan needs, and that are not yet in [`Host::files`]. A file can
/// name further ones, so ask again after adding them.
#[must_use]
pub fn list_wanted_files(host: &Host) -> Vec<PathBuf> {
    let mut wanted = Vec::new();
    for project in projects::find(host).0 {
        wanted.extend(own_files::list_wanted(host, &project));
    }
    wanted.retain(|path| !host.files.contains_key(path));
    wanted.sort();
    wanted.dedup();
    wanted
}

/// Returns the paths in containers that the plan needs, and that are not yet in [`Host::container_files`]:
/// Traefik's files and Swarm's secrets. Ask again after adding them.
#[must_use]
pub fn list_wanted_container_files(survey: &Survey) -> Vec<WantedFile> {
    let mut wanted = proxies::list_wanted_files(survey);
    wanted.extend(swarm::list_wanted_files(survey));
    wanted.retain(|file| {
        let key = (file.container.clone(), file.path.clone());
        !survey.hosts.iter().any(|host| host.container_files.contains_key(&key))
    });
    wanted.sort();
    wanted.dedup();
    wanted
}

/// Decides what moves, what stays in Docker, and what forbids the adoption.
#[must_use]
pub fn plan(survey: &Survey, choices: &Choices) -> Plan {
    let proxies = proxies::examine(survey);
    let mut staying = Vec::new();
    let mut stacks = swarm::translate(survey, choices, &proxies);
    for host in &survey.hosts {
        let (projects, left) = projects::find(host);
        staying.extend(left);
        let context = draft::Context { survey, host, projects: &projects, proxies: &proxies };
        stacks.extend(projects.iter().map(|project| stack::translate(&context, project)));
    }
    groups::arrange(survey, choices, stacks, &proxies, staying)
}
