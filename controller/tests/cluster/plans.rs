//! The function that makes all plans, on a state without a controller.

use std::{
    sync::mpsc,
    time::{Duration, Instant},
};

use futures::FutureExt;
use tokio::task::spawn_blocking;

use wharf_controller::{
    access::Requester,
    core::vault::Vault,
    features::plans::{Change, ImageReader, plan_change},
};
use wharf_model::{
    Condition, Dependency, Mode, NodeDescription, NodeState, ServiceSpec, StackSpec, ids::Timestamp,
    level::Level,
};
use wharf_proto::v1::PlanStackResponse;
use wharf_replicated::{
    access::Rights,
    command::{Command, Envelope},
    state::State,
};

/// Registry in which the last letter of a digest stands for the version. The letter `c` has none.
struct Images;

#[tonic::async_trait]
impl ImageReader for Images {
    async fn read_volumes(&self, _: &str) -> Option<Vec<String>> {
        Some(Vec::new())
    }

    async fn read_build(&self, image: &str) -> Option<String> {
        let version = [('a', "17.2"), ('b', "17.4"), ('d', "17.2")]
            .into_iter()
            .find(|(letter, _)| image.ends_with(*letter));
        version.map(|(_, version)| version.to_owned())
    }
}

fn execute(state: &mut State, command: Command) {
    let envelope = Envelope { at: Timestamp(1), request: None, command, audit: None };
    state.execute(&envelope).0.expect("the command is valid");
}

fn create_state() -> State {
    let mut state = State::default();
    execute(&mut state, Command::RaiseLevel { to: Level::NEWEST });
    let description = NodeDescription { hostname: "a1".to_owned(), ..NodeDescription::default() };
    execute(&mut state, Command::RegisterNode { description });
    let nodes = state.nodes().map(|node| (node.id, NodeState::Ready, String::new())).collect();
    execute(&mut state, Command::SetNodeStates { nodes });
    state
}

/// Returns services of which each depends on the one before. Their digest consists of `letter`.
fn create_chain(length: usize, letter: &str) -> StackSpec {
    let dependency = Dependency { condition: Condition::Started, required: true, restart: false };
    let mut stack = StackSpec { name: "shop".to_owned(), ..StackSpec::default() };
    for number in 0..length {
        let mut spec = ServiceSpec { mode: Mode::Replicated { replicas: 10 }, ..ServiceSpec::default() };
        spec.template.container.image = format!("db:latest@sha256:{}", letter.repeat(64));
        spec.depends_on.extend(number.checked_sub(1).map(|previous| (format!("s{previous}"), dependency)));
        stack.services.insert(format!("s{number}"), spec);
    }
    stack
}

async fn plan(state: &State, spec: StackSpec) -> PlanStackResponse {
    let directory = tempfile::tempdir().expect("a directory can be created");
    let vault =
        Vault::open_file(directory.path().join("vault.key")).expect("a missing file is an empty vault");
    let requester = Requester { rights: &Rights::ADMIN, account: None, vault: &vault, now: Timestamp(1) };
    let planned =
        plan_change(&requester, &Images, state, Change::Stack(Box::new(spec)), /* show_values */ false);
    planned.await.expect("the change is valid")
}

#[tokio::test]
async fn the_difference_of_a_moved_tag_names_both_builds() {
    let mut state = create_state();
    execute(&mut state, Command::ApplyStack { spec: create_chain(1, "a"), expected_version: None });
    for (letter, expected) in [
        ("b", "image: db:latest 17.2 -> 17.4"),
        ("c", "image: db:latest 17.2 -> cccccccccccc"),
        ("d", "image: db:latest 17.2 (aaaaaaaaaaaa) -> 17.2 (dddddddddddd)"),
    ] {
        assert_eq!(plan(&state, create_chain(1, letter)).await.changes[0].differences, [expected]);
    }
}

#[test]
fn a_plan_ends_when_its_caller_leaves() {
    // With one thread for simulations, the next job there begins when the simulation has ended.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().max_blocking_threads(1).build();
    let (state, spec) = (create_state(), create_chain(12, "a"));
    runtime.unwrap().block_on(async {
        let mut abandoned = Duration::MAX;
        for _ in 0..3 {
            let (release, released) = mpsc::channel();
            let blocker = spawn_blocking(move || released.recv());
            assert!(plan(&state, spec.clone()).now_or_never().is_none());
            let start = Instant::now();
            release.send(()).unwrap();
            blocker.await.unwrap().unwrap();
            spawn_blocking(|| ()).await.unwrap();
            abandoned = abandoned.min(start.elapsed());
        }
        let start = Instant::now();
        assert_eq!(plan(&state, spec.clone()).await.placements.len(), 120);
        assert!(abandoned * 3 < start.elapsed(), "{abandoned:?} against {:?}", start.elapsed());
    });
}
