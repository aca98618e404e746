//! Changes of services with `docker service`, and registries that need a mirror or a password.

mod differences;

use std::fs;
use wharf_tests::{Cluster, Options, PasswordRegistry, import_busybox, wait_until};

fn start_cluster() -> (Cluster, String) {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--cache"]);
    let image = import_busybox(&cluster, "1");
    (cluster, image)
}

#[test]
fn updates_of_jobs_secrets_and_networks_behave_as_in_a_swarm() {
    let (cluster, image) = start_cluster();
    let docker = cluster.docker();
    let service = |args: &[&str]| docker.run_ok(&[&["service"], args].concat());

    // A forced update returns when the job has run again.
    let runs = cluster.write_file("runs", "");
    let mount = format!("type=bind,src={runs},dst=/runs");
    let job = ["create", "-q", "--name", "job", "--mode", "replicated-job", "--mount", &mount, &image];
    service(&[&job[..], &["sh", "-c", "sleep 2; echo done >>/runs"]].concat());
    service(&["update", "-q", "--force", "job"]);
    assert_eq!(fs::read_to_string(&runs).expect("the file can be read"), "done\ndone\n");

    for name in ["one", "two"] {
        docker.run_ok(&["secret", "create", name, &runs]);
        docker.run_ok(&["network", "create", "-d", "overlay", "--attachable", name]);
    }
    let options = ["--network", "one", "--network", "two", "--secret", "source=one,target=key", "--init"];
    service(&[&["create", "-d", "--name", "web"], &options[..], &[&image, "sleep", "1000"]].concat());
    cluster.wait_for_running("docker/web", 1, 60);
    let (_, error) = docker.run_err(&[
        "service",
        "update",
        "-d",
        "--secret-add",
        "source=two,target=/run/secrets/key",
        "web",
    ]);
    assert!(error.contains("'one' and 'two' have a conflicting target"), "{error}");

    // The service leaves a network.
    let resolves_in = |network: &str| {
        docker
            .run(&["run", "--rm", "--network", network, &image, "nslookup", "-type=a", "web."])
            .status
            .success()
    };
    let networks =
        || service(&["inspect", "-f", "{{range .Endpoint.VirtualIPs}}{{.NetworkID}}{{end}}", "web"]);
    wait_until("the name is known", 60, || resolves_in("one"), |resolves| *resolves);
    service(&["update", "-d", "--network-rm", "one", "web"]);
    let kept = docker.run_ok(&["network", "inspect", "-f", "{{.Id}}", "two"]);
    wait_until("the service has one virtual IP", 60, networks, |networks| *networks == kept);
    wait_until("the name is unknown", 60, || resolves_in("one"), |resolves| !resolves);
    docker.run_ok(&["network", "rm", "one"]);

    differences::check_differences(&cluster, &docker, &image);
}

#[test]
fn a_mirror_answers_for_a_registry_that_is_not_reachable() {
    let (cluster, image) = start_cluster();
    let docker = cluster.docker();
    // Nothing listens at this port of the client's host.
    let registry = format!("{}:5999", cluster.client_host().address);
    cluster.run_ok(&["registry", "set", &registry, "--mirror", &cluster.registry_address()]);
    cluster.run_ok(&["image", "tag", &image, &format!("{}/busybox:2", cluster.registry_address())]);
    let repository = format!("{registry}/busybox");

    // `docker` asks for the digest at `/distribution`.
    docker.run_ok(&["service", "create", "-d", "--name", "web", &format!("{repository}:1"), "sleep", "1000"]);
    let stored =
        docker.run_ok(&["service", "inspect", "-f", "{{.Spec.TaskTemplate.ContainerSpec.Image}}", "web"]);
    assert!(stored.starts_with(&format!("{repository}:1@sha256:")), "{stored}");

    let docker = cluster.docker_on_node(0);
    docker.run_ok(&["pull", "--all-tags", &repository]);
    let tags = docker.run_ok(&["images", "--format", "{{.Tag}}", &repository]);
    assert!(["1", "2"].iter().all(|tag| tags.lines().any(|line| line == *tag)), "{tags}");
    check_registry_auth(&cluster, &image);
}

/// Checks that the image of `--with-registry-auth` is stored in the cluster, so that nodes need neither
/// password nor registry.
fn check_registry_auth(cluster: &Cluster, image: &str) {
    let docker = cluster.docker();
    let registry = PasswordRegistry::start(cluster, image, "ann", "word");
    cluster.run_ok(&["registry", "set", &registry.address, "--plain-http"]);
    docker.run_ok(&["login", "-u", "ann", "-p", "word", &registry.address]);
    let private = format!("{}/team/app:1", registry.address);
    let create = ["service", "create", "-d", "--with-registry-auth", "--replicas=0", "--name=private"];
    docker.run_ok(&[&create[..], &[&private, "sleep", "1000"]].concat());
    drop(registry);
    cluster.run_ok(&["scale", "--detach", "docker/private=1"]);
    let task = cluster.wait_for_running("docker/private", 1, 60).remove(0);
    assert!(task.image.starts_with(&cluster.registry_address()), "{task:?}");
}
