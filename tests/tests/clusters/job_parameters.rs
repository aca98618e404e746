//! Tests jobs with parameters, whose runs share a device.

use serde_json::Value;
use std::fs;
use wharf_tests::{Cluster, Options, import_busybox, wait_until};

const JOB: &str = "media/convert";

fn list_runs(cluster: &Cluster) -> Vec<Value> {
    let jobs: Value =
        serde_json::from_str(&cluster.run_ok(&["get", "jobs", JOB, "-o", "json"])).expect("JSON");
    jobs[0]["runs"].as_array().unwrap_or_else(|| panic!("no list of runs: {jobs}")).clone()
}

fn wait_for_states(cluster: &Cluster, expected: &str) {
    let list_states = || {
        let runs = list_runs(cluster);
        Vec::from_iter(runs.iter().filter_map(|run| run["state"].as_str())).join(" ")
    };
    wait_until(expected, 90, list_states, |states| states == expected);
}

#[test]
fn runs_get_their_values_as_text_and_wait_for_their_turn() {
    let specs = tempfile::tempdir().expect("create a directory");
    let specification = r#"{"cdiVersion": "0.6.0", "kind": "example.com/gpu", "devices": [
        {"name": "0", "containerEdits": {"deviceNodes": [{"path": "/dev/card", "hostPath": "/dev/null"}]}}]}"#;
    fs::write(specs.path().join("gpu.json"), specification).expect("write a file");
    let agent_args = vec!["--cdi-specs".to_owned(), specs.path().display().to_string()];
    let cluster =
        Cluster::start_with(Options { controllers: 1, agents: 1, agent_args, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    let directory = cluster.path("work");
    // A run notes its values, and ends when the file `go` exists.
    let applied = cluster.apply(&format!(
        r#"name: media
services:
  convert:
    image: {image}
    command:
      - sh
      - -c
      - 'test -c /dev/card && echo "$$FILE" | tee -a /work/all; until [ -e /work/go ]; do sleep 0.2; done; exit $$CODE'
    environment: {{ CODE: "0" }}
    volumes: ["{directory}:/work"]
    stop_signal: SIGKILL
    gpus: [{{ count: 1, x-wharf-share: 0.4 }}]
    deploy:
      replicas: 2
      x-wharf-parameters: [FILE, CODE]
"#
    ));
    assert!(applied.contains("media/convert") && !applied.contains("Placement"), "{applied}");
    cluster.run_ok(&["restart", "media"]);
    cluster.expect_refusal("job start convert", "needs a value for FILE");
    cluster.expect_refusal("job start convert FILE=a PATH=/work", "no parameter PATH");
    cluster.expect_refusal("job start convert FILE=<encrypted:KEY>", "reserved for encrypted variables");

    let text = "{{.Node.Hostname}} $(id) ${CODE} 'ü' a=b";
    for (number, file) in (1..).zip(["first", text, "never", "last"]) {
        let printed = cluster.run_ok(&["job", "start", "-d", JOB, &format!("FILE={file}")]);
        assert_eq!(printed.trim().parse::<u32>(), Ok(number));
    }
    let read_files = || fs::read_to_string(format!("{directory}/all")).unwrap_or_default();
    let files = wait_until("two runs have the device", 90, read_files, |files| files.lines().count() == 2);
    assert!(files.contains("first") && files.contains(text), "{files}");
    wait_for_states(&cluster, "running running waiting waiting");
    for (command, expected) in [
        ("get jobs", "2 waiting"),
        ("describe job media/convert", "FILE=last"),
        ("describe job media/convert", "gpu count=1 share=0.4"),
        ("describe node a1", "example.com/gpu=0, 80 % reserved"),
        ("describe task media/convert.1", "40 % of example.com/gpu=0"),
    ] {
        let printed = cluster.run_line(command);
        assert!(printed.contains(expected), "{command}: {printed}");
    }

    let context = cluster.path("vera.json");
    cluster.run_line(&format!("user add vera --role view:media --context-file {context}"));
    cluster.run_line(&format!("context add {context} --name vera"));
    let seen = cluster.run_line("--context vera describe job media/convert");
    assert!(seen.contains("FILE=****") && !seen.contains("never"), "{seen}");
    cluster.expect_refusal("--context vera job start convert FILE=a", "role operate");

    cluster.run_ok(&["job", "cancel", JOB, "1", "3"]);
    wait_for_states(&cluster, "cancelled running cancelled running");
    fs::write(format!("{directory}/go"), "").expect("write a file");
    wait_for_states(&cluster, "cancelled complete cancelled complete");
    assert!(read_files().ends_with("last\n") && !read_files().contains("never"), "{}", read_files());

    let (_, error) = cluster.run_err(&["job", "start", JOB, "FILE=bad", "CODE=3"]);
    assert!(error.contains("run 5") && error.contains("code 3"), "{error}");
    let printed = cluster.run_ok(&["job", "start", JOB, "FILE=good"]);
    assert!(printed.contains("run 6 of media/convert: complete"), "{printed}");
    let task = printed.split_whitespace().last().expect("the last word is the task");
    cluster.wait_for_output(&format!("logs {task}"), &["good"]);
}
