//! Removing, demoting, promoting and replacing controllers while clients write and agents keep their
//! sessions.

use tonic::{Code, Status};

use crate::{
    agent::Agent,
    background_writer::BackgroundWriter,
    harness::{
        Client, Cluster, TIMEOUT, TIMINGS, apply, create_web_stack, list_controllers, new_request_id,
        request_kind, wait_for, wait_for_running,
    },
};
use wharf_controller::{Controller, ControllerError};
use wharf_proto::v1::{self, GetRequest, Kind, RemoveControllerRequest, SetControllerVotesRequest};

fn create_removal(name: &str) -> RemoveControllerRequest {
    RemoveControllerRequest { request_id: new_request_id(), controller: name.to_owned(), force: false }
}

async fn remove(client: &Client, name: &str) -> Result<(), Status> {
    client.clone().remove_controller(create_removal(name)).await.map(drop)
}

/// Removes a controller even if it does not respond.
async fn remove_by_force(client: &Client, name: &str) -> Result<(), Status> {
    let request = RemoveControllerRequest { force: true, ..create_removal(name) };
    client.clone().remove_controller(request).await.map(drop)
}

async fn demote(client: &Client, name: &str) -> Result<(), Status> {
    set_votes(client, name, false).await
}

async fn promote(client: &Client, name: &str) -> Result<(), Status> {
    set_votes(client, name, true).await
}

async fn set_votes(client: &Client, name: &str, votes: bool) -> Result<(), Status> {
    let request =
        SetControllerVotesRequest { request_id: new_request_id(), controller: name.to_owned(), votes };
    client.clone().set_controller_votes(request).await.map(drop)
}

/// Returns a controller as the leader shows it.
async fn find_controller(cluster: &Cluster, name: &str) -> v1::Controller {
    wait_for("the controllers", || async {
        let all = list_controllers(&mut cluster.any_client().await).await.ok()?;
        all.into_iter().find(|controller| controller.name == name)
    })
    .await
}

/// Waits until the cluster has the newest feature level. The first one does not support demotions.
async fn wait_for_newest_level(cluster: &Cluster) {
    wait_for("the newest level", || async {
        let controllers = list_controllers(&mut cluster.any_client().await).await.ok()?;
        let is_newest = |controller: &v1::Controller| {
            controller.level > 1 && controller.cluster_level == controller.level
        };
        controllers.iter().all(is_newest).then_some(())
    })
    .await;
}

/// Waits until the leader shows a controller as unreachable.
async fn wait_until_unreachable(client: &Client, name: &str) {
    wait_for("the lost one is noticed", || async {
        let request = GetRequest { stale: true, ..request_kind(Kind::Controller) };
        let found = client.clone().get(request).await.ok()?.into_inner().objects;
        let lost = |object: &v1::Object| {
            matches!(&object.object, Some(v1::object::Object::Controller(c)) if c.name == name && !c.reachable)
        };
        found.iter().any(lost).then_some(())
    })
    .await;
}

async fn expect_removed(controller: Controller) {
    let ended = tokio::time::timeout(TIMEOUT, controller.run_until(std::future::pending())).await;
    let ended = ended.expect("a removed controller ends by itself");
    let error = ended.unwrap_err();
    assert!(matches!(error.downcast_ref(), Some(ControllerError::Removed)), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_is_removed_under_load() {
    let mut cluster = Cluster::start(3).await;
    let agent = Agent::start(&cluster, "one").await;
    apply(&mut cluster.any_client().await, create_web_stack(2)).await.unwrap();
    wait_for_running(&cluster.any_client().await, 2).await;
    let writer = BackgroundWriter::start(&cluster);
    writer.wait_for_progress().await;

    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let name = cluster.settings[leader].name.clone();
    let mut client = cluster.client(follower).await;
    let ended = tokio::spawn(expect_removed(cluster.take_controller(leader)));
    let request = create_removal(&name);
    let first = client.remove_controller(request.clone()).await.unwrap();
    // A retry gets the first response, although no controller has this name any more.
    client.remove_controller(request).await.unwrap();
    assert_eq!(remove(&client, &name).await.unwrap_err().code(), Code::NotFound);
    assert!(first.get_ref().index > 0);
    ended.await.unwrap();
    cluster.wait_for_voters(2).await;
    writer.wait_for_progress().await;

    // Each session starts with a full assignment.
    agent.wait("a session with the new leader", |state| state.full_assignments >= 2).await;
    apply(&mut client, create_web_stack(3)).await.unwrap();
    wait_for_running(&client, 3).await;
    writer.stop_and_verify(&cluster).await;
}

/// Covers a case in which Docker Swarm loses its quorum (https://github.com/moby/moby/issues/34384): the
/// leader itself handles the request to demote it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_demoted_leader_keeps_the_quorum_and_can_be_promoted_again() {
    let cluster = Cluster::start(3).await;
    wait_for_newest_level(&cluster).await;
    let agent = Agent::start(&cluster, "one").await;
    apply(&mut cluster.any_client().await, create_web_stack(2)).await.unwrap();
    wait_for_running(&cluster.any_client().await, 2).await;
    let writer = BackgroundWriter::start(&cluster);
    writer.wait_for_progress().await;

    let leader = cluster.leader().await;
    let name = cluster.settings[leader].name.clone();
    let client = cluster.client(leader).await;
    demote(&client, &name).await.unwrap();
    assert_ne!(cluster.leader().await, leader);
    agent.wait("a session with the new leader", |state| state.full_assignments >= 2).await;
    writer.wait_for_progress().await;

    // The demoted controller stays a learner although it has the complete log, and still handles all
    // requests.
    apply(&mut client.clone(), create_web_stack(3)).await.unwrap();
    wait_for_running(&client, 3).await;
    writer.wait_for_progress().await;
    let demoted = find_controller(&cluster, &name).await;
    assert!(demoted.role == "learner" && demoted.demoted && demoted.reachable, "{demoted:?}");
    let voters = cluster.controller(leader).core().raft.status().borrow().voters.len();
    assert_eq!(voters, 2);

    // The controller is promoted again.
    promote(&client, &name).await.unwrap();
    cluster.wait_for_voters(3).await;
    assert!(!find_controller(&cluster, &name).await.demoted);
    writer.wait_for_progress().await;
    writer.stop_and_verify(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_controllers_are_replaced_one_by_one_under_load() {
    let mut cluster = Cluster::start(3).await;
    let _agent = Agent::start(&cluster, "one").await;
    apply(&mut cluster.any_client().await, create_web_stack(1)).await.unwrap();
    wait_for_running(&cluster.any_client().await, 1).await;
    let writer = BackgroundWriter::start(&cluster);
    for old_member in 0..3 {
        writer.wait_for_progress().await;
        let new_member = cluster.join(TIMINGS).await;
        cluster.wait_for_voters(4).await;
        writer.add_address(cluster.address(new_member));
        let name = cluster.settings[old_member].name.clone();
        let ended = tokio::spawn(expect_removed(cluster.take_controller(old_member)));
        remove(&cluster.client(new_member).await, &name).await.unwrap();
        ended.await.unwrap();
        cluster.wait_for_voters(3).await;
    }
    writer.wait_for_progress().await;
    apply(&mut cluster.any_client().await, create_web_stack(2)).await.unwrap();
    wait_for_running(&cluster.any_client().await, 2).await;
    writer.stop_and_verify(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_that_would_lose_the_majority_are_refused() {
    let mut cluster = Cluster::start(1).await;
    wait_for_newest_level(&cluster).await;
    let client = cluster.client(0).await;
    for refused in [remove_by_force(&client, "c1").await, demote(&client, "c1").await] {
        let refused = refused.unwrap_err();
        assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
        assert!(refused.message().contains("is the only voter"), "{refused}");
    }

    cluster.join(TIMINGS).await;
    cluster.join(TIMINGS).await;
    cluster.wait_for_voters(3).await;
    let leader = cluster.leader().await;
    let client = cluster.client(leader).await;
    let mut others = (0..3).filter(|member| *member != leader);
    let lost = others.next().unwrap();
    let other = others.next().unwrap();
    let name = |member: usize| cluster.settings[member].name.clone();
    let leader_name = name(leader);
    let lost_name = name(lost);
    let other_name = name(other);
    cluster.kill(lost).await;
    wait_until_unreachable(&client, &lost_name).await;
    for (what, refused) in [
        ("rm", remove_by_force(&client, &other_name).await),
        ("demote", demote(&client, &other_name).await),
        ("rm of the leader", remove_by_force(&client, &leader_name).await),
        ("demotion of the leader", demote(&client, &leader_name).await),
    ] {
        let refused = refused.expect_err(what);
        assert_eq!(refused.code(), Code::FailedPrecondition, "{what}: {refused}");
        assert!(refused.message().contains(&lost_name), "{what}: {refused}");
    }

    // A stopped controller can be removed, but only with `force`.
    let refused = remove(&client, &lost_name).await.unwrap_err();
    assert!(refused.code() == Code::FailedPrecondition && refused.message().contains("--force"), "{refused}");
    remove_by_force(&client, &lost_name).await.unwrap();
    cluster.wait_for_voters(2).await;

    // The removed controller is informed when it starts again, and stops instead of waiting for a leader.
    let settings = cluster.settings[lost].clone();
    expect_removed(crate::harness::start_controller(settings).await.unwrap()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_that_was_removed_while_it_was_stopped_is_informed() {
    let mut cluster = Cluster::start(2).await;
    wait_for_newest_level(&cluster).await;
    let follower = cluster.follower().await;
    let name = cluster.settings[follower].name.clone();
    let client = cluster.client(cluster.leader().await).await;
    demote(&client, &name).await.unwrap();
    cluster.kill(follower).await;
    wait_until_unreachable(&client, &name).await;
    remove_by_force(&client, &name).await.unwrap();
    // A removed voter learns of its removal when it asks for votes. A learner never does that, but it also
    // requests the status of the other controllers, which reject it.
    let settings = cluster.settings[follower].clone();
    expect_removed(crate::harness::start_controller(settings).await.unwrap()).await;
}
