//! `wharf version`: the versions of this client, and of the cluster's controllers and nodes.

use crate::{
    client::{Client, into_controllers, into_nodes, list_request},
    failure::{Failure, Result},
    output::{print_line, print_sentence},
};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::timeout;
use wharf_proto::v1::{GetRequest, Kind};

/// Longest time to wait for the cluster without `--timeout`. People and scripts expect this command to answer
/// at once.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(3);
/// Largest number of machines that are named for one version.
const MAX_NAMED: usize = 5;

/// Prints the versions. `open_client` returns the client and creates it if necessary.
///
/// # Errors
/// If standard output cannot be written. The command also succeeds without a cluster, because scripts test
/// the client with it.
pub(crate) async fn print_versions<'a>(
    open_client: impl Fn() -> Result<&'a Client>,
    given_timeout: Option<Duration>,
) -> Result<()> {
    print_line(concat!("wharf ", env!("CARGO_PKG_VERSION")))?;
    let limit = given_timeout.unwrap_or(DEFAULT_TIMEOUT);
    // A missing leader must leave time for the answers of the other controllers.
    let read = async { read_versions(open_client()?, limit / 3).await };
    let lines = timeout(limit, read).await;
    match lines.unwrap_or_else(|_| Err(Failure::unreachable("no controller has answered in time"))) {
        Ok(lines) => lines.iter().try_for_each(|line| print_sentence(line)),
        Err(failure) => {
            eprintln!("the versions of the cluster are unknown: {}", failure.message);
            Ok(())
        }
    }
}

async fn read_versions(client: &Client, leader_timeout: Duration) -> Result<Vec<String>> {
    // The versions matter most when the cluster has no leader, so any controller may answer (`stale`).
    let request = |kind| GetRequest { stale: true, ..list_request(kind) };
    let mut controllers = into_controllers(client.get(&request(Kind::Controller)).await?);
    // Only the leader hears from all other controllers.
    if controllers.iter().any(|controller| controller.version.is_empty())
        && let Ok(Ok(of_leader)) = timeout(leader_timeout, client.get(&list_request(Kind::Controller))).await
    {
        controllers = into_controllers(of_leader);
    }
    let nodes = into_nodes(client.get(&request(Kind::Node)).await?);
    let level = controllers.iter().map(|controller| controller.cluster_level).max();
    let mut lines =
        group_by_version("controllers", controllers.into_iter().map(|found| (found.version, found.name)));
    let nodes = nodes.into_iter().map(|node| (node.description.unwrap_or_default().version, node.name));
    lines.extend(group_by_version("nodes", nodes));
    if let Some(level) = level {
        lines.push(format!("feature level {level}"));
    }
    Ok(lines)
}

/// Returns a line for each version, with the names of the machines that have it.
fn group_by_version(kind: &str, machines: impl Iterator<Item = (String, String)>) -> Vec<String> {
    let mut groups: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (version, name) in machines {
        groups.entry(version).or_default().push(name);
    }
    let format_group = |(version, mut names): (String, Vec<String>)| {
        let more = names.len().saturating_sub(MAX_NAMED);
        names.truncate(MAX_NAMED);
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        format!(
            "{kind} {}: {}{more}",
            if version.is_empty() { "unknown" } else { &version },
            names.join(", ")
        )
    };
    groups.into_iter().map(format_group).collect()
}
