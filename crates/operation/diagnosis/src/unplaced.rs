//! Advice for the obstacles that keep a task from every node.

use wharf_model::{Service, Slot, ids::Timestamp};
use wharf_problems::{
    Work, advise, advise_empty_start, append_sentence, explain_stranded_volume, offer_apply,
};
use wharf_proto::{
    display::{format_bytes, format_cpus},
    remedies::RemedyKind,
    v1::Problem,
};
use wharf_replicated::state::{
    Candidate, NodeAbsence, Obstacle, Reason, State, check_eligibility, check_placement_rules,
};

use crate::{
    standbys::explain_takeover,
    volume_copies::{advise_spare_copy, find_missing_data},
};

/// Replaces the advice to add a node in the problem of a service that finds none.
pub fn explain_unplaced(problem: &mut Problem, state: &State, obstacle: &Obstacle<'_>, now: Timestamp) {
    match obstacle {
        Obstacle::StrandedVolume(volume) => {
            explain_stranded_volume(problem, *volume, now);
            // If a standby copy on another node is taking over, this replaces the advice.
            if volume.absence != NodeAbsence::Drained {
                advise_spare_copy(problem, state, volume.name, now);
                explain_takeover(problem, state, volume.name);
            }
            if volume.absence == NodeAbsence::Removed && is_from_original(state, volume.name) {
                advise_empty_start(problem, *volume);
            }
        }
        Obstacle::PinnedToAbsentNode(volume) => {
            explain_stranded_volume(problem, *volume, now);
            // The last remedy moves, restores or deletes the data. The task could not start after that.
            problem.remedies.pop();
            let text = format!(
                "No node but {} meets its placement rules. To run it elsewhere, first change them, and run:",
                volume.node
            );
            problem.remedies.push(offer_apply(&text));
        }
        Obstacle::VanishedVolume(name) => {
            if let Some(missing) = state.volume(name).and_then(|volume| find_missing_data(state, volume, now))
            {
                problem.remedies = missing.remedies;
            }
        }
        Obstacle::BusyVolume => {
            Work::VolumeCopy.name().clone_into(&mut problem.planned);
            problem.remedies =
                vec![advise("It starts when the data is copied. To follow that:", &["volume", "ls"])];
        }
        Obstacle::PartedVolumes(task) => {
            let homes = state.list_volume_homes(task);
            let Some((_, target)) = homes.first() else { return };
            let moves = homes.iter().filter(|(_, node)| node != target).map(|(name, node)| {
                let text = format!("It needs all its volumes on one node. To move {name} from {node}:");
                advise(&text, &["volume", "move", name, "--to", target])
            });
            problem.remedies = moves.collect();
        }
        Obstacle::ExcludedVolume { name, node, target } => {
            keep_only_rollback(problem);
            let text = format!(
                "Its placement rules exclude {node}, which has the volume {name}. If they are wrong, correct \
                 them, and run:"
            );
            problem.remedies.push(offer_apply(&text));
            if let Some(target) = target {
                problem
                    .remedies
                    .push(advise("Or move the volume:", &["volume", "move", name, "--to", target]));
            }
        }
        Obstacle::InactiveNode(node) => {
            keep_only_rollback(problem);
            let text = format!("Only {node} meets its placement rules. To let it take tasks again:");
            problem.remedies.push(advise(&text, &["node", "activate", node]));
        }
        Obstacle::WritersTogether => {
            keep_only_rollback(problem);
            let text =
                "Mount the path with :ro, or lower the service's demands so that one node meets them. Then:";
            problem.remedies.push(offer_apply(text));
        }
    }
}

/// Adds to the problem of a service without an [`Obstacle`] what its tasks reserve, an inactive node
/// that is large enough for one, and the advice to ask for less.
pub fn explain_demands(problem: &mut Problem, state: &State, service: &Service) {
    let candidate =
        Candidate { template: &service.spec.template, service: service.id, slot: Slot::Replica(1) };
    let reserved = candidate.template.resources.reservations;
    let mut amounts = Vec::new();
    if reserved.nano_cpus > 0 {
        amounts.push(format!("{} CPUs", format_cpus(reserved.nano_cpus)));
    }
    if reserved.memory > 0 {
        amounts.push(format!("{} of memory", format_bytes(reserved.memory)));
    }
    // Without an eligible node, the amounts are not what keeps the tasks away.
    let has_eligible_node = state.nodes().any(|node| check_eligibility(state, candidate, node).is_ok());
    if has_eligible_node && !amounts.is_empty() {
        append_sentence(problem, &format!("Each task reserves {}.", amounts.join(" and ")));
    }
    let data_nodes = state.list_data_nodes(candidate);
    let inactive = state.nodes().find(|node| {
        matches!(check_eligibility(state, candidate, node), Err(Reason::Unavailable))
            && check_placement_rules(candidate, node).is_ok()
            && (data_nodes.is_empty() || data_nodes.contains(&node.id))
            && node.description.nano_cpus >= reserved.nano_cpus
            && node.description.memory >= reserved.memory
    });
    if let Some(node) = inactive {
        let name = node.name.as_str();
        problem
            .remedies
            .push(advise(&format!("To let {name} take tasks again:"), &["node", "activate", name]));
    }
    // A standalone container has no file.
    if has_eligible_node
        && service.spec.run.is_none()
        && problem.remedies.iter().all(|remedy| remedy.kind() != RemedyKind::Apply)
    {
        problem.remedies.push(offer_apply("To ask for less, change the Compose file, and run:"));
    }
}

/// Removes the general advice. The rollback of an unfinished update still helps.
fn keep_only_rollback(problem: &mut Problem) {
    problem.remedies.retain(|remedy| remedy.kind() == RemedyKind::RollBack);
}

/// Returns whether a volume may have had its node in the original of a restored cluster.
fn is_from_original(state: &State, volume: &str) -> bool {
    let restored = state.cluster().and_then(|cluster| cluster.restores.last());
    state.is_silent() || restored.zip(state.volume(volume)).is_some_and(|(at, volume)| volume.created < *at)
}
