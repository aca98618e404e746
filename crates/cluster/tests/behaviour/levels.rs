//! Feature levels that specs, descriptions and reports need. A feature level is a version of commands and
//! stored data. A cluster uses only levels that all its controllers support.

use wharf_cluster::{
    command::{Command, DeploymentStep, SourceChange, TaskReport},
    ids::{Millis, NodeId, ServiceId, TaskId, Timestamp},
    level::Level,
    model::{
        Availability, BlockIo, CanaryVerdict, Commit, ContainerSpec, DesiredState, DeviceRequest, Devices,
        DirectorySpec, Dns, Exit, HealthCheck, HealthTest, ImageCheckResult, ImageFindings, Isolation,
        KernelSettings, Mount, MountKind, NodeDescription, NodeDevice, NotifyChange, PullPolicy, ServiceSpec,
        SharedNamespaces, StackSpec, TaskState, TaskTemplate, Terminal, UpdateConfig, VolumeSpec,
    },
};

/// Returns the feature level of a command that applies a stack with this container.
fn find_required_level(container: ContainerSpec) -> Level {
    let template = TaskTemplate { container, ..TaskTemplate::default() };
    let service = ServiceSpec { template, ..ServiceSpec::default() };
    let spec = StackSpec { services: [("web".to_owned(), service)].into(), ..StackSpec::default() };
    Command::ApplyStack { spec, expected_version: None }.level()
}

fn create_container(change: impl FnOnce(&mut ContainerSpec)) -> ContainerSpec {
    let mut container = ContainerSpec::default();
    change(&mut container);
    container
}

fn create_tmpfs(options: &[&str]) -> Mount {
    let options = options.iter().map(|option| (*option).to_owned()).collect();
    let kind = MountKind::Tmpfs { size: None, mode: None, options };
    Mount { kind, target: "/t".to_owned(), read_only: false }
}

#[test]
fn specs_without_later_features_need_the_first_level() {
    assert_eq!(find_required_level(ContainerSpec::default()), Level::FIRST);
    assert_eq!(find_required_level(create_container(|c| c.image = "web:1".to_owned())), Level::FIRST);
    assert_eq!(find_required_level(create_container(|c| c.mounts = vec![create_tmpfs(&[])])), Level::FIRST);
    assert_eq!(StackSpec::default().level(), Level::FIRST);
}

#[test]
fn reports_can_be_lowered_to_an_older_level() {
    let exit = Exit { code: 137, oom_killed: false, signal: Some(9) };
    let mut report = TaskReport {
        task: TaskId(1),
        node: NodeId(1),
        state: TaskState::Failed,
        at: Timestamp(1),
        message: "".into(),
        exit: Some(exit),
        pid: None,
        ports: Vec::new(),
        addresses: Vec::new(),
        paused: false,
        container: None,
        node_trouble: false,
        unhealthy: false,
        hindrances: wharf_cluster::model::Hindrances::default(),
        data: std::collections::BTreeMap::new(),
        never_started: false,
        exposed_port: None,
        image_volumes: None,
    };
    report.unhealthy = true;
    assert_eq!(Command::ReportTasks { reports: vec![report.clone()] }.level(), Level::SIXTH);
    report.never_started = true;
    report.lower_to(Level::FIFTH);
    assert_eq!(Command::ReportTasks { reports: vec![report.clone()] }.level(), Level::FIFTH);
    report.lower_to(Level::FOURTH);
    // The signal in `exit` and the field `paused` need the third level. `lower_to` removes what an older
    // level does not have.
    assert_eq!(Command::ReportTasks { reports: vec![report.clone()] }.level(), Level::THIRD);
    report.lower_to(Level::THIRD);
    assert_eq!(report.exit, Some(exit));
    report.paused = true;
    report.lower_to(Level::SECOND);
    assert_eq!(Command::ReportTasks { reports: vec![report] }.level(), Level::FIRST);
}

#[test]
fn only_a_chosen_default_needs_the_fifth_level_and_can_be_left_out_below_it() {
    let mut service = ServiceSpec::default();
    service.update.choose_monitor(Millis(15_000));
    assert_eq!(service.level(), Level::FIRST);
    service.update.choose_monitor(UpdateConfig::default().monitor);
    assert_eq!(service.level(), Level::FIFTH);
    service.lower_to(Level::FOURTH);
    assert_eq!((service.level(), service), (Level::FIRST, ServiceSpec::default()));
}

#[test]
fn shared_namespaces_and_devices_need_the_fourth_level() {
    let volume = |name: &str| {
        let kind = MountKind::Volume { name: Some(name.to_owned()), nocopy: false, subpath: None };
        Mount { kind, target: "/t".to_owned(), read_only: false }
    };
    let shared_namespaces = SharedNamespaces { ipc: Some("db".to_owned()), ..SharedNamespaces::default() };
    let requests = vec![DeviceRequest::Named("x.org/y=0".to_owned())];
    for container in [
        // Templates in the names of volumes need this level. The fixed name below does not.
        create_container(|c| c.mounts = vec![volume("data-{{.Task.Slot}}")]),
        create_container(|c| c.shared_namespaces = shared_namespaces),
        create_container(|c| c.devices = Devices { requests, ..Devices::default() }),
    ] {
        assert_eq!(find_required_level(container.clone()), Level::FOURTH, "{container:?}");
    }
    assert_eq!(find_required_level(create_container(|c| c.mounts = vec![volume("data")])), Level::FIRST);
    let device = NodeDevice { name: "x.org/y=0".to_owned(), aliases: Vec::new(), tasks: 1 };
    let node = NodeDescription { devices: vec![device], ..NodeDescription::default() };
    assert_eq!((node.level(), node.lowered_to(Level::THIRD).level()), (Level::FOURTH, Level::FIRST));
}

#[test]
fn an_apparmor_profile_needs_the_seventh_level_and_its_absence_does_not() {
    for (profile, lowered) in [("mine", Level::SEVENTH), ("unconfined", Level::SIXTH)] {
        let mut spec = crate::world::spec::replicated("web:1", 1);
        // This setting of an earlier level must not hide the profile.
        spec.template.placement.priority = 1;
        spec.template.container.isolation.apparmor = Some(profile.to_owned());
        assert_eq!(spec.level(), Level::SEVENTH);
        spec.lower_to(Level::SIXTH);
        assert_eq!(spec.level(), lowered);
    }
}

#[test]
fn later_features_need_the_third_level() {
    let check = HealthCheck {
        test: HealthTest::Image,
        interval: Millis(0),
        timeout: Millis(0),
        retries: 0,
        start_period: Millis(0),
        start_interval: Millis(0),
    };
    let all = [
        create_container(|c| c.isolation = Isolation { privileged: true, ..Isolation::default() }),
        create_container(|c| c.devices = Devices { rules: vec!["c 1:3 r".to_owned()], ..Devices::default() }),
        create_container(|c| c.kernel_settings = KernelSettings { shm_size: 1, ..KernelSettings::default() }),
        create_container(|c| c.block_io = BlockIo { weight: Some(10), ..BlockIo::default() }),
        create_container(|c| c.dns = Dns { servers: vec!["9.9.9.9".to_owned()], ..Dns::default() }),
        create_container(|c| c.terminal = Terminal { tty: true, ..Terminal::default() }),
        create_container(|c| c.group_add = vec!["audio".to_owned()]),
        create_container(|c| c.annotations = [("a".to_owned(), "b".to_owned())].into()),
        create_container(|c| c.domainname = Some("lan".to_owned())),
        create_container(|c| c.mac_address = Some("02:42:ac:11:00:02".to_owned())),
        create_container(|c| c.pull_policy = PullPolicy::Always),
        create_container(|c| c.mounts = vec![create_tmpfs(&["uid=7"])]),
        create_container(|c| c.healthcheck = Some(check)),
    ];
    for container in all {
        assert_eq!(find_required_level(container.clone()), Level::THIRD, "{container:?}");
    }
}

/// Older controllers would ignore the setting, and so get another state than the leader.
#[test]
fn a_single_service_needs_the_level_of_its_spec() {
    let mut spec = crate::world::spec::replicated("web:1", 1);
    let find_level = |spec: &wharf_cluster::model::ServiceSpec| {
        let service = wharf_cluster::model::ServiceName::new("shop", "web");
        Command::ApplyService { service, spec: spec.clone().into(), expected_version: 0 }.level()
    };
    assert_eq!(find_level(&spec), Level::FOURTH);
    spec.update.chose_default_monitor = true;
    assert_eq!(find_level(&spec), Level::FIFTH);
}

#[test]
fn a_command_gets_its_older_form_only_below_its_level() {
    let (name, node) = (|| "shop".to_owned(), NodeId(1));
    let refuse = |message: &str, details: Option<&str>| -> Command {
        let step = DeploymentStep::Refuse {
            commit: Commit::default(),
            message: message.to_owned(),
            details: details.map(str::to_owned),
            is_repetition: details.is_some(),
        };
        SourceChange::Advance { stack: name(), number: 1, step: Box::new(step) }.into()
    };
    let request = |accepts_loss| Command::from(SourceChange::Request { stack: name(), accepts_loss });
    let (service, version) = (ServiceId(1), 1);
    let record = |news| Command::RecordImageNews { service, version, news };
    let examine = |restraining_label| {
        let findings = ImageFindings { images: vec![name()], restraining_label, ..ImageFindings::default() };
        record(ImageCheckResult::Examined(Box::new(findings)))
    };
    let fail = |lacks_earlier_version| Command::FailRelease {
        service,
        version,
        message: name(),
        pauses: true,
        lacks_earlier_version,
    };
    let judge =
        |verdict| Command::JudgeCanary { service, version, verdict, message: name().into(), rollback: None };
    let explain = |awake_reason| Command::ExplainScaling { service, obstacle: None, awake_reason };
    for (newer, older) in [
        (
            Command::SetLost { tasks: vec![(TaskId(1), true)] },
            Command::SetDesired { tasks: vec![(TaskId(1), DesiredState::Shutdown)] },
        ),
        (record(ImageCheckResult::Stopped(name())), record(ImageCheckResult::Postponed(name()))),
        (examine(String::new()), record(ImageCheckResult::Found(vec![name()]))),
        (examine(name()), record(ImageCheckResult::Found(Vec::new()))),
        (fail(true), fail(false)),
        (judge(CanaryVerdict::NoEarlierVersion), judge(CanaryVerdict::Stuck)),
        (explain(name()), explain(String::new())),
        (Command::DrainNode { node }, Command::SetAvailability { node, availability: Availability::Drained }),
        (Command::RemoveStackWithData { stack: name() }, Command::RemoveStack { stack: name() }),
        (
            Command::DeleteVolume { name: name(), force: true },
            Command::RemoveVolume { name: name(), force: true },
        ),
        (
            Command::Notify {
                change: NotifyChange::PartialDelivery { name: name(), number: 2, reason: name() },
            },
            Command::Notify { change: NotifyChange::Attempt { name: name(), result: Ok(2) } },
        ),
        (request(true), request(false)),
        (refuse("failed", Some("line 1")), refuse("failed\nline 1", None)),
        (refuse("failed", Some("")), refuse("failed", None)),
    ] {
        let (level, below) = (newer.level(), Level(newer.level().0 - 1));
        assert_eq!(newer.clone().lower_to(level), newer);
        assert_eq!(newer.lower_to(below), older);
        assert!(older.is_allowed_at(below), "{older:?}");
    }
}

#[test]
fn a_lowered_stack_fits_each_level_that_has_its_features() {
    let mut service = ServiceSpec::default();
    service.template.container.joins_ingress = true;
    let services = [("web".to_owned(), service)].into();
    let mut spec = StackSpec { services, is_update: true, hides_pins: true, ..StackSpec::default() };
    spec.skip_point();
    let lower = |spec: &StackSpec, level| {
        let mut lowered = spec.clone();
        lowered.lower_to(level);
        lowered
    };
    assert!(lower(&spec, Level::FOURTH).level() <= Level::FOURTH);
    assert_eq!(lower(&spec, Level::FIFTH).level(), Level::FIFTH, "the routes keep their network");

    let directory = Some(DirectorySpec { is_file: true, ..DirectorySpec::default() }.into());
    spec.volumes.insert("file".to_owned(), VolumeSpec { directory, ..VolumeSpec::default() });
    assert_eq!(lower(&spec, Level::EIGHTH).level(), Level::SEVENTH);
    assert_eq!(lower(&spec, Level::NEWEST), spec);
}
