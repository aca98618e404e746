//! Problems of mounted paths whose content has diverged.
//!
//! The *project* is the directory with the user's Compose file. A bind mount with a relative path is uploaded
//! from there into a volume, of which each node has its own copy. Such a path diverges in two ways:
//!
//! * containers write to the copies on several nodes;
//! * both a container and a new upload change the same file.
//!
//! A bind mount with an absolute path is a directory of the node. It diverges if services that should share
//! it run on different nodes.

use wharf_model::{ImageMount, ServiceName};
use wharf_proto::{
    project::CONTENT_NAME,
    v1::{Problem, Volume},
};
use wharf_replicated::feasibility::SplitPath;

use crate::{
    Kind, Severity,
    problem::{advise, create_problem, offer_apply},
};

/// Returns the problem of a project's path to which containers have written on several nodes.
#[must_use]
pub fn find_split_problem(volume: &Volume) -> Option<Problem> {
    let name = &volume.name;
    let path = &volume.spec.as_ref()?.directory.as_ref()?.path;
    // `homes` are the nodes to which the volume is assigned. `copies` are other nodes that have data under
    // its name.
    let nodes: Vec<&str> = volume.homes.iter().chain(&volume.copies).map(|home| home.node.as_str()).collect();
    let [_, second_node, ..] = nodes[..] else { return None };
    let usage = match &volume.homes[..] {
        [home] => format!("The tasks use the data on {}.", home.node),
        [] => "The tasks wait for a choice.".to_owned(),
        _ => "The tasks see different files.".to_owned(),
    };
    let reason = format!(
        "Containers have written to their copies on {}. {usage} Nothing was merged or deleted: each node has its files in \
         volumes/{name}/_data/{CONTENT_NAME} of its agent. If the writes are of no use, mount the path with :ro.",
        nodes.join(", ")
    );
    let remedies = vec![
        advise(
            "To choose a node's data, which restarts the tasks there:",
            &["volume", "use", name, "--node", "NODE", "--force"],
        ),
        advise("Delete the data that is not used:", &["volume", "rm", name, "--node", second_node]),
    ];
    let title = format!("{path} of {} has different data on several nodes", volume.stack);
    let problem = create_problem(Kind::DataSplit, name, Severity::Warning, title, &reason, remedies);
    Some(Problem { stack: volume.stack.clone(), ..problem })
}

/// Returns the problem of the volume `name`, which has what a task wrote to a `VOLUME` of its image, while a
/// later task of the slot began the volume `used` without that data.
#[must_use]
pub fn describe_superseded_data(name: &str, node: &str, used: &str, mount: &ImageMount) -> Problem {
    let ImageMount { service, path, .. } = mount;
    let reason = format!(
        "A task had written to {path}, but its successor started before the cluster knew that. The service uses volume \
         {used}. The earlier task's files are in volume {name} on {node}."
    );
    let remedies = vec![
        advise(
            "To keep them as a volume that containers can mount:",
            &["volume", "use", name, "--node", node],
        ),
        advise("If they are of no use, delete them:", &["volume", "rm", name]),
    ];
    let title = format!("{service} runs without earlier data of {path}");
    let problem = create_problem(Kind::DataSplit, name, Severity::Warning, title, &reason, remedies);
    Problem { stack: service.stack.to_string(), ..problem }
}

/// Returns the problem of a project's path with files that both the project and a container have changed.
#[must_use]
pub fn find_conflict_problem(volume: &Volume) -> Option<Problem> {
    let name = &volume.name;
    let path = &volume.spec.as_ref()?.directory.as_ref()?.path;
    if volume.conflicts.is_empty() {
        return None;
    }
    let format_file_path = |inner: &String| wharf_proto::project::join_paths(path, inner);
    let files = Vec::from_iter(volume.conflicts.iter().map(format_file_path)).join(", ");
    let reason = format!(
        "Both the project and a container or an upload have changed {files}. The containers keep their version until you \
         choose. A file that the project has removed stays until you delete it."
    );
    let remedies = vec![
        advise("Keep the container's version:", &["volume", "resolve", name, "--keep", "container"]),
        advise("Or replace it by the project's:", &["volume", "resolve", name, "--keep", "project"]),
    ];
    let title = format!("Changes of {path} have not arrived in {}", volume.stack);
    let problem = create_problem(Kind::FileConflict, name, Severity::Warning, title, &reason, remedies);
    Some(Problem { stack: volume.stack.clone(), ..problem })
}

/// Returns the problem of a service that mounts an absolute path on `node`, while another service writes to
/// that path on a different node.
#[must_use]
pub fn describe_split_path(split: &SplitPath<'_>, node: &str) -> Problem {
    // `key` has the slot and the path (`source`) of this service, and `other` is the directory of the other
    // service.
    let SplitPath { key, other, is_writer, .. } = split;
    let service = key.service.to_string();
    let slot = key.slot_name();
    let title = format!("{service} and {} do not share {}", other.key.service, key.source);
    let reason = format!(
        "{slot} uses this path on {node}, and {} writes to {} on {}. Each sees only the files of its node, and nothing was merged. \
         If that is intended, give the services placement constraints or different paths.",
        other.key.slot_name(),
        other.key.source,
        other.node_name
    );
    // A service that only reads has no data of its own on its node, so a restart is enough.
    let remedy = if *is_writer {
        advise(
            &format!("To use the data on {}, stop {service}, copy what you need, and run:", other.node_name),
            &["volume", "use", &slot, "--node", &other.node_name],
        )
    } else {
        advise("To start it where the data is:", &["restart", &service])
    };
    let problem = create_problem(Kind::PathSplit, &service, Severity::Warning, title, &reason, vec![remedy]);
    Problem { stack: key.service.stack.to_string(), service, ..problem }
}

/// Returns the problem of a rollback of `restored`, after which `reader` mounts a relative path without the
/// data in its volume.
#[must_use]
pub fn describe_hidden_volume(restored: &ServiceName, reader: &ServiceName, volume: &str) -> Problem {
    let service = restored.to_string();
    let title = format!("{reader} does not see the data in volume {volume}");
    let reason = format!(
        "Since the rollback of {service}, it has only the project's files at that path. What containers have written there \
         stays in the volume."
    );
    let remedy = offer_apply("To mount the volume, apply the files of the version that should run:");
    let problem = create_problem(Kind::PathSplit, &service, Severity::Warning, title, &reason, vec![remedy]);
    Problem { stack: restored.stack.to_string(), service, ..problem }
}
