//! Clusters of several controllers: joining, writing through any of them, losing the leader, and restarting
//! from disk.

use std::time::{Duration, Instant};

use tonic::Code;

use crate::{
    agent::Agent,
    harness::{
        Cluster, TIMINGS, apply, create_web_stack, get, list_controllers, list_services, list_tasks,
        new_request_id, request_kind, wait_for, wait_for_running,
    },
};
use wharf_controller::{ControllerError, base::settings::StartMode, raft::RaftConfig};
use wharf_identity::connect;
use wharf_model::level::Level;
use wharf_proto::v1::{
    self, ApplyStackRequest, GetRequest, Kind, RemoveControllerRequest, SyncStandbysRequest,
    TransferLeadershipRequest, neighbour_api_client::NeighbourApiClient, object,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_controller_accepts_a_write_and_a_retry_is_executed_once() {
    let cluster = Cluster::start(3).await;
    let mut follower = cluster.client(cluster.follower().await).await;
    let mut leader = cluster.client(cluster.leader().await).await;

    let request = ApplyStackRequest {
        request_id: new_request_id(),
        spec: Some(create_web_stack(1)),
        expected_version: Some(0),
        changes: None,
        accepts_loss: false,
        compose: None,
    };
    let first = follower.apply_stack(request.clone()).await.unwrap().into_inner();
    // Executing the request again would be a conflict, because the stack has a version now.
    let again = leader.apply_stack(request).await.unwrap().into_inner();
    assert_eq!((first.version, again.version), (1, 1));

    // Reads are linearizable: every controller returns an acknowledged write at once.
    for member in 0..3 {
        let mut client = cluster.client(member).await;
        assert_eq!(list_services(&mut client).await.unwrap().len(), 1, "controller {member}");
    }
    // An error of the leader is forwarded unchanged.
    let missing = v1::RemoveStackRequest {
        request_id: new_request_id(),
        stack: "none".to_owned(),
        removes_data: false,
    };
    let refused = follower.remove_stack(missing).await.unwrap_err();
    assert_eq!(refused.code(), Code::NotFound);
    assert!(refused.message().contains("none"), "{refused}");
}

/// The sessions of thousands of nodes can keep the threads for calls busy for seconds.
#[tokio::test]
async fn a_leader_stays_while_its_threads_for_calls_are_busy() {
    let cluster = Cluster::start(3).await;
    let status = cluster.controller(cluster.leader().await).core().raft.status();
    let term = status.borrow().term;
    let config = RaftConfig::new(1);
    // This test's only thread serves the calls of all three controllers. A leader steps down after two
    // timeouts at the latest.
    std::thread::sleep(config.tick * 3 * u32::try_from(config.election_ticks).unwrap());
    let after = status.borrow().clone();
    assert!(after.leading && after.term == term, "{after:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_controller_shows_the_same_controllers() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.address(cluster.leader().await);
    for member in 0..3 {
        let shown = list_controllers(&mut cluster.client(member).await).await.unwrap();
        let names: Vec<&str> = shown.iter().map(|controller| controller.name.as_str()).collect();
        assert_eq!(names, ["c1", "c2", "c3"]);
        for controller in &shown {
            assert!(controller.reachable && controller.matched > 0 && !controller.version.is_empty());
            let role = if controller.address == leader { "leader" } else { "voter" };
            assert_eq!(controller.role, role, "{controller:?} as shown by {member}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_knows_the_log_positions_of_the_others() {
    let cluster = Cluster::start(3).await;
    let follower = cluster.follower().await;
    // With `stale`, a controller answers from what it knows itself, without asking the leader.
    let stale = GetRequest { stale: true, ..request_kind(Kind::Controller) };
    wait_for("the log positions of all controllers", || async {
        let shown = get(&mut cluster.client(follower).await, stale.clone()).await.ok()?;
        let known = |object: &v1::Object| match &object.object {
            Some(object::Object::Controller(one)) => one.matched > 0 && one.applied > 0 && one.behind < 10,
            _ => false,
        };
        (shown.len() == 3 && shown.iter().all(known)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_without_leader_rejects_requests_quickly() {
    let mut cluster = Cluster::start(3).await;
    let remaining = cluster.follower().await;
    for lost in (0..3).filter(|member| *member != remaining) {
        cluster.kill(lost).await;
    }
    let client = cluster.client(remaining).await;
    wait_for("refusals at once", || async {
        let mut client = client.clone();
        let started = Instant::now();
        assert_eq!(list_services(&mut client).await.unwrap_err().code(), Code::Unavailable);
        assert_eq!(list_controllers(&mut client).await.unwrap_err().code(), Code::Unavailable);
        assert_eq!(apply(&mut client, create_web_stack(1)).await.unwrap_err().code(), Code::Unavailable);
        (started.elapsed() < Duration::from_secs(2)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cluster_continues_after_the_loss_of_its_leader() {
    let mut cluster = Cluster::start(3).await;
    let agent = Agent::start(&cluster, "one").await;
    let mut client = cluster.client(cluster.follower().await).await;
    apply(&mut client, create_web_stack(2)).await.unwrap();
    wait_for_running(&client, 2).await;

    let first_leader = cluster.leader().await;
    cluster.kill(first_leader).await;
    // The call waits for the election.
    let mut client = cluster.any_client().await;
    apply(&mut client, create_web_stack(3)).await.unwrap();
    wait_for_running(&client, 3).await;
    assert!(agent.state.lock().sessions >= 2);

    cluster.restart(first_leader).await;
    cluster.wait_for_voters(3).await;
    let mut client = cluster.client(first_leader).await;
    assert_eq!(list_tasks(&mut client, GetRequest::default()).await.unwrap().len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_completely_stopped_cluster_continues_from_its_disks() {
    let mut cluster = Cluster::start(3).await;
    let agent = Agent::start(&cluster, "one").await;
    let mut client = cluster.any_client().await;
    apply(&mut client, create_web_stack(2)).await.unwrap();
    let before: Vec<String> = wait_for_running(&client, 2).await.into_iter().map(|task| task.id).collect();

    let controllers: Vec<_> = (0..3).map(|member| cluster.take_controller(member)).collect();
    for controller in controllers {
        controller.stop_without_transfer().await.unwrap();
    }
    for member in 0..3 {
        cluster.restart(member).await;
    }
    agent.wait("a session with the new leader", |state| state.full_assignments >= 2).await;
    let client = cluster.any_client().await;
    let after: Vec<String> = wait_for_running(&client, 2).await.into_iter().map(|task| task.id).collect();
    assert_eq!(before, after);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred_on_request_and_when_the_leader_stops() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let next = cluster.follower().await;
    let mut client = cluster.client(next).await;
    let request = TransferLeadershipRequest {
        request_id: new_request_id(),
        controller: cluster.settings[next].name.clone(),
    };
    client.transfer_leadership(request).await.unwrap();
    wait_for("the new leader", || async { (cluster.leader().await == next).then_some(()) }).await;

    // The last status of a stopped controller tells whether it was still the leader.
    let stopped = cluster.take_controller(next);
    let core = stopped.core().clone();
    stopped.stop().await.unwrap();
    assert_ne!(core.raft.status().borrow().leader, Some(core.id.0));
    let mut client = cluster.client(leader).await;
    apply(&mut client, create_web_stack(1)).await.unwrap();
    let stopped = cluster.take_controller(cluster.leader().await);
    let core = stopped.core().clone();
    stopped.stop_without_transfer().await.unwrap();
    assert_eq!(core.raft.status().borrow().leader, Some(core.id.0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_controller_stops_and_the_others_continue() {
    let mut cluster = Cluster::start(3).await;
    let removed_member = cluster.follower().await;
    let mut client = cluster.client(cluster.leader().await).await;
    let remove = |name: &str| RemoveControllerRequest {
        request_id: new_request_id(),
        controller: name.to_owned(),
        force: false,
    };
    assert_eq!(client.remove_controller(remove("none")).await.unwrap_err().code(), Code::NotFound);

    let controller = cluster.take_controller(removed_member);
    let ended = tokio::spawn(controller.run_until(std::future::pending()));
    client.remove_controller(remove(&cluster.settings[removed_member].name)).await.unwrap();
    cluster.wait_for_voters(2).await;
    assert!(matches!(ended.await.unwrap().unwrap_err().downcast_ref(), Some(ControllerError::Removed)));

    // While one of the last two is down, the other controller cannot be removed.
    let follower = cluster.follower().await;
    // The leader may step down before the follower has closed its log.
    let leader = cluster.settings[cluster.leader().await].name.clone();
    cluster.kill(follower).await;
    let name = cluster.settings[follower].name.clone();
    wait_for("the lost one is noticed", || async {
        let mut client = client.clone();
        let shown = client.get(GetRequest { stale: true, ..request_kind(Kind::Controller) }).await.ok()?.into_inner();
        let lost = |object: &v1::Object| {
            matches!(&object.object, Some(v1::object::Object::Controller(c)) if c.name == name && !c.reachable)
        };
        shown.objects.iter().any(lost).then_some(())
    })
    .await;
    // `Unavailable`: a leader that does not reach a majority steps down after a while.
    let refused = client.remove_controller(remove(&leader)).await.unwrap_err();
    assert!(matches!(refused.code(), Code::FailedPrecondition | Code::Unavailable), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_that_joins_late_gets_the_complete_state() {
    let mut cluster = Cluster::start(1).await;
    apply(&mut cluster.client(0).await, create_web_stack(3)).await.unwrap();
    let token = cluster.token("controller").await.parse().unwrap();
    let start = StartMode::Join { addresses: cluster.addresses(), token };
    let joined = cluster.add(start, TIMINGS).await.unwrap();
    cluster.wait_for_voters(2).await;
    let mut client = cluster.client(joined).await;
    let shown =
        client.get(GetRequest { stale: true, ..request_kind(Kind::Service) }).await.unwrap().into_inner();
    assert_eq!(shown.objects.len(), 1);
    apply(&mut client, create_web_stack(4)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_join_can_be_repeated() {
    let mut cluster = Cluster::start(1).await;
    let token: wharf_identity::JoinToken = cluster.token("controller").await.parse().unwrap();
    // Simulates a joining controller that got its id, but stopped before it could store the id. The second
    // attempt has another key, but the same address and name (`c2`), so it gets the same id.
    let lost = wharf_identity::IdentityDirectory::new(cluster.directory().join("lost"));
    let address = format!("127.0.0.1:{}", crate::harness::find_free_port());
    let details = wharf_identity::JoinDetails {
        role: wharf_identity::Role::Controller,
        name: "c2".to_owned(),
        advertise_address: address.clone(),
        names: Vec::new(),
        description: None,
        level: Level::NEWEST.0.into(),
    };
    wharf_identity::join(&cluster.addresses(), &token, details, &lost).await.unwrap();
    let start = StartMode::Join { addresses: cluster.addresses(), token };
    cluster.add_at(&address, start, TIMINGS).await.unwrap();
    cluster.wait_for_voters(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_that_joins_late_gets_a_snapshot() {
    let mut cluster = Cluster::start(1).await;
    let mut client = cluster.client(0).await;
    // Makes large changes until the start of the log is compacted into a snapshot.
    let mut round = 0;
    while cluster.controller(0).core().raft.status().borrow().first_index < 20 {
        let mut spec = create_web_stack(1);
        let template = spec.services.values_mut().next().unwrap().template.as_mut().unwrap();
        let environment = &mut template.container.as_mut().unwrap().environment;
        for number in 0..16 {
            let mut value = format!("{round}-{number}-").repeat(100 << 10);
            value.truncate(100 << 10);
            environment.insert(format!("V{number}"), value);
        }
        apply(&mut client, spec).await.unwrap();
        round += 1;
        assert!(round < 200, "the log was never compacted");
    }
    let token = cluster.token("controller").await.parse().unwrap();
    let addresses = cluster.addresses();
    let late = cluster.add(StartMode::Join { addresses, token }, TIMINGS).await.unwrap();
    cluster.wait_for_voters(2).await;
    assert!(cluster.controller(late).core().raft.status().borrow().snapshot_index > 0);
    let first = get(&mut client, request_kind(Kind::Stack)).await.unwrap();
    let second = get(&mut cluster.client(late).await, request_kind(Kind::Stack)).await.unwrap();
    assert_eq!(first, second);
    assert_eq!(first.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_has_ended_is_replaced_before_the_election_timeout() {
    let config = RaftConfig::new(1);
    // The timeout starts with the last heartbeat, and the first tick may follow at once.
    let ticks = config.election_ticks - config.heartbeat_ticks - 1;
    let shortest_timeout = config.tick * u32::try_from(ticks).unwrap();
    let mut cluster = Cluster::start(3).await;
    // A busy machine can delay single elections.
    for _ in 0..20 {
        let leader = cluster.leader().await;
        let killed_at = Instant::now();
        cluster.kill(leader).await;
        cluster.leader().await;
        if killed_at.elapsed() < shortest_timeout {
            return;
        }
        cluster.restart(leader).await;
        cluster.wait_for_voters(3).await;
    }
    panic!("each election took at least {shortest_timeout:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_for_a_lease_is_refused_after_the_term_in_which_it_has_arrived() {
    let mut cluster = Cluster::start(2).await;
    let agent = Agent::start(&cluster, "one").await;
    let (leader, mut client) = wait_for("an answer of the leader", || async {
        let leader = cluster.leader().await;
        let mut client = NeighbourApiClient::new(connect(&cluster.address(leader), &agent.cell).await.ok()?);
        client.sync_standbys(SyncStandbysRequest::default()).await.ok()?;
        Some((leader, client))
    })
    .await;

    // The request waits for a majority, which returns only in a later term. Its leader knows nothing of it.
    let follower = 1 - leader;
    cluster.kill(follower).await;
    let end_term = async {
        let core = cluster.controller(leader).core().clone();
        wait_for("the end of the term", || async { (!core.is_leading()).then_some(()) }).await;
        cluster.restart(follower).await;
    };
    let (answer, ()) = tokio::join!(client.sync_standbys(SyncStandbysRequest::default()), end_term);
    let refusal = answer.unwrap_err();
    assert_eq!(refusal.code(), Code::Unavailable, "{refusal}");
}
