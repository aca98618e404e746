//! Mounts of containers in the form that lists and inspect show.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use wharf_proto::v1::mount::Kind;

use super::container::Container;
use crate::{ids, volumes::Mountpoints};

/// Returns the ids of the nodes on which containers have volumes, for
/// [`crate::engine::Engine::load_mountpoints`].
pub(crate) fn list_nodes_with_volumes(containers: &[Container]) -> BTreeSet<String> {
    let has_volume = |container: &&Container| {
        container.spec().mounts.iter().any(|mount| matches!(mount.kind, Some(Kind::Volume(_))))
    };
    containers.iter().filter(has_volume).map(|container| container.task.node_id.clone()).collect()
}

/// Returns the mounts of a container.
///
/// `paths` has the directory of each volume as the node has reported it, at the index of its mount in the
/// spec. If `paths` is empty, `mountpoints` derives the directories from the node's data directory.
pub(super) fn describe_mounts(
    container: &Container,
    mountpoints: &Mountpoints,
    paths: &[String],
) -> Vec<Value> {
    let spec = container.spec();
    let mut mounts = Vec::new();
    for (index, mount) in spec.mounts.iter().enumerate() {
        let mode = if mount.read_only { "ro" } else { "" };
        let common =
            json!({ "Destination": mount.target, "Mode": mode, "RW": !mount.read_only, "Propagation": "" });
        let specific = match &mount.kind {
            Some(Kind::Bind(bind)) => {
                let propagation = bind.propagation.as_deref().unwrap_or("rprivate");
                json!({ "Type": "bind", "Source": bind.source, "Propagation": propagation })
            }
            Some(Kind::Volume(volume)) => {
                // The anonymous volumes of a container with `--rm` have no names in the cluster. Clients
                // expect 64 hexadecimal digits, so the hash for endpoint ids makes up a stable name.
                let generated_name = || ids::endpoint_id(&container.id(), &index.to_string());
                let name = volume.name.clone().unwrap_or_else(generated_name);
                let shown_name = container.shown_name(&name);
                let source = paths
                    .get(index)
                    .cloned()
                    .unwrap_or_else(|| mountpoints.find(&container.task.node_id, &name));
                json!({ "Type": "volume", "Name": shown_name, "Source": source, "Driver": "local" })
            }
            // These two kinds replace bind mounts of paths in a Compose project's directory, so they are
            // shown as bind mounts.
            Some(Kind::Project(files)) => json!({ "Type": "bind", "Source": files.source }),
            Some(Kind::Directory(directory)) => json!({ "Type": "bind", "Source": directory.source }),
            Some(Kind::Tmpfs(_)) => json!({ "Type": "tmpfs", "Source": "" }),
            None => continue,
        };
        if let (Value::Object(mut entry), Value::Object(specific)) = (common, specific) {
            entry.extend(specific);
            mounts.push(Value::Object(entry));
        }
    }
    mounts
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use wharf_proto::v1;

    use super::*;
    use crate::containers::container::tests::container;

    #[test]
    fn mounts_have_the_names_of_their_volumes() {
        let mut container = container("web", "running");
        let volume = v1::VolumeMount { name: Some("data".to_owned()), ..v1::VolumeMount::default() };
        let mount =
            v1::Mount { target: "/data".to_owned(), read_only: true, kind: Some(Kind::Volume(volume)) };
        let mut service = v1::Service::clone(&container.service);
        let template = service.spec.as_mut().and_then(|spec| spec.template.as_mut());
        template.and_then(|template| template.container.as_mut()).unwrap().mounts = vec![mount];
        container.service = Arc::new(service);
        let mount = &describe_mounts(&container, &Mountpoints::default(), &[])[0];
        assert_eq!((&mount["Type"], &mount["Name"]), (&json!("volume"), &json!("data")));
        assert_eq!((&mount["Destination"], &mount["RW"]), (&json!("/data"), &json!(false)));
    }
}
