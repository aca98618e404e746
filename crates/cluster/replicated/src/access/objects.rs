//! Decides which volumes, networks, secrets, configs and containers a non-admin user may create, change or
//! use.
//!
//! The names of these objects are global, and each object belongs to one stack.
//!
//! * Changing an object needs the role `deploy` in its stack.
//! * Using an object of another stack needs a role there, or a permit such as `volume:NAME`.
//! * Creating an object must not squat on a name that another stack will need. Stacks name their objects
//!   `STACK_NAME`, so `shop_data` is reserved for the stack `shop`.

use super::{
    Action, Privilege, Refusal, Rights,
    containers::check_entry,
    find_file_owner, find_network_owner, find_service_owner, find_volume_owner,
    permits::{check_privileges, is_permitted},
    privileges::{list_network_privileges, list_volume_privileges},
};
use crate::state::State;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{
    AccessKind, AccessValue, BackupPolicy, ContainerSpec, FileKind, INGRESS_NETWORK, NetworkSpec,
    STACK_LABEL, Service, ServiceName, StackPattern, StackSpec, Volume, VolumeSpec,
    expand::{has_placeholder, may_expand_to},
    find_labelled_stack,
    level::Level,
};

/// Object that containers use by its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject<'a> {
    /// Volume with this name.
    Volume(&'a str),
    /// Network with this name.
    Network(&'a str),
    /// Secret or config.
    File(FileKind, &'a str),
}

/// Names a stack only if the user may see it.
fn describe_stack(rights: &Rights, stack: &str) -> String {
    if rights.allows(Action::Read, stack) { format!("stack {stack}") } else { "another stack".to_owned() }
}

impl<'a> Subject<'a> {
    /// Returns the stack of the object, or `None` if it does not exist.
    #[must_use]
    pub fn find_owner(self, state: &State) -> Option<&str> {
        match self {
            Subject::Volume(name) => state.volume(name).map(|volume| find_volume_owner(volume)),
            Subject::Network(name) => state.network(name).map(|network| find_network_owner(network)),
            Subject::File(kind, name) => state.file(kind, name).map(|file| find_file_owner(file)),
        }
    }

    /// Returns the stack that may declare and use the object, or `None` if it does not exist. A volume that
    /// only a node has listed is in no stack. If its name fits only one, the report must not lock that one
    /// out.
    pub(super) fn find_owner_for_use(self, state: &'a State) -> Option<&'a str> {
        if let Subject::Volume(name) = self
            && state.volume(name).is_some_and(|volume| volume.found)
            && let Some((stack, rest)) = name.split_once('_')
            && !rest.contains('_')
            && wharf_model::local_name::creating_node(name).is_none()
            && find_service_mounting(state, name).is_none_or(|service| *service.name.stack == *stack)
        {
            return Some(stack);
        }
        self.find_owner(state)
    }

    /// Returns whether this is a volume that only a node has listed, and whose name fits `stack`. It may fit
    /// others too: `shop_eu_data` can be of `shop` or `shop_eu`. Only an admin can tell.
    fn may_be_left_by(self, state: &State, stack: &str) -> bool {
        let Subject::Volume(name) = self else { return false };
        state.volume(name).is_some_and(|volume| volume.found)
            && name.strip_prefix(stack).is_some_and(|rest| rest.starts_with('_'))
            && find_service_mounting(state, name).is_none_or(|service| *service.name.stack == *stack)
    }

    fn get_kind_and_name(self) -> (&'static str, &'a str) {
        match self {
            Subject::Volume(name) => ("volume", name),
            Subject::Network(name) => ("network", name),
            Subject::File(FileKind::Secret, name) => ("secret", name),
            Subject::File(FileKind::Config, name) => ("config", name),
        }
    }

    /// Returns the privilege with which other stacks may use the object.
    #[must_use]
    pub fn to_privilege(self) -> Privilege {
        let (kind, name) = self.get_kind_and_name();
        Privilege::new(kind, name)
    }

    /// Checks that a user may change or remove the object. The command fails by itself if the object is
    /// missing.
    ///
    /// # Errors
    /// When the user may not deploy its stack.
    pub fn check_change(self, state: &State, rights: &Rights) -> Result<(), Refusal> {
        // The answer for a name of another stack does not tell whether the object exists.
        match self.find_owner(state).or_else(|| self.find_claimant(state, rights)) {
            Some(owner) => {
                rights.check_owner(Action::Deploy, owner).map_err(|refusal| self.explain(&refusal.0))
            }
            None => rights.check_anywhere(Action::Deploy),
        }
    }

    /// Checks that a user may create the object in a stack, or replace it if it exists. A new object must not
    /// take a name that another stack needs now or may need later.
    pub(super) fn check_creation(self, state: &State, rights: &Rights, stack: &str) -> Result<(), Refusal> {
        rights.check_creation(stack)?;
        if let Some(owner) = self.find_owner_for_use(state) {
            if rights.allows(Action::Deploy, owner) {
                return Ok(());
            }
            if self.may_be_left_by(state, stack) {
                let purpose = "data that a node has listed may be another stack's, so using it";
                return check_privileges(state, stack, purpose, &[self.to_privilege()]);
            }
            let owner = describe_stack(rights, owner);
            return Err(self.explain(&format!("the name is taken by {owner}: choose another one")));
        }
        let name = self.get_kind_and_name().1;
        // Only controllers give a secret or config a name with a slash, so no other stack can claim such a
        // name.
        if matches!(self, Subject::File(..)) && name.contains('/') {
            return Ok(());
        }
        let claimed = self.find_claimant(state, rights).filter(|other| !rights.allows(Action::Deploy, other));
        if let Some(other) = claimed {
            let other = describe_stack(rights, other);
            return Err(self.explain(&format!("the name is reserved for {other}: choose another one")));
        }
        // A stack that does not exist yet will also name its objects `STACK_NAME`. So a name with an
        // underscore must begin with a stack of the user.
        let mut prefixes = name.match_indices('_').map(|(end, _)| &name[..end]);
        if !name.contains('_') || prefixes.any(|prefix| rights.allows(Action::Deploy, prefix)) {
            return Ok(());
        }
        Err(self.explain(&format!(
            "a name with an underscore must begin with one of your stacks: choose {stack}_{name}"
        )))
    }

    /// Returns the stack for which the name of a missing object is reserved: the stack of a service that will
    /// mount a volume of this name, or else the stack that the name begins with.
    fn find_claimant(self, state: &'a State, rights: &Rights) -> Option<&'a str> {
        let name = self.get_kind_and_name().1;
        if let Subject::Volume(_) = self
            && let Some(service) = find_service_mounting(state, name)
        {
            return Some(find_service_owner(&service.name, &service.spec));
        }
        // Longer prefixes come first: `shop_eu_data` belongs to `shop_eu` rather than to `shop`.
        let mut prefixes = name.rmatch_indices('_').map(|(end, _)| &name[..end]);
        prefixes.find(|stack| state.stack(stack).is_some() || rights.allows(Action::Deploy, stack))
    }

    /// Checks that a user may give the object to a container or volume of a stack.
    pub(crate) fn check_use(self, state: &State, rights: &Rights, stack: &str) -> Result<(), Refusal> {
        match self.find_owner_for_use(state) {
            Some(owner) if owner == stack && self.find_owner(state) != Some(stack) => {
                rights.check(Action::Deploy, stack)
            }
            Some(_) => self.check_access(state, rights, Action::Deploy, stack, "the change"),
            None if is_permitted(state, stack, &self.to_privilege()) => Ok(()),
            None => self.check_creation(state, rights, stack),
        }
    }

    /// Checks that a user may reach the object through a container of `stack`. `purpose` begins the error
    /// message.
    ///
    /// Either `stack` has a permit for the object itself, or both of these hold:
    ///
    /// * The user may take `action` in the object's stack.
    /// * `stack` has permits for the object's privileges, such as a volume that is a directory of the node.
    pub(super) fn check_access(
        self,
        state: &State,
        rights: &Rights,
        action: Action,
        stack: &str,
        purpose: &str,
    ) -> Result<(), Refusal> {
        let has_role_for_object = self.find_owner(state).is_none_or(|owner| rights.allows(action, owner));
        let of_settings = self.list_privileges(state);
        if has_role_for_object && of_settings.iter().all(|privilege| is_permitted(state, stack, privilege)) {
            return Ok(());
        }
        let checked = check_privileges(state, stack, purpose, &[self.to_privilege()]);
        // A permit for the stack's own object would look harmless, and allow these settings. The state stores
        // some refusals, so their text depends on the level.
        let is_own = has_role_for_object && self.find_owner(state) == Some(stack);
        if checked.is_err() && is_own && state.level() >= Level::STORED_AUTHORITY {
            return check_privileges(state, stack, purpose, &of_settings);
        }
        checked
    }

    /// Returns the privileges of the object's own settings.
    pub(super) fn list_privileges(self, state: &State) -> Vec<Privilege> {
        let privileges = match self {
            Subject::Volume(name) => state.volume(name).map(|volume| list_volume_privileges(&volume.spec)),
            Subject::Network(name) => state
                .network(name)
                .map(|network| list_network_privileges(name, &network.spec, state.subnet_pool())),
            Subject::File(..) => None,
        };
        privileges.unwrap_or_default()
    }

    pub(super) fn explain(self, reason: &str) -> Refusal {
        let (kind, name) = self.get_kind_and_name();
        Refusal::new(format!("{kind} {name}: {reason}"))
    }
}

/// Returns a service whose mounts may name a volume. The volume need not exist, because a node only creates
/// it for the first task.
fn find_service_mounting<'a>(state: &'a State, volume: &str) -> Option<&'a Arc<Service>> {
    let may_name_volume = |service: &Service, mounted: &str| match mounted.split_once("{{") {
        // A name such as `data-{{.Task.Slot}}` reserves all names that begin with `data-`, but only in an
        // admin's spec. The volumes of a user's tasks are checked when the tasks are placed
        // (`check_late_volume`).
        Some((prefix, _)) => {
            service.spec.author.is_admin() && !prefix.is_empty() && volume.starts_with(prefix)
        }
        None => mounted == volume,
    };
    state.services().find(|service| {
        service.spec.template.container.volume_names().any(|mounted| may_name_volume(service, mounted))
    })
}

/// Checks the objects that a container names. `stack` is its owner, and `name` its service.
pub(super) fn check_references(
    state: &State,
    rights: &Rights,
    stack: &str,
    name: &ServiceName,
    container: &ContainerSpec,
) -> Result<(), Refusal> {
    for volume in container.volume_names() {
        check_volume_use(state, rights, stack, name, volume)?;
    }
    let networks = container.networks.keys().map(|network| Subject::Network(network));
    let files = container.files.iter().map(|file| Subject::File(file.kind, &file.source));
    networks.chain(files).try_for_each(|subject| subject.check_use(state, rights, stack))?;
    // A process in shared namespaces, or a command with `exec_in`, reaches the other container's files and
    // sockets. So the user must be allowed to enter that container, in every version of its template.
    for other in container.shared_namespaces.services().chain(container.exec_in.as_deref()) {
        let other = ServiceName::new(&name.stack, other);
        match state.service_named(&other) {
            Some(service) => service
                .templates
                .values()
                .try_for_each(|template| check_entry(state, rights, service, &template.spec.container))?,
            // A standalone container must not refer to a missing container, because another user could create
            // one of this name later.
            None if container.is_standalone() => {
                return Err(Refusal::new(format!("there is no container {other}")));
            }
            None => {}
        }
    }
    Ok(())
}

/// Checks the use of a volume whose name may have placeholders. Their values are not known yet, so the text
/// before the first one has to decide.
fn check_volume_use(
    state: &State,
    rights: &Rights,
    stack: &str,
    service: &ServiceName,
    name: &str,
) -> Result<(), Refusal> {
    if !has_placeholder(name) {
        return Subject::Volume(name).check_use(state, rights, stack);
    }
    // A placeholder without a value stays in the name, and the name becomes part of a path on the node. So a
    // slash is rejected even inside a placeholder.
    if name.contains('/') {
        return Err(
            Subject::Volume(name).explain("a name must not contain a slash, also not in a placeholder")
        );
    }
    // This placeholder's value is known already, and begins with the stack.
    let name = name.replace("{{.Service.Name}}", &format!("{}_{}", service.stack, service.service));
    let prefix = name.split("{{").next().unwrap_or_default();
    if !prefix.starts_with(&format!("{stack}_")) {
        return Err(
            Subject::Volume(&name).explain(&format!("a name with placeholders must begin with {stack}_"))
        );
    }
    // The placeholders can produce the name of any existing volume with this prefix.
    let matching = state.volumes().filter(|volume| volume.name.starts_with(prefix));
    for volume in matching.map(|volume| Subject::Volume(&volume.name)) {
        let checked = volume.check_use(state, rights, stack);
        checked.map_err(|refusal| hide_match(state, rights, &name, volume, refusal))?;
    }
    Ok(())
}

/// Replaces the refusal of a volume that the user may not see, and has not named, but that `pattern` matches.
fn hide_match(
    state: &State,
    rights: &Rights,
    pattern: &str,
    volume: Subject<'_>,
    refusal: Refusal,
) -> Refusal {
    if volume.find_owner(state).is_none_or(|owner| rights.allows(Action::Read, owner)) {
        return refusal;
    }
    Subject::Volume(pattern)
        .explain("it also fits a volume of another stack: begin it with a longer fixed text")
}

/// Checks a volume that a user creates or declares in a stack.
pub(crate) fn check_volume(
    state: &State,
    rights: &Rights,
    stack: &str,
    name: &str,
    spec: &VolumeSpec,
) -> Result<(), Refusal> {
    if spec.external {
        return Subject::Volume(name).check_use(state, rights, stack);
    }
    if has_placeholder(name) {
        // Such a name creates no volume. It gives its backups to existing ones, which may be of no stack.
        let matching =
            state.volumes().filter(|volume| may_expand_to(name, &volume.name, /* allow_empty */ true));
        for volume in matching.filter(|volume| volume.follows_patterns_of(stack)) {
            let volume = Subject::Volume(&volume.name);
            volume
                .check_change(state, rights)
                .map_err(|refusal| hide_match(state, rights, name, volume, refusal))?;
        }
    } else {
        Subject::Volume(name).check_creation(state, rights, stack)?;
    }
    check_privileges(state, stack, &format!("volume {name}"), &list_volume_privileges(spec))?;
    let secrets = spec.csi.iter().flat_map(|csi| csi.secrets.values());
    secrets
        .map(|name| Subject::File(FileKind::Secret, name))
        .try_for_each(|secret| secret.check_use(state, rights, stack))?;
    spec.find_wanted_backup().map_or(Ok(()), |policy| check_backup_policy(state, rights, stack, policy))
}

/// Checks that a non-admin user may use a repository and its secrets for the volumes of a stack.
///
/// # Errors
/// When a permit is missing.
pub fn check_backup_policy(
    state: &State,
    rights: &Rights,
    stack: &str,
    policy: &BackupPolicy,
) -> Result<(), Refusal> {
    check_privileges(state, stack, "the backup", &[to_backup_privilege(policy)])?;
    policy
        .secrets
        .values()
        .try_for_each(|name| Subject::File(FileKind::Secret, name).check_use(state, rights, stack))
}

/// Returns the privilege to use the repository of a policy.
pub(crate) fn to_backup_privilege(policy: &BackupPolicy) -> Privilege {
    // Users could fill the cluster's repository, so it needs a permit like any other.
    let repository = if policy.uses_cluster_repository() { "cluster" } else { policy.repository.as_str() };
    Privilege::new("backup", repository)
}

/// Checks a network that a user creates or declares in a stack.
pub(crate) fn check_network(
    state: &State,
    rights: &Rights,
    stack: &str,
    name: &str,
    spec: &NetworkSpec,
) -> Result<(), Refusal> {
    if spec.external {
        return Subject::Network(name).check_use(state, rights, stack);
    }
    if name == INGRESS_NETWORK {
        return rights.check_anywhere(Action::Manage);
    }
    Subject::Network(name).check_creation(state, rights, stack)?;
    let privileges = list_network_privileges(name, spec, state.subnet_pool());
    check_privileges(state, stack, &format!("network {name}"), &privileges)
}

/// Returns whether an account may deploy the stack `owner`, but not `stack`.
pub(crate) fn has_other_users(state: &State, owner: &str, stack: &str) -> bool {
    let records = state.access_records(AccessKind::Account);
    let mut all_rights = records.filter_map(|record| match &record.value {
        AccessValue::Account(account) => Some(Rights::of_account(state, account)),
        _ => None,
    });
    all_rights.any(|rights| rights.allows(Action::Deploy, owner) && !rights.allows(Action::Deploy, stack))
}

/// Makes the networks of `spec` external that another stack declares already, because Docker Compose lets
/// projects share a network by its name. Returns their names with those stacks. A network stays as it is, and
/// is later refused, if its stack has other users, who may have created it to reach the services of `spec`.
pub fn share_declared_networks(
    state: &State,
    rights: &Rights,
    spec: &mut StackSpec,
) -> Vec<(String, String)> {
    let mut shared = Vec::new();
    for (name, wanted) in spec.networks.iter_mut().filter(|(_, wanted)| !wanted.external) {
        if let Some(network) = state.network(name)
            && let Some(owner) = network.stack.as_deref().filter(|owner| *owner != spec.name)
            && rights.allows(Action::Deploy, owner)
            && !has_other_users(state, owner, &spec.name)
            // The services would silently get a way out that their file denies them.
            && (network.spec.internal || !wanted.internal)
        {
            *wanted = NetworkSpec { external: true, ..NetworkSpec::default() };
            shared.push((name.clone(), owner.to_owned()));
        }
    }
    shared
}

/// Checks the volumes that adopt existing storage of a CSI driver by its id (`x-wharf-id`). No other volume
/// may use the same storage, which would then have two writers.
pub(crate) fn check_existing_ids<'a>(
    state: &State,
    volumes: impl Iterator<Item = (&'a str, &'a VolumeSpec)>,
) -> Result<(), Refusal> {
    let mut declared = BTreeSet::new();
    for (name, spec) in volumes.filter(|(_, spec)| !spec.external) {
        let Some(id) = spec.find_existing_id() else { continue };
        let uses_same_storage = |volume: &Volume| {
            // The handle has the id of the storage that the driver has provided.
            let handle = volume.csi.as_ref().and_then(|csi| csi.storage.handle.as_ref());
            volume.spec.driver == spec.driver
                && (volume.spec.find_existing_id() == Some(id)
                    || handle.is_some_and(|handle| handle.id == id))
        };
        let is_declared_twice = !declared.insert((&spec.driver, id));
        let is_unchanged = state.volume(name).is_some_and(|volume| uses_same_storage(volume));
        if !is_unchanged && (is_declared_twice || state.volumes().any(|volume| uses_same_storage(volume))) {
            return Err(Subject::Volume(name).explain(&format!(
                "another volume has the id {id:.80?} of its x-wharf-id: use that volume with external: true"
            )));
        }
    }
    Ok(())
}

/// Assigns a new object to a stack by a label, so that its creator may use it. Does nothing if the labels
/// already name a stack, or the creator is an admin.
///
/// The stack is the beginning of the object's name (`shop` for `shop_data`), if the creator may deploy that
/// stack. Otherwise it is derived from the first pattern of stacks that the creator may deploy.
pub fn label_with_stack(rights: &Rights, name: &str, labels: &mut BTreeMap<String, String>) {
    if rights.is_admin() || find_labelled_stack(labels).is_some() {
        return;
    }
    let mut prefixes = name.match_indices('_').map(|(end, _)| &name[..end]);
    let named = prefixes.find(|stack| rights.allows(Action::Deploy, stack)).map(str::to_owned);
    let from_first_pattern = || rights.list_patterns(Action::Deploy).next().map(StackPattern::choose_stack);
    if let Some(stack) = named.or_else(from_first_pattern) {
        labels.insert(STACK_LABEL.to_owned(), stack);
    }
}
