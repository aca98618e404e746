//! CSI drivers, and the settings of their volumes.

use wharf_compose::Project;
use wharf_model::{CsiRole, CsiScope, CsiSharing};

use crate::common::{Files, load_all};

/// Loads a file with these keys of a service, this `x-cluster-spec`, and the secret `word`. Returns the
/// project, or the errors.
fn load(service: &str, spec: &str) -> Result<Project, String> {
    let text = format!(
        "services: {{a: {{image: a, {service}}}}}\nsecrets: {{word: {{external: true}}}}\n\
         volumes: {{data: {{driver: disks, x-cluster-spec: {{{spec}}}}}}}"
    );
    Ok(load_all(&Files::new([("compose.yaml", text.as_str())]), &["compose.yaml"])?.project)
}

#[test]
fn a_driver_and_the_settings_of_swarm_are_read() {
    let spec = "access_mode: {scope: multi, sharing: onewriter, mount_volume: {fs_type: xfs}}, \
                capacity_range: {required_bytes: 1G}, secrets: [{key: token, secret: word}], \
                accessibility_requirements: {requisite: [{segments: {zone: a}}]}";
    let project = load("privileged: true, x-wharf-csi: disks", spec).unwrap();
    let driver = project.services["a"].container.csi_driver.as_ref().unwrap();
    assert_eq!((driver.name.as_str(), driver.role), ("disks", CsiRole::All));
    let csi = project.volumes["data"].csi.as_ref().unwrap();
    assert_eq!(
        (csi.scope, csi.sharing, csi.required_bytes),
        (CsiScope::Multi, CsiSharing::OneWriter, 1 << 30)
    );
    assert_eq!([&csi.fs_type, &csi.secrets["token"], &csi.requisite[0]["zone"]], ["xfs", "word", "a"]);
}

#[test]
fn settings_that_cannot_work_are_errors() {
    let controller = "x-wharf-csi: {name: disks, role: controller}";
    for (service, spec, expected) in [
        ("x-wharf-csi: disks", "", "add privileged: true"),
        ("privileged: true, x-wharf-csi: ../a", "", "not a valid name"),
        ("x-wharf-csi: {role: controller}", "", "has no key name"),
        (controller, "access_mode: {block_volume: {}}", "use mount_volume"),
        (controller, "capacity_range: {required_bytes: 2G, limit_bytes: 1G}", "less than required_bytes"),
        (controller, "secrets: [{key: token, secret: other}]", "not the name of a secret"),
    ] {
        let error = load(service, spec).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}
