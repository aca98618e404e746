//! Provokes each kind of rejection that has remedies, follows each of them, and sees the trouble end.
//!
//! * `services`, `volumes`, `settings`: the causes
//! * `client`: the commands that `wharf` sends for a remedy
//! * `placement`: does the same for the reasons why a task gets no node

mod client;
mod placement;
mod services;
mod settings;
mod volumes;

use crate::world::World;
use std::{fs, panic, path::Path};
use wharf_replicated::{
    command::Command,
    state::{Rejection, RejectionKind},
};

/// What the advised command is for.
enum Purpose {
    /// The refused request succeeds afterwards.
    Prepares,
    /// It is what the user should have run.
    Replaces,
    /// It completes this command, which the text asks for in place of the refused one.
    Completes(Box<Command>),
}

type Request = Box<dyn Fn(&mut World) -> Result<(), Rejection>>;

/// Request that is refused.
struct Case {
    request: Request,
    purpose: Purpose,
}

impl Case {
    fn new(command: Command, purpose: Purpose) -> Self {
        Case { request: Box::new(move |world| world.request(command.clone()).map(drop)), purpose }
    }

    fn prepared(command: Command) -> Self {
        Case::new(command, Purpose::Prepares)
    }

    fn replaced(command: Command) -> Self {
        Case::new(command, Purpose::Replaces)
    }
}

/// Brings a cluster into the state for a refusal.
type Cause = fn(&mut World) -> Case;

/// Returns a cause for each remedy of a kind. A new kind does not compile without them.
fn list_causes(kind: RejectionKind) -> &'static [Cause] {
    use RejectionKind as Kind;
    match kind {
        Kind::ModeChange => &[services::change_mode],
        Kind::ExistingRun => &[services::repeat_run],
        Kind::ChangedRun => &[services::restart_run],
        Kind::RestartWithParameters => &[services::restart_job_with_parameter],
        Kind::NoParameters => &[services::queue_plain_job],
        Kind::MissingValue => &[services::omit_value],
        Kind::FullQueue => &[services::fill_queue],
        Kind::SuspendedJob => &[services::start_scaled_down_job, services::start_suspended_job],
        Kind::OldAgent => &[services::limit_port],
        Kind::DirectoriesInUse => &[services::move_used_directory],
        Kind::MissingExternalFile => &[services::use_external_secret],
        Kind::MissingExternalNetwork => &[services::use_external_network],
        Kind::UndeclaredNetwork => &[services::use_undeclared_network, services::run_in_unknown_network],
        Kind::UnknownNetwork => &[services::connect_to_unknown_network],
        Kind::MissingExternalVolume => &[volumes::use_external_volume],
        Kind::OtherDriver => &[volumes::change_driver],
        Kind::OtherOptions => &[volumes::change_options],
        Kind::OtherClusterSpec => &[volumes::change_cluster_spec],
        // Its remedies need restic and quotas. `tests/tests/clusters/volume_limits.rs` follows them.
        Kind::ChangedSizeLimit => &[],
        Kind::MissingDriverSecret => &[volumes::omit_secret_of_driver],
        Kind::MissingBackupSecret => &[volumes::omit_secret_of_backups],
        Kind::NoRepository => &[volumes::omit_repository],
        Kind::TakenVolumeName => &[volumes::undelete_beside_namesake, volumes::undelete_in_place_of_namesake],
        Kind::LiveCopy => &[volumes::remove_live_copy, volumes::remove_live_copy],
        Kind::OnlyCopy => &[volumes::remove_only_copy],
        Kind::CopyOfPlugin => &[volumes::remove_copy_of_plugin],
        Kind::UsedElsewhere => &[volumes::choose_empty_node],
        Kind::UsedOnLostNode => &[volumes::choose_beside_lost_task],
        Kind::UsedByRun => &[volumes::move_volume_of_run],
        Kind::RestoredElsewhere => &[volumes::restore_beside_lost_node],
        Kind::SwitchedFromLostNode => &[volumes::switch_from_lost_node],
        Kind::EmptySuccessor => &[volumes::replace_node_beside_copy],
        Kind::BetterCopy => &[volumes::choose_beside_copy],
        Kind::NeedlessFailover => &[volumes::choose_standby_of_healthy_writer],
        Kind::MovedPluginVolume => &[volumes::move_volume_of_plugin],
        Kind::MovedDirectory => &[volumes::move_directory_of_node],
        Kind::OtherDataOnTarget => &[volumes::move_onto_unwanted_data, volumes::move_onto_wanted_data],
        Kind::SplitData => &[volumes::move_split_data],
        Kind::NeededStandbyKey => &[volumes::remove_standby_key],
        Kind::WaitingCopy => &[volumes::pass_over_standby, volumes::pass_over_lost_standby],
        Kind::NeededArbiter => &[volumes::remove_arbiter],
        Kind::SilentCluster => &[settings::act_in_restored_cluster],
        Kind::NoConsoleHost => &[settings::open_console],
        Kind::NoRotation => &[settings::finish_rotation],
        Kind::MissingGroup => &[settings::join_unknown_group],
        Kind::ReplicatedRegistry => &[settings::remove_own_registry],
        Kind::TooManyRegistries => &[settings::fill_registries],
        Kind::ExistingSource => &[settings::repeat_source],
        Kind::TooManySources => &[settings::fill_sources],
        Kind::TooManyTargets => &[settings::fill_targets],
    }
}

/// Executes a command that must succeed, and lets the cluster follow it.
fn run(world: &mut World, command: Command) {
    let described = format!("{command:?}");
    world.request(command).unwrap_or_else(|refusal| panic!("{described}: {refusal}"));
    world.run_for(10_000);
    for node in Vec::from_iter(world.state.nodes().map(|node| node.id)) {
        world.delete_volumes(node);
    }
    world.run_for(10_000);
}

/// Provokes a refusal, and follows the remedy with this index, or else its only one.
fn follow(kind: RejectionKind, index: usize, cause: Cause) {
    let mut world = World::at_newest_level(3);
    let Case { request, purpose } = cause(&mut world);
    let refusal = request(&mut world).expect_err("the request is refused");
    let advice = refusal.advice().filter(|advice| advice.kind == kind);
    let remedies = &advice.unwrap_or_else(|| panic!("another refusal: {refusal}")).remedies;
    assert!(remedies.len() <= list_causes(kind).len(), "a remedy has no cause: {refusal}");
    let remedy = &remedies[index.min(remedies.len() - 1)];
    assert!(refusal.to_string().contains(&remedy.to_string()), "{refusal}");
    world.recreate_replica();
    if let Purpose::Completes(command) = &purpose {
        run(&mut world, Command::clone(command));
    }
    client::execute(&mut world, remedy);
    if matches!(purpose, Purpose::Prepares) {
        request(&mut world).unwrap_or_else(|next| panic!("after {remedy}: {next}"));
    }
}

#[test]
fn each_remedy_of_each_refusal_leads_on() {
    let mut failed = Vec::new();
    for kind in RejectionKind::ALL {
        for (index, cause) in list_causes(*kind).iter().enumerate() {
            println!("{kind:?} {index}");
            if panic::catch_unwind(|| follow(*kind, index, *cause)).is_err() {
                failed.push((kind, index));
            }
        }
    }
    assert!(failed.is_empty(), "{failed:?}");
}

/// Beginnings of the commands that only show something.
const QUERIES: &[&str] = &[
    "certificate ls",
    "describe ",
    "get ",
    "network ls",
    "network pool)",
    "notify silences",
    "rollout history",
    "rollout status",
    "source show",
    "status",
    "volume inspect",
];
/// Beginnings of other commands in handlers, each with the reason why it is only text.
const TEXTS: &[(&str, &str)] = &[
    ("run`", "it is only mentioned"),
    ("source deploy {name}", "it is the message of a deployment"),
    ("source rm NAME", "the leader refuses it as a matter of rights, like `TooManySources`"),
    ("volume move {name} --to NODE\"", "it is one of the reasons why a task cannot move with its memory"),
];

fn list_untyped_advice(directory: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(list_untyped_advice(&path));
            continue;
        }
        let source = fs::read_to_string(&path).unwrap();
        let code = source.lines().map(str::trim_start).filter(|line| !line.starts_with("//"));
        let code = Vec::from_iter(code).join("\n").replace("\\\n", "");
        let is_allowed = |command: &str| {
            QUERIES.iter().chain(TEXTS.iter().map(|(start, _)| start)).any(|start| command.starts_with(start))
        };
        let commands = code.split("wharf ").skip(1).filter(|command| !is_allowed(command));
        let commands = commands.chain(code.split("CommandLine::wharf").skip(1));
        found.extend(commands.map(|command| format!("{}: {command:.40}", path.display())));
    }
    found
}

#[test]
fn no_handler_advises_a_change_without_a_kind() {
    let found =
        list_untyped_advice(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../replicated/src/handlers"));
    assert!(found.is_empty(), "use `RejectionKind::advise` for {found:#?}");
}
