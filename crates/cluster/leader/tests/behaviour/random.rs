//! Random sequences of commands, failures and delays. The invariants must hold after every step. Once the
//! failures stop, the cluster must reach the desired state and become idle.

mod actions;
mod ending;
mod final_state;

use crate::world::World;
use actions::{Action, generate_action, generate_first_action, run_action};
use proptest::{prelude::*, test_runner::RngSeed};
use wharf_model::INGRESS_NETWORK;
use wharf_replicated::{command::Command, state::State};

proptest! {
    // A fixed seed, so that a failure is caused by the change under test. PROPTEST_RNG_SEED and
    // PROPTEST_CASES override the seed and the number of cases.
    #![proptest_config(ProptestConfig { failure_persistence: None, rng_seed: read_seed(), ..ProptestConfig::default() })]

    #[test]
    fn cluster_reaches_desired_state_after_random_failures(
        // Creates a stack with every kind of service, so that the other actions have something to change.
        first in generate_first_action(),
        actions in prop::collection::vec(generate_action(), 1..120),
    ) {
        run_actions(&first, &actions);
    }
}

/// Returns the seed of PROPTEST_RNG_SEED, or a fixed one.
pub fn read_seed() -> RngSeed {
    match ProptestConfig::default().rng_seed {
        RngSeed::Random => RngSeed::Fixed(1),
        seed @ RngSeed::Fixed(_) => seed,
    }
}

fn run_actions(first: &Action, actions: &[Action]) {
    let mut world = World::at_newest_level(3);
    // About half of the cases run with low limits.
    if actions.len().is_multiple_of(2) {
        world.limits.max_moves = 1;
        world.limits.max_creations = 2;
    }
    let mut delayed: Vec<Command> = Vec::new();
    for action in std::iter::once(first).chain(actions) {
        run_action(&mut world, action, &mut delayed);
    }
    ending::run(&mut world);
    // This is rejected if the last action has already removed the stack.
    let _ = world.request(Command::RemoveStack { stack: "shop".to_owned() });
    world.run_until_idle();
    assert!(
        world
            .state
            .networks()
            .all(|network| *network.name == *INGRESS_NETWORK && network.services.is_empty()),
        "networks of the removed stack remain"
    );
    // The replica has executed the same commands, and was sometimes replaced by one from a snapshot.
    assert_eq!(world.replica, world.state);
    let mut replayed = State::default();
    for envelope in &world.log {
        // Commands that were rejected are rejected again.
        let _ = replayed.execute(envelope);
    }
    assert_eq!(replayed, world.state, "the replayed log results in the same state");
}
