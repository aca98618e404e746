//! `wharf inspect`: prints all fields of objects, and for running tasks also details from their nodes.

use crate::{
    cli::{Format, Inspect},
    client::{Client, list_request},
    failure::{Failure, NOT_FOUND, Result, USAGE},
    interact::open_session,
    names::{self, ResolvedName},
    output,
    steps::lists::full_name,
};
use serde_json::{Value, json};
use wharf_proto::kinds::{Description, KINDS};
use wharf_proto::v1::{
    self, GetRequest, Interaction, Kind, Object, Task, interaction::What, object, server_frame::Frame,
};

/// Kinds that are searched first for a name that is not a stack, service or task.
const PREFERRED_KINDS: [Kind; 5] = [Kind::Node, Kind::Volume, Kind::Network, Kind::Config, Kind::Secret];

/// Prints all fields of objects.
///
/// # Errors
/// If an object does not exist.
pub(crate) async fn inspect(client: &Client, args: &Inspect) -> Result<()> {
    if !matches!(args.output, Format::Json | Format::Yaml) {
        return Err(Failure::usage("inspect only supports the output formats json and yaml"));
    }
    let mut found = Vec::new();
    for target in &args.targets {
        let objects = match parse_target(target) {
            Some((kind, _)) if !kind.is_found_by_name() => {
                return Err(Failure::usage(format!(
                    "{target} cannot be inspected; see wharf {} --help",
                    kind.name
                )));
            }
            Some((kind, name)) => fetch(client, kind.kind, full_name(client, kind.kind, name).await?).await?,
            None => find_by_name(client, target).await?,
        };
        for object in objects {
            found.push(object_fields(client, &object).await?);
        }
    }
    output::print_value(&found, args.output)
}

/// Splits `KIND/NAME`, where the name may contain slashes. Returns `None` if the text does not start with a
/// kind.
fn parse_target(target: &str) -> Option<(&'static Description, &str)> {
    let (kind, name) = target.split_once('/').filter(|(_, name)| !name.is_empty())?;
    Some((Description::parse(kind)?, name))
}

async fn fetch(client: &Client, kind: Kind, name: String) -> Result<Vec<Object>> {
    client.get(&GetRequest { names: vec![name], all: true, ..list_request(kind) }).await
}

/// Returns the stack, service or task of this name. If there is none, searches the other kinds in turn, and
/// returns the first match.
async fn find_by_name(client: &Client, target: &str) -> Result<Vec<Object>> {
    let named = names::resolve_object(client, target).await;
    // The error to return if no other kind has the name either.
    let not_found = match named {
        Ok(Some(ResolvedName::Stack(name))) => return fetch(client, Kind::Stack, name).await,
        Ok(Some(ResolvedName::Service(name))) => return fetch(client, Kind::Service, name).await,
        // A name that no stack or service has may be the id of a task.
        Ok(Some(ResolvedName::Task(name))) => match fetch(client, Kind::Task, name).await {
            Err(failure) if failure.exit_code == NOT_FOUND => failure,
            found => return found,
        },
        Ok(None) => Failure::missing("service or task", target),
        // The name of a node or registry, such as `docker.io`, is taken for a task of the service `docker`.
        // That service may be missing (`NOT_FOUND`) or ambiguous (`USAGE`), so both errors let the search
        // continue.
        Err(failure) if target.contains('.') && matches!(failure.exit_code, NOT_FOUND | USAGE) => failure,
        Err(failure) => return Err(failure),
    };
    let others = KINDS.iter().filter(|kind| kind.is_found_by_name()).map(|kind| kind.kind).filter(|kind| {
        !matches!(kind, Kind::Stack | Kind::Service | Kind::Task) && !PREFERRED_KINDS.contains(kind)
    });
    for kind in PREFERRED_KINDS.into_iter().chain(others) {
        match fetch(client, kind, target.to_owned()).await {
            // Try the next kind. `USAGE` means that the name is not valid for this one.
            Err(failure) if matches!(failure.exit_code, NOT_FOUND | USAGE) => {}
            found => return found,
        }
    }
    Err(not_found)
}

/// Returns the fields of an object, with details from the node for a running task.
async fn object_fields(client: &Client, object: &Object) -> Result<Value> {
    let mut value = output::to_json(object)?;
    if let (Some(object::Object::Task(task)), Some(fields)) = (&object.object, value.as_object_mut())
        && task.is_starting_or_running()
    {
        match request_live_details(client, task).await {
            Ok(details) => fields.insert("live".to_owned(), details),
            // The other fields are useful without the details.
            Err(failure) => fields.insert("live_error".to_owned(), Value::String(failure.message)),
        };
    }
    Ok(value)
}

async fn request_live_details(client: &Client, task: &Task) -> Result<Value> {
    let what = Some(What::Inspect(v1::Inspect {}));
    let mut session = open_session(client, Interaction { target: task.id.clone(), what }).await?;
    let mut details = json!(null);
    while let Some(frame) = session.next_frame().await? {
        if let Frame::Live(live) = frame {
            details = serde_json::to_value(live).map_err(|error| Failure::failed(error.to_string()))?;
        }
    }
    Ok(details)
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::kinds::{SERVICES, TASKS};

    #[test]
    fn a_target_has_an_optional_kind() {
        assert_eq!(parse_target("task/shop/web.3"), Some((&TASKS, "shop/web.3")));
        assert_eq!(parse_target("svc/web"), Some((&SERVICES, "web")));
        for name in ["web", "shop/web", "node/", "/a"] {
            assert_eq!(parse_target(name), None, "{name}");
        }
    }
}
