//! Secrets and configs. The tests run in a simulated cluster (`World`), where `request` executes a command of
//! a client.

use crate::world::{
    World,
    spec::{modify, replicated},
};
use wharf_model::{
    FileKind, FileSpec, FileUse, StackSpec, decode_marked_values, encode_marked_values, insert_marked_values,
};
use wharf_replicated::{
    command::Command,
    state::{Rejection, Reply},
};

/// Returns a secret. `version` identifies its content.
fn create_secret(version: &str) -> FileSpec {
    FileSpec {
        version: version.to_owned(),
        data: Some(format!("encrypted {version}").into_bytes().into()),
        size: 3,
        ..FileSpec::default()
    }
}

/// Returns the stack `shop`, whose service `web` uses the secret `shop_password`.
fn with_secret(version: &str) -> StackSpec {
    let service = modify(replicated("web:1", 1), |spec| {
        spec.template.container.files = vec![FileUse {
            kind: FileKind::Secret,
            source: "shop_password".to_owned(),
            version: String::new(),
            target: "/run/secrets/password".to_owned(),
            uid: 0,
            gid: 0,
            mode: 0o444,
        }];
    });
    StackSpec {
        name: "shop".to_owned(),
        services: [("web".to_owned(), service)].into(),
        secrets: [("shop_password".to_owned(), create_secret(version))].into(),
        ..StackSpec::default()
    }
}

fn apply(world: &mut World, spec: StackSpec) -> Result<Reply, Rejection> {
    world.request(Command::ApplyStack { spec, expected_version: None })
}

#[test]
fn new_content_updates_the_service_and_undo_restores_the_previous_content() {
    let mut world = World::at_newest_level(1);
    apply(&mut world, with_secret("one")).unwrap();
    world.run_until_idle();
    let first = world.running("shop/web")[0].clone();
    apply(&mut world, with_secret("one")).unwrap();
    world.run_until_idle();
    assert_eq!(world.running("shop/web")[0].id, first.id, "unchanged content does not update the service");
    apply(&mut world, with_secret("two")).unwrap();
    world.run_until_idle();
    let second = world.running("shop/web")[0].clone();
    assert_ne!(second.template_version, first.template_version);
    let version = |world: &World| {
        let task = world.running("shop/web")[0].clone();
        world.state.template_of(&task).unwrap().container.files[0].version.clone()
    };
    assert_eq!(version(&world), "two");
    let undo = Command::UndoRollout { service: "shop/web".parse().unwrap(), to: None };
    world.request(undo).unwrap();
    world.run_until_idle();
    assert_eq!(version(&world), "one");
    assert!(world.state.file_version(FileKind::Secret, "shop_password", "one").is_some());
    // Checks that a snapshot contains the complete state.
    world.recreate_replica();
}

#[test]
fn versions_are_kept_while_a_template_uses_them() {
    let mut world = World::at_newest_level(1);
    // These are more updates than the number of templates that are kept.
    for number in 0..30 {
        apply(&mut world, with_secret(&format!("v{number}"))).unwrap();
        world.run_until_idle();
    }
    let versions = world.state.file_versions_of(FileKind::Secret, "shop_password").count();
    // An update deletes the versions that no template used before it. The template that the update itself
    // drops may leave one more version.
    assert!(versions <= world.service("shop/web").templates.len() + 1, "{versions}");
    for template in world.service("shop/web").templates.values() {
        let version = &template.spec.container.files[0].version;
        assert!(world.state.file_version(FileKind::Secret, "shop_password", version).is_some(), "{version}");
    }
    let remove = Command::RemoveFile { kind: FileKind::Secret, name: "shop_password".to_owned() };
    assert!(world.request(remove.clone()).unwrap_err().to_string().contains("in use by shop/web"));
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    world.run_until_idle();
    assert_eq!(world.state.files().count(), 0);
    assert!(world.request(remove).is_err());
}

#[test]
fn a_secret_that_becomes_external_outlives_its_stack() {
    for is_used in [false, true] {
        let mut world = World::at_newest_level(1);
        let mut spec = with_secret("one");
        if !is_used {
            spec.services.clear();
        }
        apply(&mut world, spec.clone()).unwrap();
        world.run_until_idle();
        let external = FileSpec { external: true, ..FileSpec::default() };
        spec.secrets = [("shop_password".to_owned(), external)].into();
        let tasks = is_used.then(|| world.tasks("shop/web"));
        apply(&mut world, spec).unwrap();
        world.run_until_idle();
        assert_eq!(
            is_used.then(|| world.tasks("shop/web")),
            tasks,
            "unchanged content does not update the service"
        );
        world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
        world.run_until_idle();
        let secret = world.state.file(FileKind::Secret, "shop_password").expect("the secret exists");
        assert!(secret.stack.is_none());
        assert!(world.state.file_version(FileKind::Secret, "shop_password", "one").is_some());
    }
}

#[test]
fn a_stack_does_not_replace_files_created_outside_it() {
    let mut world = World::at_newest_level(1);
    let store = || Command::StoreFile {
        kind: FileKind::Secret,
        name: "shop_password".to_owned(),
        labels: std::collections::BTreeMap::new(),
        version: "manual".to_owned(),
        data: b"encrypted".to_vec().into(),
        size: 1,
        replace: false,
    };
    world.request(store()).unwrap();
    assert!(world.request(store()).is_err());
    let rejected = apply(&mut world, with_secret("one")).unwrap_err();
    assert!(rejected.to_string().contains("external: true"), "{rejected}");
    let mut external = with_secret("one");
    external.secrets =
        [("shop_password".to_owned(), FileSpec { external: true, ..FileSpec::default() })].into();
    apply(&mut world, external).unwrap();
    world.run_until_idle();
    assert_eq!(world.service("shop/web").spec.template.container.files[0].version, "manual");
    // A reference without data to content that is not stored is rejected, so that the client sends the data.
    let mut without_data = with_secret("three");
    without_data.name = "other".to_owned();
    without_data.services.clear();
    without_data.secrets = [("other_x".to_owned(), FileSpec { data: None, ..create_secret("three") })].into();
    assert!(matches!(apply(&mut world, without_data), Err(Rejection::Conflict(_))));
}

#[test]
fn known_marks_are_replaced_once() {
    let values = [("A", "<encrypted:B>"), ("B", "b\n="), ("C", "")];
    let values: std::collections::BTreeMap<_, _> =
        values.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    assert_eq!(decode_marked_values(&encode_marked_values(&values)), values);
    let text = "<encrypted:<encrypted:A>@<encrypted:B><encrypted:C><encrypted:D>";
    assert_eq!(insert_marked_values(text, &values, &mut 15), None);
    let replaced = insert_marked_values(text, &values, &mut 16).unwrap();
    assert_eq!(replaced, "<encrypted:<encrypted:B>@b\n=<encrypted:D>");
}
