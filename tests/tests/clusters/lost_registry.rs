//! The cluster's registry is lost with its disk, and a standby or a new registry replaces it.

use std::{fs, path::Path, time::Instant};

use serde_json::{Value, json};
use wharf_tests::{Cluster, Direction, GitServer, Options, import_busybox, wait_until};

fn create_stack(name: &str, image: &str, node: &str) -> String {
    format!(
        "name: {name}\nservices:\n  main:\n    image: {image}\n    command: [sleep, 1h]\n    stop_signal: SIGKILL\n    \
         network_mode: none\n    deploy: {{placement: {{constraints: ['node.hostname == {node}']}}}}\n"
    )
}

fn find_digest(cluster: &Cluster, image: &str) -> String {
    let image = cluster.read_json(&["image", "inspect", image]);
    image["digest"].as_str().expect("the image has a digest").to_owned()
}

fn list_problems(cluster: &Cluster) -> Vec<Value> {
    // The disk of the test's machine may be nearly full.
    cluster.list_problems().into_iter().filter(|problem| problem["severity"] == "critical").collect()
}

fn run_doctor(cluster: &Cluster) -> String {
    String::from_utf8_lossy(&cluster.run(&["doctor"]).stdout).into_owned()
}

#[test]
fn a_lost_registry_is_a_problem_until_another_one_is_filled_from_the_nodes() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::realistic() });
    let lost = cluster.registry_address();
    cluster.run_line(&format!("registry set {lost} --cache"));
    for (version, name) in [("1", "mine:1"), ("2", "unused:1")] {
        cluster.run_ok(&["image", "tag", &import_busybox(&cluster, version), &format!("{lost}/{name}")]);
    }
    let digest = find_digest(&cluster, "mine:1");
    let unused = format!("{lost}/unused:1@{}", find_digest(&cluster, "unused:1"));
    let file = cluster.write_file("mine.yaml", &create_stack("mine", "mine:1", "a1"));
    cluster.run_ok(&["apply", "--yes", "-f", &file]);
    let task = cluster.wait_for_running("mine/main", 1, 60).remove(0);
    let (host, _process) = cluster.start_other_registry("registry2", 21);
    let new = format!("{}:5000", host.address);
    let replace = format!("registry replace {lost} --with {new} --yes");
    cluster.expect_refusal(&replace, "still answers");

    cluster.kill_registry();
    let late = cluster.write_file("late.yaml", &create_stack("late", &unused, "a2"));
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &late]);
    let id = format!("registry-unreachable:{lost}");
    let is_consequence =
        |problem: &Value| problem["id"] == "service-failing:late/main" && problem["cause"] == id.as_str();
    let problems = wait_until(
        "the registry is the cause",
        150,
        || list_problems(&cluster),
        |problems| problems.iter().any(is_consequence),
    );
    for problem in &problems {
        let remedies = problem["remedies"].to_string();
        assert!(remedies.contains(&format!("wharf registry replace {lost}")), "{problem}");
        assert!(!remedies.contains("wharf logs") && !remedies.contains("Compose"), "{problem}");
    }
    let report = run_doctor(&cluster);
    assert!(report.contains(&format!("wharf registry replace {lost}")), "{report}");

    // With the empty registry in the context, the short name would mean an image of the default registry.
    let context = cluster.run_line("context show");
    let context = context
        .lines()
        .find_map(|line| line.strip_prefix("name: "))
        .expect("the context has a name")
        .to_owned();
    cluster.run_line(&format!("context set {context} --registry {new}"));
    for command in [format!("apply --yes -f {file}"), "update mine/main --image mine:1 --yes".to_owned()] {
        cluster.expect_refusal(
            &command,
            &format!("to agree, write it as docker.io/mine:1, or else as {lost}/mine:1"),
        );
    }
    cluster.run_line(&format!("context set {context} --registry {lost}"));

    // No node has the image of one service.
    let (_, error) = cluster.run_err(&replace.split(' ').collect::<Vec<_>>());
    assert!(error.contains(&format!("cannot restore {unused}")) && error.contains("lacks 1 of"), "{error}");
    assert_eq!(find_digest(&cluster, &format!("{new}/mine:1")), digest);
    assert!(cluster.run_line("context show").contains(&format!("registry: {new}")));
    cluster.run_line("rm late --yes");
    wait_until("the problems end", 60, || list_problems(&cluster), Vec::is_empty);
    let output = cluster.run_line(&replace);
    assert!(output.contains(&format!("a1: pushed {new}/mine:1")), "{output}");
    assert_eq!(cluster.wait_for_running("mine/main", 1, 60)[0].id, task.id, "no container was restarted");

    // Another build does not look like a change of the address, and --resolve-image changed does not take it.
    let directory = cluster.path("next");
    fs::create_dir(&directory).expect("create a directory");
    cluster.write_file(
        "next/Dockerfile",
        &format!("FROM {new}/mine:1\nLABEL org.opencontainers.image.version=2.5\n"),
    );
    cluster.run_line(&format!("build -t {new}/mine:1 {directory}"));
    let plan = cluster.run_ok(&["plan", "-f", &file]);
    assert!(plan.contains(&format!("-> {new}/mine:1 2.5")) && plan.contains("(another build)"), "{plan}");
    assert!(cluster.run_ok(&["plan", "-f", &file, "--resolve-image", "changed"]).contains("Nothing changes"));

    // The old names work without the node that had the image, and so does the unchanged file.
    cluster.kill_agent(0);
    cluster.apply(&create_stack("old", &format!("{lost}/mine:1@{digest}"), "a2"));
    let plan = cluster.run(&["plan", "-f", &file]);
    assert!(
        plan.status.success() && !String::from_utf8_lossy(&plan.stderr).contains("would move"),
        "{plan:?}"
    );
}

#[track_caller]
fn wait_for_roles(cluster: &Cluster, primary: &str, standbys: &[&str]) {
    wait_until(
        &format!("{primary} is the primary of {standbys:?}"),
        120,
        || cluster.read_json(&["get", "registries"])[0].take(),
        |registry| registry["primary"] == primary && registry["standbys"] == json!(standbys),
    );
}

/// Sends a request to one replica, as other clients than `wharf` do. Returns the headers and the body.
fn request(cluster: &Cluster, address: &str, path: &str, options: &[&str]) -> String {
    let mut curl = cluster.client_host().command("curl");
    curl.args(["-si", "--noproxy", "*", "-m", "60", "--cacert", &cluster.path("second/identity/ca.pem")]);
    let output = curl.args(options).arg(format!("https://{address}{path}")).output().expect("curl runs");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn standbys_serve_the_images_of_a_lost_registry_under_the_same_names() {
    let mut cluster = Cluster::start_with(Options { agents: 1, ..Options::realistic() });
    let name = cluster.registry_address();
    cluster.run_line(&format!("registry set {name} --cache"));
    let old = import_busybox(&cluster, "old");
    for tag in ["base:1", "deleted:1", "deleted:2"] {
        cluster.run_line(&format!("image tag {old} {name}/{tag}"));
    }
    let hosts = [cluster.add_host("second", 21), cluster.add_host("third", 22)];
    let [second, third] = hosts.each_ref().map(|host| format!("{}:5000", host.address));
    let mut second_process =
        cluster.start_standby_registry_with(&hosts[0], "second", &["--immutable-tags", "release"]);
    wait_for_roles(&cluster, &name, &[&second]);
    let server = GitServer::start(&cluster);
    let repository = server.create("shop");
    let project =
        "services:\n  web: {build: ., command: [sleep, 1h], stop_signal: SIGKILL, network_mode: none}\n";
    repository
        .commit(&[("compose.yaml", project), ("Dockerfile", &format!("FROM {name}/base:1\nCOPY page /\n"))]);

    // Neither an account nor a node can read the store, which has the key for tokens.
    let login = format!("ci:{}", cluster.run_line("registry user add ci --pull *").trim());
    let identity = cluster.agent_dirs(0).1.join("identity").display().to_string();
    for options in [format!("-u {login}"), format!("--cert {identity}/cert.pem --key {identity}/key.pem")] {
        let options: Vec<&str> = options.split(' ').chain(["-d", "{}"]).collect();
        let response = request(&cluster, &name, "/wharf/v1/replication", &options);
        assert!(response.contains("only registries of the cluster"), "{response}");
    }
    let read_tag =
        |cluster: &Cluster, address: &str| request(cluster, address, "/v2/base/manifests/1", &["-u", &login]);

    // The power fails right after a push, and takes the leader with it.
    let leader = cluster.leader();
    cluster.run_line(&format!("image rm --yes {name}/deleted:1"));
    cluster.run_line(&format!("image tag {} {name}/base:1", import_busybox(&cluster, "last")));
    cluster.cut_registry_power();
    cluster.controller_host(leader).disconnect();
    cluster.kill_controller(leader);
    let cut = Instant::now();
    repository.commit(&[("page", "pushed\n")]);
    let url = server.http_url("shop");
    let token = server.token_file();
    cluster.run_line(&format!("source add shop {url} --interval 1s --token-file {token} --detach"));
    wait_for_roles(&cluster, &second, &[]);
    let new = import_busybox(&cluster, "new");
    eprintln!("a push has succeeded {:?} after the power cut", cut.elapsed());
    let read_source = || cluster.read_json(&["get", "sources", "shop"])[0].take();
    wait_until("the commit is deployed", 180, read_source, |source| {
        source["stacks"][0]["deployments"][0]["state"] == "deployed"
    });
    assert_eq!(cluster.run_line("exec shop/web -- cat /etc/version /page"), "last\npushed\n");
    let dockerfile = format!("FROM {old}\nRUN cp /etc/version /built\n");
    let built = cluster.run_with_input(&["build", "-t", "built:1", "-"], dockerfile.as_bytes());
    assert!(built.status.success(), "{built:?}");
    assert_eq!(cluster.run_line(&format!("run --rm {name}/built:1 cat /built")), "old\n");
    cluster.run_line(&format!("image rm --yes {name}/deleted:2"));
    cluster.run_line(&format!("image tag {new} {name}/base:1"));
    let digest = find_digest(&cluster, &new);
    assert!(read_tag(&cluster, &second).contains(&digest), "the account works on the new primary");
    let read_status = || cluster.read_status("-o json");
    wait_until("the single copy is a problem", 120, read_status, |status| {
        status.contains("registry-unreplicated")
    });
    cluster.controller_host(leader).reconnect();
    cluster.start_controller(leader);

    // The former primary returns, at first without anybody who could tell it about its successor.
    let controllers: Vec<String> =
        (0..3).map(|index| cluster.controller_host(index).address.clone()).collect();
    let controllers: Vec<&str> = controllers.iter().map(String::as_str).collect();
    cluster.registry_host().drop_packets(Direction::Inbound, &controllers, 100);
    cluster.restore_registry_power();
    let mut third_process = cluster.start_standby_registry(&hosts[1], "third");
    let response =
        wait_until("it responds", 90, || read_tag(&cluster, &name), |response| !response.is_empty());
    assert!(response.contains("no controller confirms"), "{response}");
    cluster.registry_host().accept_packets();
    wait_for_roles(&cluster, &name, &[&second, &third]);
    // A replica learns its new role a moment after the leader has stored it, and refuses requests until then.
    let response = wait_until(
        "the primary serves",
        60,
        || read_tag(&cluster, &name),
        |response| !response.contains(" 503"),
    );
    assert!(response.contains(&digest), "{response}");
    let advice = format!("use its primary at {name}");
    wait_until(
        "the standby names the primary",
        60,
        || read_tag(&cluster, &third),
        |response| response.contains(&advice),
    );
    let images = cluster.run_line("image ls");
    assert!(images.contains("built") && !images.contains("deleted"), "{images}");
    // The first machine has inherited the option of the former primary.
    cluster.run_line(&format!("image tag {old} {name}/base:release"));
    cluster.expect_refusal(&format!("image tag {new} {name}/base:release"), "immutable");

    // Only an admin can make an empty disk the primary, and even then it overwrites no copy.
    second_process.kill();
    third_process.kill();
    cluster.cut_registry_power();
    fs::remove_dir_all(cluster.path("registry/store")).unwrap();
    cluster.restore_registry_power();
    let response =
        wait_until("it responds", 90, || read_tag(&cluster, &name), |response| !response.is_empty());
    assert!(response.contains(" 503"), "{response}");
    let output = cluster.run_line(&format!("registry replace {name} --with {name} --yes"));
    assert!(output.contains(&format!("a1: pushed {name}/shop")), "{output}");
    let returned = cluster.start_standby_registry(&hosts[0], "second");
    wait_until("the copy is kept", 60, || returned.output(), |log| log.contains("is not overwritten"));
    assert!(Path::new(&cluster.path("second/store/repos/built/_tags/1")).exists());
    let read_status = || cluster.read_status("-o json");
    wait_until("the unused copy is a problem", 120, read_status, |status| {
        status.contains("registry-diverged")
    });
    // The remedy that makes it a standby.
    drop(returned);
    std::fs::rename(cluster.path("second/store"), cluster.path("unused-store")).unwrap();
    let _standby = cluster.start_standby_registry(&hosts[0], "second");
    wait_until("the problem ends", 120, read_status, |status| !status.contains("registry-diverged"));
}
