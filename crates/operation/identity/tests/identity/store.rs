//! Saved identities and contexts, also after a crash.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::SystemTime;

use crate::support::{HOUR, issue};
use wharf_identity::{Authority, ClientContext, IdentityDirectory, Role, StoreError};

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("a file").permissions().mode() & 0o7777
}

#[test]
fn a_saved_identity_is_private_and_can_be_loaded() {
    let temporary = tempfile::tempdir().unwrap();
    let path = temporary.path().join("lib/identity");
    let directory = IdentityDirectory::new(&path);
    assert!(directory.load().unwrap().is_none());

    let authority = Authority::create("c1", SystemTime::now()).unwrap();
    for id in ["n1", "n2"] {
        directory.save(&issue(&authority, Role::Agent, id, HOUR)).unwrap();
        assert_eq!(directory.load().unwrap().unwrap().identity().id, id);
    }
    let mut names: Vec<_> =
        fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    assert_eq!(names, ["ca.pem", "cert.pem", "key.pem"]);
    for name in names {
        assert_eq!(mode(&path.join(name)), 0o600);
    }
    assert_eq!(mode(&path), 0o700);
}

#[test]
fn a_crash_at_any_step_of_a_renewal_leaves_a_usable_identity() {
    let authority = Authority::create("c1", SystemTime::now()).unwrap();
    let old = issue(&authority, Role::Agent, "old", HOUR);
    let new = issue(&authority, Role::Agent, "new", HOUR);
    let temporary = tempfile::tempdir().unwrap();
    let path = temporary.path();
    let directory = IdentityDirectory::new(path);
    directory.save(&old).unwrap();

    // Crash after writing the new key.
    fs::write(path.join("next-key.pem"), new.key_pem()).unwrap();
    assert_eq!(directory.load().unwrap().unwrap().identity().id, "old");
    // Crash after writing the certificate, before renaming the key.
    fs::write(path.join("cert.pem"), new.cert_pem()).unwrap();
    assert_eq!(directory.load().unwrap().unwrap().identity().id, "new");
    // Loading has renamed the key.
    assert!(!path.join("next-key.pem").exists());
    assert_eq!(directory.load().unwrap().unwrap().identity().id, "new");
    // An incomplete first save is not an identity.
    fs::remove_file(path.join("cert.pem")).unwrap();
    assert!(directory.load().unwrap().is_none());

    fs::write(path.join("cert.pem"), old.cert_pem()).unwrap();
    let error = directory.load().unwrap_err().to_string();
    assert!(
        error.contains("key does not belong to the certificate; restore it from a copy, or remove only"),
        "{error}"
    );
}

#[test]
fn a_context_file_contains_the_complete_context() {
    let temporary = tempfile::tempdir().unwrap();
    let path = temporary.path().join("contexts/home.json");
    let authority = Authority::create("c1", SystemTime::now()).unwrap();
    let credentials = issue(&authority, Role::Admin, "root", HOUR);
    let context = ClientContext::new("home", vec!["10.0.0.1:7400".to_owned()], &credentials);
    context.save(&path).unwrap();
    assert_eq!(mode(&path), 0o600);
    let loaded = ClientContext::load(&path).unwrap();
    assert_eq!(loaded, context);
    assert_eq!(loaded.credentials().unwrap().identity().role, Role::Admin);
    assert!(!format!("{context:?}").contains("PRIVATE"));

    assert!(matches!(ClientContext::load(&path.join("x")), Err(StoreError::Read { .. })));
    fs::write(&path, "{\"name\": \"home\"}").unwrap();
    assert!(matches!(ClientContext::load(&path), Err(StoreError::NotAContext { .. })));
    // This key does not belong to the certificate.
    ClientContext { key_pem: authority.key_pem(), ..context }.save(&path).unwrap();
    assert!(matches!(ClientContext::load(&path), Err(StoreError::Unusable { .. })));
    // Files of more than 1 MiB are not read.
    fs::write(&path, vec![b' '; 2 << 20]).unwrap();
    assert!(matches!(ClientContext::load(&path), Err(StoreError::Read { .. })));
}

#[test]
fn an_identity_can_be_loaded_while_it_is_saved() {
    let authority = Authority::create("c1", SystemTime::now()).unwrap();
    let versions = ["old", "new"].map(|id| issue(&authority, Role::Agent, id, HOUR));
    let temporary = tempfile::tempdir().unwrap();
    let directory = IdentityDirectory::new(temporary.path());
    directory.save(&versions[0]).unwrap();
    std::thread::scope(|scope| {
        let saving = scope.spawn(|| {
            for credentials in versions.iter().cycle().take(50) {
                directory.save(credentials).unwrap();
            }
        });
        while !saving.is_finished() {
            assert!(directory.load().unwrap().is_some());
        }
    });
}
