//! Limits what a node reports about an adoption to what admins have asked for. Clients act on the result, so
//! a node that lies can delay its own adoption, but can neither begin one nor turn it around.

use wharf_model::{Adoption, AdoptionStage};
use wharf_proto::{
    adoption::keep_intent,
    v1::{AdoptionPhase, AdoptionRecord},
};

/// Returns the record that clients see: the stored `intent`, with the progress that the node has `reported`.
/// That is `None` if the node has no record.
pub(super) fn confine_record(
    adoption: &Adoption,
    intent: &AdoptionRecord,
    reported: Option<AdoptionRecord>,
) -> AdoptionRecord {
    let phase = confine_phase(adoption, reported.as_ref().map(AdoptionRecord::phase));
    let is_lost = reported.is_none() && phase == AdoptionPhase::Adopted;
    let mut record =
        AdoptionRecord { is_replicated: true, is_lost, ..keep_intent(intent, reported.unwrap_or_default()) };
    record.set_phase(phase);
    for volume in &mut record.volumes {
        // The way back removes the volumes that have a fingerprint, and checks the place of those that have
        // not returned.
        if !adoption.is_delivered {
            volume.fingerprint.clear();
        }
        volume.is_returned &= adoption.stage == AdoptionStage::Returning;
    }
    record
}

fn confine_phase(adoption: &Adoption, reported: Option<AdoptionPhase>) -> AdoptionPhase {
    use AdoptionPhase::{Adopted, Copying, Delivered, Returned, Returning, Stopped};
    match (adoption.stage, reported) {
        (AdoptionStage::Copying, _) | (AdoptionStage::Stopping, None) => Copying,
        (AdoptionStage::Stopping, Some(phase)) => phase.min(Stopped),
        (AdoptionStage::Delivering, Some(phase)) => phase.clamp(Stopped, Delivered),
        // Without the node's record, there is no way back, and the adoption can only be ended.
        (AdoptionStage::Delivering, None) | (AdoptionStage::Adopted, _) => Adopted,
        (AdoptionStage::Returning, None | Some(Returned)) => Returned,
        (AdoptionStage::Returning, Some(phase)) if !adoption.is_delivered => phase.min(Stopped),
        (AdoptionStage::Returning, Some(Copying | Stopped)) => Stopped,
        (AdoptionStage::Returning, Some(Delivered | Adopted | Returning)) => Returning,
    }
}

/// Returns the stage of a record that an admin takes over from a node, and whether it is delivered.
pub(super) fn find_stage(record: &AdoptionRecord) -> (AdoptionStage, bool) {
    let stage = match record.phase() {
        AdoptionPhase::Copying => AdoptionStage::Copying,
        AdoptionPhase::Stopped => AdoptionStage::Stopping,
        AdoptionPhase::Delivered => AdoptionStage::Delivering,
        AdoptionPhase::Adopted => AdoptionStage::Adopted,
        AdoptionPhase::Returning | AdoptionPhase::Returned => AdoptionStage::Returning,
    };
    let has_volume = record.volumes.iter().any(|volume| !volume.fingerprint.is_empty());
    (stage, has_volume || record.phase() >= AdoptionPhase::Delivered)
}

#[cfg(test)]
mod tests {
    use wharf_model::{Blob, ids::NodeId};

    use super::*;

    #[test]
    fn no_report_leads_further_than_an_admin_has_gone() {
        use AdoptionPhase::{Adopted, Copying, Delivered, Returned, Returning, Stopped};
        let reports = [Copying, Stopped, Delivered, Adopted, Returning, Returned];
        for (stage, is_delivered, expected, without_record) in [
            (AdoptionStage::Copying, false, [Copying; 6], Copying),
            (AdoptionStage::Stopping, false, [Copying, Stopped, Stopped, Stopped, Stopped, Stopped], Copying),
            (
                AdoptionStage::Delivering,
                true,
                [Stopped, Stopped, Delivered, Delivered, Delivered, Delivered],
                Adopted,
            ),
            (AdoptionStage::Adopted, true, [Adopted; 6], Adopted),
            (
                AdoptionStage::Returning,
                false,
                [Copying, Stopped, Stopped, Stopped, Stopped, Returned],
                Returned,
            ),
            (
                AdoptionStage::Returning,
                true,
                [Stopped, Stopped, Returning, Returning, Returning, Returned],
                Returned,
            ),
        ] {
            let project = "shop".to_owned();
            let adoption =
                Adoption { node: NodeId(1), project, stage, is_delivered, intent: Blob::default() };
            assert_eq!(reports.map(|phase| confine_phase(&adoption, Some(phase))), expected, "{adoption:?}");
            assert_eq!(confine_phase(&adoption, /* reported */ None), without_record, "{adoption:?}");
        }
    }
}
