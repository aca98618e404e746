//! Adopts the projects of the comparison with Docker Compose. Each probe must report the same before and
//! after, except for the differences that the manual lists.

use super::server::Server;
use crate::compose_oracle::{
    Event,
    differences::{Difference, find_differences, format_differences},
    images::create_archive,
    projects::{FIXED_SEEDS, Project},
    side::{Facts, Side},
};
use std::{
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};
use wharf_tests::{Engine, wait_for};

/// Time after which the differences count.
const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn each_probe_reports_the_same_before_and_after() {
    let server = Server::start(Engine::Debian13);
    let cluster = &server.cluster;
    let registry = cluster.registry_address();
    let archive = create_archive(&PathBuf::from(cluster.path("images")), &registry);
    server.dockerds[0].run_ok(&["load", "--input", &archive]);
    let side = Side::create(cluster.path("projects").into(), vec![cluster.agent_host(0).network()]);
    let run = cluster.path("sources");
    let variables = format!("IMAGES={registry}\nMOVING_IMAGE={registry}/stateful:1\nRUN={run}\nWORD=word\n");
    let projects = Vec::from_iter((1..=FIXED_SEEDS).map(|seed| {
        let mut project = Project::generate(seed);
        // An adoption waits for health, so no service may stay unhealthy until it is compared.
        let text = project.text.replace("LATE: \"1\"", "EARLY: \"1\"").replace("retries: 1,", "retries: 9,");
        project.text = text.replace("10.88.0.32", &cluster.agent_host(0).address);
        project
    }));
    for project in &projects {
        side.write_project(project, &variables);
        let output = server.compose(&format!("projects/{}", project.name), "up --detach");
        assert!(output.status.success(), "{}: {output:?}", project.name);
    }
    let before = Vec::from_iter(projects.iter().map(|project| observe_docker(&server, &side, project)));

    let (code, printed) = server.run_in(".", "adopt --yes --timeout 60s");
    let mut adopted = Vec::from_iter(projects.iter().zip(&before));
    if code != 0 {
        // One project that fails must not hide the differences of the others.
        adopted.retain(|(project, _)| {
            server.run_in(".", &format!("adopt {} --yes --timeout 40s", project.name)).0 == 0
        });
    }
    let differences = compare(&side, adopted);
    let report = format_differences(&differences);
    assert!(code == 0 && differences.is_empty(), "exit code {code}, and these differences:\n{report}");
    assert_eq!(server.list_containers(0), [""; 0]);
    server.check_files_change_nothing(&printed, projects.len());
}

/// Lets the probes write to their directories, and returns their facts once these have settled.
fn observe_docker(server: &Server, side: &Side, project: &Project) -> Facts {
    let line = format!("ps --quiet --filter label=com.docker.compose.project={}", project.name);
    wait_for(&format!("each container of {} has a probe", project.name), 30, || {
        let containers = server.dockerds[0].run_line(&line).lines().count();
        (side.hub.ask(&project.name, "report").len() == containers).then_some(())
    });
    side.leave_marks(project, Event::Up);
    let starting = format!("{line} --filter health=starting");
    let mut last = Facts::new();
    wait_for(&format!("the facts of {} settle", project.name), 30, || {
        let earlier = std::mem::replace(&mut last, observe(side, project));
        (earlier == last && server.dockerds[0].run_line(&starting).is_empty()).then_some(earlier)
    })
}

/// Returns the facts that an adoption must keep.
fn observe(side: &Side, project: &Project) -> Facts {
    // The thread ends up in the node's network. This event has no order of notes.
    let facts = thread::scope(|scope| scope.spawn(|| side.observe(project, Event::Restart)).join());
    let all = facts.expect("observe a project");
    let mut kept = all.clone();
    kept.retain(|(service, fact), _| match fact.strip_prefix("files /") {
        // A tmpfs and the container's own layer do not come along.
        Some(path) => path != "scratch" && all.contains_key(&(service.clone(), format!("mount /{path}"))),
        None => fact != "notes",
    });
    kept
}

/// Observes the projects until each has its facts from before. Returns the differences that stay.
fn compare(side: &Side, mut waiting: Vec<(&Project, &Facts)>) -> Vec<Difference> {
    let start = Instant::now();
    loop {
        let (is_last, mut differences) = (start.elapsed() > TIMEOUT, Vec::new());
        waiting.retain(|(project, before)| {
            let found = find_differences(project, Event::Up, before, &observe(side, project));
            let differs = !found.is_empty();
            differences.extend(found);
            differs
        });
        if is_last || waiting.is_empty() {
            return differences;
        }
        thread::sleep(Duration::from_millis(700));
    }
}
