//! A database that was open before an upgrade or an adoption is a problem until it names its clients.

use crate::NOW;
use wharf_model::{
    AddressRange, Adoption, AdoptionStage, AllowedSources, NodeDescription, Port, ServiceName, ServiceSpec,
    SourceRule, StackSpec, ids::Timestamp, level::Level,
};
use wharf_problems::find_open_database_problem;
use wharf_replicated::{
    command::{AdoptionChange, Command, Envelope},
    state::State,
};

fn execute(state: &mut State, command: Command) {
    let envelope = Envelope { at: Timestamp(NOW), request: None, command, audit: None };
    state.execute(&envelope).0.expect("the command is valid");
}

fn apply(state: &mut State, stack: &str, published: u16, allowed_sources: AllowedSources) {
    let mut service = ServiceSpec { allowed_sources, ..ServiceSpec::default() };
    service.template.container.image = "postgres:17".into();
    service.template.container.ports =
        vec![Port { target: 5432, published: Some(published), ..Port::default() }];
    let services = [("db".to_owned(), service)].into();
    let spec = StackSpec { name: stack.to_owned(), services, ..StackSpec::default() };
    execute(state, Command::ApplyStack { spec, expected_version: None });
}

fn find_kind(state: &State, stack: &str) -> Option<String> {
    let service = state.service_named(&ServiceName::new(stack, "db")).expect("it was applied");
    find_open_database_problem(state, service).map(|problem| problem.kind)
}

#[test]
fn an_inherited_port_is_a_problem_until_its_clients_are_named() {
    let mut state = State::default();
    let description = NodeDescription { hostname: "a1".to_owned(), ..NodeDescription::default() };
    execute(&mut state, Command::RegisterNode { description });
    apply(&mut state, "upgraded", 5432, AllowedSources::default());
    execute(&mut state, Command::RaiseLevel { to: Level::NEWEST });

    let node = state.node_named("a1").expect("it has joined").id;
    let (project, intent) = ("adopted".to_owned(), b"sealed".to_vec().into());
    let adoption = Adoption { node, project, stage: AdoptionStage::Copying, is_delivered: false, intent };
    execute(&mut state, Command::ChangeAdoptions { change: AdoptionChange::Record(adoption) });
    for stage in [AdoptionStage::Stopping, AdoptionStage::Delivering] {
        let change = AdoptionChange::Advance { node, projects: vec!["adopted".to_owned()], stage };
        execute(&mut state, Command::ChangeAdoptions { change });
    }
    apply(&mut state, "adopted", 5433, AllowedSources::default());
    apply(&mut state, "new", 5434, AllowedSources::default());
    assert_eq!(find_kind(&state, "new"), None);

    let everybody = SourceRule::new(SourceRule::ALL_PORTS, AddressRange::EVERYBODY.into());
    for (stack, published) in [("upgraded", 5432), ("adopted", 5433)] {
        assert_eq!(find_kind(&state, stack).as_deref(), Some("database-open"), "{stack}");
        apply(
            &mut state,
            stack,
            published,
            AllowedSources::new(vec![everybody.clone()]).expect("it is small"),
        );
        assert_eq!(find_kind(&state, stack), None, "{stack}");
    }
}
