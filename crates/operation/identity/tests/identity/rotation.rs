//! Members at different steps of a rotation of the authority trust each other, and nobody trusts the old
//! authority afterwards.

use std::sync::Arc;
use std::time::SystemTime;

use wharf_identity::{
    Authority, Credentials, CredentialsCell, Identity, IdentityDirectory, JoinToken, KeyAndRequest, Role,
    client_verifier, connect, is_foreign_token, renew,
};

use crate::support::{Controller, HOUR, issue, unreachable_address};

/// Returns the authorities before, during and after a rotation.
fn create_steps() -> [Arc<Authority>; 3] {
    let [old, new] = [(); 2].map(|()| Authority::create("c1", SystemTime::now()).unwrap());
    let copy = |authority: &Authority| {
        Authority::from_pem(authority.certificate_pem(), &authority.key_pem()).unwrap()
    };
    let both = copy(&old).with_successor(copy(&new));
    [old, both, new].map(Arc::new)
}

#[tokio::test]
async fn neighbouring_steps_connect_and_notice_their_difference() {
    let steps = create_steps();
    for (server_step, authority) in steps.iter().enumerate() {
        let controller = Controller::start_with_credentials(
            authority.clone(),
            issue(authority, Role::Controller, "k1", HOUR),
            HOUR,
        )
        .await;
        for (client_step, authority) in steps.iter().enumerate() {
            let cell = CredentialsCell::new(issue(authority, Role::Agent, "n1", HOUR));
            let connected = connect(&controller.address, &cell).await;
            if server_step.abs_diff(client_step) == 2 {
                assert!(connected.unwrap_err().to_string().contains("missed a rotation"));
                continue;
            }
            assert_eq!(cell.is_outdated(), server_step != client_step);
            let renewed = renew(&cell.get(), connected.unwrap()).await.unwrap();
            assert!(renewed.is_issued_by(&controller.authority.hashes()), "{server_step} {client_step}");
        }
    }
}

#[test]
fn a_certificate_of_the_new_authority_vouches_only_for_its_twin() {
    use rustls_pki_types::{CertificateDer, UnixTime, pem::PemObject};
    let [old, _, new] = create_steps();
    let now = SystemTime::now();
    let own = KeyAndRequest::generate().unwrap();
    let other = KeyAndRequest::generate().unwrap();
    let sign = |authority: &Authority, key: &KeyAndRequest, role| {
        let pem =
            authority.issue(&key.csr_pem, &Identity::new("c1", role, "x").unwrap(), &[], now, HOUR).unwrap();
        CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()
    };
    let verifier = client_verifier(&CredentialsCell::new(issue(&new, Role::Controller, "k1", HOUR))).unwrap();
    let accepts = |twins: &[_]| {
        verifier.verify_client_cert(&sign(&old, &own, Role::Admin), twins, UnixTime::now()).is_ok()
    };
    assert!(accepts(&[sign(&new, &own, Role::Admin)]));
    assert!(!accepts(&[]));
    assert!(!accepts(&[sign(&old, &own, Role::Admin)]));
    assert!(!accepts(&[sign(&new, &own, Role::User)]));
    assert!(!accepts(&[sign(&new, &other, Role::Admin)]));
}

#[test]
fn a_directory_survives_a_crash_at_each_step_and_remembers_the_old_authority() {
    let steps = create_steps();
    let temporary = tempfile::tempdir().unwrap();
    let directory = IdentityDirectory::new(temporary.path());
    let credentials: Vec<Credentials> =
        steps.iter().map(|authority| issue(authority, Role::Agent, "n1", HOUR)).collect();
    for pair in credentials.windows(2) {
        directory.save(&pair[0]).unwrap();
        // The authorities are written first.
        std::fs::write(temporary.path().join("ca.pem"), pair[1].ca_pem()).unwrap();
        let interrupted = directory.load().unwrap().unwrap();
        assert!(!interrupted.is_issued_by(pair[1].ca_hashes()) && !interrupted.is_ready_for_new_authority());
    }
    credentials[1..].iter().for_each(|step| directory.save(step).unwrap());
    let knows =
        |authority: &Authority| directory.has_known_authority(&credentials[2], authority.hash()).unwrap();
    assert!(knows(&steps[0]) && knows(&steps[2]) && !knows(&create_steps()[0]));
}

#[tokio::test]
async fn a_member_that_was_off_recognises_the_token_of_a_running_rotation() {
    let [old, both, new] = create_steps();
    let stored = issue(&old, Role::Agent, "n1", HOUR);
    let files = tempfile::tempdir().unwrap();
    let directory = IdentityDirectory::new(files.path());
    let other = Authority::create("c2", SystemTime::now()).unwrap();
    for (running, named, is_foreign) in [(&both, &*new, false), (&new, &*new, true), (&both, &other, true)] {
        let controller = Controller::start_with_credentials(
            running.clone(),
            issue(running, Role::Controller, "k1", HOUR),
            HOUR,
        )
        .await;
        let token = JoinToken { ca_hash: named.hash(), ..controller.token.clone() };
        let addresses = [unreachable_address(), controller.address.clone()];
        assert_eq!(is_foreign_token(&token, &stored, &directory, &addresses).await.unwrap(), is_foreign);
        assert!(!is_foreign_token(&token, &stored, &directory, &addresses[..1]).await.unwrap());
    }
}
