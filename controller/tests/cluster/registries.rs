//! Requests of registries that are members of the cluster.

use tonic::{Code, transport::Channel};

use crate::{
    agent::Agent,
    harness::{Cluster, apply, create_web_stack, list_nodes, new_request_id, wait_for},
};
use wharf_identity::{CredentialsCell, IdentityDirectory, JoinDetails, Role, connect, join};
use wharf_proto::v1::{
    self, Build, ClientFrame, GetImagesInUseRequest, GetMembersRequest, GetRegistriesRequest, Interaction,
    LogInRequest, MemberNode, RegistryLogin, RemoveNodeRequest, SetRegistryRequest, client_frame,
    interaction, registry_api_client::RegistryApiClient,
};

/// Lets a registry join the cluster. Returns its client for the controller at `address`.
async fn join_registry(cluster: &Cluster, address: &String) -> RegistryApiClient<Channel> {
    join_registry_as(cluster, address, "hub").await
}

async fn join_registry_as(cluster: &Cluster, address: &String, name: &str) -> RegistryApiClient<Channel> {
    let details = JoinDetails {
        role: Role::Registry,
        name: name.to_owned(),
        advertise_address: "127.0.0.1:5000".to_owned(),
        names: Vec::new(),
        description: None,
        level: 0,
    };
    let token = cluster.token("registry").await.parse().unwrap();
    let directory = IdentityDirectory::new(cluster.directory().join(format!("registry-{name}")));
    let joined = join(std::slice::from_ref(address), &token, details, &directory).await.unwrap();
    RegistryApiClient::new(connect(address, &CredentialsCell::new(joined.credentials)).await.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_registry_learns_which_machines_are_members_and_what_they_push() {
    let cluster = Cluster::start(1).await;
    let mut registry = join_registry(&cluster, &cluster.address(0)).await;
    let _agent = Agent::start(&cluster, "one").await;
    let mut admin = cluster.any_client().await;
    let node = list_nodes(&mut admin).await.unwrap().remove(0);
    let members = registry.get_members(GetMembersRequest {}).await.unwrap().into_inner();
    assert_eq!(members.controllers, ["1"]);
    assert_eq!(members.controller_addresses, cluster.addresses());
    assert_eq!(members.nodes, [MemberNode { id: node.id.clone(), pushes: Vec::new() }]);

    // The agent of this test does not open the requested stream, so the request waits until its client is
    // gone.
    let build = Build { name: "r.lan/app:1".to_owned(), ..Build::default() };
    let interaction = Interaction { target: "one".to_owned(), what: Some(interaction::What::Build(build)) };
    let begin = ClientFrame { frame: Some(client_frame::Frame::Begin(interaction)) };
    let mut client = admin.clone();
    let building = tokio::spawn(async move { client.interact(tokio_stream::iter([begin])).await.map(drop) });
    let list_pushes = || async {
        let members = registry.clone().get_members(GetMembersRequest {}).await.unwrap().into_inner();
        members.nodes.into_iter().flat_map(|node| node.pushes).collect::<Vec<_>>()
    };
    let pushes =
        wait_for("the node may push", || async { Some(list_pushes().await).filter(|p| !p.is_empty()) });
    assert_eq!(pushes.await[0].images, ["r.lan/app:1"]);
    building.abort();
    wait_for("the permission ends", || async { list_pushes().await.is_empty().then_some(()) }).await;

    let remove = RemoveNodeRequest {
        request_id: new_request_id(),
        node: "one".to_owned(),
        force: true,
        accepted_losses: Vec::new(),
    };
    admin.remove_node(remove).await.unwrap();
    let members = registry.get_members(GetMembersRequest {}).await.unwrap().into_inner();
    assert_eq!(members.nodes, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_registry_learns_which_images_to_keep_and_how_to_log_in_elsewhere() {
    let cluster = Cluster::start(2).await;
    let follower = cluster.address(cluster.follower().await);
    let mut registry = join_registry(&cluster, &follower).await;

    let mut admin = cluster.any_client().await;
    for image in ["r.lan/web:1", "r.lan/web:2"] {
        let mut spec = create_web_stack(1);
        let template = spec.services.get_mut("web").unwrap().template.as_mut().unwrap();
        template.container.as_mut().unwrap().image = image.to_owned();
        apply(&mut admin, spec).await.unwrap();
    }
    // A rollback would use the first image again.
    let in_use = registry.get_images_in_use(GetImagesInUseRequest {}).await.unwrap().into_inner();
    assert_eq!(in_use.images, ["r.lan/web:1", "r.lan/web:2"]);

    let login = RegistryLogin {
        registry: "docker.io".to_owned(),
        user: "ann".to_owned(),
        password: b"hunter2".to_vec().into(),
    };
    wait_for("the cluster can store passwords", || async {
        let request = LogInRequest { request_id: new_request_id(), login: Some(login.clone()) };
        admin.clone().log_in(request).await.ok()
    })
    .await;
    // Without a cache, no registry needs the logins.
    let settings = registry.get_registries(GetRegistriesRequest {}).await.unwrap().into_inner();
    assert_eq!((settings.cache.as_str(), settings.logins.len()), ("", 0));
    let set_cache = |host: &str| SetRegistryRequest {
        request_id: new_request_id(),
        host: host.to_owned(),
        cache: Some(true),
        // `SetRegistryRequest::default` is the getter of the field `default`.
        ..Default::default()
    };
    assert_eq!(admin.set_registry(set_cache("docker.io")).await.unwrap_err().code(), Code::InvalidArgument);
    wait_for("the cluster supports caches", || async {
        admin.clone().set_registry(set_cache("hub.lan:5000")).await.ok()
    })
    .await;
    let settings = registry.get_registries(GetRegistriesRequest {}).await.unwrap().into_inner();
    assert_eq!(settings.cache, "hub.lan:5000");
    assert_eq!(settings.logins, [login]);

    let as_admin = CredentialsCell::new(cluster.context().credentials().unwrap());
    let refused = RegistryApiClient::new(connect(&follower, &as_admin).await.unwrap())
        .get_registries(GetRegistriesRequest {})
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lying_replica_gets_no_role_and_nothing_after_its_revocation() {
    const HOST: &str = "r.lan:5000";
    let cluster = Cluster::start(2).await;
    let follower = cluster.address(cluster.follower().await);
    let honest = join_registry_as(&cluster, &follower, "honest").await;
    let mut liar = join_registry_as(&cluster, &follower, "liar").await;
    let admin = cluster.any_client().await;
    let replica = |address: &str, store: &str| v1::RegistryReplica {
        address: address.to_owned(),
        store: store.to_owned(),
    };
    let report = |replica| v1::ReportReplicaRequest {
        host: HOST.to_owned(),
        replica: Some(replica),
        is_empty: true,
        ..v1::ReportReplicaRequest::default()
    };
    let primary = replica(HOST, "first");
    // The feature level rises a moment after the start of the cluster.
    wait_for("the address of the primary is protected", || async {
        let host = HOST.to_owned();
        let set = SetRegistryRequest {
            request_id: new_request_id(),
            host,
            cache: Some(true),
            ..<SetRegistryRequest as Default>::default()
        };
        admin.clone().set_registry(set).await.ok()?;
        honest.clone().report_replica(report(primary.clone())).await.ok()?;
        let request = crate::harness::request_kind(v1::Kind::Registry);
        let listed = admin.clone().get(request).await.ok()?;
        format!("{listed:?}").contains("honest").then_some(())
    })
    .await;

    for store in ["first", "another"] {
        let refusal = liar.report_replica(report(replica(HOST, store))).await.unwrap_err();
        assert_eq!(refusal.code(), Code::PermissionDenied, "{refusal}");
    }
    let own = replica("liar.lan:5000", "second");
    for (epoch, claimed) in [(1, own.clone()), (u64::MAX, replica("elsewhere.lan:5000", "third"))] {
        let standbys = vec![own.clone()];
        let roles = v1::RegistryRoles {
            epoch,
            is_replicated: true,
            primary: Some(claimed),
            standbys,
            ..Default::default()
        };
        let lie = v1::ReportReplicaRequest {
            roles: Some(roles),
            in_sync: vec![own.clone()],
            ..report(own.clone())
        };
        let roles = liar.report_replica(lie).await.unwrap().into_inner().roles.unwrap();
        assert_eq!((roles.primary, roles.epoch, roles.in_sync), (Some(primary.clone()), 0, Vec::new()));
    }
    let user = Some(v1::check_user_request::User::Account("nobody".to_owned()));
    let question = v1::CheckUserRequest { user, ..Default::default() };
    assert!(!liar.check_user(question.clone()).await.unwrap().into_inner().is_admin);

    let credentials = CredentialsCell::new(cluster.context().credentials().unwrap());
    let channel = connect(&follower, &credentials).await.unwrap();
    let revoke = v1::RevokeCertificateRequest {
        request_id: new_request_id(),
        role: "registry".to_owned(),
        id: "liar".to_owned(),
        force: true,
    };
    v1::certificate_api_client::CertificateApiClient::new(channel).revoke_certificate(revoke).await.unwrap();
    let is_refused = || async { liar.clone().get_members(GetMembersRequest {}).await.err().map(drop) };
    wait_for("the revoked registry is refused", is_refused).await;
    assert!(liar.get_registries(GetRegistriesRequest {}).await.is_err());
    assert!(liar.get_images_in_use(GetImagesInUseRequest {}).await.is_err());
    assert!(liar.check_user(question).await.is_err());
    assert!(liar.report_replica(report(own)).await.is_err());
    let settings = honest.clone().get_registries(GetRegistriesRequest {}).await.unwrap().into_inner();
    assert_eq!(settings.revoked, ["liar"], "nodes get the same list");
}
