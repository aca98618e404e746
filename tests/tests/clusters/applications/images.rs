//! Builds the images of `tests/applications` on the programs that `install_applications` has unpacked.

use std::path::Path;
use wharf_tests::Cluster;

/// Has a directory for each image and each stack.
pub const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/applications");

/// Builds an image with the tags 1.0.1 and 1.0.2. Only the second has the file `/etc/updated`.
pub fn build_versions(cluster: &Cluster, image: &str) {
    let archive = format!("{}/../target/applications/{image}.tar", env!("CARGO_MANIFEST_DIR"));
    assert!(Path::new(&archive).exists(), "deploy/test all creates {archive}");
    let [programs, first, second] =
        ["programs", "1.0.1", "1.0.2"].map(|tag| format!("{}/{image}:{tag}", cluster.registry_address()));
    cluster.run_ok(&["image", "load", &archive, &programs]);
    let argument = format!("PROGRAMS={programs}");
    cluster.run_ok(&["build", "-t", &first, "--build-arg", &argument, &format!("{DIRECTORY}/{image}")]);
    let dockerfile = format!("FROM {first}\nRUN touch /etc/updated\n");
    let built = cluster.run_with_input(&["build", "-t", &second, "-"], dockerfile.as_bytes());
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
}

/// Builds a version that runs a script after its entrypoint, and then fails. Returns the image.
pub fn build_failing_version(cluster: &Cluster, image: &str, script: &str) -> String {
    let [second, failing] =
        ["1.0.2", "failing"].map(|tag| format!("{}/{image}:{tag}", cluster.registry_address()));
    let script = format!("{script}echo the migration has failed; exit 1");
    let entrypoint = serde_json::json!(["entrypoint.sh", "sh", "-c", script]);
    let dockerfile = format!("FROM {second}\nENTRYPOINT {entrypoint}\n");
    let built = cluster.run_with_input(&["build", "-t", &failing, "-"], dockerfile.as_bytes());
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    failing
}
