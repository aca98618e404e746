//! Follows the advice of the refusals that depend on more than the replicated state: on agents, on keys or on
//! a repository. `crates/cluster/leader/tests/behaviour/refusal_advice.rs` has those of the state machine.

use std::{fs, process::Command};

use wharf_tests::{Cluster, GitRepository, GitServer, Options, import_busybox, wait_until};

use crate::{encrypted_files::find_tool, problems::run_command};

/// Placeholders in advice, each with the value that the user chooses.
pub(crate) type Choices<'a> = &'a [(&'a str, &'a str)];

fn start_cluster() -> Cluster {
    Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() })
}

/// Runs the command in `text` that begins with `start`, as it is printed.
#[track_caller]
pub(crate) fn follow(cluster: &Cluster, text: &str, start: &str, choices: Choices<'_>) {
    let position = text.find(start).unwrap_or_else(|| panic!("no advice {start}: {text}"));
    let printed = text[position..].split([';', ')', '`', '"', '\n']).next().unwrap_or_default();
    let words = printed.trim_end_matches('.').split_whitespace().map(|word| {
        choices.iter().find(|(placeholder, _)| *placeholder == word).map_or(word, |(_, value)| *value)
    });
    let command = Vec::from_iter(words).join(" ");
    let output = run_command(cluster, &command);
    assert!(output.status.success(), "{command}: {output:?}");
}

/// Runs `line`, which must be refused, and follows the advice that begins with `start`.
#[track_caller]
fn follow_refusal(cluster: &Cluster, line: &str, start: &str) {
    let (_, refusal) = cluster.run_err(&Vec::from_iter(line.split(' ')));
    follow(cluster, &refusal, start, &[("NODE", "a1")]);
}

/// A typed command gets the context. A command in a sentence stays as it is, and one line names the context.
fn check_advice_for_other_context(cluster: &Cluster) {
    let file = cluster.path("drill.json");
    cluster.run_line(&format!("user add drill --role admin --context-file {file}"));
    cluster.run_line(&format!("context add {file} --name drill"));
    let reminder = "note: to run a command above in this cluster, add --context drill";
    let (_, typed) = cluster.run_err(&["--context", "drill", "restart", "run/once.1"]);
    assert!(typed.contains("(wharf --context drill rm service run/once)"), "{typed}");
    let (_, plain) = cluster.run_err(&["--context", "drill", "volume", "snapshots", "unknown"]);
    assert!(plain.contains(": wharf volume create") && plain.trim_end().ends_with(reminder), "{plain}");
    assert!(!cluster.run_err(&["volume", "snapshots", "unknown"]).1.contains("--context"));
}

#[test]
fn a_refused_command_succeeds_after_its_advice() {
    let cluster = start_cluster();
    let image = import_busybox(&cluster, "1");
    let (key, context) = (cluster.path("keys.txt"), cluster.path("context"));
    let generated = Command::new(find_tool("age-keygen")).args(["-o", &key]).output();
    assert!(generated.expect("age-keygen can be run").status.success());
    fs::create_dir(&context).expect("create a directory");
    cluster.write_file("context/Dockerfile", &format!("FROM {image}\nRUN true\n"));
    let import = format!("secret recipient shop --import {key}");
    let build = format!("image build -t {}/app:1 {context}", cluster.registry_address());
    let named_build = format!("{build} --node a1");
    let distrust = "node label a1 wharf.trusted=false";
    for (cause, line, advice) in [
        (None, "volume snapshots absent", "wharf volume create"),
        (Some("volume create unplaced"), "volume snapshots unplaced", "wharf volume use"),
        (Some("secret recipient shop"), import.as_str(), "wharf secret rm"),
        (Some(distrust), build.as_str(), "wharf node label"),
        (Some(distrust), named_build.as_str(), "wharf node label"),
    ] {
        if let Some(cause) = cause {
            cluster.run_line(cause);
        }
        follow_refusal(&cluster, line, advice);
        cluster.run_line(line);
    }

    // These advise another command in place of the refused one.
    let start = format!("run -d --name once --init {image} sleep 1h");
    cluster.run_line(&start);
    cluster.wait_for_running("run/once", 1, 60);
    check_advice_for_other_context(&cluster);
    follow_refusal(&cluster, "restart run/once.1", "wharf rm service");
    cluster.run_line(&start);
    cluster.run_line("rm service run/once --yes");
    follow_refusal(&cluster, "node down a1 --yes", "wharf node drain");
    cluster.wait_for_output("get nodes a1", &["drained"]);
}

#[test]
fn a_node_loses_no_data_after_the_advised_move() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    cluster.run_line("volume create data --node a1");
    cluster.run_line(&format!("run --rm -v data:/data {} touch /data/file", import_busybox(&cluster, "1")));
    // `wharf` asks for consent instead, so only Docker's clients get this refusal.
    let docker = cluster.docker();
    let remove = || docker.run_err(&["node", "rm", "a1"]).1;
    follow(&cluster, &remove(), "wharf volume move", &[("NODE", "a2")]);
    wait_until("only its agent keeps the node", 60, remove, |refusal| refusal.contains("node a1 is ready"));
}

/// Commits a submodule whose repository does not exist.
fn commit_missing_submodule(repository: &GitRepository) {
    let commit = repository.git(&["rev-parse", "HEAD"]);
    fs::create_dir(repository.0.join("library")).expect("create a directory");
    repository.git(&["update-index", "--add", "--cacheinfo", &format!("160000,{commit},library")]);
    repository.commit(&[(".gitmodules", "[submodule \"library\"]\npath = library\nurl = ../missing\n")]);
}

#[test]
fn a_refused_commit_is_deployed_after_its_advice() {
    let cluster = start_cluster();
    let server = GitServer::start(&cluster);
    let image = import_busybox(&cluster, "1");
    let write_project = |origin: &str| {
        let settings = "init: true, command: [sleep, 1h], deploy: {update_config: {monitor: 1s}}";
        format!("services: {{web: {{{origin}, {settings}}}}}")
    };
    let project = write_project(&format!("image: '{image}'"));
    server.create("branch").commit(&[("compose.yaml", &project)]);
    server.create("file").commit(&[("app/stack.yaml", &project)]);
    let with_submodule = server.create("submodule");
    with_submodule.commit(&[("compose.yaml", &project)]);
    commit_missing_submodule(&with_submodule);
    server.create("built").commit(&[
        ("compose.yaml", &write_project("build: .")),
        ("Dockerfile", &format!("FROM {image}\nRUN true\n")),
    ]);

    let write_profile = |profile: &str| write_project(&format!("image: '{image}', profiles: [{profile}]"));
    let with_profile = server.create("profile");
    with_profile.commit(&[("compose.yaml", &write_profile("live"))]);

    let registry = cluster.registry_address();
    let choices = [
        ("BRANCH", "main"),
        ("DIRECTORY", "app"),
        ("FILE", "stack.yaml"),
        ("HOST", registry.as_str()),
        ("PROFILE", "live"),
    ];
    for (name, options, advice) in [
        ("branch", " --branch absent", "wharf source set branch --branch"),
        ("file", "", "wharf source set file --directory"),
        ("submodule", "", "wharf source set submodule --submodules"),
        ("built", "", "wharf registry set"),
        ("profile", "", "wharf source set profile --profile"),
    ] {
        let (url, token) = (server.http_url(name), server.token_file());
        cluster.run_line(&format!("source add {name} {url} --token-file {token} --detach{options}"));
        let read = || cluster.read_json(&["get", "sources", name]).to_string();
        let source = wait_until(&format!("{name} advises {advice}"), 60, read, |text| text.contains(advice));
        follow(&cluster, &source, advice, &choices);
        let service = format!("{name}/web");
        cluster.wait_for_output("get services -o name", &[&service]);
        cluster.wait_for_running(&service, 1, 60);
    }

    // A source never removes its last service.
    with_profile.commit(&[("compose.yaml", &write_profile("retired"))]);
    let refusal = cluster.wait_for_exit("source deploy profile", 1, &["no active services"]);
    follow(&cluster, &refusal, "wharf down", &[]);
    assert!(!cluster.run_line("get services -o name").contains("profile/web"));
}
