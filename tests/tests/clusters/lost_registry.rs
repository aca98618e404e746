//! The cluster's registry is lost with its disk, and another one replaces it.

use serde_json::Value;
use wharf_tests::{Cluster, Options, import_busybox, wait_until};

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
    let status: Value =
        serde_json::from_slice(&cluster.run(&["status", "-o", "json"]).stdout).unwrap_or_default();
    let problems = status["problems"].as_array().cloned().expect("the status has a list");
    // The disk of the test's machine may be nearly full.
    problems.into_iter().filter(|problem| problem["severity"] == "critical").collect()
}

fn run_doctor(cluster: &Cluster) -> String {
    String::from_utf8_lossy(&cluster.run(&["doctor"]).stdout).into_owned()
}

#[test]
fn a_lost_registry_is_a_problem_until_another_one_is_filled_from_the_nodes() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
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

    // The old names work without the node that had the image, and so does the unchanged file.
    cluster.kill_agent(0);
    cluster.apply(&create_stack("old", &format!("{lost}/mine:1@{digest}"), "a2"));
    let plan = cluster.run(&["plan", "-f", &file]);
    assert!(
        plan.status.success() && !String::from_utf8_lossy(&plan.stderr).contains("would move"),
        "{plan:?}"
    );
}
