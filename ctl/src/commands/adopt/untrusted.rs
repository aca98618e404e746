//! Limits what the answers of an untrusted node decide. They become an admin's stacks, so the node could
//! otherwise get its programs onto other nodes, and the data of other stacks onto itself.
//!
//! Such a node is surveyed only if the user names it, and then alone.

use crate::{
    client::{Client, list_request},
    failure::{Failure, Result},
    output::advise_wharf,
};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use wharf_adopt::{COMPOSE_FILE, Content, Files, Plan, Survey};
use wharf_client::apply::Stack;
use wharf_model::expand::may_expand_to;
use wharf_proto::v1::{Kind, Network, Node, ServiceSpec, StackSpec, StoredFile, Volume};
use wharf_replicated::access::is_route_label;

/// Returns the nodes to survey: the `named` one, or else the trusted ones that are `answering`.
pub(super) fn select_surveyed<'a>(
    nodes: &'a [Node],
    answering: &BTreeSet<String>,
    named: Option<&str>,
) -> Vec<&'a Node> {
    let mut surveyed = Vec::new();
    for node in nodes.iter().filter(|node| answering.contains(&node.name)) {
        if named.map_or(!node.untrusted, |name| name == node.name) {
            surveyed.push(node);
        } else if named.is_none() {
            eprintln!(
                "leaving out {}, because it is not trusted; to adopt from it: {}",
                node.name,
                advise_wharf(["adopt", "--node", &node.name])
            );
        }
    }
    surveyed
}

/// Returns the constraint that keeps services on the surveyed node, if that is untrusted. It has the id,
/// because a node chooses its host name.
pub(super) fn find_constraint(survey: &Survey) -> Option<String> {
    survey.hosts.iter().find_map(|host| host.untrusted_id.as_ref()).map(|id| format!("node.id=={id}"))
}

/// Gives each stack of an untrusted node new files, in which all services stay on that node.
pub(super) fn confine_plan(survey: &Survey, plan: &mut Plan) -> Result<()> {
    let Some(constraint) = find_constraint(survey) else { return Ok(()) };
    for stack in plan.groups.iter_mut().flat_map(|group| &mut group.stacks) {
        if matches!(stack.files, Files::Own { .. }) {
            stack.files = Files::Written(std::mem::take(&mut stack.fallback));
            stack.file_differences.push("each service needs a constraint".to_owned());
        }
        if let Files::Written(files) = &mut stack.files
            && let Some(Content(content)) = files.get_mut(COMPOSE_FILE)
        {
            *content = add_constraint(&String::from_utf8_lossy(content), &constraint)?.into_bytes();
        }
        stack.warnings.push(format!("its node is not trusted, so its services stay there: {constraint}"));
    }
    Ok(())
}

/// Adds a constraint to each service of a Compose file.
fn add_constraint(text: &str, constraint: &str) -> Result<String> {
    let options = serde_saphyr::options! { strict_booleans: true };
    let mut document: Value = serde_saphyr::from_str_with_options(text, options).map_err(Failure::failed)?;
    let services = document.get_mut("services").and_then(Value::as_object_mut);
    for service in services.into_iter().flat_map(serde_json::Map::values_mut) {
        let mut place = Some(service);
        for (key, empty) in [("deploy", json!({})), ("placement", json!({})), ("constraints", json!([]))] {
            place = place.and_then(Value::as_object_mut).map(|keys| keys.entry(key).or_insert(empty));
        }
        // `check_stack` refuses a service of another form.
        if let Some(Value::Array(constraints)) = place {
            constraints.push(json!(constraint));
        }
    }
    let mut changed: String = text.split_inclusive('\n').take_while(|line| line.starts_with('#')).collect();
    changed.push_str(&serde_saphyr::to_string(&document).map_err(Failure::failed)?);
    Ok(changed)
}

/// Fails if the stack of an untrusted node reaches beyond that node. Returns sentences on the routes that it
/// claims, which the user must judge.
pub(super) async fn check_stack(client: &Client, survey: &Survey, stack: &Stack) -> Result<Vec<String>> {
    let Some(constraint) = find_constraint(survey) else { return Ok(Vec::new()) };
    let spec = &stack.spec;
    let reach = if let Some((name, _)) = spec.services.iter().find(|(_, it)| !has_constraint(it, &constraint))
    {
        format!("{name} could run on other nodes")
    } else if !stack.list_encrypted_files().is_empty() {
        "it has files that your keys would decrypt".to_owned()
    } else if let Some(object) = find_shared_object(client, spec).await? {
        format!("it would use the cluster's {object}")
    } else {
        return Ok(describe_routes(spec));
    };
    Err(Failure::failed(format!(
        "its node is not trusted, and {reach}; change the project, or trust the node: {}",
        advise_wharf(["node", "label", "NODE", "wharf.trusted=true"])
    )))
}

fn has_constraint(service: &ServiceSpec, constraint: &str) -> bool {
    let placement = service.template.as_ref().and_then(|template| template.placement.as_ref());
    placement
        .is_some_and(|placement| placement.constraints.iter().any(|own| own.replace(' ', "") == constraint))
}

/// Returns the kind and the name of an object that a new stack names, and that the cluster has already.
async fn find_shared_object(client: &Client, spec: &StackSpec) -> Result<Option<String>> {
    for (kind, declared) in [(Kind::Secret, &spec.secrets), (Kind::Config, &spec.configs)] {
        let files: Vec<StoredFile> = client.list(&list_request(kind)).await?;
        if let Some(file) = files.iter().find(|file| declared.contains_key(&file.name)) {
            return Ok(Some(format!("{} {}", file.kind, file.name)));
        }
    }
    let volumes: Vec<Volume> = client.list(&list_request(Kind::Volume)).await?;
    let is_declared =
        |name: &str| spec.volumes.keys().any(|own| may_expand_to(own, name, /* allow_empty */ true));
    if let Some(volume) = volumes.iter().find(|volume| is_declared(&volume.name)) {
        return Ok(Some(format!("volume {}", volume.name)));
    }
    let networks: Vec<Network> = client.list(&list_request(Kind::Network)).await?;
    let network = networks.iter().find(|network| spec.networks.contains_key(&network.name));
    Ok(network.map(|network| format!("network {}", network.name)))
}

fn describe_routes(spec: &StackSpec) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, service) in &spec.services {
        let container = service.template.as_ref().and_then(|template| template.container.as_ref());
        for (key, value) in service.labels.iter().chain(container.into_iter().flat_map(|it| &it.labels)) {
            let word = key.to_ascii_lowercase();
            if is_route_label(key) && (!word.starts_with("traefik.") || word.ends_with(".rule")) {
                lines.push(format!("{name} on the untrusted node gets the requests for {value}"));
            }
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_service_gets_the_constraint_beside_its_own() {
        let text = "# Note\nservices:\n  a: {image: a}\n  b: {deploy: {placement: {constraints: [node.role==worker]}}}\n";
        let changed = add_constraint(text, "node.id==7").unwrap();
        assert!(changed.starts_with("# Note\n"), "{changed}");
        let document: Value = serde_saphyr::from_str(&changed).unwrap();
        let read = |name: &str| &document["services"][name]["deploy"]["placement"]["constraints"];
        assert_eq!(
            (read("a"), read("b")),
            (&json!(["node.id==7"]), &json!(["node.role==worker", "node.id==7"]))
        );
    }
}
