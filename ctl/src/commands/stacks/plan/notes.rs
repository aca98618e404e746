//! Notes in a plan about the meaning of a Compose file that its author may not expect.

use std::path::Path;
use wharf_cluster::{access::ROLE_LABEL, docker_socket::is_cluster_socket};
use wharf_proto::v1::{PlanStackResponse, PlannedNote, ServiceSpec, StackSpec, mount};

/// Adds notes about services that are created or updated. `completing_services` are the services that are done when their
/// program ends with code 0, although their file does not say so.
pub fn add_notes(plan: &mut PlanStackResponse, spec: &StackSpec, completing_services: &[String]) {
    let changed = plan.changes.iter().filter(|change| matches!(change.action.as_str(), "create" | "update"));
    let mut notes = Vec::new();
    for change in changed {
        let Some((_, name)) = change.service.split_once('/') else { continue };
        let Some(service) = spec.services.get(name) else { continue };
        let mut add_note =
            |text: &str| notes.push(PlannedNote { service: change.service.clone(), text: text.to_owned() });
        if mounts_cluster_socket(service) && !has_role_label(service) {
            add_note(
                "it mounts Docker's socket, and so has its creator's rights on the cluster (the label wharf.role: view reduces them)",
            );
        }
        if completing_services.iter().any(|completing| completing == name) {
            add_note("done when the program ends with code 0 (restart: always runs it again)");
        }
    }
    plan.notes.extend(notes);
}

fn has_role_label(service: &ServiceSpec) -> bool {
    let container = service.template.as_ref().and_then(|template| template.container.as_ref());
    service.labels.contains_key(ROLE_LABEL)
        || container.is_some_and(|container| container.labels.contains_key(ROLE_LABEL))
}

fn mounts_cluster_socket(service: &ServiceSpec) -> bool {
    let container = service.template.as_ref().and_then(|template| template.container.as_ref());
    let mut mounts = container.into_iter().flat_map(|container| &container.mounts);
    mounts.any(|mount| matches!(&mount.kind, Some(mount::Kind::Bind(bind)) if is_cluster_socket(Path::new(&bind.source))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::PlannedChange;

    #[test]
    fn notes_explain_docker_sockets_and_programs_that_end() {
        let text = "name: shop\nservices:\n  seed: {image: a}\n  proxy: {image: a, restart: always, volumes: \
                    ['/var/run/docker.sock:/var/run/docker.sock:ro']}\n";
        let spec = crate::convert::tests::load_stack(text);
        let change = |service: &str, action: &str| PlannedChange {
            service: format!("shop/{service}"),
            action: action.to_owned(),
            ..PlannedChange::default()
        };
        let mut plan = PlanStackResponse {
            changes: vec![change("proxy", "create"), change("seed", "update"), change("gone", "remove")],
            ..PlanStackResponse::default()
        };
        let spec = StackSpec::from(&spec);
        let completing = ["seed".to_owned(), "gone".to_owned()];
        add_notes(&mut plan, &spec, &completing);
        let notes: Vec<&str> = plan.notes.iter().map(|note| note.service.as_str()).collect();
        assert_eq!(notes, ["shop/proxy", "shop/seed"]);
        assert!(plan.notes[0].text.contains("its creator's rights"));
        // Nothing is said about services that do not change.
        let mut unchanged =
            PlanStackResponse { changes: vec![change("seed", "unchanged")], ..PlanStackResponse::default() };
        add_notes(&mut unchanged, &spec, &completing);
        assert!(unchanged.notes.is_empty());
    }
}
