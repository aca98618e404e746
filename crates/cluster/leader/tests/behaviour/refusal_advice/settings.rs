//! Causes of refusals that concern the settings of the cluster.

use super::{Case, Purpose, run};
use crate::world::World;
use std::sync::Arc;
use wharf_model::{
    AccessValue, Account, AccountKind, ConsoleSession, HolderRole, NotifyChange, RegistryRoles, Source,
    TargetSpec,
};
use wharf_replicated::command::{Command, SourceChange};

/// Name of the first object that `fill` creates.
pub(super) const FIRST_NAME: &str = "item0";

/// Creates objects until that is refused.
pub(super) fn fill(world: &mut World, create: impl Fn(&str) -> Command) -> Case {
    let mut commands = (0..2000).map(|number| create(&format!("item{number}")));
    Case::prepared(
        commands.find(|command| world.propose(command.clone()).is_err()).expect("there is a limit"),
    )
}

pub(super) fn store(name: &str, value: AccessValue) -> Command {
    Command::StoreAccess { name: name.to_owned(), value: Box::new(value), expected_version: 0 }
}

pub(super) fn set_registry(host: &str, is_own: bool) -> Command {
    let (default, cache) = (Some(is_own), Some(is_own));
    Command::SetRegistry { host: host.to_owned(), mirrors: None, plain_http: None, default, cache }
}

pub(super) fn create_source(name: &str, version: u64) -> Command {
    SourceChange::Set { source: Box::new(Source { name: name.into(), version, ..Source::default() }) }.into()
}

fn initialize(world: &mut World) {
    let [id, ca_cert, ca_key] = ["home", "certificate", "key"].map(str::to_owned);
    run(world, Command::InitCluster { id, ca_cert, ca_key, tokens: [].into() });
}

pub(super) fn act_in_restored_cluster(world: &mut World) -> Case {
    initialize(world);
    world.restore_backup(world.state.clone());
    Case { request: Box::new(|world| world.state.check_active("make backups")), purpose: Purpose::Prepares }
}

pub(super) fn open_console(world: &mut World) -> Case {
    let [hash, holder] = ["hash", "ann"].map(str::to_owned);
    let expires = world.now.plus_millis(3_600_000);
    let session = ConsoleSession { hash, role: HolderRole::User, holder, expires, is_link: false };
    Case::prepared(Command::OpenConsoleSession { session, link: None })
}

pub(super) fn finish_rotation(world: &mut World) -> Case {
    initialize(world);
    Case::prepared(Command::FinishRotation { force: true })
}

pub(super) fn join_unknown_group(_: &mut World) -> Case {
    let account = Account {
        id: "ann".into(),
        kind: AccountKind::User,
        grants: Vec::new(),
        groups: ["team".to_owned()].into(),
        expires: None,
        secret: None,
        provider: String::new(),
        addresses: Vec::new(),
    };
    Case::prepared(store("ann", AccessValue::Account(account)))
}

pub(super) fn remove_own_registry(world: &mut World) -> Case {
    let host = "registry.test:5000".to_owned();
    run(world, set_registry(&host, /* is_own */ true));
    let roles = RegistryRoles { is_replicated: true, ..RegistryRoles::default() };
    run(world, Command::SetRegistryRoles { host: host.clone(), expected: None, roles });
    Case::prepared(Command::RemoveRegistry { host })
}

pub(super) fn fill_registries(world: &mut World) -> Case {
    fill(world, |host| Command::SetRegistry {
        host: host.to_owned(),
        mirrors: None,
        plain_http: Some(true),
        default: None,
        cache: None,
    })
}

pub(super) fn repeat_source(world: &mut World) -> Case {
    run(world, create_source("shop", 0));
    Case::replaced(create_source("shop", 0))
}

pub(super) fn fill_sources(world: &mut World) -> Case {
    fill(world, |name| create_source(name, 0))
}

pub(super) fn fill_targets(world: &mut World) -> Case {
    fill(world, |name| {
        let spec = Arc::new(TargetSpec { name: name.into(), ..TargetSpec::default() });
        Command::Notify { change: NotifyChange::Store { spec, replace: false } }
    })
}
