//! Routes of Docker's containers, Traefik's files as people have them, and the labels and settings that
//! docs/traefik.md lists.

use crate::routes::{create_script, start_cluster};
use std::{fs, process::Command};
use wharf_tests::{Cluster, find_route_tool, import_busybox, wait_until};

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clusters/routes");

/// Returns all output of a command that must succeed.
fn read_output(command: &mut Command) -> String {
    let output = command.output().expect("the command can be run");
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{printed}");
    printed
}

#[test]
fn routes_come_from_containers_and_traefiks_files() {
    let cluster = start_cluster(2, Vec::new());
    let image = import_busybox(&cluster, "1");
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--cache"]);
    check_containers(&cluster, &image);
    check_files(&cluster);
    check_removal(&cluster, &image);
}

fn check_containers(cluster: &Cluster, image: &str) {
    let docker = cluster.docker();
    let serve = "hostname >/tmp/index.html; exec httpd -f -p 80 -h /tmp";
    let wait_for_status = |url: &str, status: &str| {
        let read = || {
            cluster
                .fetch_route(1, url, &["-k", "-o", "/dev/null", "-w", "%{http_code}"])
                .unwrap_or_else(|error| error)
        };
        wait_until(&format!("{url} answers {status}"), 60, read, |found| found.contains(status));
    };
    let options = ["--name", "one", "--hostname", "one", "--restart", "always", "--stop-signal", "KILL"];
    let label = ["-l", "wharf.route=http://run.test:80,second.test"];
    docker.run_ok(&[&["run", "-d"], &options[..], &label, &[image, "sh", "-c", serve]].concat());
    (0..2).for_each(|agent| assert_eq!(cluster.wait_for_route(agent, "http://run.test/", &[]), "one\n"));

    let service = format!("image: {image}, command: [sh, -c, '{serve}'], stop_signal: SIGKILL");
    let project = format!(
        "name: dc\nservices:\n  auth: {{{service}}}\n  web: {{{service}, scale: 2, labels: {{
           traefik.http.routers.web.rule: 'Host(`compose.test`)', traefik.http.routers.web.middlewares: sso,
           traefik.http.middlewares.sso.forwardauth.address: 'http://auth/'}}}}"
    );
    let file = cluster.write_file("project.yaml", &project);
    docker.run_ok(&["compose", "-f", &file, "up", "-d"]);
    for agent in 0..2 {
        let fetch = || cluster.wait_for_route(agent, "https://compose.test/", &["-k"]);
        let first = fetch();
        wait_until("the other container answers", 60, fetch, |name| *name != first);
    }
    wait_for_status("http://compose.test/", "301");

    docker.run_ok(&["stop", "one"]);
    wait_for_status("http://run.test/", "404");
    docker.run_ok(&["start", "one"]);
    wait_for_status("https://second.test/", "200");
    docker.run_ok(&["rm", "-f", "one"]);
    wait_for_status("http://run.test/", "404");
    docker.run_ok(&["compose", "-f", &file, "down"]);
}

fn check_files(cluster: &Cluster) {
    let directory = cluster.path("traefik");
    fs::create_dir(&directory).expect("the directory is new");
    for name in ["dynamic.yml", "more.toml", "htpasswd"] {
        fs::copy(format!("{DIRECTORY}/traefik/{name}"), format!("{directory}/{name}"))
            .expect("the file exists");
    }
    let create = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    let signed = "-subj /CN=anna -addext basicConstraints=CA:FALSE -CA staff.pem -CAkey staff.key";
    let script = format!(
        "{create} -subj /CN=staff -keyout staff.key -out staff.pem && {create} {signed} -keyout anna.key -out anna.crt &&
         cat anna.crt anna.key >anna.pem && chmod a+r anna.pem"
    );
    read_output(Command::new("sh").args(["-c", &script]).current_dir(&directory));
    let set = ["proxy", "set", "--traefik-file", &directory];
    assert!(cluster.run_err(&set).1.contains("set the variable SHOP_DOMAIN"));
    let printed = read_output(cluster.client_command(&set).env("SHOP_DOMAIN", "shop.test"));
    for warning in [
        "http.routers has no effect",
        "crowdsec.plugin.bouncer.enabled is not supported",
        "cipherSuites has no effect",
    ] {
        assert!(printed.contains(warning), "{printed}");
    }
    let invalid = cluster.write_file("invalid.yml", "tls: {options: {default: {minVersion: 12}}}");
    assert!(
        cluster.run_err(&["proxy", "set", "--traefik-file", &invalid]).1.contains("all routes depend on it")
    );
    let shown = cluster.run_ok(&["proxy", "show"]);
    assert!(shown.contains("secured@file") && !shown.contains("apr1"), "{shown}");

    let mut apply = cluster.client_command(&["apply", "--yes", "-f", &format!("{DIRECTORY}/manual.yaml")]);
    apply
        .env("IMAGE", cluster.import_server("web"))
        .env("LIBRARIES", find_route_tool("app"))
        .env("FILES", &directory);
    let printed = read_output(&mut apply);
    assert!(printed.contains("route bare will serve a redirect from HTTP, and HTTPS"), "{printed}");
    assert!(!printed.contains("503"), "{printed}");
    (0..2).for_each(|agent| drop(cluster.wait_for_route(agent, "https://bare.test/", &["-k"])));
    read_output(create_script(cluster, "manual.py", 2).env("FILES", &directory));
}

fn check_removal(cluster: &Cluster, image: &str) {
    let labels = "traefik.http.routers.a.rule: 'Host(`a.test`)', traefik.http.routers.a.middlewares: pages";
    cluster.apply(&format!(
        "name: user\nservices:\n  web: {{image: {image}, deploy: {{replicas: 0}}, labels: {{{labels}}}}}"
    ));
    let printed = read_output(&mut cluster.client_command(&["rm", "manual", "--yes", "--detach"]));
    assert!(printed.contains("need a middleware of manual, and will answer with 503: user/a"), "{printed}");
}
