//! The same change ends in the same state by every way in. Each way has its own cluster, which gets a good
//! image and then one that crashes. The containers of images `job…` end within 24 s.

use super::{run_for, start_cluster, support::leader_state};
use crate::{controller::Proposer, world::World};
use std::{collections::BTreeMap, sync::Arc};
use wharf_leader::sources::{Listing, judge_trial, plan_poll};
use wharf_model::{
    FailureAction, Mode, ReleaseOutcome, ServiceName, ServiceSpec, Source, StackSpec, TaskState,
    ids::{Millis, Timestamp},
};
use wharf_replicated::{
    command::{Command, DeploymentStep, Preparation, SourceChange},
    state::State,
};

const STACK: &str = "blog";
const BRANCH: &str = "refs/heads/main";
/// Time in which a release and its rollback end.
const RELEASE_SECONDS: u64 = 180;

#[derive(Clone, Copy, Debug)]
enum Way {
    Apply,
    Commit,
    ImageUpdate,
    DockerApi,
}

fn create_web(image: &str) -> ServiceSpec {
    let mut web = ServiceSpec { mode: Mode::Replicated { replicas: 3 }, ..ServiceSpec::default() };
    image.clone_into(&mut web.template.container.image);
    web.update.monitor = Millis(30_000);
    web.update.parallelism = 2;
    // The ways differ only in their defaults.
    web.update.failure_action = FailureAction::Rollback;
    web
}

fn create_apply(state: &State, image: &str) -> Command {
    let services = BTreeMap::from([("web".to_owned(), create_web(image))]);
    let spec = StackSpec { name: STACK.to_owned(), services, ..StackSpec::default() };
    Command::ApplyStack { spec, expected_version: Some(state.stack(STACK).map_or(0, |stack| stack.version)) }
}

/// Returns what the leader proposes for a repository whose commit with this number has `image`.
fn follow_repository(state: &State, number: usize, image: &str, now: Timestamp) -> Vec<Command> {
    let Some(source) = state.source(STACK) else {
        let source = Box::new(Source { name: STACK.into(), ..Source::default() });
        return vec![SourceChange::Set { source }.into()];
    };
    if let Some(deployment) = source.stacks.get(STACK).and_then(|stack| stack.find_preparation()) {
        let commit = deployment.commit.clone();
        let step = Box::new(DeploymentStep::Apply {
            prepared: Preparation { fingerprint: commit.id.clone(), commit, ..Preparation::default() },
            command: Box::new(create_apply(state, image)),
        });
        return vec![
            SourceChange::Advance { stack: STACK.to_owned(), number: deployment.number, step }.into(),
        ];
    }
    let commits = BTreeMap::from([(BRANCH.to_owned(), number.to_string().repeat(40))]);
    let listing = Listing { head: Some(BRANCH.to_owned()), commits };
    let mut commands = Vec::from_iter(judge_trial(state, source, STACK, now, Timestamp::default()));
    commands.extend(plan_poll(state, source, Ok(listing)).map(Command::from));
    commands
}

fn release(world: &mut World, way: Way, number: usize, image: &str) {
    let name = ServiceName::new(STACK, "web");
    for second in 0..RELEASE_SECONDS {
        let leader = world.leader().expect("there are no faults");
        let state = leader_state(world);
        let commands = match (way, state.service_named(&name)) {
            (Way::Commit, _) => follow_repository(&state, number, image, world.proposal_time(leader)),
            _ if second > 0 => Vec::new(),
            (Way::DockerApi, web) => vec![Command::ApplyService {
                service: name.clone(),
                spec: Arc::new(create_web(image)),
                expected_version: web.map_or(0, |web| web.version),
            }],
            (Way::ImageUpdate, Some(web)) => vec![Command::UpdateImage {
                service: web.id,
                version: web.version,
                image: image.to_owned(),
                companions: Vec::new(),
            }],
            (Way::Apply | Way::ImageUpdate, _) => vec![create_apply(&state, image)],
        };
        if !commands.is_empty() {
            world.propose_commands(leader, Proposer::Other, commands);
        }
        run_for(world, 1);
    }
}

#[test]
fn the_same_change_ends_in_the_same_state_by_every_way_in() {
    use ReleaseOutcome::{Good, RolledBack};
    let steps = [
        ("web:1", "web:1", vec![Good]),
        ("web:2", "web:2", vec![Good, Good]),
        ("job:3", "web:2", vec![Good, Good, RolledBack, Good]),
    ];
    for way in [Way::Apply, Way::Commit, Way::ImageUpdate, Way::DockerApi] {
        let mut world = start_cluster(2);
        for (index, (image, expected, outcomes)) in steps.iter().enumerate() {
            release(&mut world, way, index + 1, image);
            let state = leader_state(&world);
            let releases = &state.stack(STACK).unwrap().releases;
            let found = Vec::from_iter(releases.iter().map(|release| release.outcome));
            assert_eq!(found, *outcomes, "{way:?}, {image}: {releases:#?}");
            let web = state.service_named(&ServiceName::new(STACK, "web")).unwrap();
            assert_eq!(*web.spec, create_web(expected), "{way:?}, {image}");
            let running = state.tasks_of(web.id).filter(|task| task.status.state == TaskState::Running);
            let images = running.map(|task| state.template_of(task).unwrap().container.image.as_str());
            assert_eq!(Vec::from_iter(images), [*expected; 3], "{way:?}, {image}");
        }
    }
}
