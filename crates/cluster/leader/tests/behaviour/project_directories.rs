//! Writable relative paths of a stack: their volumes, and the nodes of their tasks. `tests/formats` compares
//! them with a model.

use crate::world::{
    World,
    spec::{global, modify, replicated},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_leader::{
    data_effects::{DeclaredVolumes, predict_data_effects},
    orchestrator::Scope,
};
use wharf_model::{
    Availability, Mount, MountKind, NodeDescription, ServiceSpec, StackSpec, Submounts, Task, VolumeSpec,
    ids::NodeId, level::Level,
};
use wharf_replicated::{
    access::Rights,
    command::{Command, DirectoryReport},
    directories::{
        PathUse, arrange, find_inner_path, format_volume_name, list_companions, select_copied_volumes,
    },
    handlers::check_command,
};

/// Service of a Compose file. Each mount is at its source without the dot.
#[derive(Clone, Debug)]
struct Declared {
    /// 0 for a global service.
    replicas: u32,
    /// Sources, each with whether it is writable.
    mounts: BTreeMap<&'static str, bool>,
}

type Project = BTreeMap<&'static str, Declared>;

fn declare_writer(replicas: u32, sources: &[&'static str]) -> Declared {
    Declared { replicas, mounts: sources.iter().map(|source| (*source, true)).collect() }
}

/// Cluster with the disks of its nodes.
struct Shop {
    world: World,
    project: Project,
    version: u32,
    /// Files that containers have written: their node, their volume, and their path in it.
    disks: BTreeSet<(NodeId, String, String)>,
}

impl Shop {
    fn new(nodes: usize) -> Self {
        let mut world = World::at_newest_level(nodes);
        for index in 0..nodes {
            describe_agent(&mut world, index, true);
        }
        Shop { world, project: Project::new(), version: 0, disks: BTreeSet::new() }
    }

    /// Returns the stack as a controller makes it of the project.
    fn create_spec(&self) -> StackSpec {
        let uses = self.project.iter().flat_map(|(service, declared)| {
            declared.mounts.iter().map(move |(source, is_writable)| PathUse {
                service,
                source,
                is_writable: *is_writable,
                is_global: declared.replicas == 0,
                ..PathUse::default()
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

    /// Returns the file of a node that a task has at a path of the project, and whether the task can write
    /// it.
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
        let path = format!("{directory}/{}", self.disks.len());
        if let Some((file, true)) = self.locate(task, &path) {
            self.disks.insert(file);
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

    /// Checks that `web` runs this number of tasks, all on one node, and returns the node.
    fn find_only_node(&self, replicas: usize) -> NodeId {
        let (tasks, nodes) = (self.list_tasks("web"), Vec::from_iter(self.list_nodes("web")));
        assert_eq!((tasks.len(), nodes.len()), (replicas, 1), "{:?}", self.world.tasks("shop/web"));
        nodes[0]
    }
}

fn describe_agent(world: &mut World, index: usize, has_directories: bool) {
    let node = world.node(index);
    let description = NodeDescription::clone(&world.state.node(node).unwrap().description);
    let description = NodeDescription { has_project_files: true, has_directories, ..description };
    world.propose(Command::DescribeNode { node, description }).unwrap();
}

#[test]
fn a_directory_binds_its_tasks_only_from_the_first_write_on() {
    let mut shop = Shop::new(3);
    shop.apply([("web", declare_writer(3, &["./a"]))].into());
    let first = shop.find_only_node(3);
    shop.world.lose_node(first);
    shop.settle();
    assert_ne!(shop.find_only_node(3), first);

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
fn writers_stay_together_when_they_are_scaled_updated_and_drained() {
    let mut shop = Shop::new(3);
    shop.apply([("web", declare_writer(1, &["./a"]))].into());
    let first = shop.find_only_node(1);
    shop.run(Command::ScaleServices { replicas: vec![("shop/web".parse().unwrap(), 3)] });
    assert_eq!(shop.find_only_node(3), first);
    shop.apply([("web", declare_writer(3, &["./a"]))].into());
    assert_eq!(shop.find_only_node(3), first);
    shop.run(Command::SetAvailability { node: first, availability: Availability::Drained });
    assert_ne!(shop.find_only_node(3), first);
}

#[test]
fn writers_stop_together_in_a_paced_drain() {
    let mut shop = Shop::new(3);
    shop.apply([("web", declare_writer(3, &["./a"]))].into());
    let first = shop.find_only_node(3);
    shop.world.request(Command::DrainNode { node: first }).unwrap();
    shop.world.run_leader();
    assert!(shop.list_tasks("web").is_empty());
    shop.settle();
    assert_ne!(shop.find_only_node(3), first);
}

#[test]
fn writers_stop_together_if_a_label_excludes_their_node() {
    let mut shop = Shop::new(3);
    shop.project = [("web", declare_writer(3, &["./a"]))].into();
    let mut spec = shop.create_spec();
    for service in spec.services.values_mut() {
        service.template.placement.constraints.push("node.labels.disk!=slow".parse().unwrap());
    }
    shop.run(Command::ApplyStack { spec, expected_version: None });
    let first = shop.find_only_node(3);
    let set = [("disk".to_owned(), "slow".to_owned())].into();
    shop.run(Command::SetNodeLabels { node: first, set, remove: Vec::new() });
    assert_ne!(shop.find_only_node(3), first);
}

#[test]
fn writers_are_together_after_their_lost_node_has_returned() {
    for replicas in [2, 3] {
        let mut shop = Shop::new(3);
        shop.apply([("web", declare_writer(2, &["./a"]))].into());
        let first = shop.find_only_node(2);
        shop.world.lose_node(first);
        shop.settle();
        shop.run(Command::ScaleServices { replicas: vec![("shop/web".parse().unwrap(), replicas)] });
        shop.world.return_node(first);
        shop.settle();
        shop.find_only_node(replicas as usize);
    }
}

#[test]
fn a_writer_that_cannot_join_the_others_waits_with_a_reason() {
    let mut shop = Shop::new(2);
    shop.project = [("web", declare_writer(2, &["./a"]))].into();
    let mut spec = shop.create_spec();
    spec.services.get_mut("web").unwrap().template.placement.max_replicas_per_node = 1;
    shop.run(Command::ApplyStack { spec, expected_version: None });
    shop.find_only_node(1);
    let reason = shop.world.unplaced_reason("shop/web");
    assert!(reason.contains("shop_dir.a") && reason.contains(":ro"), "{reason}");
}

#[test]
fn writers_that_an_earlier_leader_has_spread_go_on_and_keep_both_copies() {
    let mut shop = Shop::new(3);
    shop.project = [("web", declare_writer(3, &["./a"]))].into();
    shop.world.request(Command::ApplyStack { spec: shop.create_spec(), expected_version: None }).unwrap();
    shop.world.orchestrate(&Scope::All);
    let tasks = shop.world.tasks("shop/web");
    let placements =
        tasks.iter().enumerate().map(|(index, task)| (task.id, shop.world.node(index))).collect();
    shop.world.propose(Command::PlaceTasks { placements }).unwrap();
    shop.settle();
    assert_eq!(shop.list_nodes("web").len(), 3);
    shop.apply(shop.project.clone());
    assert_eq!(shop.list_nodes("web").len(), 3);

    let writers = shop.list_tasks("web");
    assert_ne!(writers[0].node, writers[1].node);
    shop.write(&writers[0], "./a");
    shop.write(&writers[1], "./a");
    shop.settle();
    assert!(shop.list_nodes("web").len() <= 1, "{:?}", shop.list_tasks("web"));
    // The problem `data-split` counts the same nodes.
    let state = &shop.world.state;
    let volume = state.volume("shop_dir.a").unwrap();
    assert_eq!(volume.data.count_homes() + state.nodes_with_copies(volume).count(), 2, "{volume:?}");
    assert_eq!(state.nodes_with_volume_data("shop_dir.a").count(), 2);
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
fn volumes_within_a_directory_are_copied_and_moved_with_it() {
    let mut shop = Shop::new(1);
    shop.apply([("app", declare_writer(1, &["./a", "./a/in", "./b"]))].into());
    let task = shop.list_tasks("app").remove(0);
    shop.write(&task, "./a/in");
    shop.write(&task, "./b");
    shop.settle();
    let requested = ["shop_dir.a".to_owned()];
    let copied = select_copied_volumes(&shop.world.state, &requested);
    assert_eq!(copied.names, ["shop_dir.a--in"]);
    assert_eq!(copied.unwritten, requested);

    shop.write(&task, "./a");
    shop.settle();
    let state = &shop.world.state;
    assert_eq!(select_copied_volumes(state, &requested).names, ["shop_dir.a", "shop_dir.a--in"]);
    for (name, expected) in [
        ("shop_dir.a", &["shop_dir.a--in"][..]),
        ("shop_dir.a--in", &["shop_dir.a"][..]),
        ("shop_dir.b", &[][..]),
    ] {
        let companions = list_companions(state, state.volume(name).unwrap());
        assert_eq!(Vec::from_iter(companions.iter().map(|other| &*other.name)), expected);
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
    assert_eq!(shop.world.state.volume("shop_dir.a").unwrap().data.count_homes(), 2);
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
    assert_eq!(format_volume_name("shop", "./data/db"), "shop_dir.data--db");
    assert_eq!(format_volume_name("shop", "."), "shop_project.dir");
    let paths = [".", "..", "./a/b", "./a--b", "./a-/b", "./a/-b", "./a b", "./ab", "../ab", "./ä", "./ö"];
    assert_eq!(BTreeSet::from_iter(paths.map(|path| format_volume_name("shop", path))).len(), paths.len());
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

fn create_path_reader(source: &str) -> ServiceSpec {
    modify(create_path_writer(source), |spec| spec.template.container.mounts[0].read_only = true)
}

/// Lets the node of a service's task report that its path is on the node's own disk.
fn confirm_path(world: &mut World, service: &str, path: &str) {
    let task = world.running(service).remove(0);
    let reports = vec![DirectoryReport { task: task.id, path: path.into(), is_local: true }];
    world.propose(Command::ReportDirectories { node: task.node.unwrap(), reports }).unwrap();
}

#[test]
fn the_reader_of_an_absolute_path_runs_with_its_writer() {
    let services =
        || vec![("app", create_path_reader("/srv/a/in")), ("worker", create_path_writer("/srv/a"))];
    let mut world = World::at_newest_level(3);
    world.apply("shop", services()).unwrap();
    world.run_until_idle();
    assert_eq!(world.running("shop/app")[0].node, world.running("shop/worker")[0].node);

    // A reader that has started first is not stopped, but it is a problem until its restart.
    let mut world = World::at_newest_level(3);
    world.apply("shop", vec![("app", create_path_reader("/srv/a/in"))]).unwrap();
    world.run_until_idle();
    world.apply("shop", services()).unwrap();
    world.run_until_idle();
    confirm_path(&mut world, "shop/worker", "/srv/a");
    assert!(!world.state.find_split_path(world.service("shop/app")).unwrap().is_writer);
    world.request(Command::RestartService { service: "shop/app".parse().unwrap() }).unwrap();
    world.run_until_idle();
    assert_eq!(world.running("shop/app")[0].node, world.running("shop/worker")[0].node);
    assert_eq!(world.state.find_split_path(world.service("shop/app")), None);
}

#[test]
fn a_new_writer_around_paths_on_two_nodes_is_a_problem() {
    let mut services =
        vec![("one", create_path_writer("/srv/a/one")), ("two", create_path_writer("/srv/a/two"))];
    let mut world = World::at_newest_level(2);
    world.apply("shop", services.clone()).unwrap();
    world.run_until_idle();
    services.push(("all", create_path_writer("/srv/a")));
    world.apply("shop", services).unwrap();
    world.run_until_idle();
    for (service, path) in [("shop/one", "/srv/a/one"), ("shop/two", "/srv/a/two"), ("shop/all", "/srv/a")] {
        confirm_path(&mut world, service, path);
    }
    let split = world.state.find_split_path(world.service("shop/all")).unwrap();
    assert_ne!(split.node, split.other.node);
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
    confirm_path(&mut world, "pair/one", "/srv/data");
    confirm_path(&mut world, "pair/two", "/srv/data");
    assert_eq!(world.state.find_split_path(world.service("pair/two")), None);

    // Data that is on two nodes stays there.
    world.apply("pair", vec![("one", create_writer(nodes[0])), ("two", create_writer(None))]).unwrap();
    world.run_until_idle();
    let split = world.state.find_split_path(world.service("pair/two")).unwrap();
    assert_eq!([Some(split.other.node), Some(split.node)], nodes);
    assert_eq!(world.running("pair/two")[0].node, nodes[1]);
}

#[test]
fn an_untrusted_node_claims_a_directory_only_with_a_task() {
    let mut shop = Shop::new(2);
    for index in 0..2 {
        let node = shop.world.node(index);
        crate::trust::distrust(&mut shop.world, node);
    }
    shop.apply(Project::from([("web", declare_writer(1, &["./html"]))]));
    let task = shop.world.running("shop/web").remove(0);
    let name = shop.world.state.volumes().next().unwrap().name.to_string();
    let list_homes = |shop: &Shop| Vec::from_iter(shop.world.state.volume(&name).unwrap().data.list_homes());
    let writer = task.node.unwrap();
    let liar = shop.world.agents.keys().copied().find(|node| *node != writer).unwrap();
    for (node, homes) in [(liar, Vec::new()), (writer, vec![writer])] {
        shop.disks.insert((node, name.clone(), "file".to_owned()));
        shop.settle();
        assert_eq!(list_homes(&shop), homes);
        assert_eq!(shop.world.running("shop/web")[0].id, task.id);
    }
}

#[test]
fn a_copy_that_is_mounted_by_its_name_without_its_subdirectory_needs_consent() {
    let mut shop = Shop::new(1);
    shop.project.insert("db", declare_writer(1, &["./data"]));
    let spec = shop.create_spec();
    shop.world.request(Command::ApplyStack { spec, expected_version: None }).unwrap();
    for subpath in [None, Some("content".to_owned())] {
        let is_expected = subpath.is_none();
        let kind = MountKind::Volume { name: Some("shop_dir.data".to_owned()), nocopy: false, subpath };
        let mut db = replicated("db:1", 1);
        db.template.container.mounts.push(Mount { kind, target: "/data".to_owned(), read_only: false });
        let spec = StackSpec {
            name: "store".to_owned(),
            services: [("db".to_owned(), db)].into(),
            ..StackSpec::default()
        };
        let (state, command) = (&shop.world.state, Command::ApplyStack { spec, expected_version: None });
        let mut effects = predict_data_effects(state, &command, "store", &DeclaredVolumes::new()).unwrap();
        effects.retain(|effect| !effect.is_shown_by_file);
        let has_advice =
            effects.iter().any(|effect| effect.describe(state, &|_| true).contains("{subpath: content}"));
        assert_eq!((effects.len(), has_advice), (usize::from(is_expected), is_expected));
    }
}
