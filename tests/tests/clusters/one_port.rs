//! A client outside of a cloud's network: it reaches only port 7400 of the controllers, by translated
//! addresses.

#![allow(clippy::unwrap_used, reason = "this is a test; clippy only sees that of test functions")]

use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
};
use std::{fs, path::Path};
use tonic::{Request, Status};
use wharf_identity::{ClientContext, CredentialsCell};
use wharf_proto::v1::{EngineData, gateway_api_client::GatewayApiClient};
use wharf_tests::{Cluster, Options, fetch, import_hello, wait_for, wait_until};

/// Address that leads to the first controller, and to the node's port 8080.
const OUTER_HOST: &str = "192.0.2.11";

/// Gives the controllers outer addresses, and drops all other packets of the client without an answer.
fn move_client_outside(cluster: &Cluster) {
    let rules = "table ip outside {
        chain permit { type filter hook output priority -150;
            ip daddr 192.0.2.0/24 tcp dport { 7400, 8080 } accept; oifname eth0 drop; }
        chain translate { type nat hook output priority -100;
            ip daddr 192.0.2.0/24 tcp dport 8080 dnat to 10.88.0.31;
            ip daddr 192.0.2.11 dnat to 10.88.0.11; ip daddr 192.0.2.12 dnat to 10.88.0.12; }
    }";
    cluster.client_host().run_ip("route add 192.0.2.0/24 dev eth0");
    let output = cluster.client_host().command("nft").arg(rules).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    cluster.run_line(&format!("context set test --addresses {OUTER_HOST}:7400"));
}

fn add_user(cluster: &Cluster, name: &str, options: &str) {
    let file = cluster.path(&format!("{name}.json"));
    cluster.run_line(&format!("user add {name} --context-file {file}{options}"));
    cluster.run_line(&format!("context add {file} --name {name}"));
}

/// Returns the controller's refusal of a tunnel to `registry`, if any. `file` has the caller's context.
fn request_tunnel(cluster: &Cluster, file: &str, registry: &str) -> Option<Status> {
    let credentials = ClientContext::load(Path::new(&cluster.path(file))).unwrap().credentials().unwrap();
    let mut request = Request::new(tokio_stream::empty::<EngineData>());
    request.metadata_mut().insert(wharf_proto::REGISTRY_HEADER, registry.parse().unwrap());
    let call = async move {
        let address = format!("{OUTER_HOST}:7400");
        let cell = CredentialsCell::new(credentials);
        let channel = wharf_identity::connect(&address, &cell).await.unwrap();
        GatewayApiClient::new(channel).tunnel_registry(request).await.err()
    };
    cluster.client_host().spawn(call).join().unwrap()
}

#[test]
fn a_client_that_reaches_only_a_controller_can_do_everything() {
    let mut cluster = Cluster::start_with(Options { controllers: 2, agents: 1, ..Options::default() });
    let registry = cluster.registry_address();
    let image = import_hello(&cluster, "1");
    move_client_outside(&cluster);
    add_user(&cluster, "viewer", " --role view:*");
    let project = build_without_the_registry(&cluster, &image);
    cluster.run_line(&format!("registry set {registry} --cache"));
    transfer_images(&cluster, &image);
    check_limits_of_tunnels(&cluster, &image);
    use_docker(&mut cluster);
    open_published_port(&mut cluster, &project);
}

/// The cluster does not know yet that the registry is its own, so there is no tunnel. Returns the Compose
/// file.
fn build_without_the_registry(cluster: &Cluster, base: &str) -> String {
    fs::create_dir(cluster.path("project")).unwrap();
    cluster.write_file("project/Dockerfile", &format!("FROM {base}\nCOPY version /\n"));
    let quick = "init: true, deploy: {update_config: {monitor: 1s}}";
    let yaml = format!(
        "name: shop\nservices:\n  web: {{build: ., image: shop/web, command: [/bin/hello, '80'], ports: ['8080:80'], {quick}}}\n  \
         worker: {{image: shop/web, command: [sleep, '9999'], {quick}}}\n"
    );
    let file = cluster.write_file("project/compose.yaml", &yaml);
    // With `never`, the digest can only come from the build.
    for (version, resolve) in [("1", "always"), ("2", "never")] {
        cluster.write_file("project/version", version);
        cluster.run_line(&format!("apply --yes --build --resolve-image {resolve} -f {file}"));
        for service in ["web", "worker"] {
            assert_eq!(cluster.run_line(&format!("exec shop/{service} cat /version")), version);
        }
    }
    // A node resolves the tag, and finds the digest of the build.
    let plan = cluster.run_line(&format!("plan -f {file}"));
    assert!(plan.contains("Nothing changes") && !plan.contains("cannot be resolved"), "{plan}");
    file
}

fn transfer_images(cluster: &Cluster, image: &str) {
    let imported = wharf_tests::import_busybox(cluster, "outside");
    let archive = cluster.path("images.tar");
    cluster.run_line(&format!("image save {imported} -o {archive}"));
    cluster.run_line(&format!("image rm --yes {imported}"));
    cluster.run_line(&format!("image load -i {archive}"));
    for args in [&["image", "pull", image][..], &["image", "push", image, "pushed:1"]] {
        let output =
            cluster.client_command(args).env("XDG_DATA_HOME", cluster.path("local")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    let names = cluster.run_line("image ls -o name");
    assert!(names.contains(&imported) && names.contains("pushed:1"), "{names}");
}

fn check_limits_of_tunnels(cluster: &Cluster, image: &str) {
    // The registry sees the user, and not the controller.
    cluster.run_line(&format!("--context viewer image inspect {image}"));
    cluster.expect_refusal(&format!("--context viewer image tag {image} {image}0"), "refuses access");

    let registry = cluster.registry_address();
    assert!(request_tunnel(cluster, "viewer.json", &registry).is_none());
    add_user(cluster, "nobody", "");
    let refusal = request_tunnel(cluster, "nobody.json", &registry).unwrap();
    assert_eq!(refusal.code(), tonic::Code::PermissionDenied, "{refusal}");
    // This server of the cluster is not a registry, even if the settings say so.
    let other = "10.88.0.12:2376";
    let refusal = request_tunnel(cluster, "viewer.json", other).unwrap();
    assert!(refusal.message().contains("the cluster has no registry"), "{refusal}");
    cluster.run_line(&format!("registry set {other} --default"));
    let refusal = request_tunnel(cluster, "viewer.json", other).unwrap();
    assert!(refusal.message().contains("another role"), "{refusal}");
    cluster.run_line(&format!("registry set {other} --default=false"));
}

fn use_docker(cluster: &mut Cluster) {
    let create_context = |cluster: &Cluster, args: &[&str]| {
        let mut command = cluster.client_command(&[&["context", "docker"], args].concat());
        let output = command.env("DOCKER_CONFIG", cluster.path("scratch")).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let refusal = create_context(cluster, &["viewer", "--host", "192.0.2.11:7400"]);
    assert!(refusal.contains("an admin adds the name"), "{refusal}");
    let docker = cluster.docker();
    assert!(docker.run_ok(&["service", "ls"]).contains("shop_web"));
    assert_eq!(docker.run_ok(&["run", "--rm", "10.88.0.20:5000/pushed:1", "echo", "attached"]), "attached");

    // A name that was added through the first controller is also valid at the second one, and after its
    // restart.
    let with_name = |cluster: &Cluster, address: &str, step: &(dyn Fn() + Sync)| {
        let hosts = cluster.write_file("hosts", &format!("{address} cluster.test\n"));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                unshare(CloneFlags::CLONE_NEWNS).unwrap();
                mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_SLAVE, None::<&str>)
                    .unwrap();
                mount(Some(hosts.as_str()), "/etc/hosts", None::<&str>, MsFlags::MS_BIND, None::<&str>)
                    .unwrap();
                step();
            });
        });
    };
    with_name(cluster, OUTER_HOST, &|| {
        let output = create_context(cluster, &["--host", "cluster.test:7400"]);
        assert!(output.contains("created") && !output.contains("warning"), "{output}");
    });
    cluster.stop_controller(1);
    cluster.start_controller(1);
    wait_for("the second controller responds", 60, || {
        cluster.run(&["get", "nodes", "--controller", "192.0.2.12:7400"]).status.success().then_some(())
    });
    cluster.run_line("context set viewer --addresses cluster.test:7400");
    with_name(cluster, "192.0.2.12", &|| {
        let docker = cluster.docker_as("viewer");
        assert!(docker.run_ok(&["context", "ls"]).contains("tcp://cluster.test:7400"));
        assert!(docker.run_ok(&["service", "ls"]).contains("shop_web"));
    });
}

fn open_published_port(cluster: &mut Cluster, project: &str) {
    let apply = format!("apply --yes -f {project}");
    cluster.run_line("node label a1 wharf.host=192.0.2.31");
    let output = cluster.run_line(&apply);
    assert!(output.contains(" 192.0.2.31:8080 -> 80"), "{output}");
    wait_for("the printed address responds", 30, || fetch(cluster.client_host(), "192.0.2.31:8080").ok());

    // Without the label, a node on the machine of the client's controller has the address of the connection.
    cluster.run_line("node label a1 wharf.host-");
    cluster.kill_agent(0);
    cluster.start_agent_with_options(0, &["--advertise", "10.88.0.11"]);
    let read = || cluster.read_json(&["get", "nodes", "a1"]).to_string();
    wait_until("the node has the controller's address", 60, read, |node| node.contains("10.88.0.11"));
    cluster.wait_until_nodes_are_ready();
    let output = cluster.run_line(&format!("{apply} --controller {OUTER_HOST}:7400"));
    assert!(output.contains(&format!(" {OUTER_HOST}:8080 -> 80")), "{output}");
}
