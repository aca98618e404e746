//! Runs a program that uses docker-py (`tests/docker/sdk.py`) at both endpoints of the Docker Engine API:
//! the endpoint of a node, and the endpoint of the cluster.

use std::path::Path;
use wharf_tests::{Cluster, Docker, Options, import_busybox};

/// Number of containers that the program creates at the same time.
const CONTAINERS: &str = "64";

fn run_program(docker: &Docker, image: &str) {
    let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("docker/sdk.py");
    assert_eq!(docker.run_python(&program, &[image, CONTAINERS]), "done\n");
}

#[test]
fn the_python_library_works_at_a_node() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    // `"1"` is the tag of the image.
    let image = import_busybox(&cluster, "1");
    run_program(&cluster.docker_on_node(0), &image);
}

#[test]
fn the_python_library_works_at_the_cluster() {
    let cluster = Cluster::start_with(Options { controllers: 1, ..Options::with_slow_link() });
    // The cluster's endpoint stores its images in the registry that was set with `--cache`.
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--cache"]);
    let image = import_busybox(&cluster, "1");
    run_program(&cluster.docker(), &image);
}
