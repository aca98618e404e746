//! Accounts, routes and certificates in `Get` and `Watch`, compared with their own calls, and the causes of
//! errors.

use tonic::{Code, Status, Streaming, transport::Channel};

use crate::{
    audit::{connect_admin, connect_viewer, wait_for_audit},
    harness::{Client, Cluster, TIMEOUT, apply, create_web_stack, new_request_id, request_kind, wait_for},
};
use wharf_proto::{
    kinds::{Described, FromObject},
    v1::{
        self, AccessRecord, GetRequest, Kind, Route, SiteCertificate, WatchResponse, access_record::Value,
        proxy_api_client::ProxyApiClient, watch_response::Change,
    },
};

async fn list<T: FromObject>(channel: &Channel, request: GetRequest) -> Result<Vec<T>, Status> {
    let objects = Client::new(channel.clone()).get(request).await?.into_inner().objects;
    Ok(objects.into_iter().map(|object| T::from_object(object).unwrap()).collect())
}

fn list_names(objects: &[impl Described]) -> Vec<String> {
    objects.iter().map(|object| object.name().into_owned()).collect()
}

/// Opens a watch, and returns it after the existing objects.
async fn watch(channel: &Channel, kind: Kind) -> Streaming<WatchResponse> {
    let mut stream = Client::new(channel.clone()).watch(request_kind(kind)).await.unwrap().into_inner();
    while receive(&mut stream).await.change() != Change::Bookmark {}
    stream
}

async fn receive(stream: &mut Streaming<WatchResponse>) -> WatchResponse {
    tokio::time::timeout(TIMEOUT, stream.message()).await.unwrap().unwrap().unwrap()
}

/// Applies a stack with the route `site` for this host name.
async fn apply_route(admin: &Channel, stack: &str, host: &str) {
    let mut spec = v1::StackSpec { name: stack.to_owned(), ..create_web_stack(0) };
    let template = spec.services.get_mut("web").unwrap().template.as_mut().unwrap();
    template.container.as_mut().unwrap().labels = [
        ("traefik.http.routers.site.rule".to_owned(), format!("Host(`{host}`)")),
        ("traefik.http.routers.site.tls".to_owned(), "true".to_owned()),
        ("traefik.http.services.site.loadbalancer.server.port".to_owned(), "80".to_owned()),
    ]
    .into();
    apply(&mut Client::new(admin.clone()), spec).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_admins_read_accounts_and_never_their_secrets() {
    let cluster = Cluster::start(1).await;
    wait_for_audit(&cluster).await;
    let admin = connect_admin(&cluster, 0).await;
    let alice = connect_viewer(&cluster, 0).await;
    let mut changes = watch(&admin, Kind::Account).await;
    let hash = "ab".repeat(32);
    let account = v1::Account {
        id: "1".repeat(32),
        kind: "user".to_owned(),
        roles: vec!["view:shop".to_owned()],
        secret: Some(v1::AccountSecret { hash: hash.clone(), expires: None }),
        ..Default::default()
    };
    let record =
        AccessRecord { name: "bob".to_owned(), value: Some(Value::Account(account)), ..Default::default() };
    let request =
        v1::StoreAccessRequest { request_id: new_request_id(), record: Some(record), try_provider: false };
    Client::new(admin.clone()).store_access(request).await.unwrap();
    let added = receive(&mut changes).await;
    assert_eq!((added.change(), added.object.as_ref().unwrap().name()), (Change::Added, "bob".to_owned()));

    let own_call = v1::ListAccessRequest { kind: "account".to_owned(), name: String::new() };
    let expected =
        Client::new(admin.clone()).list_access(own_call.clone()).await.unwrap().into_inner().records;
    let accounts: Vec<AccessRecord> = list(&admin, request_kind(Kind::Account)).await.unwrap();
    assert_eq!(list_names(&accounts), ["alice", "bob"]);
    assert_eq!(accounts, expected);
    assert!(!format!("{accounts:?} {added:?}").contains(&hash));

    let mut alice = Client::new(alice);
    let expected = alice.list_access(own_call).await.unwrap_err();
    let own = GetRequest { names: vec!["alice".to_owned()], ..request_kind(Kind::Account) };
    for refusal in [alice.get(own.clone()).await.unwrap_err(), alice.watch(own).await.unwrap_err()] {
        assert_eq!((refusal.code(), refusal.message()), (Code::PermissionDenied, expected.message()));
    }

    for kind in [Kind::Account, Kind::Route, Kind::Certificate] {
        let stale = list::<v1::Object>(&admin, GetRequest { stale: true, ..request_kind(kind) }).await;
        assert_eq!(stale.unwrap_err().code(), Code::InvalidArgument);
    }
    // No request stands for all kinds.
    let without_kind = Client::new(admin).watch(GetRequest::default()).await;
    assert_eq!(without_kind.unwrap_err().code(), Code::InvalidArgument);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_read_the_routes_and_certificates_of_their_stacks() {
    let cluster = Cluster::start(1).await;
    wait_for_audit(&cluster).await;
    let admin = connect_admin(&cluster, 0).await;
    let alice = connect_viewer(&cluster, 0).await;
    let mut changes = watch(&alice, Kind::Route).await;
    apply_route(&admin, "bank", "bank.test").await;
    apply_route(&admin, "shop", "shop.test").await;
    let added = receive(&mut changes).await;
    assert_eq!((added.change(), added.object.unwrap().name()), (Change::Added, "shop/site".to_owned()));

    for (channel, stacks) in [(&admin, &["bank", "shop"][..]), (&alice, &["shop"][..])] {
        // The leader issues the certificates meanwhile, so two lists may differ for a moment.
        let (routes, certificates) = wait_for("equal lists", || async {
            let mut api = ProxyApiClient::new(channel.clone());
            let mut own_routes =
                api.list_routes(v1::ListRoutesRequest::default()).await.ok()?.into_inner().routes;
            own_routes.sort_by_key(|route| route.stack.clone());
            let own = api.list_site_certificates(v1::ListSiteCertificatesRequest {}).await.ok()?.into_inner();
            let routes: Vec<Route> = list(channel, request_kind(Kind::Route)).await.unwrap();
            let certificates: Vec<SiteCertificate> =
                list(channel, request_kind(Kind::Certificate)).await.unwrap();
            (routes == own_routes && certificates == own.certificates).then_some((routes, certificates))
        })
        .await;
        assert_eq!(list_names(&routes), Vec::from_iter(stacks.iter().map(|stack| format!("{stack}/site"))));
        assert_eq!(
            list_names(&certificates),
            Vec::from_iter(stacks.iter().map(|stack| format!("{stack}.test")))
        );
    }

    for (kind, name) in [(Kind::Route, "bank/site"), (Kind::Certificate, "bank.test")] {
        let request = GetRequest { names: vec![name.to_owned()], ..request_kind(kind) };
        assert_eq!(list::<v1::Object>(&admin, request.clone()).await.unwrap().len(), 1);
        assert_eq!(list::<v1::Object>(&alice, request).await.unwrap_err().code(), Code::NotFound);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_name_the_missing_object_also_through_a_follower() {
    let cluster = Cluster::start(3).await;
    wait_for_audit(&cluster).await;
    for index in 0..3 {
        let mut client = Client::new(connect_admin(&cluster, index).await);
        let read = GetRequest { names: vec!["a9".to_owned()], ..request_kind(Kind::Node) };
        assert_eq!(v1::Cause::read(&client.get(read).await.unwrap_err()), v1::Cause::missing("node", "a9"));

        let removal = v1::RemoveNetworkRequest { request_id: new_request_id(), name: "bakc".to_owned() };
        let error = client.remove_network(removal).await.unwrap_err();
        assert_eq!(v1::Cause::read(&error), v1::Cause::missing("network", "bakc"), "{error}");

        let mut spec = create_web_stack(0);
        spec.volumes.insert("daat".to_owned(), v1::VolumeSpec { external: true, ..Default::default() });
        let plan = v1::PlanStackRequest { spec: Some(spec), ..Default::default() };
        let error = client.plan_stack(plan).await.unwrap_err();
        assert_eq!(v1::Cause::read(&error), v1::Cause::missing("volume", "daat"), "{error}");
    }
}
