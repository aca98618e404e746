//! Chains of waits, and the amounts of nodes, as clients read them.

use crate::{
    agent::Agent,
    audit::{connect_viewer, wait_for_audit},
    harness::{
        Client, Cluster, apply, create_web_stack, get, list_services, list_tasks, request_kind, wait_for,
        wait_for_running,
    },
};
use wharf_proto::{
    kinds::FromObject,
    v1::{self, GetRequest, Kind, Reservation, WaitLink},
};

fn create_service(replicas: u32, change: impl FnOnce(&mut v1::TaskTemplate)) -> v1::ServiceSpec {
    let mut service = create_web_stack(replicas).services.remove("web").unwrap();
    change(service.template.as_mut().unwrap());
    service
}

fn create_stack(name: &str, services: Vec<(&str, v1::ServiceSpec)>) -> v1::StackSpec {
    let services = services.into_iter().map(|(name, spec)| (name.to_owned(), spec)).collect();
    v1::StackSpec { name: name.to_owned(), services, ..v1::StackSpec::default() }
}

async fn read_chain(mut client: Client) -> Option<Vec<WaitLink>> {
    let request = GetRequest { names: vec!["shop/web.1".to_owned()], ..GetRequest::default() };
    Some(list_tasks(&mut client, request).await.ok()?.pop()?.waits)
}

fn list_names(chain: &[WaitLink]) -> Vec<&str> {
    chain.iter().map(|link| link.name.as_str()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_chain_of_waits_leads_to_its_cause_but_not_into_another_stack() {
    let cluster = Cluster::start(1).await;
    wait_for_audit(&cluster).await;
    let _agent = Agent::start(&cluster, "a1").await;
    let mut admin = cluster.client(0).await;
    let vault = create_service(1, |template| {
        template.placement.get_or_insert_default().constraints.push("node.hostname==nowhere".to_owned());
    });
    let db = create_service(1, |template| {
        let service = "bank/vault".to_owned();
        let near = v1::Affinity { distance: "near".to_owned(), service, preferred: false };
        template.placement.get_or_insert_default().affinities.push(near);
    });
    let mut web = create_service(1, |_| {});
    web.depends_on.insert("db".to_owned(), v1::Dependency::default());
    apply(&mut admin, create_stack("bank", vec![("vault", vault)])).await.unwrap();
    apply(&mut admin, create_stack("shop", vec![("db", db), ("web", web)])).await.unwrap();

    let chain = wait_for("the whole chain", || async {
        let chain = read_chain(admin.clone()).await?;
        (list_names(&chain) == ["shop/web.1", "shop/db", "bank/vault"]).then_some(chain)
    })
    .await;
    assert_eq!(chain[0].reason, "waiting for db to start");
    assert_eq!(chain[1].reason, "waiting for bank/vault to get a node");
    assert!(chain[2].reason.contains("nowhere"), "{chain:?}");

    let mut alice = Client::new(connect_viewer(&cluster, 0).await);
    let chain = read_chain(alice.clone()).await.unwrap();
    assert_eq!(list_names(&chain), ["shop/web.1", "shop/db"]);
    let services = list_services(&mut alice).await.unwrap();
    let web = services.iter().find(|service| service.name == "shop/web").unwrap();
    assert_eq!(list_names(&web.waits), ["shop/web", "shop/db"]);
    for link in chain.iter().chain(&web.waits) {
        assert!(!link.reason.contains("bank") && !link.reason.contains("nowhere"), "{link:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_tells_its_free_capacity_and_the_sum_of_its_limits() {
    let cluster = Cluster::start(1).await;
    let _agent = Agent::start(&cluster, "a1").await;
    let mut client = cluster.client(0).await;
    let memory = |mebibytes: u64| Some(Reservation { nano_cpus: 0, memory: mebibytes << 20 });
    let resources = Some(v1::Resources { limits: memory(64), pids_limit: 0, reservations: memory(16) });
    let web = create_service(2, |template| template.resources = resources);
    apply(&mut client, create_stack("shop", vec![("web", web)])).await.unwrap();
    assert_eq!(wait_for_running(&client, 2).await[0].resources, resources);

    let request = GetRequest { names: vec!["a1".to_owned()], ..request_kind(Kind::Node) };
    let node = v1::Node::from_object(get(&mut client, request).await.unwrap().remove(0)).unwrap();
    assert_eq!((node.reserved, node.limits), (memory(32), memory(128)));
    assert_eq!(node.free.unwrap().memory, node.description.unwrap().memory - (32 << 20));
}
