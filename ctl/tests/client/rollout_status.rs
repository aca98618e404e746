//! `wharf rollout status` gives the verdict of a change that was made with `--detach`. The controllers are
//! fakes.

use crate::support::{Cluster, service};
use wharf_proto::{
    kinds::FromObject,
    v1::{Object, Release, ReleaseService, Rollout, Scaling, ScalingChange, Service, Stack},
};

const STATUS: [&str; 5] = ["--timeout", "20s", "rollout", "status", "shop/web"];

/// Returns a release that has reached its outcome at the time 100.
fn create_release(number: u64, outcome: &str, progress: &str) -> Release {
    let change = ReleaseService {
        name: "shop/web".to_owned(),
        action: "create".to_owned(),
        progress: progress.to_owned(),
        ..ReleaseService::default()
    };
    let (outcome, reason) = (outcome.to_owned(), "exit code 3".to_owned());
    Release { number, outcome, reason, since: 100, services: vec![change], ..Release::default() }
}

fn create_stack(releases: Vec<Release>) -> Object {
    Stack { name: "shop".to_owned(), releases, ..Stack::default() }.into()
}

fn create_service(running: u32, desired: u32, updated: u64) -> Service {
    Service { updated, ..Service::from_object(service("shop/web", running, desired)).unwrap() }
}

#[test]
fn a_new_service_gets_the_verdict_of_its_release() {
    let cluster = Cluster::start(1);
    let set = |release, running| {
        cluster.script.set_objects(vec![create_stack(vec![release]), create_service(running, 1, 50).into()]);
    };
    set(create_release(1, "failed", "failed"), 0);
    cluster.run(&STATUS).expect_failure(1, &["release 1 has failed: exit code 3"]);
    cluster.run(&["rollout", "status", "shop/web", "--now"]).expect_success();
    set(create_release(1, "open", "started"), 1);
    cluster.run(&["--timeout", "1s", "rollout", "status", "shop/web"]).expect_failure(1, &["after 1s"]);
    set(create_release(1, "good", "done"), 1);
    cluster.run(&STATUS).expect_success();
}

#[test]
fn a_rollback_is_a_failure_until_the_service_is_changed_again() {
    let cluster = Cluster::start(1);
    let failed = Release { undone_by: 2, ..create_release(1, "rolled back", "failed") };
    let stack = create_stack(vec![failed, create_release(2, "good", "done")]);
    cluster.script.set_objects(vec![stack.clone(), create_service(1, 1, 100).into()]);
    cluster.run(&STATUS).expect_failure(1, &["release 1 is rolled back"]);
    cluster.script.set_objects(vec![stack.clone()]);
    cluster.run(&STATUS).expect_failure(1, &["release 1 is rolled back, which has removed shop/web"]);
    let changes = vec![ScalingChange { at: 200, ..ScalingChange::default() }];
    let scaling = Some(Box::new(Scaling { changes, ..Scaling::default() }));
    cluster.script.set_objects(vec![stack.clone(), Service { scaling, ..create_service(2, 2, 200) }.into()]);
    cluster.run(&STATUS).expect_failure(1, &["release 1 is rolled back"]);
    cluster.script.set_objects(vec![stack.clone(), create_service(2, 2, 200).into()]);
    cluster.run(&STATUS).expect_success();
    // The user has applied the earlier file again, which changes nothing.
    let rollout = Some(Rollout { state: "rolled back".to_owned(), accepted: true, ..Rollout::default() });
    cluster.script.set_objects(vec![stack, Service { rollout, ..create_service(1, 1, 100) }.into()]);
    cluster.run(&STATUS).expect_success();
}

#[test]
fn scaling_during_a_pause_succeeds_with_the_last_good_version() {
    let cluster = Cluster::start(1);
    let rollout = Some(Rollout { state: "paused".to_owned(), ..Rollout::default() });
    let scaled = Service { rollout, up_to_date: 0, ..create_service(2, 2, 200) };
    cluster
        .script
        .set_objects(vec![create_stack(vec![create_release(1, "failed", "failed")]), scaled.into()]);
    cluster.run(&STATUS).expect_success();
}

#[test]
fn scaling_beyond_the_nodes_is_a_failure() {
    let cluster = Cluster::start(1);
    let unplaced = [(1, "3 of 3 nodes: a replica runs there".to_owned())].into();
    let scaled = Service { unplaceable: true, unplaced, ..create_service(3, 4, 200) };
    cluster.script.set_objects(vec![create_stack(vec![create_release(1, "good", "done")]), scaled.into()]);
    cluster.run(&STATUS).expect_failure(1, &["no node matches"]);
}

#[test]
fn a_service_is_not_done_while_another_can_take_it_back() {
    let cluster = Cluster::start(1);
    let set = |outcome: &str, progress: &str| {
        let mut release = create_release(1, outcome, "done");
        let (name, progress) = ("shop/db".to_owned(), progress.to_owned());
        release.services.push(ReleaseService { name, progress, ..release.services[0].clone() });
        let objects =
            [create_stack(vec![release]), create_service(1, 1, 50).into(), service("shop/db", 0, 1)];
        cluster.script.set_objects(objects.into());
    };
    set("open", "started");
    cluster.run(&["--timeout", "1s", "rollout", "status", "shop/web"]).expect_failure(1, &["after 1s"]);
    set("failed", "failed");
    cluster.run(&STATUS).expect_success();
}
