//! The audit log, and its server.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpListener,
};
use tonic::{Code, transport::Channel};

use crate::harness::{Cluster, apply, create_web_stack, new_request_id, wait_for};
use wharf_identity::{
    Authority, Credentials, CredentialsCell, Identity, IdentityDirectory, JoinDetails, JoinToken,
    KeyAndRequest, Role, TokenSecret, connect, join,
};
use wharf_proto::v1::{
    self, AuditEntry, ReadAuditRequest, audit_api_client::AuditApiClient,
    control_api_client::ControlApiClient,
};

pub async fn connect_admin(cluster: &Cluster, member: usize) -> Channel {
    connect(&cluster.address(member), &CredentialsCell::new(cluster.context().credentials().unwrap()))
        .await
        .unwrap()
}

async fn read(channel: &Channel, request: ReadAuditRequest) -> Result<Vec<AuditEntry>, tonic::Status> {
    let mut stream = AuditApiClient::new(channel.clone()).read_audit(request).await?.into_inner();
    let mut entries = Vec::new();
    while let Some(message) = stream.message().await? {
        entries.extend(message.entries);
    }
    Ok(entries)
}

/// Waits until the cluster has an audit log.
pub async fn wait_for_audit(cluster: &Cluster) {
    let channel = connect_admin(cluster, 0).await;
    wait_for("an audit log", || async { read(&channel, ReadAuditRequest::default()).await.ok() }).await;
}

/// Creates the user `alice`, who may view the stack `shop`, and returns her connection.
pub async fn connect_viewer(cluster: &Cluster, member: usize) -> Channel {
    connect_user(cluster, member, "view:shop").await
}

/// Creates the user `alice` with a role, and returns her connection.
pub async fn connect_user(cluster: &Cluster, member: usize, role: &str) -> Channel {
    let account = v1::Account {
        id: "0123456789abcdef".repeat(2),
        kind: "user".to_owned(),
        roles: vec![role.to_owned()],
        ..Default::default()
    };
    let record = v1::AccessRecord {
        name: "alice".to_owned(),
        value: Some(v1::access_record::Value::Account(account)),
        ..Default::default()
    };
    cluster
        .client(member)
        .await
        .store_access(v1::StoreAccessRequest {
            request_id: new_request_id(),
            record: Some(record),
            try_provider: false,
        })
        .await
        .unwrap();
    let state = cluster.controller(member).core().read_latest().await.unwrap().state;
    let account = state.access_record(wharf_model::AccessKind::Account, "alice").unwrap();
    let (wharf_model::AccessValue::Account(account), Some(info)) = (&account.value, state.cluster()) else {
        panic!("no account")
    };
    let authority = Authority::from_pem(&info.ca_cert, &info.ca_key).unwrap();
    let key = KeyAndRequest::generate().unwrap();
    let identity = Identity::new(&info.id, Role::User, &account.id).unwrap();
    let certificate = authority
        .issue(
            &key.csr_pem,
            &identity,
            &[],
            std::time::SystemTime::now(),
            wharf_identity::CERTIFICATE_LIFETIME,
        )
        .unwrap();
    let credentials = Credentials::from_pem(&info.ca_cert, &certificate, &key.key_pem).unwrap();
    connect(&cluster.address(member), &CredentialsCell::new(credentials)).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_refusals_and_secrets_are_recorded_through_a_follower() {
    let cluster = Cluster::start(2).await;
    wait_for_audit(&cluster).await;
    let follower = cluster.follower().await;
    let admin = connect_admin(&cluster, follower).await;
    let alice = connect_viewer(&cluster, follower).await;
    let mut client = ControlApiClient::new(admin.clone());
    let mut viewer = ControlApiClient::new(alice.clone());
    apply(&mut client, v1::StackSpec { name: "shop".to_owned(), ..create_web_stack(0) }).await.unwrap();
    let secret = v1::StoreFileRequest {
        request_id: new_request_id(),
        kind: "secret".to_owned(),
        name: "password".to_owned(),
        data: "hunter2".into(),
        ..Default::default()
    };
    // Each attempt has the same request id. The first ones can come before the cluster has its key.
    for _ in 0..2 {
        wait_for("a stored secret", || async { client.clone().store_file(secret.clone()).await.ok() }).await;
    }
    for _ in 0..20 {
        let removal = v1::RemoveStackRequest {
            request_id: new_request_id(),
            stack: "shop".to_owned(),
            removes_data: false,
        };
        assert_eq!(viewer.remove_stack(removal).await.unwrap_err().code(), Code::PermissionDenied);
    }
    let spec = Some(v1::StackSpec { name: "blog".to_owned(), ..create_web_stack(1) });
    let plan = viewer.plan_stack(v1::PlanStackRequest { spec, ..Default::default() }).await;
    assert_eq!(plan.unwrap_err().code(), Code::PermissionDenied);
    assert_eq!(read(&alice, ReadAuditRequest::default()).await.unwrap_err().code(), Code::PermissionDenied);
    let token = client
        .show_token(v1::ShowTokenRequest { role: "agent".to_owned() })
        .await
        .unwrap()
        .into_inner()
        .token;
    client.backup(v1::BackupRequest::default()).await.unwrap();
    let wrong = JoinToken { secret: TokenSecret::generate().unwrap(), ..token.parse().unwrap() };
    let details = JoinDetails {
        role: Role::Agent,
        name: "hunter2".to_owned(),
        advertise_address: String::new(),
        names: Vec::new(),
        description: None,
        level: 0,
    };
    join(
        &[cluster.address(follower)],
        &wrong,
        details,
        &IdentityDirectory::new(cluster.directory().join("stranger")),
    )
    .await
    .unwrap_err();

    let own = cluster.context().credentials().unwrap().identity().to_string();
    let expected = [
        (&*own, "account.store", "", "alice", "done", 1),
        (&own, "stack.apply", "shop", "shop", "done", 1),
        (&own, "secret.store", "run", "password", "done", 1),
        (&own, "cluster.backup", "", "", "allowed", 1),
        ("alice", "stack.remove", "shop", "shop", "refused", 20),
        ("alice", "stack.plan", "blog", "blog", "refused", 1),
        ("alice", "call", "", "ReadAudit", "refused", 1),
        ("", "join", "", "agent", "refused", 1),
    ];
    let entries = wait_for("all entries", || async {
        let entries = read(&admin, ReadAuditRequest::default()).await.unwrap();
        let count = |key| {
            entries
                .iter()
                .filter(|e| (&*e.user, &*e.action, &*e.stack, &*e.object, &*e.result) == key)
                .map(|e| e.count)
                .sum::<u32>()
        };
        expected
            .iter()
            .all(|&(user, action, stack, object, result, times)| {
                count((user, action, stack, object, result)) == times
            })
            .then(|| entries.clone())
    })
    .await;
    assert!(entries.iter().any(|entry| entry.action == "join-token.show" && entry.object == "agent"));
    assert!(
        entries.iter().all(|entry| entry.address == "127.0.0.1" || entry.action == "certificate.issue")
            && !format!("{entries:?}").contains("hunter2"),
        "{entries:?}"
    );
    let selected =
        read(&admin, ReadAuditRequest { user: "alice".to_owned(), ..Default::default() }).await.unwrap();
    assert_eq!(selected.iter().map(|entry| entry.count).sum::<u32>(), 22, "each refusal is recorded once");
    let newest =
        read(&admin, ReadAuditRequest { stack: "shop".to_owned(), tail: Some(1), ..Default::default() })
            .await
            .unwrap();
    assert_eq!(Vec::from_iter(newest.iter().map(|entry| &*entry.action)), ["stack.remove"]);
    assert_eq!(read(&admin, ReadAuditRequest { until: Some(1), ..Default::default() }).await.unwrap(), []);
}

/// Log server: the lines that it has accepted, or `None` while it refuses all.
type Received = Arc<Mutex<Option<String>>>;

async fn serve_log(listener: TcpListener, received: Received) {
    loop {
        let mut stream = BufReader::new(listener.accept().await.unwrap().0);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await.is_ok_and(|read| read > 0) {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        let is_complete =
            stream.read_exact(&mut body).await.is_ok() && head.contains("authorization: Bearer key\r\n");
        let status = if let Some(lines) = received.lock().as_mut()
            && is_complete
        {
            lines.push_str(std::str::from_utf8(&body).unwrap());
            "204 No Content"
        } else {
            "503 Unavailable"
        };
        // A controller that was killed does not read the response.
        let _ = stream.write_all(format!("HTTP/1.1 {status}\r\nconnection: close\r\n\r\n").as_bytes()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_server_gets_all_entries_after_its_outage_and_a_change_of_the_leader() {
    let mut cluster = Cluster::start(3).await;
    wait_for_audit(&cluster).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let received = Received::default();
    let url = format!("http://{}/log?key=hunter2", listener.local_addr().unwrap());
    tokio::spawn(serve_log(listener, received.clone()));
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let audit = AuditApiClient::new(connect_admin(&cluster, follower).await);
    let request = v1::SetAuditServerRequest {
        request_id: new_request_id(),
        url,
        authorization: "Bearer key".to_owned(),
        ..Default::default()
    };
    wait_for("a server", || async { audit.clone().set_audit_server(request.clone()).await.ok() }).await;
    let status = || async {
        audit
            .clone()
            .get_audit_server(v1::GetAuditServerRequest {})
            .await
            .ok()
            .map(tonic::Response::into_inner)
    };
    wait_for("a problem", || async {
        status().await.filter(|status| status.problem.contains("503") && status.waiting > 0)
    })
    .await;
    let mut followed = audit
        .clone()
        .read_audit(ReadAuditRequest { follow: true, tail: Some(0), ..Default::default() })
        .await
        .unwrap()
        .into_inner();
    assert_eq!(followed.message().await.unwrap().unwrap().entries, []);
    apply(&mut cluster.client(follower).await, create_web_stack(0)).await.unwrap();
    while !followed
        .message()
        .await
        .unwrap()
        .unwrap()
        .entries
        .iter()
        .any(|entry| entry.action == "stack.apply")
    {}

    cluster.kill(leader).await;
    *received.lock() = Some(String::new());
    wait_for("the delivery", || async {
        status().await.filter(|status| status.waiting == 0 && status.problem.is_empty())
    })
    .await;
    let lines = received.lock().clone().unwrap();
    let parse = |line| serde_json::from_str::<serde_json::Value>(line).unwrap()["sequence"].as_u64().unwrap();
    let sequences: std::collections::BTreeSet<u64> = lines.lines().map(parse).collect();
    assert_eq!(sequences.last(), Some(&(sequences.len() as u64)), "{lines}");
    assert!(
        lines.contains("stack.apply") && lines.contains("audit.set-server") && !lines.contains("hunter2"),
        "{lines}"
    );
}
