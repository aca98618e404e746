//! Writable relative paths of a stack: their volumes, and the nodes of their tasks. A random test compares a simulated cluster
//! (`World`) with one directory on one machine.

use crate::world::{
    World,
    spec::{global, modify, replicated},
};
use proptest::{prelude::*, test_runner::RngSeed};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_cluster::{
    access::{Rights, check_command},
    command::{Command, DirectoryReport},
    directories::{PathUse, arrange, find_inner_path, name_volume},
    ids::NodeId,
    level::Level,
    model::{
        Availability, Mount, MountKind, NodeDescription, ServiceSpec, StackSpec, Submounts, Task, VolumeSpec,
    },
};

const SOURCES: [&str; 3] = ["./a", "./a/in", "./b"];

/// Service of a Compose file. Each mount is at its source without the dot.
#[derive(Clone, Debug)]
struct Declared {
    /// 0 for a global service.
    replicas: u32,
    /// Sources, each with whether it is writable.
    mounts: BTreeMap<&'static str, bool>,
    has_sign: bool,
}

type Project = BTreeMap<&'static str, Declared>;

fn declare_writer(replicas: u32, sources: &[&'static str]) -> Declared {
    Declared { replicas, mounts: sources.iter().map(|source| (*source, true)).collect(), has_sign: false }
}

/// Cluster with the disks of its nodes.
struct Shop {
    world: World,
    project: Project,
    version: u32,
    /// Files that containers have written: their node, their volume, and their path in it.
    disks: BTreeSet<(NodeId, String, String)>,
    /// The same files in the model, by their path in the project.
    written: Vec<String>,
}

impl Shop {
    fn new(nodes: usize) -> Self {
        let mut world = World::at_newest_level(nodes);
        for index in 0..nodes {
            describe_agent(&mut world, index, true);
        }
        Shop { world, project: Project::new(), version: 0, disks: BTreeSet::new(), written: Vec::new() }
    }

    /// Returns the stack as a controller makes it of the project.
    fn create_spec(&self) -> StackSpec {
        let uses = self.project.iter().flat_map(|(service, declared)| {
            declared.mounts.iter().map(move |(source, is_writable)| PathUse {
                service,
                source,
                is_writable: *is_writable,
                is_global: declared.replicas == 0,
                is_file: false,
                has_sign: declared.has_sign,
            })
        });
        let arrangement = arrange(&self.world.state, "shop", &Vec::from_iter(uses));
        let mut spec = StackSpec { name: "shop".to_owned(), ..StackSpec::default() };
        for (name, directory) in arrangement.list_volumes() {
            let directory = Some(Arc::new(directory.clone()));
            spec.volumes.insert(name.to_owned(), VolumeSpec { directory, ..VolumeSpec::default() });
        }
        for (name, declared) in &self.project {
            let mut mounts = BTreeMap::new();
            for (source, is_writable) in &declared.mounts {
                let inner = arrangement.list_inner(source).into_iter().map(|(_, mount)| mount);
                for mount in arrangement.find_mount(source).into_iter().chain(inner) {
                    let target = mount.source[1..].to_owned();
                    let kind = MountKind::Directory(mount);
                    mounts.insert(target.clone(), Mount { kind, target, read_only: !is_writable });
                }
            }
            let image = format!("app:{}", self.version);
            let mut service =
                if declared.replicas == 0 { global(&image) } else { replicated(&image, declared.replicas) };
            service.template.container.mounts = mounts.into_values().collect();
            spec.services.insert((*name).to_owned(), service);
        }
        spec
    }

    fn apply(&mut self, project: Project) {
        self.project = project;
        self.version += 1;
        self.run(Command::ApplyStack { spec: self.create_spec(), expected_version: None });
    }

    fn run(&mut self, command: Command) {
        self.world.request(command).unwrap();
        self.settle();
    }

    /// Lets the nodes report their volumes, and the cluster react.
    fn settle(&mut self) {
        let connected = self.world.agents.values().filter(|agent| agent.connected).map(|agent| agent.node);
        for node in Vec::from_iter(connected) {
            let held: BTreeSet<String> =
                self.disks.iter().filter(|file| file.0 == node).map(|file| file.1.clone()).collect();
            let held = Some(held.into_iter().collect());
            self.world.propose(Command::ReportVolumes { node, held }).unwrap();
        }
        self.world.run_for(60_000);
    }

    /// Returns the file of a node that a task has at a path of the project, and whether the task can write it.
    fn locate(&self, task: &Task, path: &str) -> Option<((NodeId, String, String), bool)> {
        let mounts = &self.world.state.template_of(task)?.container.mounts;
        mounts.iter().rev().find_map(|mount| {
            let MountKind::Directory(directory) = &mount.kind else { return None };
            let inner = format!("{}/{}", directory.subpath, find_inner_path(&directory.source, path)?);
            let file = (task.node?, directory.volume.clone(), inner.trim_start_matches('/').to_owned());
            Some((file, !mount.read_only))
        })
    }

    /// Lets a task create a file in a directory if it can. Its node does not report that yet.
    fn write(&mut self, task: &Task, directory: &str) {
        let path = format!("{directory}/{}", self.written.len());
        if let Some((file, true)) = self.locate(task, &path) {
            self.disks.insert(file);
            self.written.push(path);
        }
    }

    /// Returns the running tasks of a service that have its present version.
    fn list_tasks(&self, name: &str) -> Vec<Task> {
        let world = &self.world;
        let name = format!("shop/{name}");
        let service = world.service(&name);
        let is_current =
            |task: &Task| world.state.template_of(task).is_some_and(|own| **own == service.spec.template);
        world.running(&name).into_iter().filter(is_current).collect()
    }

    fn list_nodes(&self, name: &str) -> BTreeSet<NodeId> {
        self.list_tasks(name).iter().filter_map(|task| task.node).collect()
    }

    /// Checks that each task sees all files of the model, and that a service waits only for a reason.
    fn compare_with_model(&self) {
        let state = &self.world.state;
        for (name, declared) in &self.project {
            let is_mounted =
                |path: &&String| declared.mounts.keys().any(|source| find_inner_path(source, path).is_some());
            for task in self.list_tasks(name) {
                for path in self.written.iter().filter(is_mounted) {
                    let found = self.locate(&task, path);
                    let is_seen = found.as_ref().is_some_and(|(file, _)| self.disks.contains(file));
                    assert!(is_seen, "{name} lacks {path}: it looks at {found:?} in {:?}", self.disks);
                }
            }
            let name = format!("shop/{name}");
            if self.world.running(&name).len() < declared.replicas as usize {
                assert_ne!(self.world.unplaced_reason(&name), "", "{name}: {:#?}", self.world.tasks(&name));
                let is_bound = state.list_directory_volumes("shop").any(|volume| !volume.nodes.is_empty());
                assert!(is_bound || !state.nodes().any(|node| node.is_schedulable()), "{name} waits");
            }
        }
    }

    fn take_step(&mut self, step: &Step) {
        match step {
            Step::Apply(project) => self.apply(project.clone()),
            Step::Write(index, directory) => {
                let tasks = Vec::from_iter(self.project.keys().flat_map(|name| self.list_tasks(name)));
                if !tasks.is_empty() {
                    self.write(&tasks[index % tasks.len()], directory);
                }
            }
            Step::EditAndRollBack => {
                self.apply(self.project.clone());
                self.apply(self.project.clone());
                for name in Vec::from_iter(self.project.keys().copied()) {
                    self.run(Command::UndoRollout {
                        service: format!("shop/{name}").parse().unwrap(),
                        to: None,
                    });
                }
            }
            Step::SetAvailability(index, availability) => {
                self.run(Command::SetAvailability {
                    node: self.world.node(*index),
                    availability: *availability,
                });
            }
            Step::Lose(index) => self.world.lose_node(self.world.node(*index)),
            Step::Return(index) => self.world.return_node(self.world.node(*index)),
        }
        self.settle();
    }
}

fn describe_agent(world: &mut World, index: usize, has_directories: bool) {
    let node = world.node(index);
    let description = NodeDescription::clone(&world.state.node(node).unwrap().description);
    let description = NodeDescription { has_project_files: true, has_directories, ..description };
    world.propose(Command::DescribeNode { node, description }).unwrap();
}

#[derive(Clone, Debug)]
enum Step {
    /// Adds, removes, renames and changes services.
    Apply(Project),
    Write(usize, &'static str),
    EditAndRollBack,
    SetAvailability(usize, Availability),
    Lose(usize),
    Return(usize),
}

fn generate_project() -> impl Strategy<Value = Project> {
    let mounts =
        prop::collection::btree_map(prop::sample::select(&SOURCES[..]), prop::bool::weighted(0.7), 1..3);
    let service = (1..3_u32, mounts, prop::bool::weighted(0.2))
        .prop_map(|(replicas, mounts, has_sign)| Declared { replicas, mounts, has_sign });
    prop::collection::btree_map(prop::sample::select(&["app", "db", "web", "worker"][..]), service, 1..4)
}

fn generate_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => generate_project().prop_map(Step::Apply),
        6 => (0..6_usize, prop::sample::select(&SOURCES[..])).prop_map(|(task, directory)| Step::Write(task, directory)),
        1 => Just(Step::EditAndRollBack),
        1 => (0..3_usize).prop_map(|node| Step::SetAvailability(node, Availability::Drained)),
        2 => (0..3_usize).prop_map(|node| Step::SetAvailability(node, Availability::Active)),
        1 => (0..3_usize).prop_map(Step::Lose),
        2 => (0..3_usize).prop_map(Step::Return),
    ]
}

proptest! {
    // A fixed seed, so that a failure is caused by the change under test.
    #![proptest_config(ProptestConfig {
        cases: 64,
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn tasks_see_one_directory_or_wait(
        first in generate_project(),
        steps in prop::collection::vec(generate_step(), 1..20),
    ) {
        let mut shop = Shop::new(3);
        shop.apply(first);
        for step in &steps {
            shop.take_step(step);
            shop.compare_with_model();
        }
        shop.world.recreate_replica();
    }
}

#[test]
fn a_directory_binds_its_tasks_only_from_the_first_write_on() {
    let mut shop = Shop::new(3);
    shop.apply([("web", declare_writer(3, &["./a"]))].into());
    assert_eq!(shop.list_nodes("web").len(), 3);
    shop.take_step(&Step::Lose(0));
    assert_eq!((shop.list_tasks("web").len(), shop.list_nodes("web").len()), (3, 2));

    let writer = shop.list_tasks("web").remove(0);
    shop.write(&writer, "./a");
    shop.settle();
    assert_eq!((shop.list_tasks("web").len(), shop.list_nodes("web")), (3, [writer.node.unwrap()].into()));
    assert!(shop.list_tasks("web").iter().any(|task| task.id == writer.id), "the writer keeps running");
    shop.world.lose_node(writer.node.unwrap());
    shop.settle();
    let reason = shop.world.unplaced_reason("shop/web");
    assert!(shop.list_tasks("web").is_empty() && reason.contains("shop_dir.a"), "{reason}");
}

#[test]
fn services_that_share_directories_begin_on_one_node() {
    let mut shop = Shop::new(4);
    let reader = Declared { mounts: [("./a/in", false)].into(), ..declare_writer(2, &[]) };
    let project = [
        ("app", declare_writer(1, &["./a"])),
        ("db", declare_writer(1, &["./b"])),
        ("web", reader),
        ("worker", declare_writer(1, &["./a", "./b"])),
    ];
    shop.apply(project.into());
    assert_eq!(shop.list_nodes("app").len(), 1);
    for name in ["db", "web", "worker"] {
        assert_eq!(shop.list_nodes(name), shop.list_nodes("app"), "{name}");
    }
}

#[test]
fn a_renamed_service_starts_only_after_its_previous_task_has_ended() {
    let mut shop = Shop::new(1);
    let node = shop.world.node(0);
    shop.apply([("db", declare_writer(1, &["./a"]))].into());
    shop.world.agents.get_mut(&node).unwrap().ignores_stop = true;
    shop.apply([("store", declare_writer(1, &["./a"]))].into());
    assert_eq!(shop.list_tasks("store"), []);
    shop.world.agents.get_mut(&node).unwrap().ignores_stop = false;
    shop.settle();
    assert_eq!(shop.list_tasks("store").len(), 1);
}

#[test]
fn each_node_keeps_what_a_global_service_writes() {
    let mut shop = Shop::new(2);
    shop.apply([("logs", declare_writer(0, &["./a"]))].into());
    let tasks = shop.list_tasks("logs");
    for task in &tasks {
        shop.write(task, "./a");
        shop.settle();
    }
    assert!(tasks.len() == 2 && shop.list_tasks("logs") == tasks);
    assert_eq!(shop.world.state.volume("shop_dir.a").unwrap().nodes.len(), 2);
}

#[test]
fn directories_need_no_permit_but_level_7_and_an_upgraded_agent() {
    let mut shop = Shop::new(2);
    describe_agent(&mut shop.world, 0, false);
    shop.apply([("web", declare_writer(2, &["./a"]))].into());
    assert_eq!(shop.list_nodes("web"), [shop.world.node(1)].into());
    let spec = shop.create_spec();
    assert_eq!(spec.level(), Level::SEVENTH);

    let check = |role: &str, spec| {
        let rights: Rights = [role.parse().unwrap()].into_iter().collect();
        check_command(&shop.world.state, &rights, &Command::ApplyStack { spec, expected_version: None })
    };
    check("deploy:shop", spec.clone()).unwrap();
    let foreign = StackSpec { name: "blog".to_owned(), ..spec };
    check("deploy:blog", foreign.clone()).unwrap_err();
    check("deploy:blog", StackSpec { volumes: BTreeMap::new(), ..foreign }).unwrap_err();
}

#[test]
fn different_paths_have_different_volumes_whose_names_stay() {
    assert_eq!(name_volume("shop", "./data/db"), "shop_dir.data--db");
    assert_eq!(name_volume("shop", "."), "shop_project.dir");
    let paths = [".", "..", "./a/b", "./a--b", "./a-/b", "./a/-b", "./a b", "./ab", "../ab", "./ä", "./ö"];
    assert_eq!(BTreeSet::from_iter(paths.map(|path| name_volume("shop", path))).len(), paths.len());
}

fn create_path_writer(source: &str) -> ServiceSpec {
    let kind = MountKind::Bind {
        source: source.to_owned(),
        create_host_path: true,
        propagation: None,
        submounts: Submounts::Included,
    };
    modify(replicated("app:1", 1), |spec| {
        spec.template.container.mounts = vec![Mount { kind, target: "/data".to_owned(), read_only: false }];
    })
}

#[test]
fn writers_of_absolute_paths_within_one_another_run_together() {
    for (first, second, are_together) in
        [("/srv/a", "/srv/a/in", true), ("/srv/a/in", "/srv/a", true), ("/srv/a", "/srv/a-in", false)]
    {
        let mut world = World::at_newest_level(2);
        world
            .apply("shop", vec![("app", create_path_writer(first)), ("worker", create_path_writer(second))])
            .unwrap();
        world.run_until_idle();
        let nodes = ["shop/app", "shop/worker"].map(|service| world.running(service)[0].node);
        assert_eq!(nodes[0] == nodes[1], are_together, "{first} and {second}");
    }
}

#[test]
fn writers_of_an_absolute_path_run_together_unless_their_rules_part_them() {
    let create_writer = |constraint: Option<NodeId>| {
        modify(create_path_writer("/srv/data"), |spec| {
            let constraint = constraint.map(|node| format!("node.id=={node}").parse().unwrap());
            spec.template.placement.constraints.extend(constraint);
        })
    };
    let mut world = World::at_newest_level(3);
    world.apply("shop", vec![("app", create_writer(None)), ("worker", create_writer(None))]).unwrap();
    world.run_until_idle();
    assert_eq!(world.running("shop/app")[0].node, world.running("shop/worker")[0].node);

    let nodes = [0, 1].map(|index| Some(world.node(index)));
    world.apply("pair", vec![("one", create_writer(nodes[0])), ("two", create_writer(nodes[1]))]).unwrap();
    world.run_until_idle();
    for task in [world.running("pair/one").remove(0), world.running("pair/two").remove(0)] {
        let reports = vec![DirectoryReport { task: task.id, path: "/srv/data".into(), is_local: true }];
        world.propose(Command::ReportDirectories { node: task.node.unwrap(), reports }).unwrap();
    }
    assert_eq!(world.state.find_split_path(world.service("pair/two")), None);

    // Data that is on two nodes stays there.
    world.apply("pair", vec![("one", create_writer(nodes[0])), ("two", create_writer(None))]).unwrap();
    world.run_until_idle();
    let split = world.state.find_split_path(world.service("pair/two")).unwrap();
    assert_eq!([Some(split.other.node), Some(split.node)], nodes);
    assert_eq!(world.running("pair/two")[0].node, nodes[1]);
}
