//! Reasons why a task finds no node, for which a further node would not help.

use wharf_model::ids::Timestamp;
use wharf_problems::{
    NodeAbsence, StrandedVolume, Work, advise, advise_empty_start, explain_stranded_volume, offer_apply,
};
use wharf_proto::{remedies::RemedyKind, v1::Problem};
use wharf_replicated::state::State;

use crate::{
    standbys::explain_takeover,
    volume_copies::{advise_spare_copy, find_missing_data},
};

/// What keeps a task from every node, as far as the state shows it.
#[derive(Clone, Debug)]
pub enum UnplacedReason<'a> {
    /// The only node of one of its volumes runs no tasks.
    StrandedVolume(StrandedVolume<'a>),
    /// Like `StrandedVolume`, and no other node meets its placement rules.
    PinnedToAbsentNode(StrandedVolume<'a>),
    /// The directory of this volume has vanished on its node.
    VanishedVolume(&'a str),
    /// One of its volumes is being moved, backed up or restored.
    BusyVolume,
    /// Its volumes are on different nodes. Each pair has a volume and its node. The first volume stays.
    PartedVolumes(Vec<(&'a str, &'a str)>),
    /// Its placement rules exclude the node of a volume.
    ExcludedVolume {
        /// Name of the volume.
        name: &'a str,
        /// Node that has the volume.
        node: &'a str,
        /// Node that meets the rules, if there is one and the volume can move.
        target: Option<&'a str>,
    },
    /// This node alone meets its placement rules, and is cordoned or drained.
    InactiveNode(&'a str),
    /// It can write to a path of its project, so it must run on the node of the other tasks that can.
    WritersTogether,
}

/// Replaces the advice to add a node in the problem of a service that finds none.
pub fn explain_unplaced(problem: &mut Problem, state: &State, reason: &UnplacedReason<'_>, now: Timestamp) {
    match reason {
        UnplacedReason::StrandedVolume(volume) => {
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
        UnplacedReason::PinnedToAbsentNode(volume) => {
            explain_stranded_volume(problem, *volume, now);
            // The last remedy moves, restores or deletes the data. The task could not start after that.
            problem.remedies.pop();
            let text = format!(
                "No node but {} meets its placement rules. To run it elsewhere, first change them, and run:",
                volume.node
            );
            problem.remedies.push(offer_apply(&text));
        }
        UnplacedReason::VanishedVolume(name) => {
            if let Some(missing) = state.volume(name).and_then(|volume| find_missing_data(state, volume, now))
            {
                problem.remedies = missing.remedies;
            }
        }
        UnplacedReason::BusyVolume => {
            Work::VolumeCopy.name().clone_into(&mut problem.planned);
            problem.remedies =
                vec![advise("It starts when the data is copied. To follow that:", &["volume", "ls"])];
        }
        UnplacedReason::PartedVolumes(homes) => {
            let Some((_, target)) = homes.first() else { return };
            let moves = homes.iter().filter(|(_, node)| node != target).map(|(name, node)| {
                let text = format!("It needs all its volumes on one node. To move {name} from {node}:");
                advise(&text, &["volume", "move", name, "--to", target])
            });
            problem.remedies = moves.collect();
        }
        UnplacedReason::ExcludedVolume { name, node, target } => {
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
        UnplacedReason::InactiveNode(node) => {
            keep_only_rollback(problem);
            let text = format!("Only {node} meets its placement rules. To let it take tasks again:");
            problem.remedies.push(advise(&text, &["node", "activate", node]));
        }
        UnplacedReason::WritersTogether => {
            keep_only_rollback(problem);
            let text =
                "Mount the path with :ro, or lower the service's demands so that one node meets them. Then:";
            problem.remedies.push(offer_apply(text));
        }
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
