//! Services and jobs.

use crate::{HOUR, MINUTE, NOW, list_commands};
use wharf_diagnosis::explain_unplaced;
use wharf_model::ids::Timestamp;
use wharf_problems::{find_ended_server, find_next_deadline, find_service_problem, list_at_once};
use wharf_proto::{
    display::format_running,
    remedies::RemedyKind,
    v1::{
        JobRun, Problem, Remedy, Rollout, Schedule, Service, ServiceSpec, Task, TaskTemplate,
        TemplateVersion, service_spec::Mode,
    },
};
use wharf_replicated::state::{NodeAbsence, Obstacle, State, StrandedVolume};
use wharf_units::CommandLine;

fn create_service() -> Service {
    Service {
        name: "shop/web".to_owned(),
        stack: "shop".to_owned(),
        owner: "shop".to_owned(),
        desired: 1,
        ..Service::default()
    }
}

/// Returns a task that has reached its state `age` ago, `lifetime` after its start.
fn create_task(state: &str, restarts: u32, age: u64, lifetime: u64) -> Task {
    Task {
        id: format!("t{restarts}"),
        name: "shop/web.1".to_owned(),
        state: state.to_owned(),
        desired: if state == "running" { "running" } else { "shutdown" }.to_owned(),
        restarts,
        created: NOW - age - lifetime,
        started: Some(NOW - age - lifetime),
        since: NOW - age,
        ..Task::default()
    }
}

fn create_job(cron: &str, runs: &[(&str, u64, u64)]) -> Service {
    let schedule = Some(Schedule { cron: cron.to_owned(), ..Schedule::default() });
    let runs = runs.iter().map(|(state, age, duration)| JobRun {
        state: (*state).to_owned(),
        started: NOW - age,
        since: NOW - age + duration,
        ..JobRun::default()
    });
    Service {
        mode: "replicated-job".to_owned(),
        spec: Some(ServiceSpec { schedule, ..ServiceSpec::default() }),
        runs: runs.collect(),
        ..create_service()
    }
}

#[test]
fn a_slow_crash_loop_ends_only_when_a_task_has_outlived_its_predecessor() {
    for lifetime in [90_000, 400_000] {
        let judge = |restarts, age| {
            let tasks = [
                create_task("failed", 1, age + lifetime, lifetime),
                create_task("failed", 2, age, lifetime),
                create_task("running", restarts, age, 0),
            ];
            find_service_problem(&create_service(), &tasks, Timestamp(NOW))
        };
        let problem = judge(3, lifetime + 1000).unwrap();
        assert_eq!(list_commands(&problem)[0], "wharf logs --tail 50 t2");
        assert!(judge(0, 1000).is_some(), "the task has replaced one of a lost node");
        assert_eq!(judge(3, 2 * lifetime + 1), None);
    }
}

#[test]
fn the_earlier_runs_of_a_job_are_no_restarts() {
    let job = create_job("@every 5m", &[("complete", 5 * MINUTE, 1000), ("running", 1000, 0)]);
    for state in ["complete", "failed"] {
        let tasks = [
            create_task(state, 1, 9 * MINUTE, 1000),
            create_task(state, 2, 7 * MINUTE, 1000),
            create_task("running", 3, 1000, 0),
        ];
        assert_eq!(find_service_problem(&job, &tasks, Timestamp(NOW)), None, "{state}");
    }
}

#[test]
fn a_run_is_overdue_when_it_has_blocked_later_runs_and_takes_unusually_long() {
    for (cron, usual, limit) in [
        ("@every 10s", 0, MINUTE),
        ("@every 5m", MINUTE, 15 * MINUTE),
        ("@every 5m", HOUR, 2 * HOUR),
        ("@every 100h", HOUR, 106 * HOUR),
    ] {
        let mut job = create_job(cron, &[("complete", 2 * HOUR, usual), ("running", 0, 0)]);
        assert_eq!(find_next_deadline(&job, &[], Timestamp(NOW)), Some(Timestamp(NOW + limit + 1)), "{cron}");
        assert_eq!(find_service_problem(&job, &[], Timestamp(NOW + limit)), None);
        assert_eq!(
            find_service_problem(&job, &[], Timestamp(NOW + limit + 1)).unwrap().id,
            "job-overdue:shop/web"
        );
        job.spec.get_or_insert_default().schedule.get_or_insert_default().overlap = "replace".to_owned();
        assert_eq!(find_service_problem(&job, &[], Timestamp(NOW + limit + 1)), None);
    }
}

#[test]
fn a_program_may_end_unless_it_has_a_port_or_a_route() {
    let mut service = Service { finished: 1, ..create_service() };
    let tasks = [create_task("complete", 0, 0, 0)];
    assert_eq!(find_ended_server(&service, &tasks, false), None);
    assert_eq!(format_running(&service), "done");
    assert_eq!(find_ended_server(&service, &tasks, true).unwrap().severity, "critical");
    let template = service.spec.get_or_insert_default().template.get_or_insert_default();
    let ports = &mut template.container.get_or_insert_default().ports;
    ports.resize_with(1, Default::default);
    ports[0].published = Some(80);
    assert_eq!(find_ended_server(&service, &tasks, false).unwrap().id, "service-failing:shop/web");
    assert_eq!(format_running(&service), "0/1, 1 ended");
}

#[test]
fn a_lack_of_memory_names_the_limit() {
    let mut service = Service { given_up: vec!["t0".to_owned()], ..create_service() };
    let template = service.spec.get_or_insert_default().template.get_or_insert_default();
    template.resources.get_or_insert_default().limits.get_or_insert_default().memory = 64 << 20;
    let task = Task { oom_killed: true, ..create_task("failed", 0, 0, 0) };
    let problem = find_service_problem(&service, &[task], Timestamp(NOW)).unwrap();
    assert!(problem.reason.contains("memory limit is 64"), "{problem:?}");
    assert!(problem.remedies.last().unwrap().text.starts_with("Raise"), "{problem:?}");
}

#[test]
fn a_service_that_waits_for_its_volume_is_told_how_to_get_the_data() {
    for (absence, last_backup, command, reason) in [
        (
            NodeAbsence::Lost,
            Some(Timestamp(NOW - 3 * HOUR)),
            "wharf volume restore data --backup latest --node a2",
            "3 h old.",
        ),
        (NodeAbsence::Removed, None, "wharf volume rm data", "no backup."),
        (NodeAbsence::Drained, None, "wharf volume move data --to a2", ""),
    ] {
        let mut problem = Problem::default();
        let volume =
            StrandedVolume { name: "data", node: "a1", absence, last_backup, other_node: Some("a2") };
        explain_unplaced(&mut problem, &State::default(), &Obstacle::StrandedVolume(volume), Timestamp(NOW));
        assert!(
            list_commands(&problem).ends_with(&[command]) && problem.reason.ends_with(reason),
            "{problem:?}"
        );
    }
}

#[test]
fn an_interrupted_run_is_a_problem_until_a_run_has_its_values() {
    let mut job = create_job("", &[("failed", HOUR, 0), ("complete", MINUTE, 0)]);
    job.spec = Some(ServiceSpec { parameters: vec!["N".to_owned()], ..ServiceSpec::default() });
    for (number, run) in (1..).zip(&mut job.runs) {
        run.number = number;
        run.values.insert("N".to_owned(), number.to_string());
    }
    assert_eq!(find_service_problem(&job, &[], Timestamp(NOW)), None, "its own program has failed");
    job.runs[0].interrupted = true;
    assert_eq!(
        find_service_problem(&job, &[], Timestamp(NOW)).unwrap().title,
        "Run 1 of shop/web was interrupted"
    );
    let deadline = find_next_deadline(&job, &[], Timestamp(NOW)).unwrap();
    assert_eq!((deadline, find_service_problem(&job, &[], deadline)), (Timestamp(NOW + 23 * HOUR + 1), None));
    job.runs[1].values = job.runs[0].values.clone();
    assert_eq!(find_service_problem(&job, &[], Timestamp(NOW)), None);
}

#[test]
fn a_task_that_has_failed_on_a_lost_node_does_not_count_against_its_successor() {
    let tasks = [
        create_task("failed", 1, 6 * MINUTE, 1000),
        Task { desired: "running".to_owned(), ..create_task("failed", 2, 5 * MINUTE, 1000) },
        create_task("running", 0, 4 * MINUTE, 0),
    ];
    assert_eq!(find_service_problem(&create_service(), &tasks, Timestamp(NOW)), None);
}

#[test]
fn the_correction_of_a_build_needs_another_build() {
    for (built, command) in [(false, "wharf apply"), (true, "wharf apply --build")] {
        let rollout =
            Rollout { state: "rolled back".to_owned(), automatic: true, started: NOW, ..Rollout::default() };
        let spec = Some(ServiceSpec { built, ..ServiceSpec::default() });
        let service = Service { rollout: Some(rollout), spec, ..create_service() };
        let problem = find_service_problem(&service, &[], Timestamp(NOW)).unwrap();
        assert_eq!(list_commands(&problem), [command]);
    }
}

#[test]
fn a_rollback_is_critical_only_while_tasks_are_missing() {
    let rollout = Some(Rollout {
        state: "rolled-back".to_owned(),
        automatic: true,
        started: NOW,
        ..Rollout::default()
    });
    for (desired, finished, severity) in [(0, 0, "warning"), (1, 1, "warning"), (1, 0, "critical")] {
        let service = Service { rollout: rollout.clone(), desired, finished, ..create_service() };
        assert_eq!(find_service_problem(&service, &[], Timestamp(NOW)).unwrap().severity, severity);
    }
}

#[test]
fn services_that_return_together_have_one_problem_until_their_user_answers() {
    let judge = |name: &str, rollout: Rollout| {
        let rollout = Some(Rollout { automatic: true, started: NOW, ..rollout });
        find_service_problem(
            &Service { name: name.to_owned(), rollout, running: 1, ..create_service() },
            &[],
            Timestamp(NOW),
        )
    };
    let failed = judge("shop/web", Rollout { failed_task: "t7".to_owned(), ..Rollout::default() });
    let companion =
        judge("shop/api", Rollout { failed_service: "shop/web".to_owned(), ..Rollout::default() });
    let problems = list_at_once(&[companion.unwrap(), failed.unwrap()]);
    assert_eq!(list_commands(&problems[0]), ["wharf logs --tail 50 t7", "wharf apply"]);
    assert_eq!(problems[1].cause, "update-rolled-back:shop/web");
    assert_eq!(judge("shop/web", Rollout { accepted: true, ..Rollout::default() }), None);
}

#[test]
fn a_job_whose_runs_replace_each_other_is_a_problem_until_one_completes() {
    let judge = |states: &[&str]| {
        let runs = Vec::from_iter(states.iter().map(|state| (*state, 0, 0)));
        find_service_problem(&create_job("@every 20s", &runs), &[], Timestamp(NOW)).unwrap_or_default().title
    };
    assert_eq!(judge(&["complete", "replaced", "replaced", "running"]), "");
    assert_eq!(judge(&["replaced", "replaced", "replaced", "running"]), "No run of shop/web completes");
    assert_eq!(judge(&["replaced", "replaced", "replaced", "complete"]), "");
}

#[test]
fn a_failed_run_offers_a_restart_only_if_that_is_possible_and_hides_no_later_run() {
    let judge = |job: &Service| find_service_problem(job, &[], Timestamp(NOW)).unwrap_or_default();
    let mut job = create_job("@every 20s", &[("failed", HOUR, 0)]);
    assert_eq!(list_commands(&judge(&job)), ["wharf restart shop/web"]);
    job.spec.get_or_insert_default().mode = Some(Mode::ReplicatedJob(Default::default()));
    assert_eq!(judge(&job).id, "", "it is scaled to 0");
    let with_next = |age| judge(&create_job("@every 20s", &[("failed", HOUR, 0), ("running", age, 0)]));
    assert_eq!(list_commands(&with_next(0)), ["wharf logs -f shop/web"]);
    assert_eq!(with_next(3 * MINUTE).kind, "job-overdue");
}

#[test]
fn the_wait_of_a_run_for_a_dependency_is_no_part_of_its_duration() {
    let mut job = create_job("@every 20s", &[("running", HOUR, 0)]);
    job.runs[0].task = "t0".to_owned();
    assert_eq!(find_service_problem(&job, &[create_task("running", 0, 1000, 0)], Timestamp(NOW)), None);
    job.waiting = "waiting for db to be healthy".to_owned();
    assert_eq!(find_service_problem(&job, &[], Timestamp(NOW)).unwrap().kind, "service-waiting");
}

#[test]
fn only_a_server_that_has_run_for_a_while_is_told_to_restart_always() {
    for (lifetime, is_told) in [(1000, false), (HOUR, true)] {
        let tasks = [create_task("complete", 0, 0, lifetime)];
        let problem = find_ended_server(&Service { finished: 1, ..create_service() }, &tasks, true).unwrap();
        assert_eq!(problem.remedies[2].text.contains("restart: always"), is_told);
    }
}

#[test]
fn a_stopped_update_offers_logs_also_without_a_task() {
    let rollout = Some(Rollout { state: "paused".to_owned(), ..Rollout::default() });
    let problem =
        find_service_problem(&Service { rollout, ..create_service() }, &[], Timestamp(NOW)).unwrap();
    assert_eq!(list_commands(&problem)[1], "wharf logs --all --tail 50 shop/web");
}

#[test]
fn an_unhealthy_start_is_a_warning_at_once_and_critical_after_a_minute() {
    let service = create_service();
    let create = |desired: &str, age: u64| Task {
        node: "a1".to_owned(),
        desired: desired.to_owned(),
        message: "unhealthy: no answer".to_owned(),
        unhealthy_start: true,
        ..create_task("starting", 0, age, 0)
    };
    let find = |task: Task| find_service_problem(&service, &[task], Timestamp(NOW));
    let problem = find(create("running", 1000)).unwrap();
    assert_eq!((&*problem.kind, &*problem.severity), ("slow-start", "warning"));
    assert_eq!(problem.reason, "shop/web.1 on a1: unhealthy: no answer");
    assert_eq!(problem.remedies[0].command, "wharf logs --tail 50 t0");
    assert_eq!(find(create("running", 2 * MINUTE)).unwrap().severity, "critical");
    assert!(find(create("shutdown", 1000)).is_none(), "another task replaces it");
}

#[test]
fn writers_of_one_path_are_not_advised_to_add_a_node() {
    let mut service = create_service();
    service.unplaced.insert(service.template, "2 of 2 nodes: not enough memory".to_owned());
    let mut problem = find_service_problem(&service, &[], Timestamp(NOW)).unwrap();
    explain_unplaced(&mut problem, &State::default(), &Obstacle::WritersTogether, Timestamp(NOW));
    assert!(problem.remedies[0].text.contains(":ro"), "{problem:?}");
}

#[test]
fn a_volume_on_an_excluded_node_is_no_reason_to_add_a_node() {
    let mut service = create_service();
    service.unplaced.insert(service.template, "1 of 2 nodes: constraint node.hostname==a2".to_owned());
    let mut problem = find_service_problem(&service, &[], Timestamp(NOW)).unwrap();
    let reason = Obstacle::ExcludedVolume { name: "data", node: "a1", target: Some("a2") };
    explain_unplaced(&mut problem, &State::default(), &reason, Timestamp(NOW));
    assert_eq!(problem.remedies.len(), 2, "{problem:?}");
    assert!(problem.remedies[0].text.contains("exclude a1, which has the volume data"), "{problem:?}");
    assert_eq!(problem.remedies[1].command, "wharf volume move data --to a2");
}

#[test]
fn reboots_are_no_crash_loop() {
    for ended_with_machine in [false, true] {
        let tasks = [
            Task { ended_with_machine, ..create_task("failed", 0, 30_000, MINUTE) },
            Task { ended_with_machine, ..create_task("failed", 1, 2000, 20_000) },
            create_task("running", 2, 1000, 0),
        ];
        let problem = find_service_problem(&create_service(), &tasks, Timestamp(NOW));
        assert_eq!(problem.is_none(), ended_with_machine, "{problem:?}");
    }
}

#[test]
fn a_stopped_update_whose_tasks_run_by_now_advises_no_undo() {
    let rollout = Some(Rollout { state: "paused".to_owned(), from: 1, to: 2, ..Rollout::default() });
    let service = Service { running: 1, up_to_date: 1, rollout, ..create_service() };
    let judge =
        |age| find_service_problem(&service, &[create_task("running", 1, age, 0)], Timestamp(NOW)).unwrap();
    assert!(list_commands(&judge(1000))[0].starts_with("wharf rollout undo"));
    assert_eq!(list_commands(&judge(2 * MINUTE)), ["wharf restart shop/web"]);
}

#[test]
fn a_failed_restart_advises_no_undo() {
    let history = Vec::from([1, 2].map(|version| {
        let template = Some(TaskTemplate { restarted: version, ..TaskTemplate::default() });
        TemplateVersion { version, template, ..TemplateVersion::default() }
    }));
    let rollout = Some(Rollout { state: "paused".to_owned(), from: 1, to: 2, ..Rollout::default() });
    let service = Service { template: 2, history, rollout, ..create_service() };
    let problem = find_service_problem(&service, &[], Timestamp(NOW)).unwrap();
    assert_eq!(list_commands(&problem)[1..], ["wharf restart shop/web", "wharf apply"]);
    assert_eq!(problem.title, "The restart of shop/web has stopped");
}

#[test]
fn a_failed_commit_or_image_names_the_return_that_its_update_offers() {
    let command = CommandLine::wharf(["rollout", "undo", "shop", "--with-data"]);
    let create = |kind: &str, name: &str| Problem {
        id: format!("{kind}:{name}"),
        kind: kind.to_owned(),
        stack: "shop".to_owned(),
        ..Problem::default()
    };
    let update = Problem {
        service: "shop/db".to_owned(),
        remedies: vec![Remedy::of_kind(RemedyKind::UndoRelease, "Return:", &command)],
        ..create("update-stopped", "shop/db")
    };
    for cause in [create("commit-failed", "shop"), create("image-update-failing", "shop/db")] {
        let remedies = vec![Remedy::new("Or:", &CommandLine::wharf(["get", "sources"]))];
        let problems = list_at_once(&[update.clone(), Problem { remedies, ..cause.clone() }]);
        assert_eq!(problems[1].cause, cause.id);
        assert_eq!(list_commands(&problems[0]), ["wharf rollout undo shop --with-data", "wharf get sources"]);
    }
}
