//! Decides whether a client may build, read or change images.

use tonic::Status;

use super::super::refuse;
use wharf_cluster::{
    access::{Action, Rights},
    state::State,
};
use wharf_proto::v1::{ImageAction, image_action, interaction::What};

/// Checks a build, a commit, or an action on images.
pub(super) fn check_image_interaction(_state: &State, rights: &Rights, what: &What) -> Result<(), Status> {
    let action = match what {
        What::Image(ImageAction {
            what: Some(image_action::What::Inspect(_) | image_action::What::List(_)),
            ..
        }) => Action::Read,
        What::Image(ImageAction {
            what: Some(image_action::What::Pull(_) | image_action::What::Find(_)),
            ..
        }) => Action::Deploy,
        _ => Action::Manage,
    };
    rights.check_anywhere(action).map_err(refuse)
}
