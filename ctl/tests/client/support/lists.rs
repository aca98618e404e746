//! Lists and watches of the fake control API.

use super::service::{Objects, Script};
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::mpsc;
use tonic::Status;
use wharf_proto::v1::{GetRequest, Kind, Object, WatchResponse, object, watch_response::Change};

/// Returns the objects that a request selects, by key: their ID, their name if they have no ID, or the
/// sequence number of an event.
pub(super) fn select_objects(all: &Objects, request: &GetRequest) -> BTreeMap<String, Object> {
    let key = |object: &Object| {
        // For objects without a stack or service, the last two values are an ID or name. No test selects by
        // them.
        let (kind, name, id, stack, service) = match object.object.as_ref()? {
            object::Object::Service(found) => {
                (Kind::Service, &found.name, &found.id, &found.stack, &found.name)
            }
            object::Object::Task(found) => (Kind::Task, &found.name, &found.id, &found.stack, &found.service),
            object::Object::Node(found) => (Kind::Node, &found.name, &found.id, &found.id, &found.id),
            object::Object::Controller(found) => {
                (Kind::Controller, &found.name, &found.id, &found.id, &found.id)
            }
            object::Object::Network(found) => {
                (Kind::Network, &found.name, &found.name, &found.stack, &found.name)
            }
            object::Object::Stack(found) => (Kind::Stack, &found.name, &found.name, &found.name, &found.name),
            object::Object::Volume(found) => {
                (Kind::Volume, &found.name, &found.name, &found.stack, &found.name)
            }
            object::Object::File(found) => {
                (Kind::Config, &found.name, &found.name, &found.stack, &found.name)
            }
            object::Object::Event(found) => {
                let matches = request.kind() == Kind::Event;
                return matches.then(|| format!("{:020}", found.sequence));
            }
            _ => return None,
        };
        let named = request.names.is_empty() || request.names.contains(name) || request.names.contains(id);
        let is_elsewhere =
            matches!(&object.object, Some(object::Object::Task(task)) if task.node != request.node);
        let matches = named
            && (request.node.is_empty() || !is_elsewhere)
            && kind == request.kind()
            && (request.stack.is_empty() || request.stack == *stack)
            && (request.service.is_empty() || request.service == *service);
        matches.then(|| id.clone())
    };
    all.iter().filter_map(|object| Some((key(object)?, object.clone()))).collect()
}

/// Sends the selected objects and then every change, like a controller. Ends when the client has
/// disconnected.
pub(super) async fn send_updates(
    script: Arc<Script>,
    request: GetRequest,
    client: mpsc::Sender<Result<WatchResponse, Status>>,
) -> Option<()> {
    let response = |change: Change, object| Ok(WatchResponse { change: change.into(), object, index: 1 });
    let mut objects = script.objects.subscribe();
    let mut sent = select_objects(&objects.borrow_and_update(), &request);
    for object in sent.values() {
        client.send(response(Change::Added, Some(object.clone()))).await.ok()?;
    }
    client.send(response(Change::Bookmark, None)).await.ok()?;
    let next = script.after_task_list.lock().unwrap().take_if(|_| request.kind() == Kind::Task);
    if let Some(next) = next {
        script.set_objects(next);
    }
    loop {
        tokio::select! {
            changed = objects.changed() => changed.ok()?,
            () = client.closed() => return None,
        }
        let current = select_objects(&objects.borrow_and_update(), &request);
        for (id, object) in &sent {
            if !current.contains_key(id) {
                client.send(response(Change::Removed, Some(object.clone()))).await.ok()?;
            }
        }
        for (id, object) in &current {
            if sent.get(id) != Some(object) {
                client.send(response(Change::Modified, Some(object.clone()))).await.ok()?;
            }
        }
        sent = current;
    }
}
