//! Services that clients create and change one by one, and labels of secrets.

use tonic::{Code, Status};

use crate::harness::{Client, Cluster, create_web_stack, list_services, new_request_id, wait_for};
use wharf_proto::v1::{self, ApplyServiceRequest, LabelFileRequest, StoreFileRequest};

/// Creates the service if `expected_version` is 0. Otherwise, changes it if it has this version.
async fn apply(
    client: &mut Client,
    name: &str,
    spec: v1::ServiceSpec,
    expected_version: u64,
) -> Result<v1::Service, Status> {
    let service = name.to_owned();
    let request =
        ApplyServiceRequest { request_id: new_request_id(), service, spec: Some(spec), expected_version };
    Ok(client.apply_service(request).await?.into_inner().service.expect("a service"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_is_created_and_changed_alone() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(0).await;
    let spec = create_web_stack(1).services["web"].clone();
    // The cluster needs a moment to reach the newest feature level.
    let created = wait_for("a new service", || async {
        apply(&mut client.clone(), "docker/web", spec.clone(), 0).await.ok()
    })
    .await;
    assert_eq!((created.name.as_str(), created.version), ("docker/web", 1));
    // A client of Docker's API stores settings in `posted` in the form in which it wrote them.
    let posted = v1::ServiceSpec { posted: "[]".to_owned(), ..spec.clone() };
    let changed = apply(&mut client, "docker/web", posted, 1).await.unwrap();
    assert_eq!((&changed.id, changed.version), (&created.id, 2));
    assert_eq!(changed.spec.unwrap().posted, "[]");
    assert_eq!(list_services(&mut client).await.unwrap().len(), 1);

    let mut dependent = spec.clone();
    dependent.depends_on.insert("db".to_owned(), v1::Dependency::default());
    // An outdated version, a new dependency, an invalid name, the reserved stack `run`, and a service that
    // does not exist.
    for (name, spec, version, code) in [
        ("docker/web", spec.clone(), 1, Code::Aborted),
        ("docker/web", dependent, 2, Code::InvalidArgument),
        ("docker/.web", spec.clone(), 0, Code::InvalidArgument),
        ("run/web", spec.clone(), 0, Code::InvalidArgument),
        ("docker/db", spec, 5, Code::NotFound),
    ] {
        let refused = apply(&mut client, name, spec, version).await.unwrap_err();
        assert_eq!(refused.code(), code, "{name}: {refused}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_does_not_know_allowed_sources_keeps_them() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(0).await;
    let stack = create_web_stack(1);
    let unlimited = stack.services["web"].clone();
    let rules = vec![v1::SourceRule {
        first_target: 80,
        last_target: 80,
        sources: vec!["10.0.0.0/8".to_owned()],
        is_implied: false,
    }];
    let limited = v1::ServiceSpec { allowed_sources: rules.clone(), ..unlimited.clone() };
    let created = wait_for("a new service", || async {
        apply(&mut client.clone(), "shop/web", limited.clone(), 0).await.ok()
    })
    .await;
    apply(&mut client, "shop/web", unlimited, created.version).await.unwrap();
    let request =
        v1::ApplyStackRequest { request_id: new_request_id(), changes: Some(stack), ..Default::default() };
    client.apply_stack(request).await.unwrap();
    assert_eq!(list_services(&mut client).await.unwrap().remove(0).spec.unwrap().allowed_sources, rules);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn labels_do_not_change_if_the_content_differs_from_the_given_one() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(0).await;
    // `data` is the content that the secret must have; `None` accepts any content.
    let label = |data: Option<&'static [u8]>| LabelFileRequest {
        request_id: new_request_id(),
        kind: "secret".to_owned(),
        name: "key".to_owned(),
        labels: [("a".to_owned(), "1".to_owned())].into(),
        data: data.map(Into::into),
    };
    wait_for("a new secret", || async {
        let request = StoreFileRequest {
            request_id: new_request_id(),
            kind: "secret".to_owned(),
            name: "key".to_owned(),
            data: b"hunter2".as_slice().into(),
            ..StoreFileRequest::default()
        };
        client.clone().store_file(request).await.ok()
    })
    .await;
    wait_for("new labels", || async { client.clone().label_file(label(Some(b"hunter2"))).await.ok() }).await;
    client.label_file(label(None)).await.unwrap();
    let refused = client.label_file(label(Some(b"other"))).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
}
