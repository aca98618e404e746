//! Decides whether a client may build, read or change images.
//!
//! The controller checks the image names in the request. Other things are visible only to the node: the
//! messages of a build, the names in an archive, and the image that a name refers to. For non-admin clients,
//! the controller therefore sends `ImageLimits` with the request, and the node enforces them.
//!
//! An *image store* holds the images that Docker's API shows (`docker images`): a node, or a registry. A name
//! is written either there (`ImageWrite::Store`), or by a push to the registry in the name
//! (`ImageWrite::Push`).

use std::collections::BTreeSet;

use tonic::Status;

use crate::access::refuse;
use wharf_model::image_registry;
use wharf_proto::interact::find_remote_image;
use wharf_proto::v1::{
    Build, BuildOutput, ImageAction, ImageLimits, Interaction, TaskInteraction, image_action,
    interaction::What, open_stream,
};
use wharf_replicated::{
    access::{
        Action, ImageRead, ImageWrite, Privilege, Refusal, Rights, check_image_read, check_image_write,
        check_registry_call, find_image_store, is_permitted_for, list_local_registries, may_refresh_image,
        tabulate_image_reads,
    },
    state::State,
};

/// Checks a build, a commit, or an action on images.
pub(super) fn check_image_interaction(state: &State, rights: &Rights, what: &What) -> Result<(), Status> {
    if rights.is_admin() {
        return Ok(());
    }
    let RequiredRights { action, store, writes } = find_required_rights(what);
    rights.check_anywhere(action).map_err(refuse)?;
    if let What::Image(request) = what {
        let host = match &request.what {
            Some(image_action::What::Check(login)) => login.registry.as_str(),
            _ => find_remote_image(request).map_or("", image_registry),
        };
        check_registry_call(state, rights, host).map_err(refuse)?;
        list_reads(request)
            .into_iter()
            .try_for_each(|read| check_image_read(state, rights, read))
            .map_err(refuse)?;
    }
    // Non-admin users may use only the store of the cluster's own endpoint of Docker's API.
    if store.is_some_and(|store| Some(store) != find_image_store(state)) {
        let message = "only admins use the images of a node, or of another registry than that of the cluster's endpoint";
        return Err(refuse(Refusal::new(message.to_owned())));
    }
    writes.into_iter().try_for_each(|write| check_image_write(state, rights, write)).map_err(refuse)
}

/// Returns the images whose content an action hands to the client, or brings to the image store.
fn list_reads(action: &ImageAction) -> Vec<ImageRead<'_>> {
    match &action.what {
        Some(image_action::What::Save(save)) => {
            save.images.iter().map(|text| ImageRead::Store(text)).collect()
        }
        Some(image_action::What::Pull(pull)) => vec![ImageRead::Pull(&pull.name)],
        _ => Vec::new(),
    }
}

/// Rights that an interaction needs.
struct RequiredRights<'a> {
    /// Action that the client must be allowed in any stack.
    action: Action,
    /// Image store that the request names, or `None` if the interaction uses no store.
    store: Option<&'a str>,
    /// Image names that the interaction writes.
    writes: Vec<ImageWrite<'a>>,
}

fn find_required_rights(what: &What) -> RequiredRights<'_> {
    let deploy = |store, writes| RequiredRights { action: Action::Deploy, store, writes };
    match what {
        What::Build(build) => {
            deploy(
                /* store */ None,
                list_pushes(build).iter().map(|name| ImageWrite::Push(name)).collect(),
            )
        }
        // A local commit stores the image instead of pushing it, and needs no name.
        What::Commit(commit) if commit.local => {
            deploy(Some(&commit.store), omit_empty(&commit.name).map(ImageWrite::Store).collect())
        }
        What::Commit(commit) => deploy(/* store */ None, vec![ImageWrite::Push(&commit.name)]),
        What::Image(ImageAction { what: Some(action), store }) => find_rights_for_action(action, store),
        _ => RequiredRights { action: Action::Manage, store: None, writes: Vec::new() },
    }
}

fn find_rights_for_action<'a>(action: &'a image_action::What, store: &'a str) -> RequiredRights<'a> {
    use image_action::What::{
        Build, Check, Find, Import, Inspect, List, Load, PruneBuilds, Pull, Push, Remove, Save, Tag,
    };
    let store_all = |names: &'a [String]| names.iter().map(|name| ImageWrite::Store(name));
    let writes = match action {
        Find(_) | Check(_) => {
            return RequiredRights { action: Action::Read, store: None, writes: Vec::new() };
        }
        Inspect(_) | List(_) | Save(_) => {
            return RequiredRights { action: Action::Read, store: Some(store), writes: Vec::new() };
        }
        PruneBuilds(_) => return RequiredRights { action: Action::Manage, store: None, writes: Vec::new() },
        // These write no name that can be checked here. A non-admin user's load stores its images without
        // names, which the client adds with later requests. For a pull, `find_limits` tells the node what it
        // may write.
        Load(_) | Pull(_) => Vec::new(),
        Tag(request) => vec![ImageWrite::Store(&request.name)],
        Remove(request) => store_all(&request.images).collect(),
        Push(request) => vec![ImageWrite::Push(&request.name)],
        Import(request) => omit_empty(&request.name).map(ImageWrite::Store).collect(),
        Build(request) => {
            let mut writes = Vec::new();
            if request.output() == BuildOutput::Store {
                writes.extend(store_all(&request.names));
            }
            writes.extend(omit_empty(&request.cache_to).map(ImageWrite::Push));
            writes
        }
    };
    RequiredRights { action: Action::Deploy, store: Some(store), writes }
}

fn omit_empty(name: &str) -> impl Iterator<Item = &str> {
    std::iter::once(name).filter(|name| !name.is_empty())
}

/// Returns the image names that a build announces to push. A request without that list is checked as a push
/// of the built image.
fn list_pushes(build: &Build) -> &[String] {
    build.pushes.as_ref().map_or(std::slice::from_ref(&build.name), |pushes| &pushes.images)
}

/// Returns the request to the agent for an interaction that has been authorized. `task` is the id of the
/// target task, or empty. `owner` identifies the client.
pub(super) fn create_request(
    state: &State,
    rights: &Rights,
    task: String,
    owner: String,
    interaction: Interaction,
) -> open_stream::What {
    let limits = interaction.what.as_ref().and_then(|what| find_limits(state, rights, what));
    let request = TaskInteraction { task, interaction: Some(interaction), limits, owner };
    match request.limits {
        Some(_) => open_stream::What::LimitedInteraction(request),
        None => open_stream::What::Interaction(request),
    }
}

/// Returns the limits that the node has to enforce, or `None` if the controller has checked everything.
fn find_limits(state: &State, rights: &Rights, what: &What) -> Option<ImageLimits> {
    use image_action::What::{Build, Load, Pull, Remove};
    match what {
        _ if rights.is_admin() => None,
        What::Build(build) => {
            Some(ImageLimits { names: list_pushes(build).to_vec(), ..limit_build(state, rights) })
        }
        What::Image(action) => match action.what.as_ref()? {
            Build(_) => Some(limit_build(state, rights)),
            // With any limits, even empty ones, the node loads images without names, and removes images only
            // by name.
            Load(_) | Remove(_) => Some(ImageLimits::default()),
            Pull(pull) => {
                // A client that may not write the name can still be allowed to refresh it: to replace the
                // image by a newer one from the same registry.
                let may_write = check_image_write(state, rights, ImageWrite::Store(&pull.name)).is_ok();
                let names = if may_write { vec![pull.name.clone()] } else { Vec::new() };
                Some(ImageLimits {
                    names,
                    may_refresh: may_refresh_image(state, &pull.name),
                    ..ImageLimits::default()
                })
            }
            _ => None,
        },
        _ => None,
    }
}

/// Returns the limits of a build: which images it may read, whether it may use the node's network, and with
/// whom it shares caches.
fn limit_build(state: &State, rights: &Rights) -> ImageLimits {
    // Users who deploy the same stacks can replace each other's images anyway, so they may share caches.
    let stacks: BTreeSet<String> = rights.list_patterns(Action::Deploy).map(ToString::to_string).collect();
    ImageLimits {
        host_network: is_permitted_for(state, rights, Action::Deploy, &Privilege::new("host-network", "")),
        cache_scope: Vec::from_iter(stacks).join(","),
        local_registries: list_local_registries(state),
        image_reads: tabulate_image_reads(state, rights),
        ..ImageLimits::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::test_commands::execute;
    use image_action::What as Image;
    use wharf_model::level::Level;
    use wharf_proto::v1::{
        BuildImage, BuildPushes, Commit, ImportImage, LoadImages, PruneBuilds, PullImage, PushImage,
        RemoveImages, TagImage,
    };
    use wharf_replicated::command::Command;

    const STORE: &str = "own:5000";

    fn create_state() -> State {
        let mut state = State::default();
        let host = STORE.to_owned();
        let set =
            Command::SetRegistry { host, mirrors: None, plain_http: None, default: None, cache: Some(true) };
        execute(&mut state, Command::RaiseLevel { to: Level::NEWEST });
        execute(&mut state, set);
        state
    }

    fn parse_rights(roles: &str) -> Rights {
        roles.split(' ').map(|role| role.parse().unwrap()).collect()
    }

    fn in_store(store: &str, what: Image) -> What {
        What::Image(ImageAction { what: Some(what), store: store.to_owned() })
    }

    /// Returns all kinds of interactions that write an image.
    fn list_writes(name: &str, store: &str) -> Vec<What> {
        let name = || name.to_owned();
        let actions = [
            Image::Tag(TagImage { source: "x".to_owned(), name: name() }),
            Image::Remove(RemoveImages { images: vec!["shop-a".to_owned(), name()] }),
            Image::Push(PushImage { name: name(), login: None }),
            Image::Import(ImportImage { name: name(), ..ImportImage::default() }),
            Image::Build(BuildImage { names: vec!["shop-a".to_owned(), name()], ..BuildImage::default() }),
            Image::Build(BuildImage { cache_to: name(), ..BuildImage::default() }),
        ];
        let stored = Commit { name: name(), local: true, store: store.to_owned(), ..Commit::default() };
        actions.into_iter().map(|action| in_store(store, action)).chain([What::Commit(stored)]).collect()
    }

    fn list_pushing(name: &str) -> [What; 3] {
        let pushes = Some(BuildPushes { images: vec![name.to_owned()] });
        [
            What::Build(Build { name: name.to_owned(), ..Build::default() }),
            What::Build(Build { name: format!("{STORE}/shop/a"), pushes, ..Build::default() }),
            What::Commit(Commit { name: name.to_owned(), ..Commit::default() }),
        ]
    }

    #[test]
    fn every_written_name_is_checked() {
        let state = create_state();
        let allows = |roles, what: &What| check_image_interaction(&state, &parse_rights(roles), what).is_ok();
        for (name, is_own) in [("own:5000/shop/web", true), ("own:5000/blog/web", false)] {
            for what in list_writes(name, STORE).into_iter().chain(list_pushing(name)) {
                assert_eq!(allows("deploy:shop", &what), is_own, "{what:?}");
                assert!(!allows("operate:*", &what) && allows("admin", &what), "{what:?}");
            }
        }
        let pull = |store| in_store(store, Image::Pull(PullImage::default()));
        assert!(allows("deploy:shop", &pull(STORE)) && !allows("operate:*", &pull(STORE)));
        assert!(!allows("deploy:*", &in_store("", Image::PruneBuilds(PruneBuilds {}))));
        for store in ["", "other.test"] {
            for what in list_writes("own:5000/shop/web", store).into_iter().chain([pull(store)]) {
                assert!(!allows("deploy:*", &what), "{what:?}");
            }
        }
    }

    #[test]
    fn a_viewer_saves_no_image_by_its_id() {
        let save = wharf_proto::v1::SaveImages { images: vec!["nginx".to_owned(), "3f57".to_owned()] };
        let what = in_store(STORE, Image::Save(save));
        let allows = |roles| check_image_interaction(&create_state(), &parse_rights(roles), &what).is_ok();
        assert!(allows("deploy:shop") && !allows("view:*"));
    }

    #[test]
    fn users_pull_from_no_local_service_of_a_node() {
        let state = create_state();
        let name = "localhost:9100/app".to_owned();
        let pull = in_store(STORE, Image::Pull(PullImage { name, ..PullImage::default() }));
        let refusal = check_image_interaction(&state, &parse_rights("deploy:shop"), &pull).unwrap_err();
        assert!(refusal.message().contains("on the node itself"), "{refusal}");
        assert!(check_image_interaction(&state, &parse_rights("admin"), &pull).is_ok());
    }

    #[test]
    fn limits_are_sent_in_a_request_of_their_own() {
        let state = create_state();
        let limits = |roles, what: &What| {
            let interaction = Interaction { what: Some(what.clone()), ..Interaction::default() };
            match create_request(&state, &parse_rights(roles), String::new(), String::new(), interaction) {
                open_stream::What::LimitedInteraction(request) => request.limits,
                _ => None,
            }
        };
        let [_, build, _] = list_pushing("own:5000/shop/web");
        let expected = ImageLimits {
            names: vec!["own:5000/shop/web".to_owned()],
            cache_scope: "a*,shop".to_owned(),
            image_reads: tabulate_image_reads(&state, &parse_rights("deploy:shop view:blog deploy:a*")),
            ..ImageLimits::default()
        };
        assert!(!expected.image_reads.is_empty());
        assert_eq!(limits("deploy:shop view:blog deploy:a*", &build), Some(expected));
        for action in [
            Image::Load(LoadImages {}),
            Image::Remove(RemoveImages::default()),
            Image::Pull(PullImage { name: "blog-web".to_owned(), ..PullImage::default() }),
            Image::Build(BuildImage::default()),
        ] {
            let what = in_store(STORE, action);
            assert!(
                limits("deploy:shop", &what).unwrap().names.is_empty() && limits("admin", &what).is_none()
            );
        }
    }
}
