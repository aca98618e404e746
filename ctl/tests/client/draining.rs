//! `wharf node drain`, if the cluster moves the tasks one by one.

use crate::support::{Cluster, service, task};
use tonic::Status;
use wharf_proto::v1::{
    ContainerSpec, DrainProgress, PlannedOutage, ServiceSpec, StrandedService, TaskTemplate, object::Object,
};

const DRAINED: &str = "a1 is drained; to let it run new tasks again: wharf node activate a1\n";

fn start_cluster(answers: Vec<Result<DrainProgress, Status>>) -> Cluster {
    let cluster = Cluster::start(1);
    *cluster.script.drain.lock().unwrap() = answers.into();
    cluster
}

fn progress(leaving: u32, awaited: u32) -> DrainProgress {
    DrainProgress { leaving, awaited, ..DrainProgress::default() }
}

fn list_writes(cluster: &Cluster) -> Vec<&'static str> {
    cluster.script.writes().into_iter().map(|(kind, _)| kind).collect()
}

#[test]
fn a_drain_waits_for_the_successors_also_at_a_new_leader() {
    let election = Status::unavailable("there is no leader");
    let cluster =
        start_cluster(vec![Ok(progress(2, 1)), Err(election), Ok(progress(0, 1)), Ok(progress(0, 0))]);
    let outcome = cluster.run(&["node", "drain", "a1"]);
    for line in ["draining a1: 2 tasks left\n", "draining a1: waiting for 1 task to start\n"] {
        assert!(outcome.err.contains(line), "{outcome:?}");
    }
    assert_eq!(outcome.expect_success(), DRAINED);
    assert_eq!(list_writes(&cluster), ["paced drain"]);
}

#[test]
fn the_rest_goes_at_once_before_a_timeout_and_the_last_line_names_what_lacks() {
    let reason = "its successor does not run yet".to_owned();
    let shortfalls = vec![StrandedService {
        service: "shop/web".to_owned(),
        tasks: 2,
        running: 1,
        reason,
        is_idle: false,
    }];
    let cluster = start_cluster(vec![
        Ok(DrainProgress { stop_time: 60_000, ..progress(2, 1) }),
        Ok(DrainProgress { starting: 2, ..progress(0, 0) }),
        Ok(DrainProgress { shortfalls, ..progress(0, 0) }),
    ]);
    let printed = cluster.run(&["node", "drain", "a1", "--timeout", "60s"]).expect_success();
    assert_eq!(
        printed,
        "shop/web lost 2 of 3 tasks: its successor does not run yet\n\
         a1 is drained, but shop/web lacks 2 tasks; to let it run new tasks again: wharf node activate a1\n"
    );
    assert_eq!(list_writes(&cluster), ["paced drain", "availability"]);
}

#[test]
fn a_drain_that_begins_to_hurry_names_the_services_that_lose_all_replicas() {
    let cluster =
        start_cluster(vec![Ok(DrainProgress { stop_time: 60_000, ..progress(1, 1) }), Ok(progress(0, 0))]);
    let outage = PlannedOutage { service: "shop/web".to_owned(), ..PlannedOutage::default() };
    cluster.script.outages_at_once.lock().unwrap().push(outage);
    let outcome = cluster.run(&["node", "drain", "a1", "--timeout", "60s"]);
    let line = "shop/web will have no replica for a moment: its remaining tasks go at once";
    assert!(outcome.err.contains(line), "{outcome:?}");
    assert_eq!(outcome.expect_success(), DRAINED);
}

#[test]
fn the_plan_names_the_outages_that_a_short_timeout_causes() {
    let cluster = start_cluster(Vec::new());
    let (mut web, mut replica) = (service("shop/web", 1, 1), task("shop/web.1", "t1", "running", ""));
    let Some(Object::Service(found)) = &mut web.object else { panic!("the object is a service") };
    let container = ContainerSpec { stop_grace_period: 10_000, ..ContainerSpec::default() };
    let template = TaskTemplate { container: Some(container), ..TaskTemplate::default() };
    found.spec = Some(ServiceSpec { template: Some(template), ..ServiceSpec::default() });
    let Some(Object::Task(found)) = &mut replica.object else { panic!("the object is a task") };
    "a1".clone_into(&mut found.node);
    cluster.script.set_objects(vec![web, replica]);
    let outage = PlannedOutage { service: "shop/web".to_owned(), ..PlannedOutage::default() };
    cluster.script.outages_at_once.lock().unwrap().push(outage);
    for (timeout, is_short) in [("10s", true), ("60s", false)] {
        let plan = cluster.run(&["node", "drain", "a1", "--dry-run", "--timeout", timeout]).expect_success();
        let line = "shop/web will have no replica for a moment: the timeout is so short";
        assert_eq!(plan.contains(line), is_short, "{plan}");
    }
}

#[test]
fn flags_skip_the_wait_for_successors() {
    let cluster = start_cluster(vec![Ok(progress(0, 1))]);
    assert_eq!(cluster.run(&["node", "drain", "a1", "--at-once"]).expect_success(), DRAINED);
    let printed = cluster.run(&["node", "drain", "a1", "--detach"]).expect_success();
    assert!(printed.starts_with("draining a1; "), "{printed}");
    assert_eq!(list_writes(&cluster), ["availability", "paced drain"]);
}

#[test]
fn the_drain_of_a_lost_node_ends_with_a_warning() {
    let cluster = start_cluster(vec![Ok(progress(0, 0))]);
    let mut lost = task("shop/web.1", "t1", "running", "");
    let Some(Object::Task(found)) = &mut lost.object else { panic!("the object is a task") };
    "a1".clone_into(&mut found.node);
    "down".clone_into(&mut found.node_state);
    cluster.script.set_objects(vec![lost]);
    let outcome = cluster.run(&["node", "drain", "a1"]);
    assert!(outcome.err.contains("warning: a1 is down, so 1 task may still run there"), "{outcome:?}");
    assert_eq!(outcome.expect_success(), DRAINED);
}
