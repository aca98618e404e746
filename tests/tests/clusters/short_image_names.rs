//! An image name without a registry never becomes a stranger's image with the same name.

use std::fs;

use wharf_tests::{Cluster, Options, import_busybox};

#[test]
fn a_short_name_leads_to_the_next_registry_only_if_the_own_one_lacks_it() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let registry = cluster.registry_address();
    // The cluster's registry also stands for Docker Hub, as its mirror. Nothing listens at the other address.
    let other = registry.replace(":5000", ":5001");
    cluster.run_ok(&["registry", "set", "docker.io", "--mirror", &registry]);
    cluster.run_ok(&[
        "image",
        "tag",
        &import_busybox(&cluster, "stranger"),
        &format!("{registry}/library/app:1"),
    ]);
    cluster.run_ok(&["image", "tag", &import_busybox(&cluster, "own"), &format!("{registry}/app:1")]);
    let context = cluster.path("context");
    fs::create_dir(&context).expect("create a directory");
    let write_dockerfile =
        |text: &str| fs::write(format!("{context}/Dockerfile"), text).expect("write a file");

    // Docker's client asks for the digest of the tag before it creates a service.
    cluster.run_ok(&["registry", "set", &registry, "--default"]);
    let docker = cluster.docker();
    docker.run_ok(&["pull", &format!("{registry}/app:1")]);
    docker.run_ok(&["tag", &format!("{registry}/app:1"), "app:1"]);
    let create_service = |name| ["service", "create", "-d", "--replicas", "0", "--name", name, "app:1"];
    docker.run_ok(&create_service("first"));
    let services = cluster.run_ok(&["get", "services", "-o", "json"]);
    assert!(services.contains(&format!("\"image\": \"{registry}/")), "{services}");
    docker.run_ok(&["tag", "app:1", "gone:1"]);
    docker.run_ok(&[
        "service",
        "create",
        "-d",
        "--no-resolve-image",
        "--replicas",
        "0",
        "--name",
        "kept",
        "gone:1",
    ]);
    docker.run_ok(&["rmi", "gone:1"]);
    let (_, error) = docker.run_err(&["service", "update", "-d", "--no-resolve-image", "--force", "kept"]);
    assert!(error.contains("no longer has the image gone:1"), "{error}");

    cluster.run_ok(&["registry", "set", &other, "--default"]);
    write_dockerfile("FROM scratch\nCOPY --from=app:1 /etc/version /version\n");
    cluster.run_ok(&["build", "-t", "copy:1", &context]);
    let stack = |name: &str, image: &str| {
        let text =
            format!("name: {name}\nservices: {{web: {{image: '{image}', deploy: {{replicas: 0}}}}}}\n");
        cluster.write_file(&format!("{name}.yaml"), &text)
    };
    let own = stack("own", "app:1");
    let public = stack("public", "tool:1");
    let new = stack("new", "app:1");
    for file in [&own, &public] {
        cluster.run_ok(&["apply", "--yes", "--resolve-image", "never", "-f", file]);
    }
    let services = cluster.run_ok(&["get", "services", "-o", "json"]);
    assert!(services.contains(&format!("{registry}/app:1")) && services.contains(&format!("{other}/tool:1")));

    cluster.kill_registry();
    for file in [&own, &public] {
        assert!(cluster.run_ok(&["plan", "-f", file]).contains("Nothing changes"));
    }
    for command in [
        &["apply", "--yes", "-f", &new][..],
        &["apply", "--yes", "--resolve-image", "never", "-f", &new],
        &["update", "public/web", "--image", "app:1", "--yes"],
        &["run", "--rm", "app:1"],
        &["build", "-t", "copy:2", &context],
        &["image", "inspect", "app:1"],
        &["image", "pull", "app:1", "--nodes"],
    ] {
        let (_, error) = cluster.run_err(command);
        assert!(error.contains("cannot check whether app:1 is in the registry"), "{command:?}: {error}");
    }

    cluster.run_ok(&["registry", "set", &registry, "--default"]);
    let docker = cluster.docker();
    let (_, error) = docker.run_err(&create_service("second"));
    assert!(error.contains("cannot check whether the cluster has an image app:1"), "{error}");
    write_dockerfile("FROM app:1\n");
    let (_, error) = docker.run_err(&["build", &context]);
    assert!(error.contains(&registry) && !error.contains("docker.io"), "{error}");
}
