//! Interactions of clients that lose their access.

use crate::{
    agent::{Agent, END_OF_WAIT},
    audit::{connect_viewer, wait_for_audit},
    harness::{Cluster, apply, create_web_stack, new_request_id, wait_for_running},
};
use tokio_stream::StreamExt;
use wharf_proto::v1::{
    ClientFrame, Interaction, RemoveAccessRequest, WaitContainer, client_frame,
    control_api_client::ControlApiClient, interaction::What,
};

/// The node kills the commands of a removed user, and may do so before the controller has ended their
/// streams.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_user_gets_the_reason_instead_of_an_exit_code() {
    let cluster = Cluster::start(1).await;
    wait_for_audit(&cluster).await;
    let _agent = Agent::start(&cluster, "one").await;
    let mut admin = cluster.any_client().await;
    apply(&mut admin, create_web_stack(1)).await.unwrap();
    wait_for_running(&admin, 1).await;

    let wait =
        Interaction { target: "shop/web".to_owned(), what: Some(What::Wait(WaitContainer::default())) };
    let begin = ClientFrame { frame: Some(client_frame::Frame::Begin(wait)) };
    let mut alice = ControlApiClient::new(connect_viewer(&cluster, 0).await);
    let mut frames =
        alice.interact(tokio_stream::once(begin).chain(tokio_stream::pending())).await.unwrap().into_inner();
    let kind = "account".to_owned();
    let name = "alice".to_owned();
    admin.remove_access(RemoveAccessRequest { request_id: new_request_id(), kind, name }).await.unwrap();
    END_OF_WAIT.notify_one();
    let error = frames.message().await.unwrap_err();
    assert!(error.message().contains("was removed"), "{error}");
}
