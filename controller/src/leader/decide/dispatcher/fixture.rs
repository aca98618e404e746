//! Cluster state for tests of the dispatcher, with one node and one service. The service uses a config, whose
//! content the dispatcher sends to the node, and a variable with placeholders, which the dispatcher replaces.

use wharf_model::{
    DesiredState, FileKind, FileSpec, FileUse, NodeDescription, NodeState, ServiceName, ServiceSpec, Slot,
    StackSpec, TaskState,
    ids::{NodeId, TaskId, Timestamp},
};
use wharf_replicated::{
    command::{Command, TaskReport},
    state::{Reply, State},
};

use crate::base::test_commands::{create_task, execute};

pub(super) struct Fixture {
    pub(super) state: State,
    pub(super) node: NodeId,
    /// Slot of the task that was created last.
    slot: u32,
}

impl Fixture {
    pub(super) fn new() -> Self {
        let mut fixture = Fixture { state: State::default(), node: NodeId(0), slot: 0 };
        let description = NodeDescription { hostname: "one".to_owned(), ..NodeDescription::default() };
        let Reply::Node(node) = fixture.execute(Command::RegisterNode { description }) else {
            panic!("no node")
        };
        fixture.node = node;
        fixture.execute(Command::SetNodeStates { nodes: vec![(node, NodeState::Ready, String::new())] });
        let page = FileSpec {
            version: "1f".to_owned(),
            data: Some(b"open".to_vec().into()),
            size: 4,
            ..FileSpec::default()
        };
        let mut web = ServiceSpec::default();
        web.template.container.files = vec![FileUse {
            kind: FileKind::Config,
            source: "shop_page".to_owned(),
            version: String::new(),
            target: "/page".to_owned(),
            uid: 0,
            gid: 0,
            mode: 0o444,
        }];
        let value = "{{.Node.Hostname}}.{{.Task.Slot}}".to_owned();
        web.template.container.image = "web:1".to_owned();
        web.template.container.environment = [("PLACE".to_owned(), value)].into();
        let spec = StackSpec {
            name: "shop".to_owned(),
            services: [("web".to_owned(), web)].into(),
            configs: [("shop_page".to_owned(), page)].into(),
            ..StackSpec::default()
        };
        fixture.execute(Command::ApplyStack { spec, expected_version: None });
        fixture
    }

    pub(super) fn execute(&mut self, command: Command) -> Reply {
        execute(&mut self.state, command)
    }

    /// Creates a task and places it on the node.
    pub(super) fn place(&mut self) -> TaskId {
        self.slot += 1;
        let service = self.state.service_named(&ServiceName::new("shop", "web")).unwrap().id;
        let slot = Slot::Replica(self.slot);
        self.execute(create_task(service, slot));
        let id = self.state.slot_tasks(service, slot).next().unwrap().id;
        self.execute(Command::PlaceTasks { placements: vec![(id, self.node)] });
        id
    }

    pub(super) fn desire(&mut self, task: TaskId, desired: DesiredState) {
        self.execute(Command::SetDesired { tasks: vec![(task, desired)] });
    }

    pub(super) fn report(&mut self, report: TaskReport) {
        self.execute(Command::ReportTasks { reports: vec![report] });
    }

    pub(super) fn remove(&mut self, task: TaskId) {
        self.execute(Command::RemoveTasks { tasks: vec![task] });
    }
}

pub(super) fn report(task: TaskId, node: NodeId, state: TaskState) -> TaskReport {
    TaskReport {
        task,
        node,
        state,
        at: Timestamp(1),
        message: "".into(),
        exit: None,
        pid: None,
        ports: vec![],
        addresses: Vec::new(),
        paused: false,
        container: None,
        node_trouble: false,
        unhealthy: false,
        hindrances: wharf_model::Hindrances::default(),
        data: std::collections::BTreeMap::new(),
        never_started: false,
        exposed_port: None,
        image_volumes: None,
    }
}
