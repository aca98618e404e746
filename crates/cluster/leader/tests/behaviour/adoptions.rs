//! Open adoptions from Docker: their stages, and what the removal of their node means.

use crate::world::World;
use wharf_leader::removal::{Evacuation, LossKind, Removal, list_losses};
use wharf_model::{Adoption, AdoptionStage, ids::NodeId, level::Level};
use wharf_replicated::{
    command::{AdoptionChange, Command},
    state::{Outcome, SnapshotItem},
};

fn create_record(node: NodeId, project: &str) -> Command {
    let (project, intent) = (project.to_owned(), b"sealed".to_vec().into());
    let adoption = Adoption { node, project, stage: AdoptionStage::Copying, is_delivered: false, intent };
    Command::ChangeAdoptions { change: AdoptionChange::Record(adoption) }
}

fn advance(world: &mut World, stage: AdoptionStage) -> Outcome {
    world.propose(Command::ChangeAdoptions {
        change: AdoptionChange::Advance { node: world.node(0), projects: vec!["shop".to_owned()], stage },
    })
}

fn read(world: &World) -> Option<(AdoptionStage, bool)> {
    world.state.adoption(world.node(0), "shop").map(|adoption| (adoption.stage, adoption.is_delivered))
}

fn start() -> World {
    let mut world = World::at_newest_level(2);
    world.propose(create_record(world.node(0), "shop")).unwrap();
    world
}

#[test]
fn an_adoption_only_moves_forward_and_survives_a_snapshot() {
    let mut world = start();
    assert!(advance(&mut world, AdoptionStage::Adopted).is_err(), "it is not delivered");
    for stage in [AdoptionStage::Delivering, AdoptionStage::Adopted, AdoptionStage::Stopping] {
        advance(&mut world, stage).unwrap();
    }
    world.recreate_replica();
    assert_eq!(read(&world), Some((AdoptionStage::Adopted, true)));
    advance(&mut world, AdoptionStage::Returning).unwrap();
    assert!(advance(&mut world, AdoptionStage::Delivering).is_err());
    assert_eq!(read(&world), Some((AdoptionStage::Returning, true)));
    world
        .propose(Command::ChangeAdoptions {
            change: AdoptionChange::End { node: world.node(0), projects: vec!["shop".to_owned()] },
        })
        .unwrap();
    advance(&mut world, AdoptionStage::Returning).unwrap();
    assert_eq!(read(&world), None);
}

#[test]
fn a_return_before_the_delivery_has_created_nothing() {
    let mut world = start();
    advance(&mut world, AdoptionStage::Stopping).unwrap();
    advance(&mut world, AdoptionStage::Returning).unwrap();
    assert_eq!(read(&world), Some((AdoptionStage::Returning, false)));
}

#[test]
fn the_way_back_is_lost_with_its_node() {
    let mut world = start();
    let (node, other) = (world.node(0), world.node(1));
    let list = |world: &World, node| {
        let losses = list_losses(&world.state, &Removal::Node(node, Evacuation::Nothing));
        Vec::from_iter(losses.into_iter().map(|loss| (loss.name, loss.kind)))
    };
    assert_eq!(list(&world, node), [], "Docker still runs the project");
    advance(&mut world, AdoptionStage::Stopping).unwrap();
    assert_eq!(list(&world, node), [("shop".to_owned(), LossKind::Adoption)]);
    assert_eq!(list(&world, other), []);
    world.propose(Command::RemoveNode { node, force: true }).unwrap();
    assert_eq!(world.state.adoptions().count(), 0);
    assert!(world.propose(create_record(node, "shop")).is_err());
    assert!(world.propose(create_record(other, "../shop")).is_err());
}

#[test]
fn an_intent_needs_its_level_and_is_never_printed() {
    let world = start();
    let mut command = create_record(world.node(0), "shop");
    assert!(!command.is_allowed_at(Level::EIGHTH));
    command.remove_secrets();
    assert!(
        matches!(command, Command::ChangeAdoptions { change: AdoptionChange::Record(adoption) } if adoption.intent.bytes().is_empty())
    );
    let mut item =
        world.state.snapshot_items().find(|item| matches!(item, SnapshotItem::Adoption(_))).unwrap();
    item.remove_secrets();
    assert!(matches!(item, SnapshotItem::Adoption(adoption) if adoption.intent.bytes().is_empty()));
}
