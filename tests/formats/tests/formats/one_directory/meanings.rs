//! Tests that a relative mount keeps its meaning, whichever client applies the stack.

use std::{fs, path::PathBuf};

use tempfile::TempDir;
use wharf_client::{LoadInput, project::Loader};
use wharf_model::{Mount, MountKind};
use wharf_proto::v1::{OfferedMount, offered_mount::Content};

use super::cluster::{Cluster, STACK};

struct Site {
    cluster: Cluster,
    project: PathBuf,
    _root: TempDir,
}

impl Site {
    /// Creates a project with a page. Each service has a name, and its settings.
    fn create(services: &[(&str, &str)]) -> Self {
        let root = tempfile::tempdir().unwrap();
        let project = root.path().join("project");
        fs::create_dir_all(project.join("html")).unwrap();
        let lines = services
            .iter()
            .map(|(name, keys)| format!("  {name}: {{image: app, network_mode: none, {keys}}}\n"));
        let text = format!("name: {STACK}\nservices:\n{}", Vec::from_iter(lines).concat());
        fs::write(project.join("compose.yaml"), text).unwrap();
        let site = Site { cluster: Cluster::new(root.path()), project, _root: root };
        site.write_page("first");
        site
    }

    fn write_page(&self, text: &str) {
        fs::write(self.project.join("html/page"), text).unwrap();
    }

    /// Applies the project, after `change` has seen each of its offers.
    fn apply_with(&mut self, change: impl FnMut(&mut OfferedMount)) {
        let input = LoadInput {
            files: vec!["compose.yaml".into()],
            working_dir: self.project.clone(),
            ..LoadInput::default()
        };
        let mut spec = Loader::local().load_stack(&input).unwrap().spec;
        spec.project.as_mut().unwrap().mounts.iter_mut().for_each(change);
        self.cluster.apply(spec);
    }

    fn apply(&mut self) {
        self.apply_with(|_| {});
    }

    /// Applies the project as a client of feature level 6 does, which does not report the content.
    fn apply_with_old_client(&mut self) {
        self.apply_with(|offer| offer.set_content(Content::Unknown));
    }

    fn list_mounts(&self, service: &str) -> Vec<Mount> {
        self.cluster.find_service(service).spec.template.container.mounts.clone()
    }
}

#[test]
fn a_read_only_mount_stays_so_if_updates_overlap() {
    for (deploy, stays) in [
        ("x-wharf-canary: 30%", true),
        ("update_config: {order: start-first}", true),
        ("update_config: {order: stop-first}", false),
    ] {
        // The volume of another service would make the mount writable, too.
        let web = format!("volumes: ['./html:/www'], deploy: {{{deploy}}}");
        let mut site = Site::create(&[("web", &web), ("other", "volumes: ['./html:/www']")]);
        site.apply_with_old_client();
        for page in ["second", "third"] {
            let before = site.list_mounts("web");
            site.write_page(page);
            site.apply();
            let mounts = site.list_mounts("web");
            assert_ne!(mounts, before, "{deploy}: the new page is missing");
            assert_eq!(mounts[0].read_only, stays, "{deploy}: {mounts:?}");
        }
    }
}

#[test]
fn an_old_client_keeps_an_unwritten_directory() {
    let mut site = Site::create(&[("web", "volumes: ['./html:/www']")]);
    site.apply();
    let before = site.list_mounts("web");
    site.apply_with_old_client();
    assert_eq!(site.list_mounts("web"), before);

    site.write_page("second");
    site.apply_with_old_client();
    let mounts = site.list_mounts("web");
    assert!(matches!(mounts[0].kind, MountKind::Directory(_)) && !mounts[0].read_only, "{mounts:?}");
    assert_ne!(mounts, before, "the new page is missing");
}

#[test]
fn a_directory_that_is_used_in_place_contains_its_inner_paths_and_stays() {
    let mut site = Site::create(&[
        ("web", "volumes: ['./html:/www', './shared:/shared']"),
        ("writer", "volumes: ['./html/new:/out', './shared:/shared']"),
    ]);
    site.apply_with(|offer| {
        if offer.source == "./html" {
            "a1".clone_into(&mut offer.node);
        }
    });
    let before = ["web", "writer"].map(|service| site.list_mounts(service));
    let inner = before[1].iter().find(|mount| mount.target == "/out").unwrap();
    let MountKind::Directory(inner) = &inner.kind else { panic!("{before:?}") };
    assert_eq!(
        (inner.volume.as_str(), inner.subpath.as_str(), inner.is_in_place),
        ("shop_dir.html", "new", true)
    );

    // Only the first apply locates the directory.
    site.write_page("second");
    site.apply();
    assert_eq!(["web", "writer"].map(|service| site.list_mounts(service)), before);
    for service in ["web", "writer"] {
        assert_eq!(site.cluster.list_tasks(service).len(), 1, "{}", site.cluster.describe());
    }
}
