//! A swarm of two nodes, whose worker has the older Docker. Its services need neither virtual addresses nor
//! the routing mesh, because not every kernel has IPVS.

use super::server::Server;
use wharf_tests::{Engine, Options, wait_until};

/// `web` runs on the worker. `local` has a volume on each node.
const STACK: &str = "version: '3.8'
services:
  web:
    image: IMAGE
    ports: [{target: 8000, published: 8000, mode: host}]
    secrets: [key]
    configs: [{source: settings, target: /settings}]
    volumes: ['data:/data', /data-anonymous]
    deploy: {endpoint_mode: dnsrr, placement: {constraints: [node.role==worker]}}
  local:
    image: IMAGE
    ports: [{target: 8000, published: 8001, mode: host}]
    volumes: ['cache:/data']
    deploy: {mode: global, endpoint_mode: dnsrr}
volumes: {data: {}, cache: {}}
secrets: {key: {file: ./key}}
configs: {settings: {file: ./settings}}
";

#[test]
fn a_stack_moves_with_its_secret_its_config_and_the_volumes_of_both_nodes() {
    let options = Options { controllers: 1, ..Options::default() };
    let server = Server::start_with(options, &[Engine::Debian13, Engine::Debian12]);
    deploy(&server);
    let web = server.start_writer(1, 8000);
    let locals = [0, 1].map(|node| server.start_writer(node, 8001));
    let check_data = || {
        web.check(|| server.read(1, 8000, "/data/log"));
        web.check(|| server.read(1, 8000, "/data-anonymous/log"));
        assert_eq!(server.read(1, 8000, "/run/secrets/key"), "a secret");
        assert_eq!(server.read(1, 8000, "/settings"), "a config");
        for (node, writer) in locals.iter().enumerate() {
            writer.check(|| server.read(node, 8001, "/data/log"));
            assert_eq!(server.read(node, 8001, "/data/node"), format!("{node}\n"));
        }
    };
    check_data();

    let before = [0, 1].map(|node| server.list_containers(node));
    server.expect("adopt --yes", 1, &["choose with --volume shop_data=NODE", "nothing was changed"]);
    assert_eq!([0, 1].map(|node| server.list_containers(node)), before);

    let printed = server.expect("adopt --yes --volume shop_data=a2 --timeout 60s", 0, &["shop: adopted"]);
    assert!(!printed.contains("a secret"), "{printed}");
    assert_eq!([server.list_containers(0), server.list_containers(1)].concat(), [""; 0]);
    check_data();
    server.check_files_change_nothing(&printed, 1);

    server.expect("adopt --undo --yes", 0, &["shop: running in Docker"]);
    let count = || server.dockerds.iter().map(|it| it.run_line("ps --quiet").lines().count()).sum::<usize>();
    wait_until("Swarm runs its three tasks", 60, count, |count| *count == 3);
    check_data();
    server.expect_nothing_on_wharf();
}

/// Creates the swarm and its stack. The manager has old data under the name of the volume of `web`.
fn deploy(server: &Server) {
    let [manager, worker] = &server.dockerds[..] else { panic!("there are two nodes") };
    let [first, second] = [0, 1].map(|node| server.cluster.agent_host(node).address.as_str());
    manager.run_line(&format!("swarm init --advertise-addr {first}"));
    let token = manager.run_line("swarm join-token --quiet worker");
    worker.run_line(&format!("swarm join --advertise-addr {second} --token {} {first}:2377", token.trim()));

    // Swarm asks the registry in this name, and then takes the image that the node has.
    let image = format!("{}/ledger:1", server.cluster.registry_address());
    for (node, dockerd) in server.dockerds.iter().enumerate() {
        dockerd.run_ok(&["tag", "ledger:1", &image]);
        let script = format!("echo {node} >/cache/node; echo old >/data/old");
        let line = "run --rm --network none -v shop_cache:/cache -v shop_data:/data ledger:1 sh -c";
        dockerd.run_ok(&Vec::from_iter(line.split(' ').chain([script.as_str()])));
    }
    server.write("shop/key", "a secret");
    server.write("shop/settings", "a config");
    server.write("shop/stack.yaml", &STACK.replace("IMAGE", &image));
    let file = server.cluster.path("shop/stack.yaml");
    manager.run_ok(&["stack", "deploy", "--detach", "--resolve-image", "never", "-c", &file, "shop"]);
}
