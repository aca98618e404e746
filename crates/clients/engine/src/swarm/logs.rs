//! `docker service logs`: the log of a whole service or of one task.

use std::{collections::HashMap, sync::Arc};

use wharf_proto::v1::{self, LogEntry};

use super::{nodes, services, swarm_id, tasks};
use crate::{
    call::Call,
    engine::Engine,
    reply::Reply,
    streams::{LogOptions, read_logs, respond},
};

pub(super) async fn service_logs(engine: &Arc<Engine>, call: &Call, name: &str) -> Reply {
    let options = LogOptions::of(call)?;
    let service = services::find(engine, name).await?;
    let template = service.spec.as_ref().and_then(|spec| spec.template.as_ref());
    let has_terminal = template.is_some_and(has_terminal);
    send(engine, call, options, &service.name, &service.id, !has_terminal).await
}

pub(super) async fn task_logs(engine: &Arc<Engine>, call: &Call, id: &str) -> Reply {
    let options = LogOptions::of(call)?;
    let tasks::ServiceTask { task, service } = tasks::find(engine, id).await?;
    let version = service.history.iter().find(|version| version.version == task.template);
    let has_terminal = version.and_then(|version| version.template.as_ref()).is_some_and(has_terminal);
    send(engine, call, options, &task.id, &service.id, !has_terminal).await
}

fn has_terminal(template: &v1::TaskTemplate) -> bool {
    let terminal = template.container.as_ref().and_then(|container| container.terminal);
    terminal.is_some_and(|terminal| terminal.tty)
}

/// Sends the log of `target`, which is the full name of a service or the id of a task. `service` is Wharf's
/// id of the service.
///
/// If the log is `multiplexed`, each part begins with a header that tells standard output from standard
/// error. That is not possible with a terminal, which has only one stream.
async fn send(
    engine: &Arc<Engine>,
    call: &Call,
    options: LogOptions,
    target: &str,
    service: &str,
    multiplexed: bool,
) -> Reply {
    let nodes: HashMap<String, String> =
        if options.details { nodes::ids_by_name(engine).await? } else { HashMap::new() };
    let service = swarm_id(service);
    // Clients read the node and task of each line from these attributes.
    let details = move |entry: &LogEntry| {
        let node = nodes.get(&entry.node).map_or("", String::as_str);
        format!(
            "com.docker.swarm.node.id={node},com.docker.swarm.service.id={service},com.docker.swarm.task.id={}",
            swarm_id(&entry.task_id)
        )
    };
    let log = read_logs(engine, target, options, multiplexed, details).await?;
    Ok(respond(call, multiplexed, log))
}
