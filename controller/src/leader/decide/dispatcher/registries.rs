//! Registry settings that agents get: how to reach registries, and the credentials for the registries from
//! which their tasks' images come.

use std::collections::BTreeSet;

use wharf_model::{DOCKER_HUB, DesiredState, HolderRole, Task, ids::TaskId, image_registry};
use wharf_proto::{
    interact::find_remote_image,
    v1::{
        ImageAction, OpenStream, Registries, RegistryLogin, RegistryReach, image_action, interaction,
        open_stream,
    },
};
use wharf_replicated::state::State;

/// Registry settings that were sent in one session.
#[derive(Debug, Default)]
pub(super) struct SentSettings(Option<Registries>);

impl SentSettings {
    /// Sends all settings again with the next update.
    pub(super) fn reset(&mut self) {
        self.0 = None;
    }

    /// Returns the settings for an agent with these tasks, with encrypted passwords, or `None` if they have
    /// not changed since the last call.
    pub(super) fn take_changes(
        &mut self,
        state: &State,
        tasks: impl IntoIterator<Item = TaskId>,
    ) -> Option<Registries> {
        let hosts = if state.has_logins() { list_image_registries(state, tasks) } else { BTreeSet::new() };
        let settings = create_registry_settings(state, hosts);
        if self.0.as_ref() == Some(&settings) {
            return None;
        }
        self.0 = Some(settings.clone());
        Some(settings)
    }
}

/// Returns the settings of all registries, and the credentials for `hosts`, with encrypted passwords.
pub fn create_registry_settings<'a>(
    state: &'a State,
    hosts: impl IntoIterator<Item = &'a str>,
) -> Registries {
    // The entries of `reaches` say how to reach registries. Agents need them only for registries with special
    // settings.
    let reaches = state.registries().filter(|registry| {
        registry.plain_http || !registry.mirrors.is_empty() || registry.moved_to().is_some()
    });
    // An empty name stands for Docker Hub.
    let default = Some(state.default_registry()).filter(|host| *host != DOCKER_HUB);
    Registries {
        default: default.unwrap_or_default().to_owned(),
        reaches: reaches
            .map(|registry| RegistryReach {
                host: registry.host.to_string(),
                mirrors: registry.mirrors.clone(),
                plain_http: registry.plain_http,
                address: registry.moved_to().unwrap_or_default().to_owned(),
            })
            .collect(),
        logins: find_logins(state, hosts),
        cache: state.cache_registry().unwrap_or_default().to_owned(),
        revoked: state.revoked_ids(HolderRole::Registry).map(str::to_owned).collect(),
    }
}

/// Returns the registries of the images of all tasks that run or have to run.
fn list_image_registries(state: &State, tasks: impl IntoIterator<Item = TaskId>) -> BTreeSet<&str> {
    let tasks = tasks.into_iter().filter_map(|id| state.task(id));
    // Containers that were created through a node's own Docker socket are left out, because its users have no
    // right to the cluster's credentials.
    let is_of_node_user = |task: &Task| {
        let run = state.service(task.service).and_then(|service| service.spec.run);
        run.is_some_and(|run| run.created_by_node_user)
    };
    // Only tasks that have neither ended nor been asked to stop need their image.
    let wanted = tasks
        .filter(|task| !task.is_final() && task.desired <= DesiredState::Running && !is_of_node_user(task));
    let templates = wanted.filter_map(|task| state.template_of(task));
    // A command in the container of another task has no image, and gives its node no access to a registry.
    templates.flat_map(|template| template.container.list_images()).map(image_registry).collect()
}

/// Returns the credentials that an agent needs for a requested stream, with encrypted passwords.
pub fn select_stream_logins(state: &State, stream: &OpenStream) -> Vec<RegistryLogin> {
    use wharf_proto::v1::node_images_request::What as Images;
    let hosts = match &stream.what {
        Some(open_stream::What::Images(request)) => match &request.what {
            Some(Images::Pull(pull)) => vec![image_registry(&pull.name)],
            Some(Images::Resolve(resolve) | Images::Volumes(resolve)) => vec![image_registry(&resolve.name)],
            Some(Images::Probe(probe)) => vec![image_registry(&probe.name)],
            Some(Images::Copy(copy)) => vec![image_registry(&copy.target)],
            Some(Images::List(_) | Images::Prune(_) | Images::Refill(_)) | None => Vec::new(),
        },
        Some(open_stream::What::Interaction(request) | open_stream::What::LimitedInteraction(request)) => {
            match request.interaction.as_ref().and_then(|interaction| interaction.what.as_ref()) {
                // Here the client has read the Dockerfile, and names the registries.
                Some(interaction::What::Build(build)) => {
                    build.registries.iter().map(String::as_str).collect()
                }
                // A local commit stores the image in the registry `store`, or on the node if `store` is
                // empty. Any other commit pushes the image to the registry in its name.
                Some(interaction::What::Commit(commit)) if commit.local => vec![&*commit.store],
                Some(interaction::What::Commit(commit)) => vec![image_registry(&commit.name)],
                Some(interaction::What::Tool(tool)) => vec![image_registry(&tool.image)],
                Some(interaction::What::Image(action)) => list_action_registries(state, action),
                _ => Vec::new(),
            }
        }
        Some(open_stream::What::Adoption(request)) => {
            wharf_proto::adoption::list_pushes(request).into_iter().map(image_registry).collect()
        }
        Some(
            open_stream::What::Logs(_)
            | open_stream::What::Volume(_)
            | open_stream::What::TaskMove(_)
            | open_stream::What::Csi(_)
            | open_stream::What::Usage(_)
            | open_stream::What::UsageHistory(_)
            | open_stream::What::RemovedLogs(_)
            | open_stream::What::Blob(_)
            | open_stream::What::Standby(_)
            | open_stream::What::ProxyLog(_)
            | open_stream::What::VolumeOut(_)
            | open_stream::What::VolumeIn(_),
        )
        | None => Vec::new(),
    };
    find_logins(state, hosts)
}

/// Returns the registries that an action on images may use.
fn list_action_registries<'a>(state: &'a State, action: &'a ImageAction) -> Vec<&'a str> {
    let mut hosts = vec![&*action.store];
    hosts.extend(find_remote_image(action).map(image_registry));
    // Only the node reads the Dockerfile, which names the base images.
    if matches!(action.what, Some(image_action::What::Build(_))) {
        hosts.extend(state.registries().map(|registry| &*registry.host));
    }
    hosts
}

/// Returns the credentials for these registries.
fn find_logins<'a>(state: &'a State, hosts: impl IntoIterator<Item = &'a str>) -> Vec<RegistryLogin> {
    let logins = state.logins_for(hosts).into_iter();
    logins
        .map(|(registry, login)| RegistryLogin {
            registry: registry.to_string(),
            user: login.user.clone(),
            password: login.password.bytes().to_vec().into(),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::fixture::Fixture;
    use super::*;
    use wharf_model as model;
    use wharf_proto::v1::{NodeImagesRequest, PullNodeImage, node_images_request};
    use wharf_replicated::command::Command;

    fn log_in(fixture: &mut Fixture, host: &str) {
        let login = model::RegistryLogin { user: "ann".into(), password: b"sealed".to_vec().into() };
        fixture.execute(Command::LogIn { host: host.into(), login });
    }

    fn hosts(settings: Option<Registries>) -> Vec<String> {
        settings.expect("the settings have changed").logins.into_iter().map(|login| login.registry).collect()
    }

    #[test]
    fn credentials_are_sent_while_an_agent_has_tasks_from_the_registry() {
        let mut fixture = Fixture::new();
        log_in(&mut fixture, "elsewhere.io");
        log_in(&mut fixture, DOCKER_HUB);
        let mut sent = SentSettings::default();
        // `[""; 0]` is an empty list: without tasks, no credentials are sent.
        assert_eq!(hosts(sent.take_changes(&fixture.state, [])), [""; 0]);
        let task = fixture.place();
        assert_eq!(hosts(sent.take_changes(&fixture.state, [task])), [DOCKER_HUB]);
        assert_eq!(sent.take_changes(&fixture.state, [task]), None);
        fixture.desire(task, DesiredState::Shutdown);
        assert_eq!(hosts(sent.take_changes(&fixture.state, [task])), [""; 0]);
        sent.reset();
        assert!(sent.take_changes(&fixture.state, [task]).is_some());
    }

    #[test]
    fn credentials_are_sent_with_a_request_to_pull() {
        let mut fixture = Fixture::new();
        log_in(&mut fixture, "elsewhere.io");
        let count_credentials = |image: &str| {
            let pull = node_images_request::What::Pull(PullNodeImage { name: image.to_owned() });
            let request = NodeImagesRequest { what: Some(pull), ..NodeImagesRequest::default() };
            let what = Some(open_stream::What::Images(request));
            super::select_stream_logins(&fixture.state, &OpenStream { what, ..OpenStream::default() }).len()
        };
        assert_eq!((count_credentials("elsewhere.io/app:1"), count_credentials("app:1")), (1, 0));
    }
}
