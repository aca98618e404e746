//! Rights of users on images.

use crate::world::{
    World,
    spec::{job, replicated},
};
use std::sync::Arc;
use wharf_model::{AccessValue, Permit, RegistryLogin, Run};
use wharf_replicated::{
    access::{ImageWrite, Rights, check_image_write, may_refresh_image},
    command::Command,
};

use ImageWrite::{Push, Repository, Store};

fn set_registry(world: &mut World, host: &str, is_cache: bool) {
    let cache = Some(is_cache);
    let default = Some(!is_cache);
    let command =
        Command::SetRegistry { host: host.to_owned(), mirrors: None, plain_http: None, default, cache };
    world.propose(command).unwrap();
}

/// Returns a cluster with its own registry `own:5000`, and the stack `shop-eu`.
fn create_world() -> World {
    let mut world = World::at_newest_level(1);
    set_registry(&mut world, "own:5000", true);
    world.apply("shop-eu", vec![("web", replicated("web:1", 0))]).unwrap();
    world
}

fn check(world: &World, role: &str, write: ImageWrite<'_>) -> Result<(), String> {
    let rights: Rights = [role.parse().unwrap()].into_iter().collect();
    check_image_write(&world.state, &rights, write).map_err(|refusal| refusal.0)
}

#[test]
fn a_repository_belongs_to_the_stack_at_the_beginning_of_its_name() {
    let world = create_world();
    for (repository, is_allowed) in [
        ("shop", true),
        ("shop/web", true),
        ("shop/a/b", true),
        ("shop-web", true),
        ("shop_web", true),
        ("shop-us-web", true),
        ("shop2", false),
        ("shop2-web", false),
        ("shop2/web", false),
        ("shop-web/x", false),
        ("blog/shop", false),
        ("shop-eu", false),
        ("shop-eu-web", false),
        ("nginx", false),
    ] {
        let pushed = format!("own:5000/{repository}:1");
        let tagged = format!("{repository}:shop");
        let long = format!("docker.io/{repository}");
        for write in [Repository(repository), Push(&pushed), Store(&pushed), Store(&tagged), Store(&long)] {
            assert_eq!(check(&world, "deploy:shop", write).is_ok(), is_allowed, "{write:?}");
            assert!(check(&world, "operate:*", write).is_err() && check(&world, "admin", write).is_ok());
        }
    }
    assert!(check(&world, "deploy:shop-eu", Store("shop-eu-web")).is_ok());
    assert!(check(&world, "deploy:library", Store("docker.io/library/nginx")).is_err());
    let refused = check(&world, "deploy:shop", Store("shop-eu-web")).unwrap_err();
    assert!(refused.contains("deploy:shop-eu") && refused.contains("push:shop-eu-web"), "{refused}");
}

#[test]
fn a_project_of_compose_keeps_its_names() {
    let mut world = create_world();
    assert!(check(&world, "deploy:shop", Store("shop-us-web")).is_ok());
    let mut spec = job("web:1", 1, 1);
    spec.run = Some(Run::default());
    spec.labels.insert("com.docker.compose.project".to_owned(), "shop-us".to_owned());
    world.request(Command::Run { name: "web".to_owned(), spec: Arc::new(spec), node: None }).unwrap();
    assert!(check(&world, "deploy:shop", Store("shop-us-web")).is_err());
    // Docker Hub's `shop-us/web` is somebody else's image.
    assert!(
        !may_refresh_image(&world.state, "shop-us/web:1")
            && !may_refresh_image(&world.state, "docker.io/shop-eu/web")
    );
    assert!(
        ["shop-eu", "other/web", "r.test/shop-eu/web"]
            .iter()
            .all(|name| may_refresh_image(&world.state, name))
    );
}

#[test]
fn other_registries_need_a_permit_and_their_copies_an_admin() {
    let mut world = create_world();
    set_registry(&mut world, "default.test", false);
    assert!(check(&world, "deploy:shop", Push("default.test/shop/web")).is_ok());
    let login = RegistryLogin { user: "ann".into(), password: b"sealed".to_vec().into() };
    world.propose(Command::LogIn { host: "default.test".into(), login }).unwrap();
    let with_permit =
        [Push("default.test/shop/web"), Push("r.test/shop/web:1"), Push("shop/web"), Repository("base")];
    for write in with_permit {
        assert!(check(&world, "deploy:shop", write).unwrap_err().contains("wharf permit add"), "{write:?}");
    }
    let allowed =
        ["push:default.test/shop/*", "push:r.test/shop/web", "push:docker.io/shop/web", "push:base"];
    permit(&mut world, "shop", &allowed);
    for write in with_permit {
        assert!(
            check(&world, "deploy:shop", write).is_ok() && check(&world, "deploy:blog", write).is_err(),
            "{write:?}"
        );
    }
    permit(&mut world, "*", &["all"]);
    for write in [
        Repository("docker/images"),
        Repository("docker/docker.io/library/nginx"),
        Repository("docker.io/library/nginx"),
        Repository("reg_5000/app"),
        Push("own:5000/docker/docker.io/library/nginx"),
        Store("r.test/shop/web"),
        Store("a;b"),
    ] {
        assert!(check(&world, "deploy:*", write).is_err(), "{write:?}");
    }
}

fn permit(world: &mut World, stacks: &str, allowed: &[&str]) {
    let permit = Permit {
        stacks: stacks.parse().unwrap(),
        allowed: allowed.iter().map(ToString::to_string).collect(),
    };
    world
        .propose(Command::StoreAccess {
            name: stacks.into(),
            expected_version: 0,
            value: Box::new(AccessValue::Permit(permit)),
        })
        .unwrap();
}
