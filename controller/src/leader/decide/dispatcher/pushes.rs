//! Derives from a request to an agent, such as a build, which images the agent will push. The cluster's
//! registry accepts only these pushes from that agent.
//!
//! The *store* is the registry that holds the images of the cluster's Docker API, so that all nodes share
//! them.

use wharf_proto::v1::{
    Build, BuildImage, Commit, ImageAction, PushRequest, StoreAccess, image_action, interaction,
    node_images_request, open_stream,
};

/// Returns the images that an agent pushes to handle a request, or `None` if it pushes nothing.
#[must_use]
pub fn find_pushes(request: &open_stream::What) -> Option<PushRequest> {
    if let open_stream::What::Images(request) = request
        && let Some(node_images_request::What::Copy(copy)) = &request.what
    {
        return push(vec![copy.target.clone()]);
    }
    if let open_stream::What::Adoption(request) = request {
        return push(wharf_proto::adoption::list_pushes(request).into_iter().map(str::to_owned).collect());
    }
    let (open_stream::What::Interaction(request) | open_stream::What::LimitedInteraction(request)) = request
    else {
        return None;
    };
    match request.interaction.as_ref()?.what.as_ref()? {
        interaction::What::Build(build) => push(list_build_pushes(build)),
        interaction::What::Commit(commit) => find_commit_pushes(commit),
        interaction::What::Image(action) => find_action_pushes(action, request.limits.is_some()),
        _ => None,
    }
}

fn list_build_pushes(build: &Build) -> Vec<String> {
    match &build.pushes {
        Some(pushes) => pushes.images.clone(),
        // Without the list, the request was checked as a push of the built image.
        None => vec![build.name.clone()],
    }
}

/// Returns the pushes of a `docker commit`. Unless it is `local`, the image is pushed to the registry in its
/// name.
fn find_commit_pushes(commit: &Commit) -> Option<PushRequest> {
    match (commit.local, &*commit.store) {
        (false, _) => push(vec![commit.name.clone()]),
        // The image stays on the node.
        (true, "") => None,
        // The image goes to the store.
        (true, _) => store(vec![commit.name.clone()]),
    }
}

/// Returns the pushes of an action of Docker's API. `is_limited` is true if the client is not an admin.
fn find_action_pushes(action: &ImageAction, is_limited: bool) -> Option<PushRequest> {
    use image_action::What;
    let has_store = !action.store.is_empty();
    match action.what.as_ref()? {
        What::Push(request) => push(vec![request.name.clone()]),
        // A build pushes its cache. If there is a store, it also adds its images to that.
        What::Build(BuildImage { names, cache_to, .. }) => {
            let cache = push(vec![cache_to.clone()]);
            if !has_store {
                return cache;
            }
            let Some(stored) = store(names.clone()) else { return cache };
            Some(PushRequest { images: cache.unwrap_or_default().images, ..stored })
        }
        What::Tag(request) if has_store => store(vec![request.name.clone()]),
        What::Pull(request) if has_store => store(vec![request.name.clone()]),
        What::Import(request) if has_store => store(vec![request.name.clone()]),
        // A non-admin user may only add the loaded images, without names.
        What::Load(_) if has_store && is_limited => store(Vec::new()),
        // Only the node finds out the names of these images, so it may manage the whole store.
        What::Load(_) | What::Remove(_) if has_store => {
            Some(PushRequest { store_access: StoreAccess::Manage.into(), ..PushRequest::default() })
        }
        _ => None,
    }
}

/// Returns the request to push images, or `None` if no name is left.
fn push(mut images: Vec<String>) -> Option<PushRequest> {
    images.retain(|name| !name.is_empty());
    (!images.is_empty()).then(|| PushRequest { images, ..PushRequest::default() })
}

/// Returns the request to add an image to the store. The image may have no name.
fn store(mut names: Vec<String>) -> Option<PushRequest> {
    names.retain(|name| !name.is_empty());
    let store_access = StoreAccess::Add.into();
    Some(PushRequest { stored_images: names, store_access, ..PushRequest::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::{
        BuildPushes, Exec, Interaction, PushImage, RemoveImages, TagImage, TaskInteraction,
    };

    fn pushes_of(what: interaction::What) -> Option<PushRequest> {
        let interaction = Some(Interaction { what: Some(what), ..Interaction::default() });
        find_pushes(&open_stream::What::Interaction(TaskInteraction {
            interaction,
            ..TaskInteraction::default()
        }))
    }

    fn pushes_of_action(store: &str, what: image_action::What) -> Option<PushRequest> {
        pushes_of(interaction::What::Image(ImageAction { what: Some(what), store: store.to_owned() }))
    }

    #[test]
    fn agents_push_only_what_a_request_needs() {
        let image = "reg.lan/app:1".to_owned();
        let pushed = Some(PushRequest { images: vec![image.clone()], ..PushRequest::default() });
        let build = Build { name: image.clone(), ..Build::default() };
        assert_eq!(pushes_of(interaction::What::Build(build.clone())), pushed);
        // A build that writes its result to a file of the client.
        let exported = Build { pushes: Some(BuildPushes::default()), ..build };
        assert_eq!(pushes_of(interaction::What::Build(exported)), None);
        assert_eq!(pushes_of(interaction::What::Exec(Exec::default())), None);

        let push = PushImage { name: image.clone(), login: None };
        assert_eq!(pushes_of_action("reg.lan", image_action::What::Push(push)), pushed);
        let commit = |local: bool, store: &str| {
            let name = image.clone();
            let store = store.to_owned();
            pushes_of(interaction::What::Commit(Commit { name, local, store, ..Commit::default() }))
        };
        let stored_images = vec![image.clone()];
        let stored =
            PushRequest { stored_images, store_access: StoreAccess::Add.into(), ..PushRequest::default() };
        assert_eq!((commit(false, ""), commit(true, "")), (pushed, None));
        assert_eq!(commit(true, "reg.lan"), Some(stored.clone()));

        let tag = image_action::What::Tag(TagImage { source: "x".to_owned(), name: image.clone() });
        assert_eq!(pushes_of_action("reg.lan", tag.clone()), Some(stored));
        // Without a registry for the cluster's images, they are only on the node.
        assert_eq!(pushes_of_action("", tag), None);
        let removal = pushes_of_action("reg.lan", image_action::What::Remove(RemoveImages::default()));
        assert_eq!(removal.unwrap().store_access(), StoreAccess::Manage);
    }
}
