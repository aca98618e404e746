//! Joining with a token and renewing the certificate, with real TLS connections.

use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use crate::support::{Controller, HOUR, issue, issue_expired, unreachable_address, wait_for};
use wharf_identity::{
    Authority, CredentialsCell, DialError, Dialer, IdentityDirectory, JoinDetails, JoinError, JoinResult,
    JoinToken, Role, join, spawn_renewal,
};

fn details(role: Role, name: &str) -> JoinDetails {
    JoinDetails {
        role,
        name: name.to_owned(),
        advertise_address: String::new(),
        names: Vec::new(),
        description: None,
        level: 0,
    }
}

async fn join_as_agent(
    addresses: &[&str],
    token: &JoinToken,
) -> Result<(JoinResult, tempfile::TempDir), JoinError> {
    let temporary = tempfile::tempdir().expect("a directory");
    let directory = IdentityDirectory::new(temporary.path());
    let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    let joined = join(&addresses, token, details(Role::Agent, "n1"), &directory).await;
    if joined.is_err() {
        assert!(directory.load().expect("a readable directory").is_none(), "a failed join leaves nothing");
    }
    joined.map(|joined| (joined, temporary))
}

#[tokio::test]
async fn a_token_is_accepted_by_any_running_controller() {
    let controller = Controller::start().await;
    let dead = unreachable_address();
    let (joined, directory) = join_as_agent(&[&dead, &controller.address], &controller.token).await.unwrap();
    assert_eq!(joined.credentials.identity().to_string(), "agent n1");
    assert_eq!(joined.credentials.identity().cluster, "c1");
    // The test's controller sends the same values in every response.
    assert_eq!((joined.raft_id, &joined.controllers[..]), (7, &["c1:7400".to_owned()][..]));
    let saved = IdentityDirectory::new(directory.path()).load().unwrap().unwrap();
    assert_eq!(saved.cert_pem(), joined.credentials.cert_pem());

    // The new certificate is valid for calls.
    let cell = CredentialsCell::new(saved);
    let channel = wharf_identity::connect(&controller.address, &cell).await.unwrap();
    assert!(wharf_identity::renew(&cell.get(), channel).await.is_ok());
}

#[tokio::test]
async fn rejections_contain_the_reason_and_the_next_step() {
    let controller = Controller::start().await;
    let at = &controller.address[..];

    // Detected by the client: the token is for a controller.
    let error = join_as_agent(&[at], &controller.controller_token).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "this is a token for a controller, not for an agent; `wharf token show --role agent` prints the \
         right one"
    );
    // Detected by the controller: a controller token that was changed to an agent token.
    let disguised = JoinToken { role: Role::Agent, ..controller.controller_token.clone() };
    let error = join_as_agent(&[at], &disguised).await.unwrap_err();
    assert!(matches!(error, JoinError::Refused { .. }), "{error}");
    assert!(error.to_string().contains("is for a controller, not for an agent"), "{error}");

    let error = join_as_agent(&[at], &controller.rotated_token).await.unwrap_err();
    // The message continues with the time, whose year begins with 2.
    assert!(error.to_string().contains("expired or was rotated at 2"), "{error}");

    let mut unknown = controller.token.clone();
    unknown.secret = wharf_identity::TokenSecret::generate().unwrap();
    let error = join_as_agent(&[at], &unknown).await.unwrap_err();
    assert!(error.to_string().contains("is not valid or was rotated"), "{error}");
    assert!(!error.is_retryable());
}

#[tokio::test]
async fn a_controller_of_another_cluster_is_not_trusted() {
    let ours = Controller::start().await;
    let theirs = Controller::start().await;
    let error = join_as_agent(&[&theirs.address], &ours.token).await.unwrap_err();
    assert!(matches!(error, JoinError::Dial(DialError::OtherCluster { .. })), "{error:?}");
    let expected = format!("the controller at {} does not belong to this token's cluster", theirs.address);
    assert!(error.to_string().starts_with(&expected), "{error}");
    assert!(!error.is_retryable());
    // A wrong address in the list does not prevent a join.
    assert!(join_as_agent(&[&theirs.address, &ours.address], &ours.token).await.is_ok());
}

#[tokio::test]
async fn an_agent_cannot_impersonate_a_controller() {
    let authority = Arc::new(Authority::create("c1", SystemTime::now()).unwrap());
    let agent = issue(&authority, Role::Agent, "n9", HOUR);
    let posing = Controller::start_with_credentials(authority, agent, HOUR).await;
    let error = join_as_agent(&[&posing.address], &posing.token).await.unwrap_err();
    assert!(error.to_string().ends_with("its certificate is for another role"), "{error}");

    let cell = CredentialsCell::new(posing.issue(Role::Agent, "n1"));
    let error = wharf_identity::connect(&posing.address, &cell).await.unwrap_err();
    assert!(error.to_string().ends_with("its certificate is for another role"), "{error}");
}

#[tokio::test]
async fn an_expired_controller_certificate_has_its_own_error() {
    let authority = Arc::new(Authority::create("c1", SystemTime::now()).unwrap());
    let late = issue_expired(&authority, Role::Controller, "k1");
    let controller = Controller::start_with_credentials(authority, late, HOUR).await;
    let error = join_as_agent(&[&controller.address], &controller.token).await.unwrap_err();
    assert!(error.to_string().contains("its certificate expired at 2"), "{error}");
}

#[tokio::test]
async fn unreachable_controllers_are_retryable() {
    let controller = Controller::start().await;
    let one = unreachable_address();
    let two = unreachable_address();
    let error = join_as_agent(&[&one], &controller.token).await.unwrap_err();
    assert!(error.is_retryable());
    assert!(error.to_string().starts_with(&format!("cannot reach {one}: ")), "{error}");
    let error = join_as_agent(&[&one, &two], &controller.token).await.unwrap_err();
    assert!(error.is_retryable());
    assert!(error.to_string().contains(&one) && error.to_string().contains(&two), "{error}");
    let error = join_as_agent(&["nonsense"], &controller.token).await.unwrap_err();
    assert!(error.to_string().contains("write host:port"), "{error}");
}

#[tokio::test]
async fn a_repeated_join_uses_the_same_key() {
    let controller = Controller::start().await;
    let temporary = tempfile::tempdir().unwrap();
    let directory = IdentityDirectory::new(temporary.path());
    let join_at = async |address: String| {
        join(&[address], &controller.token, details(Role::Agent, "n1"), &directory).await
    };
    assert!(join_at(unreachable_address()).await.is_err());
    let key_file = temporary.path().join("joining.pem");
    let first_key = std::fs::read_to_string(&key_file).unwrap();
    assert_eq!(std::fs::metadata(&key_file).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(join_at(unreachable_address()).await.is_err());
    assert_eq!(std::fs::read_to_string(&key_file).unwrap(), first_key);

    let joined = join_at(controller.address.clone()).await.unwrap();
    assert!(first_key.starts_with(joined.credentials.key_pem()));
    assert!(!key_file.exists(), "the next join uses another key");
    // A corrupt file is not used.
    std::fs::write(&key_file, "nonsense").unwrap();
    let again = join_at(controller.address.clone()).await.unwrap();
    assert_ne!(again.credentials.key_pem(), joined.credentials.key_pem());
}

#[tokio::test]
async fn certificates_are_renewed_in_memory_and_on_disk() {
    // With a lifetime of 3 seconds, a renewal is due after about 2 seconds.
    let controller = Controller::start_with_lifetime(Duration::from_secs(3)).await;
    let (joined, temporary) = join_as_agent(&[&controller.address], &controller.token).await.unwrap();
    let first = joined.credentials;
    let directory = IdentityDirectory::new(temporary.path());
    let cell = CredentialsCell::new(first.clone());
    let dialer = Dialer::new(vec![unreachable_address(), controller.address.clone()], cell.clone());
    let renewal = spawn_renewal(cell.clone(), directory.clone(), dialer);

    let mut seen = cell.subscribe();
    // Two renewals.
    for _ in 0..2 {
        tokio::time::timeout(Duration::from_secs(30), seen.changed()).await.unwrap().unwrap();
    }
    let now = cell.get();
    assert_eq!(now.identity(), first.identity());
    assert!(now.not_after() > first.not_after());
    assert_ne!(now.key_pem(), first.key_pem());
    wait_for("the renewed certificate on disk", async || {
        let saved = directory.load().unwrap().unwrap();
        (saved.not_after() >= now.not_after()).then_some(())
    })
    .await;
    renewal.abort();
}
