//! Revocation of certificates, and rotation of the certificate authority.

use bytes::Bytes;
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;
use tokio::{sync::oneshot, task::JoinHandle};
use tonic::{Code, body::Body, transport::Channel};
use tower::ServiceExt;

use crate::{
    audit::{connect_admin, wait_for_audit},
    harness::{Cluster, list_controllers, new_request_id, request_kind, wait_for},
};
use wharf_identity::{
    ClientContext, Credentials, CredentialsCell, Dialer, IdentityDirectory, JoinDetails, JoinError, Role,
    confirm_authority, connect, join, renew, spawn_renewal,
};
use wharf_proto::v1::{
    self, Kind, certificate_api_client::CertificateApiClient, control_api_client::ControlApiClient,
    registry_api_client::RegistryApiClient,
};

async fn connect_as(cluster: &Cluster, member: usize, credentials: &Credentials) -> Channel {
    connect(&cluster.address(member), &CredentialsCell::new(credentials.clone())).await.unwrap()
}

async fn is_admin(cluster: &Cluster, member: usize, credentials: &Credentials) -> bool {
    let Ok(channel) = connect(&cluster.address(member), &CredentialsCell::new(credentials.clone())).await
    else {
        return false;
    };
    list_controllers(&mut ControlApiClient::new(channel)).await.is_ok()
}

async fn join_registry(cluster: &Cluster, token: &str, directory: &str) -> Result<Credentials, JoinError> {
    let details = JoinDetails {
        role: Role::Registry,
        name: "r1".to_owned(),
        advertise_address: String::new(),
        names: Vec::new(),
        description: None,
        level: 0,
    };
    let directory = IdentityDirectory::new(cluster.directory().join(directory));
    Ok(join(&cluster.addresses(), &token.parse().unwrap(), details, &directory).await?.credentials)
}

/// Begins a call that rotates the join token of registries. Its request follows when the sender is used.
fn begin_token_rotation(channel: Channel) -> (oneshot::Sender<()>, JoinHandle<()>) {
    let (sender, signal) = oneshot::channel();
    let message =
        v1::RotateTokenRequest { request_id: new_request_id(), role: "registry".to_owned(), ttl: 0 };
    let frame = [&[0, 0, 0, 0][..], &message.encode_length_delimited_to_vec()].concat();
    let body = futures::stream::once(async { signal.await.map(|()| Frame::data(Bytes::from(frame))) });
    let request = http::Request::post("/wharf.v1.ControlApi/RotateToken")
        .header("content-type", "application/grpc")
        .body(Body::new(StreamBody::new(body)))
        .unwrap();
    (sender, tokio::spawn(async { drop(channel.oneshot(request).await.unwrap()) }))
}

/// Waits until the `admin.json` of a controller is as expected.
async fn wait_for_admin(
    cluster: &Cluster,
    member: usize,
    is_expected: impl Fn(&Credentials) -> bool,
) -> Credentials {
    let path = cluster.settings[member].data_dir.join("admin.json");
    wait_for("admin.json", || async {
        ClientContext::load(&path).ok()?.credentials().ok().filter(&is_expected)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_identity_loses_its_streams_and_renewals() {
    let cluster = Cluster::start(2).await;
    wait_for_audit(&cluster).await;
    let first = wait_for_admin(&cluster, 0, |_| true).await;
    let leaked = wait_for_admin(&cluster, 1, |_| true).await;
    assert_ne!(first.identity(), leaked.identity());
    let follower = cluster.follower().await;
    let renewed = renew(&leaked, connect_as(&cluster, follower, &leaked).await).await.unwrap();
    let channel = connect_as(&cluster, follower, &renewed).await;
    let mut watch =
        ControlApiClient::new(channel.clone()).watch(request_kind(Kind::Stack)).await.unwrap().into_inner();
    let token = cluster.token("registry").await;
    let registry = join_registry(&cluster, &token, "registry").await.unwrap();

    let api = CertificateApiClient::new(connect_admin(&cluster, 0).await);
    let revoke = async |role: &str, id: &str| {
        let request = v1::RevokeCertificateRequest {
            request_id: new_request_id(),
            role: role.to_owned(),
            id: id.to_owned(),
            force: false,
        };
        api.clone().revoke_certificate(request).await.map(drop).map_err(|status| status.code())
    };
    wait_for("the recorded uses", || async {
        let identities = api
            .clone()
            .list_certificates(v1::ListCertificatesRequest {})
            .await
            .unwrap()
            .into_inner()
            .identities;
        let is_used =
            |name: &str| identities.iter().any(|known| known.name == name && known.address == "127.0.0.1");
        [&leaked.identity().id, "r1", &cluster.context().credentials().unwrap().identity().id]
            .into_iter()
            .all(is_used)
            .then_some(())
    })
    .await;
    assert_eq!(revoke("admin", "misspelled").await, Err(Code::NotFound));
    assert_eq!(revoke("admin", "docker").await, Err(Code::InvalidArgument));
    assert_eq!(
        revoke("admin", &cluster.context().credentials().unwrap().identity().id).await,
        Err(Code::FailedPrecondition)
    );
    // This call begins before the revocation, and its request arrives afterwards.
    let at_leader = connect_as(&cluster, cluster.leader().await, &leaked).await;
    let (send_request, held_call) = begin_token_rotation(at_leader.clone());
    for _ in 0..3 {
        list_controllers(&mut ControlApiClient::new(at_leader.clone())).await.unwrap();
    }
    revoke("admin", &leaked.identity().id).await.unwrap();
    revoke("registry", "r1").await.unwrap();
    send_request.send(()).unwrap();
    held_call.await.unwrap();
    assert_eq!(cluster.token("registry").await, token);

    let end = loop {
        if let Err(status) = watch.message().await.map(Option::unwrap) {
            break status;
        }
    };
    assert!(end.message().contains("was revoked") && end.message().contains("wharf context docker"), "{end}");
    assert!(renew(&renewed, channel).await.unwrap_err().to_string().contains("was revoked"));
    assert!(!is_admin(&cluster, 0, &leaked).await && !is_admin(&cluster, 1, &renewed).await);
    let replaced =
        wait_for_admin(&cluster, 1, |credentials| credentials.identity() != leaked.identity()).await;
    assert!(is_admin(&cluster, 1, &replaced).await && is_admin(&cluster, 1, &first).await);

    let mut registry_api =
        RegistryApiClient::new(connect_as(&cluster, cluster.leader().await, &registry).await);
    assert_eq!(
        registry_api.get_registries(v1::GetRegistriesRequest::default()).await.unwrap_err().code(),
        Code::Unauthenticated
    );
    assert_eq!(join_registry(&cluster, &token, "again").await.unwrap().identity().id, "r1-2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rotation_survives_the_loss_of_the_leader_and_ends_the_trust_in_the_old_authority() {
    let mut cluster = Cluster::start(3).await;
    wait_for_audit(&cluster).await;
    let old_admin = cluster.context().credentials().unwrap();
    let old_token = cluster.token("registry").await;
    let registry = CredentialsCell::new(join_registry(&cluster, &old_token, "registry").await.unwrap());
    let directory = IdentityDirectory::new(cluster.directory().join("registry"));
    let renewal =
        spawn_renewal(registry.clone(), directory, Dialer::new(cluster.addresses(), registry.clone()));
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let old_connection = connect_admin(&cluster, follower).await;
    let api = CertificateApiClient::new(old_connection.clone());
    // Uses are recorded a moment later, and the killed leader would lose them. Real registries keep making
    // calls.
    wait_for("the recorded uses", || async {
        let listed =
            api.clone().list_certificates(v1::ListCertificatesRequest {}).await.unwrap().into_inner();
        let is_used =
            |name: &str| listed.identities.iter().any(|known| known.name == name && known.used.is_some());
        (is_used("r1") && is_used(&old_admin.identity().id)).then_some(())
    })
    .await;
    api.clone().start_rotation(v1::StartRotationRequest { request_id: new_request_id() }).await.unwrap();
    cluster.kill(leader).await;

    // This admin has only the old authority, and continues to work.
    let list_old = async || {
        let listed = api.clone().list_certificates(v1::ListCertificatesRequest {}).await.ok()?.into_inner();
        Some(Vec::from_iter(
            listed.identities.into_iter().filter(|known| known.needs_new_authority).map(|known| known.role),
        ))
    };
    wait_for("the registry", || async {
        list_old().await.filter(|old| {
            old.iter().any(|role| role == "admin") && !old.iter().any(|role| role == "registry")
        })
    })
    .await;
    let finish = v1::FinishRotationRequest { request_id: new_request_id(), force: false };
    assert!(
        api.clone()
            .finish_rotation(finish)
            .await
            .unwrap_err()
            .message()
            .contains(&old_admin.identity().to_string())
    );
    assert!(join_registry(&cluster, &old_token, "late").await.unwrap_err().to_string().contains("rotated"));
    let new_token = cluster.token("registry").await;
    cluster.restart(leader).await;
    let admin = renew(&old_admin, old_connection.clone()).await.unwrap();
    confirm_authority(&admin, old_connection.clone()).await.unwrap();
    wait_for("all new certificates", || async { list_old().await.filter(Vec::is_empty) }).await;

    // This controller misses the end.
    let mut watch =
        ControlApiClient::new(old_connection).watch(request_kind(Kind::Stack)).await.unwrap().into_inner();
    cluster.kill(leader).await;
    let api = CertificateApiClient::new(connect_as(&cluster, follower, &admin).await);
    let finish = v1::FinishRotationRequest { request_id: new_request_id(), force: false };
    wait_for("the end", || async { api.clone().finish_rotation(finish.clone()).await.ok() }).await;
    while let Ok(Some(_)) = watch.message().await {}
    cluster.restart(leader).await;
    let new = [admin.ca_hash()];
    for member in 0..3 {
        let own = wait_for_admin(&cluster, member, |credentials| credentials.is_issued_by(&new)).await;
        wait_for("access", || async {
            (is_admin(&cluster, member, &own).await && is_admin(&cluster, member, &admin).await).then_some(())
        })
        .await;
        // The client trusts the controller, so it is the controller that refuses.
        let stale = Credentials::from_pem(admin.ca_pem(), old_admin.cert_pem(), old_admin.key_pem()).unwrap();
        assert!(!is_admin(&cluster, member, &stale).await);
    }
    wait_for("the registry's last step", || async { registry.get().is_issued_by(&new).then_some(()) }).await;
    assert!(join_registry(&cluster, &new_token, "later").await.unwrap().is_issued_by(&new));
    renewal.abort();
}
