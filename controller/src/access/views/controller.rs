//! Controllers, as clients read them (`wharf get controllers`). The result combines the replicated list of
//! controllers with what only this controller knows: its Raft status, and the status reports of the others.

use std::time::Instant;

use super::{Affected, Filter, SortKey, View};
use crate::{
    base::clock,
    core::Core,
    peers::{
        status::{ReceivedStatus, describe_clock_error},
        transport::OWN_VERSION,
    },
    raft::Role,
};
use wharf_model as model;
use wharf_model::ids::{NodeId, Timestamp};
use wharf_proto::v1;
use wharf_replicated::{access::Rights, event::Event, state::State};

impl View for v1::Controller {
    fn select(filter: &Filter, core: &Core, state: &State) -> impl Iterator<Item = (SortKey, Self)> {
        let all = convert_controllers(core, state).into_iter();
        all.filter(|controller| filter.selects_name_or_id(&controller.name, &controller.id)).map(
            |controller| {
                // The ids of nodes and controllers have the same text format, so `NodeId` can parse this id
                // to a number.
                let number = controller.id.parse::<NodeId>().map_or(0, |id| id.0);
                (SortKey { number, ..SortKey::from_name(&controller.name) }, controller)
            },
        )
    }

    fn restrict(&mut self, _: &State, _: &Rights) -> bool {
        true
    }

    fn add_affected(event: &Event, _: &State, affected: &mut Affected) {
        affected.everything |= matches!(
            event,
            Event::ControllerRecorded { .. } | Event::ControllerRemoved { .. } | Event::LevelRaised { .. }
        );
    }
}

/// Returns all controllers. Only the leader knows the log indexes and reachability of all others.
///
/// Most fields have two sources: this controller knows its own values, and takes the values of another
/// controller from Raft or from the latest status report that it has received from it.
pub(crate) fn convert_controllers(core: &Core, state: &State) -> Vec<v1::Controller> {
    let raft_status = core.raft.status().borrow().clone();
    let peer_infos = core.peers.infos();
    let reports = core.peer_statuses.latest();
    let (now, own_time) = (Instant::now(), clock::now());
    // The median of the voters' clocks, with which each controller's clock is compared.
    let cluster_time = core.peer_statuses.median_time(own_time, &raft_status, now);
    let last_log_index = |id: u64| {
        if id == raft_status.id {
            return raft_status.last_index;
        }
        // The leader knows which entries a follower has on disk. The index is 0 until the follower has
        // responded, so the follower's own report is the fallback.
        let match_index = raft_status.peers.get(&id).map(|peer| peer.matched).filter(|index| *index > 0);
        let reported_index = reports.get(&id).map(|report| report.status.last_index);
        match_index.or(reported_index).unwrap_or_default()
    };
    // End of the longest known log. `behind` is the distance from it.
    let latest_index = raft_status.leader.map_or(0, last_log_index).max(raft_status.last_index);
    let convert_controller = |controller: &model::Controller| {
        let id = controller.id.0;
        let is_this_controller = controller.id == core.id;
        let peer = raft_status.peers.get(&id);
        let role = if raft_status.leader == Some(id) {
            "leader"
        } else if raft_status.voters.contains(&id) {
            "voter"
        } else {
            "learner"
        };
        let peer_info = peer_infos.get(&id);
        let report = reports.get(&id);
        let last_index = last_log_index(id);
        let wrong_address = core.peer_search.describe_wrong_address(id, now);
        // Raft marks a peer as active whenever a message from it arrives, even if messages to it are lost. So
        // an active peer that does not answer at its advertised address is not regarded as responding.
        let is_responding = wrong_address.is_none() && peer.is_some_and(|peer| peer.active);
        let message = if is_this_controller {
            let is_fresh = true;
            describe_problems(raft_status.low_disk_free_bytes, is_fresh, Some(own_time), cluster_time)
        } else if let Some(problem) = wrong_address {
            problem
        } else {
            report.map_or_else(String::new, |report| describe_peer_problems(report, cluster_time, now))
        };
        // Both sources give the free bytes only if the disk is nearly full.
        let (low_disk_free_bytes, controller_time) = if is_this_controller {
            (raft_status.low_disk_free_bytes, Some(own_time))
        } else if let Some(report) = report {
            (report.status.short_of_space, read_fresh_clock(report, now))
        } else {
            (None, None)
        };
        let clock_error = controller_time
            .zip(cluster_time)
            .and_then(|(controller_time, cluster_time)| describe_clock_error(controller_time, cluster_time));
        v1::Controller {
            id: controller.id.to_string(),
            name: controller.name.clone(),
            address: controller.address.clone(),
            role: role.to_owned(),
            // The leader knows which controllers respond. Another controller knows this only of the leader.
            reachable: is_this_controller
                || is_responding
                || (raft_status.role != Role::Leader && raft_status.leader == Some(id)),
            // The protocol calls the last known log index `matched`.
            matched: last_index,
            joined: controller.joined.0,
            version: if is_this_controller {
                OWN_VERSION.to_owned()
            } else {
                peer_info.map(|info| info.version.clone()).unwrap_or_default()
            },
            // The term of this controller, because others do not report theirs.
            term: raft_status.term,
            applied: if is_this_controller {
                raft_status.applied
            } else {
                report.map_or(0, |report| report.status.applied)
            },
            // The highest feature level that the controller's program supports.
            level: if is_this_controller {
                core.max_feature_level.0.into()
            } else {
                peer_info.map_or(0, |info| info.level.0.into())
            },
            cluster_level: state.level().0.into(),
            demoted: !controller.votes,
            behind: latest_index.saturating_sub(last_index),
            message,
            has_full_disk: low_disk_free_bytes.is_some(),
            has_wrong_clock: clock_error.is_some(),
        }
    };
    state.controllers().map(convert_controller).collect()
}

/// Returns the time on another controller's clock, unless its last report is old.
fn read_fresh_clock(report: &ReceivedStatus, now: Instant) -> Option<Timestamp> {
    if report.is_fresh(now) { report.clock(now) } else { None }
}

/// Describes the problems that another controller has reported. The clock in an old report is ignored.
fn describe_peer_problems(report: &ReceivedStatus, cluster_time: Option<Timestamp>, now: Instant) -> String {
    let is_fresh = report.is_fresh(now);
    let controller_time = read_fresh_clock(report, now);
    let low_disk_free_bytes = report.status.short_of_space;
    describe_problems(low_disk_free_bytes, is_fresh, controller_time, cluster_time)
}

/// Describes the problems of a controller's machine. `low_disk_free_bytes` is set if its disk is nearly full.
/// `is_fresh` is false if its last report is old, so that the problems may be over.
fn describe_problems(
    low_disk_free_bytes: Option<u64>,
    is_fresh: bool,
    controller_time: Option<Timestamp>,
    cluster_time: Option<Timestamp>,
) -> String {
    let disk_problem = low_disk_free_bytes.map(|free| {
        if is_fresh {
            format!("its disk is nearly full ({} MiB free): free some space", free >> 20)
        } else {
            format!("its disk was nearly full ({} MiB free) when it last sent its status", free >> 20)
        }
    });
    let clock_error = controller_time
        .zip(cluster_time)
        .and_then(|(controller_time, cluster_time)| describe_clock_error(controller_time, cluster_time));
    disk_problem.into_iter().chain(clock_error).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_are_reported() {
        let hour = Some(Timestamp(3_600_000));
        assert_eq!(describe_problems(None, true, hour, hour), "");
        assert_eq!(describe_problems(None, true, hour, None), "");
        let all = describe_problems(Some(3 << 20), true, hour, Some(Timestamp(0)));
        assert_eq!(
            all,
            "its disk is nearly full (3 MiB free): free some space; its clock is 1h ahead of the others'"
        );
        assert!(describe_problems(Some(3 << 20), false, None, hour).contains("was nearly full (3 MiB free)"));
    }
}
