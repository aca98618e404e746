//! Checks the lengths of texts and lists in requests for actions on images.

use crate::{
    convert::{Invalid, check_labels, convert_extra_hosts},
    limits, v1,
};
use v1::image_action::What;

/// Checks that no text or list is too long. What the texts contain is checked by the node, when it parses
/// them.
pub(super) fn check_action(action: &v1::ImageAction) -> Result<(), Invalid> {
    limits::check_text("store", &action.store)?;
    match &action.what {
        None => Err(Invalid::new("image", "is missing, or not supported by this version")),
        Some(What::Inspect(name)) => limits::check_text("inspect", name),
        Some(What::Tag(tag)) => {
            limits::check_text("source", &tag.source)?;
            limits::check_text("name", &tag.name)
        }
        Some(What::Remove(remove)) => limits::check_texts("images", remove.images.iter()),
        Some(What::Save(save)) => limits::check_texts("images", save.images.iter()),
        Some(What::Pull(pull)) => {
            limits::check_text("name", &pull.name)?;
            limits::check_text("platform", &pull.platform)
        }
        Some(What::Push(push)) => limits::check_text("name", &push.name),
        Some(What::Find(find)) => limits::check_text("name", &find.name),
        Some(What::Import(import)) => {
            limits::check_text("name", &import.name)?;
            limits::check_text("message", &import.message)?;
            limits::check_texts("changes", import.changes.iter())
        }
        Some(What::Build(build)) => {
            limits::check_texts("names", build.names.iter())?;
            limits::check_texts("args", build.args.keys())?;
            limits::check_texts("args", build.args.values())?;
            check_labels(&build.labels)?;
            convert_extra_hosts(build.extra_hosts.clone())?;
            // `check_count` is for lists whose entries are not texts.
            limits::check_count("ulimits", build.ulimits.len())?;
            limits::check_texts("contexts", build.contexts.iter())?;
            limits::check_texts("image_contexts", build.image_contexts.keys())?;
            limits::check_texts("image_contexts", build.image_contexts.values())?;
            limits::check_texts("cache_from", build.cache_from.iter())?;
            limits::check_text("cache_to", &build.cache_to)?;
            limits::check_count("logins", build.logins.len())
        }
        Some(What::Load(_) | What::List(_) | What::Check(_) | What::PruneBuilds(_)) => Ok(()),
    }
}

/// Returns the image that an action pulls, pushes or looks up in a registry, or `None` for other actions.
#[must_use]
pub fn find_remote_image(action: &v1::ImageAction) -> Option<&str> {
    match &action.what {
        Some(What::Pull(pull)) => Some(&pull.name),
        Some(What::Push(push)) => Some(&push.name),
        Some(What::Find(find)) => Some(&find.name),
        _ => None,
    }
}
