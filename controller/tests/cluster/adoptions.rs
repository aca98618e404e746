//! What clients learn of an adoption from an agent that lies about it.

use std::collections::BTreeMap;

use prost::Message;
use tonic::Status;

use crate::{
    agent::Agent,
    harness::{Cluster, new_request_id, wait_for},
};
use wharf_identity::{CredentialsCell, connect};
use wharf_proto::v1::{
    self, AdoptedProjects, AdoptedVolume, AdoptionIntent, AdoptionPhase, AdoptionRecord, AdoptionRecords,
    adoption_api_client::AdoptionApiClient, adoption_reply::Reply, adoption_request::Step, stream_data::Data,
};

/// Takes a step on the node `liar`, and returns the replies.
async fn run(cluster: &Cluster, step: Step) -> Result<Vec<Reply>, Status> {
    let credentials = CredentialsCell::new(cluster.context().credentials().unwrap());
    let mut api = AdoptionApiClient::new(connect(&cluster.address(0), &credentials).await.unwrap());
    let request = v1::AdoptionRequest { node: "liar".to_owned(), checks_trust: true, step: Some(step) };
    let mut stream = api.run_adoption_step(request).await?.into_inner();
    let mut replies = Vec::new();
    while let Some(message) = stream.message().await? {
        replies.extend(message.reply);
    }
    Ok(replies)
}

async fn list(cluster: &Cluster) -> Vec<AdoptionRecord> {
    let replies = run(cluster, Step::List(AdoptedProjects::default())).await.unwrap();
    let mut records = Vec::new();
    for reply in replies {
        if let Reply::Record(found) = reply {
            records.extend(found.records);
        }
    }
    records
}

/// Returns a record of `name` that concerns the stack and the volume `subject`.
fn create_record(name: &str, subject: &str, phase: AdoptionPhase) -> AdoptionRecord {
    let spec = Some(v1::StackSpec { name: subject.to_owned(), ..Default::default() });
    AdoptionRecord {
        name: name.to_owned(),
        stack: subject.to_owned(),
        plan: AdoptionIntent { spec, ..Default::default() }.encode_to_vec().into(),
        volumes: vec![AdoptedVolume { target: subject.to_owned(), ..Default::default() }],
        phase: phase.into(),
        ..Default::default()
    }
}

/// Lets the agent answer each step with these records, and with success.
fn answer_with(agent: &Agent, records: Vec<AdoptionRecord>) {
    let reply = Some(Reply::Record(AdoptionRecords { records }));
    agent.state.lock().first_replies =
        vec![Data::Adoption(v1::AdoptionReply { reply }), Data::AdoptionDone(v1::NoArguments::default())];
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_reports_only_progress_within_the_steps_of_admins() {
    let cluster = Cluster::start(1).await;
    cluster.wait_for_newest_level().await;
    let liar = Agent::start(&cluster, "liar").await;
    let set = BTreeMap::from([("wharf.trusted".to_owned(), "false".to_owned())]);
    let label = v1::SetNodeLabelsRequest {
        request_id: new_request_id(),
        node: "liar".to_owned(),
        set,
        remove: Vec::new(),
    };
    cluster.any_client().await.set_node_labels(label).await.unwrap();

    answer_with(&liar, Vec::new());
    let intent = create_record("shop", "shop", AdoptionPhase::Copying);
    let begin = Step::Begin(AdoptionRecords { records: vec![intent.clone()] });
    // The cluster gets its key for secrets a moment after its start.
    wait_for("the beginning", || async { run(&cluster, begin.clone()).await.ok() }).await;

    let forged =
        AdoptionRecord { is_replicated: true, ..create_record("canary", "canary", AdoptionPhase::Delivered) };
    answer_with(&liar, vec![create_record("shop", "bank", AdoptionPhase::Returning), forged.clone()]);
    let stored = AdoptionRecord { is_replicated: true, ..intent };
    let unproven = AdoptionRecord { is_replicated: false, ..forged };
    assert_eq!(list(&cluster).await, [stored.clone(), unproven.clone()]);

    let name = |project: &str| AdoptedProjects { names: vec![project.to_owned()] };
    let refusal = run(&cluster, Step::Deliver(name("canary"))).await.unwrap_err();
    assert!(refusal.message().contains("only node liar has this adoption"), "{refusal}");
    run(&cluster, Step::Stop(name("shop"))).await.unwrap();
    let stopped = AdoptionRecord { phase: AdoptionPhase::Stopped.into(), ..stored.clone() };
    assert_eq!(list(&cluster).await, [stopped, unproven]);

    // The node cannot hide an adoption either. Only its end removes it.
    answer_with(&liar, Vec::new());
    assert_eq!(list(&cluster).await, [stored]);
    run(&cluster, Step::Resume(name("shop"))).await.unwrap();
    assert_eq!(list(&cluster).await, []);
}
