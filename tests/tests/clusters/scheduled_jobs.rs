//! Tests jobs with a schedule.

use serde_json::Value;
use std::fs;
use wharf_tests::{Cluster, Options, import_busybox, wait_until};

fn list_runs(cluster: &Cluster, job: &str) -> Vec<Value> {
    let jobs: Value =
        serde_json::from_str(&cluster.run_ok(&["get", "jobs", job, "-o", "json"])).expect("JSON");
    jobs[0]["runs"].as_array().unwrap_or_else(|| panic!("no list of runs: {jobs}")).clone()
}

fn count_complete(runs: &[Value]) -> usize {
    runs.iter().filter(|run| run["state"] == "complete").count()
}

#[test]
fn each_run_starts_once_although_the_leader_fails() {
    let mut cluster = Cluster::start_with(Options { controllers: 3, agents: 1, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    let directory = cluster.path("starts");
    cluster.apply(&format!(
        r#"name: shop
services:
  tick:
    image: {image}
    command: [/bin/sh, -c, 'echo $$TASK | tee -a /starts/all']
    environment: {{ TASK: "{{{{.Task.ID}}}}" }}
    volumes: ["{directory}:/starts"]
    deploy:
      x-wharf-schedule: "*/4 * * * * *"
"#
    ));
    let mut all_runs = std::collections::BTreeMap::new();
    let mut wait_for_runs = |cluster: &Cluster, what: &str, is_reached: &dyn Fn(&[Value]) -> bool| {
        let list_all = || {
            all_runs
                .extend(list_runs(cluster, "shop/tick").into_iter().map(|run| (run["number"].as_u64(), run)));
            all_runs.values().cloned().collect::<Vec<_>>()
        };
        wait_until(what, 120, list_all, |runs| is_reached(runs))
    };
    let before = count_complete(&wait_for_runs(&cluster, "a run", &|runs| count_complete(runs) > 0));
    cluster.kill_controller(cluster.leader());
    wait_for_runs(&cluster, "runs of the next leader", &|runs| count_complete(runs) > before + 2);
    cluster.run_ok(&["scale", "shop/tick=0"]);
    let runs = wait_for_runs(&cluster, "the last run ends", &|runs| {
        runs.iter().all(|run| run["state"] != "running")
    });

    let due_times: Vec<u64> = runs.iter().filter_map(|run| run["due"].as_u64()).collect();
    assert!(due_times.is_sorted_by(|a, b| a < b) && due_times.iter().all(|due| due % 4000 == 0), "{runs:#?}");
    let started = runs.iter().filter(|run| run["state"] != "skipped");
    let tasks: Vec<&str> = started.filter_map(|run| run["task"].as_str()).collect();
    let starts = fs::read_to_string(format!("{directory}/all")).expect("read the starts");
    assert_eq!(starts.lines().collect::<Vec<_>>(), tasks, "{runs:#?}");
    let earlier = tasks[tasks.len() - 3];
    assert!(cluster.run_ok(&["logs", earlier]).contains(earlier), "the log of an earlier run is readable");
    assert!(cluster.run_ok(&["get", "jobs"]).contains("suspended"));
}

#[test]
fn a_user_runs_a_job_now_and_sees_its_result() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    let stack = |code: u8| {
        format!(
            r#"name: shop
services:
  backup:
    image: {image}
    command: [/bin/sh, -c, 'echo saving; exit {code}']
    deploy:
      x-wharf-schedule: {{ cron: "30 2 29 2 *", time_zone: Europe/Berlin }}
"#
        )
    };
    let applied = cluster.apply(&stack(3));
    assert!(
        applied.contains("next runs: ") && applied.matches("-02-29 02:30:00 CET").count() >= 3,
        "{applied}"
    );
    cluster.run_ok(&["restart", "shop"]);
    assert!(list_runs(&cluster, "shop/backup").is_empty());

    let (_, error) = cluster.run_err(&["restart", "shop/backup"]);
    assert!(error.contains("run 1 failed") && error.contains("code 3"), "{error}");
    let jobs = cluster.run_ok(&["get", "jobs"]);
    assert!(jobs.contains("Feb 29 02:30 CET") && jobs.contains("failed"), "{jobs}");

    cluster.apply(&stack(0));
    cluster.run_ok(&["restart", "shop/backup"]);
    let described = cluster.run_ok(&["describe", "job", "shop/backup"]);
    assert_eq!(described.matches("by a user").count(), 2, "{described}");
    assert_eq!(count_complete(&list_runs(&cluster, "shop/backup")), 1);
    cluster.wait_for_output("get services", &["idle"]);

    // The runs have more attempts than a slot keeps otherwise.
    cluster.apply(&format!("{}      restart_policy: {{max_attempts: 3, delay: 0s}}\n", stack(3)));
    for _ in 0..3 {
        cluster.run_err(&["restart", "shop/backup"]);
    }
    let described = cluster.run_ok(&["describe", "job", "shop/backup"]);
    for run in list_runs(&cluster, "shop/backup") {
        let task = run["last_task"].as_str().expect("a run has a task");
        assert!(described.contains(task) && cluster.run_ok(&["logs", task]).contains("saving"), "{run}");
    }
}

#[test]
fn labels_of_other_programs_start_jobs_with_both_clients() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    let stack = |name: &str, job: &str| {
        format!(
            r#"{name}
services:
  web:
    image: {image}
    command: [sh, -c, 'echo from web >/tmp/file; exec sleep 1000']
    stop_signal: SIGKILL
    labels:
      ofelia.enabled: "true"
      ofelia.job-exec.{job}.schedule: "@every 2s"
      ofelia.job-exec.{job}.command: cat /tmp/file
      ofelia.job-run.new.schedule: "@yearly"
      ofelia.job-run.new.image: {image}
      ofelia.job-run.new.command: echo from new
  tick:
    image: {image}
    command: [echo, from tick]
    deploy:
      replicas: 0
      labels: [swarm.cronjob.enable=true, swarm.cronjob.schedule=@every 2s, swarm.cronjob.skip-running=true]
"#
        )
    };
    let wait_for_output = |job: &str, output: &str| {
        wait_until(job, 120, || list_runs(&cluster, job), |runs| count_complete(runs) > 0);
        cluster.wait_for_output(&format!("logs {job}"), &[output]);
    };
    let list_jobs = || cluster.run_ok(&["get", "jobs"]);
    cluster.apply(&stack("name: shop", "read"));
    wait_for_output("shop/web-read", "from web");
    cluster.run_ok(&["restart", "shop/web-new"]);
    wait_for_output("shop/web-new", "from new");
    // Docker's client does not see the labels of these jobs, and must not remove them.
    let docker = cluster.docker();
    docker.run_ok(&["service", "update", "-d", "--label-add", "a=b", "shop_web"]);
    assert!(list_jobs().contains("shop/web-read"));
    docker.run_ok(&["stack", "rm", "shop"]);

    let deploy = |job: &str| {
        let file = cluster.write_file("swarm.yaml", &stack("version: '3.8'", job));
        docker.run_ok(&["stack", "deploy", "--prune", "--resolve-image", "never", "-c", &file, "blog"]);
    };
    deploy("read");
    wait_for_output("blog/web-read", "from web");
    wait_for_output("blog/tick", "from tick");
    let task = cluster.wait_for_running("blog/web", 1, 60)[0].id.clone();
    cluster.run_ok(&["restart", "blog/web-new"]);
    deploy("show");
    wait_for_output("blog/web-show", "from web");
    wait_until("the renamed job is removed", 60, list_jobs, |jobs| !jobs.contains("web-read"));
    assert_eq!(count_complete(&list_runs(&cluster, "blog/web-new")), 1, "the other job keeps its runs");
    assert_eq!(cluster.wait_for_running("blog/web", 1, 60)[0].id, task, "its jobs do not restart a service");

    // This command waits until the service has converged, which must not depend on the first run.
    let labels = ["--label", "swarm.cronjob.enable=true", "--label", "swarm.cronjob.schedule=@yearly"];
    docker.run_ok(&[&["service", "create", "-q", "--name", "rare"], &labels[..], &[&image, "true"]].concat());
    assert!(list_jobs().contains("docker/rare") && list_runs(&cluster, "docker/rare").is_empty());
    docker.run_ok(&["stack", "rm", "blog"]);
    wait_until("the jobs are removed", 60, list_jobs, |jobs| {
        !jobs.contains("blog/") && !jobs.contains("shop/")
    });
}
