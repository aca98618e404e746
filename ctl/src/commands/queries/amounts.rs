//! Adds what nodes, services and tasks use to their lists, and sums up the capacity of nodes.

use crate::{
    client::Client,
    failure::Result,
    output::{print_sentence, serialize_item, to_json},
};
use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use wharf_client::{MAX_MESSAGE_BYTES, Transport};
use wharf_model::{Availability, NodeState, TaskState};
use wharf_proto::{
    display::{format_bytes, format_cpus},
    missing_nodes::describe_missing_nodes,
    v1::{
        Kind, MissingNode, Node, Object, Reservation, UsageHistory, UsageRequest,
        history_api_client::HistoryApiClient, object,
    },
};

/// Requested period. It is longer than needed, because this computer's clock may differ from the cluster's.
const PERIOD: Duration = Duration::from_secs(10 * 60);

/// Sets the field `used` of nodes, services or tasks, and warns about the measurements that are missing.
/// Returns the nodes that have not answered.
pub(super) async fn add_usage(client: &Client, kind: Kind, objects: &mut [Object]) -> Vec<MissingNode> {
    let history = match read_usage(client, kind).await {
        Ok(history) => history,
        Err(failure) => {
            eprintln!("warning: the used amounts are unknown: {}", failure.message);
            return Vec::new();
        }
    };
    if let Some(gap) = describe_missing_nodes(&history.missing_nodes, "used amounts") {
        eprintln!("warning: {gap}");
    }
    if history.truncated {
        eprintln!("warning: some used amounts are left out, because there are too many; use: wharf stats");
    }
    let used = BTreeMap::from_iter(history.list_recent().map(|(series, amounts)| {
        let name = if kind == Kind::Task { &series.replica } else { &series.name };
        (name.as_str(), amounts)
    }));
    for found in objects {
        match &mut found.object {
            Some(object::Object::Node(node)) => node.used = used.get(node.name.as_str()).copied(),
            Some(object::Object::Service(service)) => service.used = used.get(service.name.as_str()).copied(),
            // The earlier tasks of a slot have the same name.
            Some(object::Object::Task(task)) if task.is_up() && task.state() == Some(TaskState::Running) => {
                task.used = used.get(task.name.as_str()).copied();
            }
            _ => {}
        }
    }
    history.missing_nodes
}

/// Converts an object to JSON. Its field `missing_nodes` lists those of the `missing` nodes whose
/// measurements its used amounts may lack.
///
/// # Errors
/// If it cannot be serialised.
pub(super) fn to_json_with_gaps(object: &Object, missing: &[MissingNode]) -> Result<serde_json::Value> {
    let gaps = Vec::from_iter(missing.iter().filter(|gap| match &object.object {
        Some(object::Object::Node(node)) => node.name == gap.name,
        Some(object::Object::Task(task)) => task.node == gap.name,
        _ => true,
    }));
    let mut json = to_json(object)?;
    if !gaps.is_empty()
        && let Some(fields) = json.as_object_mut()
    {
        fields.insert("missing_nodes".to_owned(), serialize_item(&gaps)?);
    }
    Ok(json)
}

async fn read_usage(client: &Client, kind: Kind) -> Result<UsageHistory> {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().saturating_sub(PERIOD);
    let since = since.as_secs() * 1000;
    let by_replica = kind == Kind::Task;
    let kind = if by_replica { Kind::Service } else { kind };
    let request = &UsageRequest { kind: kind.into(), since, by_replica, ..UsageRequest::default() };
    let read = |transport: Transport| async move {
        let mut api = HistoryApiClient::new(transport).max_decoding_message_size(MAX_MESSAGE_BYTES);
        api.read_usage(request.clone()).await
    };
    client.call_service(read).await
}

/// Prints the sums of the nodes that can take tasks. What is free on other nodes helps nobody.
///
/// # Errors
/// If standard output cannot be written.
pub(super) fn print_totals(objects: &[Object]) -> Result<()> {
    let nodes = objects.iter().filter_map(|found| match &found.object {
        Some(object::Object::Node(node)) => Some(node),
        _ => None,
    });
    let takes_tasks = |node: &&Node| {
        node.state() == Some(NodeState::Ready) && node.availability() == Some(Availability::Active)
    };
    let nodes = Vec::from_iter(nodes.filter(takes_tasks));
    if nodes.is_empty() {
        return Ok(());
    }
    let sum = |select: fn(&Node) -> Option<Reservation>| {
        let (mut nano_cpus, mut memory) = (0_u64, 0_u64);
        for node in &nodes {
            let Some(amounts) = select(node) else { return "unknown".to_owned() };
            nano_cpus = nano_cpus.saturating_add(amounts.nano_cpus);
            memory = memory.saturating_add(amounts.memory);
        }
        format!("{} CPUs, {}", format_cpus(nano_cpus), format_bytes(memory))
    };
    let capacity = sum(|node| {
        let machine = node.description.as_ref()?;
        Some(Reservation { nano_cpus: machine.nano_cpus, memory: machine.memory })
    });
    print_sentence(&format!(
        "Total of ready, active nodes: {capacity}; reserved {}; free {}; used {}",
        sum(|node| node.reserved),
        sum(|node| node.free),
        sum(|node| node.used),
    ))
}
