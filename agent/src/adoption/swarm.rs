//! Stops the services of Swarm on a manager, and lets them run again. They are never removed, so their
//! secrets and configs stay.

use anyhow::{Context, Result};
use serde_json::{Value, json};
use wharf_adopt::{items, text};
use wharf_proto::v1::AdoptedService;

use super::docker::{Docker, parse, set};

pub(super) const SERVICE_LABEL: &str = "com.docker.swarm.service.id";
/// Constraint that no node meets. A global service cannot be scaled, and cannot change its mode.
const NOWHERE: &str = "node.id==adopted-by-wharf";

pub(super) async fn suspend(docker: &Docker, service: &AdoptedService) -> Result<()> {
    update(docker, service, create_suspended_spec).await
}

pub(super) async fn resume(docker: &Docker, service: &AdoptedService) -> Result<()> {
    update(docker, service, |_| create_resumed_spec(service)).await
}

/// Replaces the spec of a service by the result of `change`.
async fn update(docker: &Docker, service: &AdoptedService, change: impl Fn(&Value) -> Value) -> Result<()> {
    let recorded = parse(&service.inspection);
    let name = text(&recorded["Spec"]["Name"]);
    // A user may have deployed the stack again, which gives new ids.
    let Some(current) = docker.inspect(&format!("/services/{name}")).await? else {
        let spec = change(&Value::Null);
        if !spec.is_null() {
            docker.post("/services/create", &spec).await.with_context(|| format!("cannot create {name}"))?;
        }
        return Ok(());
    };
    let spec = change(&current["Spec"]);
    // An update would run a job again.
    let is_job = ["ReplicatedJob", "GlobalJob"].iter().any(|mode| !spec["Mode"][*mode].is_null());
    if spec != current["Spec"] && !is_job {
        let path =
            format!("/services/{}/update?version={}", text(&current["ID"]), current["Version"]["Index"]);
        docker.post(&path, &spec).await.with_context(|| format!("cannot update Swarm's service {name}"))?;
    }
    Ok(())
}

fn create_suspended_spec(current: &Value) -> Value {
    let mut spec = current.clone();
    if !spec["Mode"]["Replicated"].is_null() {
        set(&mut spec, &["Mode", "Replicated", "Replicas"], json!(0));
    } else if !spec["Mode"]["Global"].is_null() {
        add_constraint(&mut spec, NOWHERE);
    }
    // The routing mesh holds the ports of a service without tasks, too.
    if let Some(endpoint) = spec.get_mut("EndpointSpec").and_then(Value::as_object_mut) {
        endpoint.remove("Ports");
    }
    spec
}

fn create_resumed_spec(service: &AdoptedService) -> Value {
    let mut spec = parse(&service.inspection)["Spec"].clone();
    if !service.held_node.is_empty() {
        add_constraint(&mut spec, &format!("node.id=={}", service.held_node));
    }
    if service.held_volumes.is_empty() {
        return spec;
    }
    let mut mounts = items(&spec["TaskTemplate"]["ContainerSpec"]["Mounts"]).to_vec();
    mounts.retain(|mount| !service.held_volumes.contains_key(text(&mount["Target"])));
    for (path, volume) in &service.held_volumes {
        mounts.push(json!({ "Type": "volume", "Source": volume, "Target": path }));
    }
    set(&mut spec, &["TaskTemplate", "ContainerSpec", "Mounts"], mounts.into());
    spec
}

fn add_constraint(spec: &mut Value, constraint: &str) {
    let mut constraints = items(&spec["TaskTemplate"]["Placement"]["Constraints"]).to_vec();
    if !constraints.iter().any(|known| text(known) == constraint) {
        constraints.push(json!(constraint));
        set(spec, &["TaskTemplate", "Placement", "Constraints"], constraints.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suspended_service_has_no_tasks_and_no_ports() {
        let global =
            json!({ "Mode": { "Global": {} }, "EndpointSpec": { "Ports": [{ "PublishedPort": 80 }] } });
        let suspended = create_suspended_spec(&global);
        assert_eq!(suspended["TaskTemplate"]["Placement"]["Constraints"], json!([NOWHERE]));
        assert_eq!(suspended["EndpointSpec"], json!({}));
        assert_eq!(create_suspended_spec(&suspended), suspended);
        let replicated = json!({ "Mode": { "Replicated": { "Replicas": 3 } } });
        assert_eq!(
            create_suspended_spec(&replicated),
            json!({ "Mode": { "Replicated": { "Replicas": 0 } } })
        );
    }

    #[test]
    fn a_resumed_service_finds_its_anonymous_volume() {
        let inspection = json!({ "Spec": { "Mode": { "Replicated": { "Replicas": 1 } } } }).to_string();
        let service = AdoptedService {
            id: "s1".to_owned(),
            inspection,
            held_volumes: [("/data".to_owned(), "abc".to_owned())].into(),
            held_node: "n1".to_owned(),
        };
        let template = &create_resumed_spec(&service)["TaskTemplate"];
        assert_eq!(template["ContainerSpec"]["Mounts"][0]["Source"], "abc");
        assert_eq!(template["Placement"]["Constraints"], json!(["node.id==n1"]));
    }
}
