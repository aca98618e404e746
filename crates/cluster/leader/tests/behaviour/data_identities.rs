//! Names and paths that are used again. Backups, restore points and rollbacks stay with their own data.

use crate::{
    access::{add_user, parse_rights, permit},
    data_rollbacks::create_writer,
    default_backups::{DAY, describe_omissions, list_due, set_repository},
    random::read_seed,
    standbys::report_volumes,
    world::{World, spec::modify},
};
use proptest::prelude::*;
use std::{collections::BTreeMap, sync::Arc};
use wharf_leader::releases::create_undo;
use wharf_model::{
    DataFinding, DeletedVolumeReport, FailureAction, NodeDescription, PointData, Run, STACK_LABEL,
    ServiceName, ServiceSpec, StackSpec, Volume, VolumeSpec, find_volume_owner, ids::NodeId, level::Level,
};
use wharf_replicated::{
    access::{Action, Rights},
    backup::{
        StoredBackup, describe_backup_owner, list_cluster_names, list_latest_candidates,
        list_paths_to_measure, list_volume_points,
    },
    command::Command,
    handlers::check_command,
};

const NAME: &str = "pgdata";
const STACKS: [&str; 2] = ["bank", "shop"];
const PATH: &str = "/srv/db";
const MINUTE: u64 = 60_000;

/// Returns a cluster of two nodes in which Ann may deploy `shop`.
fn create_world(level: Level) -> World {
    let mut world = World::with_nodes(2);
    let (id, ca_cert, ca_key) = ("own".to_owned(), String::new(), String::new());
    world.propose(Command::InitCluster { id, ca_cert, ca_key, tokens: Default::default() }).unwrap();
    world.propose(Command::RaiseLevel { to: level }).unwrap();
    for node in Vec::from_iter(world.state.nodes().cloned()) {
        let description = NodeDescription { keeps_points: true, ..(*node.description).clone() };
        world.propose(Command::DescribeNode { node: node.id, description }).unwrap();
        report_volumes(&mut world, node.id, &[]);
        world.propose(Command::ReportDeletedVolumes { node: node.id, volumes: Some(Vec::new()) }).unwrap();
    }
    world.agents.values_mut().for_each(|agent| agent.finding = Some(DataFinding::Written));
    add_user(&mut world, "ann", "deploy:shop", &[]);
    world
}

/// Returns the command that applies the stack `bank`, which declares `volumes`.
fn create_bank(db: ServiceSpec, volumes: &[&str], external: bool) -> Command {
    let declare = |name: &&str| ((*name).to_owned(), VolumeSpec { external, ..VolumeSpec::default() });
    let spec = StackSpec {
        name: "bank".to_owned(),
        services: [("db".to_owned(), db)].into(),
        volumes: volumes.iter().map(declare).collect(),
        ..StackSpec::default()
    };
    Command::ApplyStack { spec, expected_version: None }
}

fn run(world: &mut World, command: Command) {
    world.request(command).unwrap();
    world.run_for(MINUTE);
    world.recreate_replica();
}

fn apply_bank(world: &mut World, image: &str, volume: &str) {
    run(world, create_bank(create_writer(image, volume), &[volume], /* external */ false));
}

fn create_volume(world: &mut World, stack: &str, name: &str, node: NodeId) {
    let spec =
        VolumeSpec { labels: [(STACK_LABEL.to_owned(), stack.to_owned())].into(), ..VolumeSpec::default() };
    run(world, Command::CreateVolume { name: name.to_owned(), spec, node: Some(node) });
}

fn confirm_removal(world: &mut World, name: &str) {
    for node in [world.node(0), world.node(1)] {
        world.propose(Command::ForgetVolumes { node, names: vec![name.to_owned()] }).unwrap();
    }
}

fn erase(world: &mut World, name: &str) {
    run(world, Command::RemoveVolume { name: name.to_owned(), force: true });
    confirm_removal(world, name);
}

/// Deletes a volume, and returns the id of the deleted one.
fn delete(world: &mut World, name: &str) -> u64 {
    let node = get_volume(world, name).data.list_homes().next().unwrap();
    run(world, Command::DeleteVolume { name: name.to_owned(), force: false });
    let id = world.state.deleted_volumes().last().unwrap().id;
    let kept = world.state.deleted_volumes().filter(|record| record.nodes.contains_key(&node));
    let reports = kept.map(|record| DeletedVolumeReport {
        id: record.id,
        name: record.volume.name.to_string(),
        is_evicted: false,
    });
    let volumes = Some(reports.collect());
    world.propose(Command::ReportDeletedVolumes { node, volumes }).unwrap();
    confirm_removal(world, name);
    id
}

fn undelete(world: &mut World, id: u64, name: &str) {
    run(world, Command::UndeleteVolume { id, name: name.to_owned() });
}

fn get_volume(world: &World, name: &str) -> Arc<Volume> {
    world.state.volume(name).unwrap().clone()
}

/// Returns the backup that the volume would get now, as its repository lists it.
fn back_up(world: &World, name: &str, id: &str) -> StoredBackup {
    let owner = describe_backup_owner(&get_volume(world, name));
    assert!(
        owner.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)),
        "agents would drop {owner}"
    );
    let cluster = list_cluster_names(&world.state).remove(0);
    StoredBackup { id: id.to_owned(), at: world.now, cluster, ..StoredBackup::with_owner(&owner) }
}

fn may_restore(world: &World, stack: &str, backup: &StoredBackup) -> bool {
    backup.is_allowed(&world.state, &parse_rights(&format!("deploy:{stack}")), Action::Deploy, NAME)
}

fn list_latest(world: &World, backups: &[StoredBackup]) -> String {
    list_latest_candidates(&world.state, &get_volume(world, NAME), NAME, backups).join(" ")
}

fn get_point_data(world: &World) -> PointData {
    let mut points = world.state.stack("bank").unwrap().list_points();
    points.find_map(|(_, point)| point.data.iter().find(|entry| entry.data.as_str() == NAME)).unwrap().clone()
}

/// Returns a cluster in which `bank` has a point of its volume and no longer uses it, and the point's node.
fn leave_point(level: Level) -> (World, NodeId) {
    let mut world = create_world(level);
    apply_bank(&mut world, "db:1", NAME);
    apply_bank(&mut world, "db:2", NAME);
    apply_bank(&mut world, "db:2", "bank_data");
    let node = get_point_data(&world).node;
    assert_eq!(list_volume_points(&world.state, NAME).len(), 1);
    (world, node)
}

fn move_away(world: &mut World, from: NodeId) {
    let to = if from == world.node(0) { world.node(1) } else { world.node(0) };
    run(world, Command::MoveVolume { name: NAME.to_owned(), to });
    let number = get_volume(world, NAME).moving.unwrap().number;
    world.propose(Command::EndVolumeMove { name: NAME.to_owned(), number, complete: true }).unwrap();
    confirm_removal(world, NAME);
}

fn refuse_admin(world: &World, command: &Command) -> String {
    check_command(&world.state, &Rights::ADMIN, command).err().map(|refusal| refusal.0).unwrap_or_default()
}

#[test]
fn no_volume_gets_the_id_of_another_one() {
    let mut world = create_world(Level::NEWEST);
    let backup = world.state.clone();
    let mut ids = std::collections::BTreeSet::new();
    let create = Command::CreateVolume { name: NAME.to_owned(), spec: VolumeSpec::default(), node: None };
    // The time stands still.
    for _ in 0..3 {
        world.request(create.clone()).unwrap();
        assert!(ids.insert(get_volume(&world, NAME).id.unwrap()));
        world.request(Command::RemoveVolume { name: NAME.to_owned(), force: true }).unwrap();
        world.recreate_replica();
    }
    world.run_for(MINUTE);
    world.restore_backup(backup);
    world.request(create).unwrap();
    assert!(ids.insert(get_volume(&world, NAME).id.unwrap()));
}

#[test]
fn an_undeleted_volume_gets_no_backups_of_a_namesake() {
    for (level, old_name) in [(Level::NINTH, "shop_old"), (Level::NEWEST, "shop_old"), (Level::NEWEST, NAME)]
    {
        let mut world = create_world(level);
        let node = world.node(0);
        create_volume(&mut world, "shop", old_name, node);
        let own = back_up(&world, old_name, "own");
        let id = delete(&mut world, old_name);
        create_volume(&mut world, "bank", NAME, node);
        let foreign = back_up(&world, NAME, "foreign");
        erase(&mut world, NAME);
        undelete(&mut world, id, NAME);

        let volume = get_volume(&world, NAME);
        assert!(!may_restore(&world, "shop", &foreign) && may_restore(&world, "bank", &foreign));
        assert!(
            !foreign.is_own(&world.state, &volume, &volume.name),
            "the retention of Ann's volume would delete it"
        );
        assert_eq!(list_latest(&world, &[foreign]), "", "an admin would restore it into Ann's volume");
        assert!(may_restore(&world, "shop", &own));
        if level == Level::NEWEST {
            assert!(own.is_of(&world.state, &volume, old_name));
            assert_eq!(volume.former_names.contains(&old_name.into()), old_name != NAME);
        }
    }
}

#[test]
fn the_latest_backup_is_one_of_the_volume_itself_if_it_has_any() {
    let mut world = create_world(Level::NEWEST);
    let node = world.node(0);
    create_volume(&mut world, "shop", NAME, node);
    let first = back_up(&world, NAME, "first");
    let id = delete(&mut world, NAME);
    create_volume(&mut world, "shop", NAME, node);
    assert_eq!(list_latest(&world, std::slice::from_ref(&first)), "first");
    assert!(
        may_restore(&world, "shop", &first) && !first.is_own(&world.state, &get_volume(&world, NAME), NAME)
    );
    let both = [first, back_up(&world, NAME, "empty")];
    erase(&mut world, NAME);
    undelete(&mut world, id, NAME);
    assert_eq!(list_latest(&world, &both), "first");
    // The state of a backup does not know which of them has come last.
    world.restore_backup(world.state.clone());
    assert_eq!(list_latest(&world, &both), "first empty");
}

#[test]
fn the_rights_to_a_backup_follow_its_volume_to_another_stack() {
    let mut world = create_world(Level::NEWEST);
    run(
        &mut world,
        Command::CreateVolume { name: "bank_data".to_owned(), spec: VolumeSpec::default(), node: None },
    );
    let backup = back_up(&world, "bank_data", "early");
    assert!(may_restore(&world, "run", &backup) && !may_restore(&world, "bank", &backup));
    apply_bank(&mut world, "db:1", "bank_data");
    assert!(!may_restore(&world, "run", &backup) && may_restore(&world, "bank", &backup));
    assert!(backup.is_own(&world.state, &get_volume(&world, "bank_data"), "bank_data"));
    // Another cluster counts its own ids.
    assert!(!may_restore(&world, "bank", &StoredBackup { cluster: "other".to_owned(), ..backup }));
}

/// Repositories have such tags, so the texts never change.
#[test]
fn the_tag_of_a_backup_keeps_naming_its_volume() {
    let backup = StoredBackup::with_owner("my.volume-id.1.volume-id.zz.bind.2f737276");
    assert_eq!((&*backup.stack, &*backup.node_path), ("my.volume-id.1", "/srv"));
    assert_eq!(backup.volume.map(|id| id.0), Some(36 * 36 - 1));

    let mut world = create_world(Level::NEWEST);
    let node = world.node(0);
    create_volume(&mut world, "a,b", NAME, node);
    assert_eq!(back_up(&world, NAME, "odd").volume, get_volume(&world, NAME).id);
}

#[test]
fn a_removal_ends_the_points_on_a_former_node_that_is_away() {
    let (mut world, node) = leave_point(Level::NEWEST);
    move_away(&mut world, node);
    assert_eq!(list_volume_points(&world.state, NAME).len(), 1, "a point stays on its node");
    world.lose_node(node);
    run(&mut world, Command::RemoveVolume { name: NAME.to_owned(), force: true });
    assert!(world.state.node(node).unwrap().volumes.awaits_removal(NAME));
    create_volume(&mut world, "shop", NAME, node);
    assert!(list_volume_points(&world.state, NAME).is_empty());
    assert!(!world.state.is_in_place(&get_point_data(&world)));
    // The node would put aside what it has of the erased volume, for Ann to undelete.
    run(&mut world, Command::DeleteVolume { name: NAME.to_owned(), force: true });
    assert_eq!(world.state.deleted_volumes().count(), 0);
}

#[test]
fn a_point_is_not_offered_for_a_namesake_or_after_its_node_has_deleted_it() {
    let (mut world, node) = leave_point(Level::NEWEST);
    assert!(world.state.is_in_place(&get_point_data(&world)));
    let id = delete(&mut world, NAME);
    undelete(&mut world, id, NAME);
    assert!(list_volume_points(&world.state, NAME).is_empty());

    // This removal waits for the node, and asks it for nothing else.
    (world, _) = leave_point(Level::NEWEST);
    run(&mut world, Command::RemoveVolume { name: NAME.to_owned(), force: false });
    confirm_removal(&mut world, NAME);
    create_volume(&mut world, "bank", NAME, node);
    assert!(list_volume_points(&world.state, NAME).is_empty());
    assert!(!world.state.is_in_place(&get_point_data(&world)));
}

#[test]
fn existing_points_get_the_id_of_their_own_volume_only() {
    let raise = |world: &mut World| {
        assert_eq!(get_volume(world, NAME).id, None);
        world.propose(Command::RaiseLevel { to: Level::NEWEST }).unwrap();
        world.recreate_replica();
        assert!(world.state.volumes().all(|volume| volume.id.is_some()));
        list_volume_points(&world.state, NAME).len()
    };
    let (mut world, node) = leave_point(Level::NINTH);
    let backup = back_up(&world, NAME, "old");
    move_away(&mut world, node);
    assert_eq!(raise(&mut world), 1);
    assert!(
        backup.is_own(&world.state, &get_volume(&world, NAME), NAME) && may_restore(&world, "bank", &backup)
    );
    run(&mut world, Command::RemoveVolume { name: NAME.to_owned(), force: true });
    assert!(world.state.node(node).unwrap().volumes.awaits_removal(NAME));

    for stack in ["shop", "bank"] {
        let (mut world, node) = leave_point(Level::NINTH);
        erase(&mut world, NAME);
        create_volume(&mut world, stack, NAME, node);
        assert_eq!(raise(&mut world), 0, "{stack}");
    }

    // Ann's volume is older than the point.
    let mut world = create_world(Level::NINTH);
    let node = world.node(0);
    create_volume(&mut world, "shop", "shop_old", node);
    for (image, volume) in [("db:1", NAME), ("db:2", NAME), ("db:2", "bank_data")] {
        apply_bank(&mut world, image, volume);
    }
    erase(&mut world, NAME);
    let id = delete(&mut world, "shop_old");
    undelete(&mut world, id, NAME);
    assert_eq!(raise(&mut world), 0);
}

#[test]
fn an_undo_takes_no_volume_that_another_stack_has_created_since() {
    for (volumes, external) in [(&[NAME][..], false), (&[NAME][..], true), (&[][..], false)] {
        let mut world = create_world(Level::NEWEST);
        let node = world.node(0);
        create_volume(&mut world, "bank", NAME, node);
        run(&mut world, create_bank(create_writer("db:1", NAME), volumes, external));
        apply_bank(&mut world, "db:1", "bank_data");
        let undo = |world: &World| create_undo(&world.state, &ServiceName::new("bank", "db"), None).unwrap();
        assert_eq!(refuse_admin(&world, &undo(&world)), "");
        erase(&mut world, NAME);
        // Only admins may deploy this stack.
        create_volume(&mut world, "blog", NAME, node);
        assert_ne!(refuse_admin(&world, &undo(&world)), "");
        erase(&mut world, NAME);
        create_volume(&mut world, "shop", NAME, node);
        let refusal = refuse_admin(&world, &undo(&world));
        assert!(refusal.contains("a volume of another stack has this name now"), "{volumes:?}: {refusal}");
        assert!(
            check_command(&world.state, &parse_rights("deploy:bank deploy:shop"), &undo(&world)).is_err()
        );
    }
}

#[test]
fn an_undo_returns_to_the_volume_that_the_stack_has_shared() {
    for (owner, finding) in [("shop", DataFinding::Written), ("blog", DataFinding::Unwritten)] {
        let mut world = create_world(Level::NEWEST);
        world.agents.values_mut().for_each(|agent| agent.finding = Some(finding));
        let node = world.node(0);
        create_volume(&mut world, owner, NAME, node);
        let shared = create_bank(create_writer("db:1", NAME), &[NAME], /* external */ true);
        assert_eq!(refuse_admin(&world, &shared), "");
        run(&mut world, shared);
        apply_bank(&mut world, "db:1", "bank_data");
        let undo = create_undo(&world.state, &ServiceName::new("bank", "db"), None).unwrap();
        assert_eq!(refuse_admin(&world, &undo), "", "{owner}");
    }
}

#[test]
fn an_automatic_rollback_takes_no_volume_that_another_stack_has_created_since() {
    for stack in ["bank", "shop"] {
        let mut world = create_world(Level::NEWEST);
        apply_bank(&mut world, "db:1", NAME);
        world.agents.values_mut().for_each(|agent| agent.finding = Some(DataFinding::Unwritten));
        let watched = modify(create_writer("db:1", "bank_data"), |spec| {
            spec.update.monitor.0 = 60 * MINUTE;
            spec.update.failure_action = FailureAction::Rollback;
        });
        run(&mut world, create_bank(watched, &["bank_data"], /* external */ false));
        erase(&mut world, NAME);
        let node = world.node(0);
        create_volume(&mut world, stack, NAME, node);
        let (task, now) = (world.running("bank/db").remove(0), world.now);
        world.agents.get_mut(&task.node.unwrap()).unwrap().fail(task.id, now);
        world.run_for(MINUTE);
        let is_back = world.state.services_using_volume(NAME).contains(&ServiceName::new("bank", "db"));
        assert_eq!(is_back, stack == "bank", "{:?}", world.service("bank/db").rollout);
    }
}

#[test]
fn no_command_mounts_a_foreign_volume_by_accident() {
    let mut world = create_world(Level::NEWEST);
    // The volume is declared, but nothing mounts it, so its name can become free.
    run(&mut world, create_bank(create_writer("db:1", "bank_data"), &[NAME], /* external */ false));
    erase(&mut world, NAME);
    let node = world.node(0);
    create_volume(&mut world, "shop", NAME, node);
    create_volume(&mut world, "shop", "slot-1", node);
    let db = create_writer("db:1", NAME);
    let container = modify(db.clone(), |spec| {
        spec.run = Some(Run::default());
        spec.labels.insert("com.docker.compose.project".to_owned(), "bank".to_owned());
    });
    let of_docker = [
        Command::ApplyService {
            service: ServiceName::new("bank", "new"),
            spec: db.clone().into(),
            expected_version: 0,
        },
        Command::Run { name: "db".to_owned(), spec: container.into(), node: None },
    ];
    let of_files = [
        create_bank(db, &[NAME], /* external */ false),
        create_bank(create_writer("db:1", "slot-{{.Task.Slot}}"), &[], /* external */ false),
    ];
    for command in of_files.iter().chain(&of_docker) {
        assert!(refuse_admin(&world, command).contains("the users of stack shop can read it"), "{command:?}");
    }
    permit(&mut world, "bank", &["volume:pgdata"]);
    for command in &of_docker {
        assert_eq!(refuse_admin(&world, command), "");
    }
    assert_ne!(refuse_admin(&world, &of_files[0]), "");
}

#[test]
fn two_stacks_with_one_path_on_two_nodes_have_their_own_backups() {
    let mut world = create_world(Level::NEWEST);
    set_repository(&mut world);
    let nodes = [("prod", world.node(0)), ("stage", world.node(1))];
    for (stack, node) in nodes {
        let constraint = format!("node.hostname == {}", world.state.node_name(node)).parse().unwrap();
        let db = modify(create_writer("db:1", PATH), |spec| {
            spec.template.placement.constraints = vec![constraint];
        });
        world.apply(stack, vec![("db", db)]).unwrap();
        world.run_for(MINUTE);
    }
    let measured = list_paths_to_measure(&world.state);
    assert_eq!(Vec::from_iter(measured.iter().rev().map(|path| (&*path.stack, path.node))), nodes);
    let measure = |world: &mut World, (stack, node): (&str, NodeId), omission: &str| {
        let (stack, path, omission) = (stack.to_owned(), PATH.to_owned(), omission.to_owned());
        world.propose(Command::RecordPathMeasurement { stack, path, node, omission }).unwrap();
        world.recreate_replica();
    };
    for own in nodes {
        measure(&mut world, own, "it is a file");
    }
    assert_eq!(describe_omissions(&world).matches("it is a file").count(), 2, "each stack is told");
    for own in nodes {
        measure(&mut world, own, "");
    }
    world.run_for(DAY);
    assert_eq!(list_due(&world), ["prod_path.srv.db", "stage_path.srv.db"]);
    assert!(get_volume(&world, "prod_path.srv.db").data.list_homes().eq([nodes[0].1]));
    let backup = back_up(&world, "prod_path.srv.db", "of-prod");
    assert!(may_restore(&world, "prod", &backup) && !may_restore(&world, "stage", &backup));

    // The size of one directory says nothing about the other.
    measure(&mut world, nodes[1], "it has more than 10 GiB");
    assert_eq!(list_due(&world), ["prod_path.srv.db"]);
    measure(&mut world, nodes[0], "");
    assert_eq!(list_due(&world), ["prod_path.srv.db"]);
    assert!(describe_omissions(&world).contains("more than 10 GiB"));
}

/// True history of the names of a cluster, in which each volume has a serial number.
#[derive(Default)]
struct Ledger {
    /// Stacks of the volumes, by number.
    owners: Vec<String>,
    present: BTreeMap<String, usize>,
    deleted: BTreeMap<u64, usize>,
    /// Backups, each with the name under which it is stored.
    backups: Vec<(StoredBackup, String, usize)>,
    /// Volumes of which points were taken, by the names of the point and the volume.
    points: BTreeMap<(String, String), usize>,
}

impl Ledger {
    /// Lets an admin try one thing with a name for a stack. Most attempts are refused.
    fn act(&mut self, world: &mut World, action: u8, stack: &str, name: &str) {
        let attempt = |world: &mut World, command: Command| {
            let is_done = refuse_admin(world, &command).is_empty() && world.request(command).is_ok();
            world.run_for(MINUTE);
            is_done
        };
        let is_unused = world.state.services_using_volume(name).is_empty();
        let has_home = world.state.volume(name).is_some_and(|volume| volume.data.has_home());
        match action {
            0..=3 => {
                let volume = if action == 0 { format!("{stack}_data") } else { name.to_owned() };
                let db = create_writer(&format!("db:{}", world.now.0), &volume);
                let (services, volumes) =
                    ([("db".to_owned(), db)].into(), [(volume, VolumeSpec::default())].into());
                let spec = StackSpec { name: stack.to_owned(), services, volumes, ..StackSpec::default() };
                attempt(world, Command::ApplyStack { spec, expected_version: None });
            }
            4 => {
                if let Ok(undo) = create_undo(&world.state, &ServiceName::new(stack, "db"), None) {
                    attempt(world, undo);
                }
            }
            5 if has_home && is_unused => {
                erase(world, name);
                self.present.remove(name);
            }
            6 if has_home && is_unused => {
                self.deleted.insert(delete(world, name), self.present.remove(name).unwrap());
            }
            7 => {
                let Some((id, number)) = self.deleted.pop_last() else { return };
                if attempt(world, Command::UndeleteVolume { id, name: name.to_owned() }) {
                    self.present.insert(name.to_owned(), number);
                }
            }
            _ => {}
        }
    }

    /// Notes the new volumes and points, and backs all volumes up.
    fn observe(&mut self, world: &World) {
        for volume in world.state.volumes() {
            let name = volume.name.to_string();
            let number = *self.present.entry(name.clone()).or_insert_with(|| {
                self.owners.push(find_volume_owner(volume).to_owned());
                self.owners.len() - 1
            });
            self.backups.push((back_up(world, &name, ""), name, number));
        }
        for (_, point) in world.state.stacks().flat_map(|stack| stack.list_points()) {
            for name in point.data.iter().map(|entry| entry.data.as_str()) {
                if let Some(number) = self.present.get(name) {
                    self.points.entry((point.name.clone(), name.to_owned())).or_insert(*number);
                }
            }
        }
    }

    fn check(&self, world: &World) {
        for (backup, _, number) in &self.backups {
            for stack in STACKS {
                assert_eq!(may_restore(world, stack, backup), self.owners[*number] == stack, "{backup:?}");
            }
        }
        for (name, number) in &self.present {
            let volume = get_volume(world, name);
            for (backup, stored, other) in &self.backups {
                let is_found =
                    *stored == *name || volume.former_names.iter().any(|former| **former == **stored);
                assert_eq!(
                    is_found && backup.is_of(&world.state, &volume, stored),
                    other == number,
                    "{backup:?}"
                );
            }
            for found in list_volume_points(&world.state, name) {
                assert_eq!(
                    self.points[&(found.point.name.clone(), name.clone())],
                    *number,
                    "a point of {name}"
                );
            }
            for user in world.state.services_using_volume(name) {
                assert_eq!(*user.stack, *self.owners[*number], "{user} writes to {name}");
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, failure_persistence: None, rng_seed: read_seed(), ..ProptestConfig::default() })]

    #[test]
    fn nothing_crosses_between_two_stacks_that_keep_using_the_same_names(
        steps in prop::collection::vec((0..8_u8, 0..2_usize, 0..2_usize), 40),
    ) {
        let mut world = create_world(Level::NEWEST);
        add_user(&mut world, "bob", "deploy:bank", &[]);
        let mut ledger = Ledger::default();
        for (action, stack, name) in steps {
            ledger.act(&mut world, action, STACKS[stack], [NAME, "files"][name]);
            ledger.observe(&world);
            ledger.check(&world);
        }
    }
}
