//! Decides whether a relative bind mount is uploaded as read-only files, or remains a path of the node.
//!
//! This applies to the mounts that do not become volumes (see `directories`): read-only mounts, mounts with
//! `x-wharf-from`, and mounts from before feature level 7. The client's *offer* for a mount has its *source*
//! (such as `./data`), and suggests a `Meaning`:
//!
//! * `Project`: upload the files, and mount them read-only.
//! * `Node`: use the path on the node.
//! * `Copy`: use the path on the node. If it is missing there, it begins as a copy of the files.
//!
//! Unless the Compose file chooses the meaning (`is_chosen`), the mount's previous meaning wins, because a
//! node may have its data.
//!
//! A project is *relocated* if it was read from a repository or from the cluster. Its absolute paths are made
//! up.

use std::{collections::BTreeSet, path::Path};

use wharf_model::{Mount, MountKind, Service, ServiceName, TaskState};
use wharf_proto::{
    project::RELOCATED_ROOTS,
    v1::{OfferedMount, offered_mount::Meaning},
};
use wharf_replicated::state::State;

/// Meaning of a mount.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision<'a> {
    /// The files are uploaded with the stack. `previous` is the version that the service has now.
    Upload { previous: Option<&'a str> },
    /// The mount is a path of the node.
    KeepOnNode { path: &'a str, initial: Initial<'a>, note: Option<NoteParts> },
}

/// Files with which a path begins on a node that does not have it.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Initial<'a> {
    Nothing,
    /// The files of the request.
    Offered,
    /// The version of initial files that the service has already. A new version would replace the service's
    /// tasks without any effect, because the path exists on their nodes.
    Kept(&'a str),
}

/// Earlier meanings of a stack's mounts.
pub(super) struct PreviousMounts<'a> {
    state: &'a State,
    stack: &'a str,
    /// Paths that the stack's tasks may have used on nodes.
    node_paths: BTreeSet<&'a str>,
    /// Made-up root directory of the new project, if it is relocated.
    relocated_root: Option<&'a str>,
}

impl<'a> PreviousMounts<'a> {
    pub(super) fn new(state: &'a State, stack: &'a str, relocated_root: Option<&'a str>) -> Self {
        let mut node_paths: BTreeSet<&str> =
            state.directories_of_stack(stack).map(|key| &*key.source).collect();
        for service in state.services_of(stack).filter(|service| !has_only_failed_attempts(state, service)) {
            node_paths.extend(service.spec.template.container.mounts.iter().filter_map(find_node_path));
        }
        PreviousMounts { state, stack, node_paths, relocated_root }
    }

    /// Returns the mount that the service of an offer has now at its target.
    pub(super) fn find_mount(&self, offer: &OfferedMount) -> Option<&'a Mount> {
        let service = self.state.service_named(&ServiceName::new(self.stack, &offer.service))?;
        service.spec.template.container.mounts.iter().find(|mount| mount.target == offer.target)
    }

    /// Returns the node path of an offer, if tasks may have used that path before. `path` is the absolute
    /// path of the offer's source in the request.
    pub(super) fn find_known_path(&self, offer: &OfferedMount, path: &str) -> Option<&'a str> {
        let previous_path = self.find_mount(offer).and_then(find_node_path);
        self.node_paths.get(self.choose_path(offer, previous_path, path)).copied()
    }

    /// Returns the paths in which the stack may have data on nodes.
    pub(super) fn list_data_paths(&self) -> BTreeSet<&'a str> {
        let services = self.state.services_of(self.stack);
        let mounted = services.flat_map(|service| service.spec.template.container.data_directories());
        let recorded = self.state.directories_of_stack(self.stack).map(|key| &*key.source);
        mounted.chain(recorded).filter(|path| self.node_paths.contains(path)).collect()
    }

    /// Decides about a mount. `path` is the absolute path of its source in the request.
    pub(super) fn decide<'b>(&self, offer: &OfferedMount, path: &'b str) -> Decision<'b>
    where
        'a: 'b,
    {
        let service = self.state.service_named(&ServiceName::new(self.stack, &offer.service));
        let container = service.map(|service| &service.spec.template.container);
        let previous =
            container.and_then(|found| found.mounts.iter().find(|mount| mount.target == offer.target));
        let uploaded_version = previous.and_then(|mount| match &mount.kind {
            MountKind::Project { source, version } if *source == offer.source => Some(version.as_str()),
            _ => None,
        });
        let previous_path = previous.and_then(find_node_path);
        let path = self.choose_path(offer, previous_path, path);
        let may_have_data = self.node_paths.contains(path);
        let suggests_upload = offer.meaning() == Meaning::Project;
        let is_uploaded = if offer.is_chosen {
            suggests_upload
        } else {
            // Uploaded files remain uploaded, and a path that tasks have used remains a path of the node.
            uploaded_version.is_some() || (suggests_upload && !may_have_data)
        };
        if is_uploaded {
            return Decision::Upload { previous: uploaded_version };
        }
        // The mount is a path of the node. Decide on its initial files, and on a note for the plan. An
        // unchanged mount gets no new initial files, because they would replace its tasks.
        let is_unchanged = may_have_data && previous_path == Some(path);
        let initial = match container.and_then(|found| found.initial_files.get(&offer.target)) {
            Some(version) if previous_path == Some(path) => Initial::Kept(version),
            _ if offer.meaning() == Meaning::Copy && !is_unchanged => Initial::Offered,
            _ => Initial::Nothing,
        };
        let abandoned_path = previous
            .and_then(Mount::data_directory)
            .filter(|old| *old != path && self.node_paths.contains(old));
        let note = match abandoned_path {
            Some(old) => {
                let fact = format!(
                    "{} is now {path} on the node, and the data in {old} stays there; to keep using it, mount {old}",
                    offer.source
                );
                Some((fact, ""))
            }
            None => explain_node_path(offer, path, &initial),
        };
        Decision::KeepOnNode { path, initial, note }
    }

    /// Returns the absolute path for an offer: the path in the request, or the mount's previous path if
    /// `is_same_place`.
    fn choose_path<'p>(
        &self,
        offer: &OfferedMount,
        previous: Option<&'p str>,
        requested: &'p str,
    ) -> &'p str {
        match previous {
            Some(previous) if self.is_same_place(previous, offer) => previous,
            _ => requested,
        }
    }

    /// Returns whether the node path `previous` belongs to the offered source, and differs only because the
    /// project has switched between a local directory and a repository. For example, `./data` was
    /// `/home/a/shop/data`, and is now `/var/lib/wharf/projects/shop/data`.
    fn is_same_place(&self, previous: &str, offer: &OfferedMount) -> bool {
        let previous = Path::new(previous);
        let has_moved = match self.relocated_root {
            Some(root) => !previous.starts_with(root),
            None => previous.starts_with(RELOCATED_ROOTS),
        };
        let names = remove_dots(&offer.source);
        has_moved && !names.is_empty() && previous.ends_with(names)
    }
}

/// Returns the part of a source that does not depend on the place of the Compose file: `data/db` for
/// `../data/db`.
pub(super) fn remove_dots(source: &str) -> String {
    Vec::from_iter(source.split('/').filter(|name| !matches!(*name, "." | ".."))).join("/")
}

fn find_node_path(mount: &Mount) -> Option<&str> {
    if let MountKind::Bind { source, .. } = &mount.kind { Some(source) } else { None }
}

/// Returns whether no task of a service has started, and nodes have rejected at least one. That happens if a
/// user has forgotten a file of the project. The service's paths then do not count as used, so that adding
/// the file repairs the service.
///
/// It is false for a stack without a stored project, which an older version of Wharf has applied. The mounts
/// of such a stack keep their meaning in any case.
fn has_only_failed_attempts(state: &State, service: &Service) -> bool {
    // In the states before `Starting`, a task's container has not been started.
    let states = || state.tasks_of(service.id).map(|task| task.status.state);
    state.project_version(&service.name.stack).is_some()
        && states().any(|state| state == TaskState::Rejected)
        && states().all(|state| state == TaskState::Rejected || state < TaskState::Starting)
}

/// A note's fact, and the explanation that similar notes share, which may be empty.
type NoteParts = (String, &'static str);

fn explain_node_path(offer: &OfferedMount, path: &str, initial: &Initial<'_>) -> Option<NoteParts> {
    let OfferedMount { source, reason, .. } = offer;
    let start = format!("{source} is the path {path} of the node");
    Some(match (offer.meaning(), initial) {
        // An offer without a reason comes from `x-wharf-from: node`, so the user needs no note.
        (Meaning::Node, _) if reason.is_empty() => return None,
        (_, Initial::Offered) => (
            format!("{start}, because {reason}"),
            "A node that lacks it gets a copy of the project's files, but no later changes; for the project's files, set \
             x-wharf-from: project",
        ),
        (Meaning::Node, _) => (format!("{start}, because {reason}"), ""),
        (Meaning::Copy | Meaning::Project, _) => {
            (format!("{start}, as before; for the project's files, set x-wharf-from: project"), "")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::test_commands::{apply_shop, execute};
    use wharf_model::{ServiceSpec, Submounts};

    /// Returns a state in which the service `shop/web` mounts a path of its node at `/data`.
    fn create_state(source: &str) -> State {
        let source = source.to_owned();
        let kind = MountKind::Bind {
            source,
            create_host_path: true,
            propagation: None,
            submounts: Submounts::Included,
        };
        let mut web = ServiceSpec::default();
        web.template.container.mounts = vec![Mount { kind, target: "/data".to_owned(), read_only: false }];
        let mut state = State::default();
        execute(&mut state, apply_shop([("web", web)]));
        state
    }

    fn offer(service: &str, meaning: Meaning) -> OfferedMount {
        let service = service.to_owned();
        let target = "/data".to_owned();
        let source = "./data".to_owned();
        OfferedMount { service, target, source, meaning: meaning.into(), ..OfferedMount::default() }
    }

    #[test]
    fn a_path_of_a_node_stays_one_until_the_user_chooses() {
        let path = "/home/a/shop/data";
        let state = create_state("/home/a/shop/data");
        let past = PreviousMounts::new(&state, "shop", None);
        // A new service of the stack shares the path.
        for offer in
            [offer("web", Meaning::Project), offer("web", Meaning::Copy), offer("new", Meaning::Project)]
        {
            let decision = past.decide(&offer, path);
            assert!(
                matches!(decision, Decision::KeepOnNode { initial: Initial::Nothing, .. }),
                "{decision:?}"
            );
        }
        let chosen = OfferedMount { is_chosen: true, ..offer("web", Meaning::Project) };
        assert_eq!(past.decide(&chosen, path), Decision::Upload { previous: None });
    }

    #[test]
    fn data_stays_in_its_place_when_a_project_moves_to_a_repository_and_back() {
        let local = "/home/a/shop/data";
        let relocated = "/var/lib/wharf/projects/shop/data";
        for (old, new, root) in
            [(local, relocated, Some("/var/lib/wharf/projects/shop")), (relocated, local, None)]
        {
            let state = create_state(old);
            let decision =
                PreviousMounts::new(&state, "shop", root).decide(&offer("web", Meaning::Node), new);
            assert!(matches!(decision, Decision::KeepOnNode { path, .. } if path == old), "{decision:?}");
        }
        // The user may have moved the directory with its data, so another directory counts. The plan warns.
        let state = create_state(local);
        let decision =
            PreviousMounts::new(&state, "shop", None).decide(&offer("web", Meaning::Node), "/srv/shop/data");
        let Decision::KeepOnNode { path: "/srv/shop/data", note: Some((note, _)), .. } = decision else {
            panic!("{decision:?}")
        };
        assert!(note.contains("the data in /home/a/shop/data stays there"), "{note}");
    }
}
