//! Cluster of controllers for tests, and helpers to query it.

use std::{
    future::Future,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use tempfile::TempDir;
use tokio::time::Instant;
use tonic::{Status, transport::Channel};

use wharf_controller::{
    Controller, ControllerError,
    base::settings::{Settings, StartMode, Timings},
    raft::StoreError,
};
use wharf_identity::{ClientContext, CredentialsCell, connect};
use wharf_model::level::Level;
use wharf_proto::v1::{
    self, GetRequest, Kind, Object, ShowTokenRequest, control_api_client::ControlApiClient, object,
};

/// Longest time that a test waits for a condition. Generous, because the machine may be busy.
pub const TIMEOUT: Duration = Duration::from_secs(90);

/// Durations that are short enough for tests, and long enough for a busy machine.
pub const TIMINGS: Timings = Timings {
    heartbeat: Duration::from_millis(200),
    missed_heartbeats: 10,
    missed_if_unreachable: 10,
    // Delay before nodes that vanish together count as down. It is longer than any test. Tests about the end
    // of this time set a shorter one.
    mass_loss_hold: Duration::from_secs(600),
    certificate_lifetime: Duration::from_secs(3600),
};

/// Waits until `probe` returns a value.
pub async fn wait_for<T, F: Future<Output = Option<T>>>(what: &str, mut probe: impl FnMut() -> F) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = probe().await {
            return found;
        }
        assert!(Instant::now() < deadline, "timeout after {TIMEOUT:?}: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Starts a controller. While another test starts a program, its process has copies of all open files of this
/// one. So the log and the port of a controller that has just stopped can still be in use.
pub async fn start_controller(settings: Settings) -> anyhow::Result<Controller> {
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        match Controller::start(settings.clone()).await {
            Err(error) if is_still_in_use(&error) && Instant::now() < deadline => {}
            started => return started,
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn is_still_in_use(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(ControllerError::Listen(..)))
        || matches!(error.downcast_ref(), Some(StoreError::InUse(_)))
}

pub type Client = ControlApiClient<Channel>;

/// Controllers of one cluster. The first one created it. Tests refer to a controller by its index, `member`.
pub struct Cluster {
    directory: TempDir,
    /// Settings with which each controller was started last.
    pub settings: Vec<Settings>,
    /// Highest feature level of the controllers that are added.
    pub max_feature_level: Level,
    /// `None` for a stopped controller.
    members: Vec<Option<Controller>>,
}

impl Cluster {
    /// Starts a cluster of `count` controllers, all of them voters.
    pub async fn start(count: usize) -> Self {
        Self::with_timings(count, TIMINGS).await
    }

    pub async fn with_timings(count: usize, timings: Timings) -> Self {
        let mut cluster = Self::empty();
        let contexts = vec![cluster.context_path()];
        cluster.add(StartMode::Bootstrap { contexts }, timings).await.unwrap();
        for _ in 1..count {
            cluster.join(timings).await;
        }
        cluster.wait_for_voters(count).await;
        cluster
    }

    /// Starts a cluster with one controller of the feature level `max_feature_level`. `first_entry` becomes
    /// the first entry of its log: the file `founding` holds this entry, as after an interrupted creation of
    /// the cluster.
    pub async fn with_first_entry(first_entry: &[u8], max_feature_level: Level) -> Self {
        let mut cluster = Self::empty();
        cluster.max_feature_level = max_feature_level;
        let directory = cluster.directory().join("c1");
        std::fs::DirBuilder::new().mode(0o700).create(&directory).unwrap();
        std::fs::write(directory.join("founding"), first_entry).unwrap();
        let contexts = vec![cluster.context_path()];
        cluster.add(StartMode::Bootstrap { contexts }, TIMINGS).await.unwrap();
        cluster
    }

    fn empty() -> Self {
        // Prints the logs of a failing test. `RUST_LOG` sets the level.
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let _ = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init();
        let directory = tempfile::tempdir().unwrap();
        Cluster { directory, settings: Vec::new(), max_feature_level: Level::NEWEST, members: Vec::new() }
    }

    /// Starts another controller, which joins the cluster, and returns its index.
    pub async fn join(&mut self, timings: Timings) -> usize {
        self.try_join(timings).await.unwrap()
    }

    pub async fn try_join(&mut self, timings: Timings) -> anyhow::Result<usize> {
        let token = self.token("controller").await.parse().unwrap();
        let addresses = self.addresses();
        self.add(StartMode::Join { addresses, token }, timings).await
    }

    /// Starts another controller at an unused port, and returns its index.
    pub async fn add(&mut self, start: StartMode, timings: Timings) -> anyhow::Result<usize> {
        self.add_at(&format!("127.0.0.1:{}", find_free_port()), start, timings).await
    }

    /// Starts another controller at this address, and returns its index.
    pub async fn add_at(
        &mut self,
        address: &str,
        start: StartMode,
        timings: Timings,
    ) -> anyhow::Result<usize> {
        let number = self.members.len() + 1;
        let settings = Settings {
            name: format!("c{number}"),
            listen: address.parse().unwrap(),
            docker_listen: None,
            metrics_listen: None,
            traces: None,
            advertise: address.to_owned(),
            data_dir: self.directory.path().join(format!("c{number}")),
            start,
            timings,
            max_feature_level: self.max_feature_level,
        };
        let controller = start_controller(settings.clone()).await?;
        self.settings.push(settings);
        self.members.push(Some(controller));
        Ok(number - 1)
    }

    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    fn context_path(&self) -> PathBuf {
        self.directory.path().join("admin.json")
    }

    pub fn context(&self) -> ClientContext {
        ClientContext::load(&self.context_path()).unwrap()
    }

    pub fn address(&self, member: usize) -> String {
        self.settings[member].advertise.clone()
    }

    /// Returns the addresses of the running controllers.
    pub fn addresses(&self) -> Vec<String> {
        self.running().map(|(number, _)| self.address(number)).collect()
    }

    pub fn running(&self) -> impl Iterator<Item = (usize, &Controller)> {
        self.members.iter().enumerate().filter_map(|(number, member)| Some((number, member.as_ref()?)))
    }

    pub fn controller(&self, member: usize) -> &Controller {
        self.members[member].as_ref().unwrap()
    }

    /// Removes a controller from the running ones and returns it.
    pub fn take_controller(&mut self, member: usize) -> Controller {
        self.members[member].take().unwrap()
    }

    /// Stops a controller without transferring leadership.
    pub async fn kill(&mut self, member: usize) {
        self.take_controller(member).stop_without_transfer().await.unwrap();
    }

    /// Restarts a stopped controller from its disk.
    pub async fn restart(&mut self, member: usize) {
        let controller = start_controller(self.settings[member].clone()).await.unwrap();
        self.members[member] = Some(controller);
    }

    /// Returns an admin's client that is connected to this controller.
    pub async fn client(&self, member: usize) -> Client {
        let cell = CredentialsCell::new(self.context().credentials().unwrap());
        let channel = connect(&self.address(member), &cell).await.unwrap();
        ControlApiClient::new(channel)
    }

    /// Returns an admin's client that is connected to any running controller.
    pub async fn any_client(&self) -> Client {
        let (member, _) = self.running().next().unwrap();
        self.client(member).await
    }

    pub async fn token(&self, role: &str) -> String {
        let request = ShowTokenRequest { role: role.to_owned() };
        self.any_client().await.show_token(request).await.unwrap().into_inner().token
    }

    /// Waits until a new cluster has raised its feature level.
    pub async fn wait_for_newest_level(&self) {
        wait_for("the newest level", || async {
            let controllers = list_controllers(&mut self.any_client().await).await.ok()?;
            controllers
                .first()
                .filter(|first| first.level > 0 && first.cluster_level == first.level)
                .map(drop)
        })
        .await;
    }

    /// Waits for a leader and returns its index.
    pub async fn leader(&self) -> usize {
        wait_for("a leader", || async {
            self.running().find(|(_, controller)| controller.core().is_leading()).map(|(number, _)| number)
        })
        .await
    }

    /// Returns the index of a running controller that is not the leader.
    pub async fn follower(&self) -> usize {
        let leader = self.leader().await;
        self.running().map(|(number, _)| number).find(|number| *number != leader).unwrap()
    }

    pub async fn wait_for_voters(&self, count: usize) {
        wait_for("voters", || async {
            let mut client = self.any_client().await;
            let controllers = list_controllers(&mut client).await.ok()?;
            let voters = controllers
                .iter()
                .filter(|controller| matches!(controller.role.as_str(), "leader" | "voter"));
            (voters.filter(|voter| voter.reachable).count() == count && controllers.len() == count)
                .then_some(())
        })
        .await;
    }
}

/// Returns an unused port outside the range of outgoing connections: it has to stay free while a controller
/// is stopped.
pub fn find_free_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    loop {
        // Processes with successive ids start 61 ports apart, so that tests that run at the same time rarely
        // try the same ports.
        let next = NEXT.fetch_add(1, Ordering::Relaxed) + std::process::id() * 61;
        let port = 10_000 + (next % 20_000) as u16;
        // Each test has a process of its own. The UDP port with the same number reserves the port until this
        // one ends.
        if let Ok(reservation) = std::net::UdpSocket::bind(("127.0.0.1", port))
            && std::net::TcpListener::bind(("127.0.0.1", port)).is_ok()
        {
            std::mem::forget(reservation);
            return port;
        }
    }
}

/// Returns a new request id.
pub fn new_request_id() -> bytes::Bytes {
    use ring::rand::{SecureRandom, SystemRandom};
    let mut id = [0; 16];
    SystemRandom::new().fill(&mut id).unwrap();
    id.to_vec().into()
}

pub fn request_kind(kind: Kind) -> GetRequest {
    GetRequest { kind: kind.into(), level: Level::NEWEST.0.into(), ..GetRequest::default() }
}

pub async fn get(client: &mut Client, request: GetRequest) -> Result<Vec<Object>, Status> {
    Ok(client.get(request).await?.into_inner().objects)
}

pub async fn list_controllers(client: &mut Client) -> Result<Vec<v1::Controller>, Status> {
    let objects = get(client, request_kind(Kind::Controller)).await?;
    Ok(objects
        .into_iter()
        .map(|object| match object.object {
            Some(object::Object::Controller(controller)) => controller,
            other => panic!("not a controller: {other:?}"),
        })
        .collect())
}

pub async fn list_tasks(client: &mut Client, request: GetRequest) -> Result<Vec<v1::Task>, Status> {
    let objects =
        get(client, GetRequest { kind: Kind::Task.into(), level: Level::NEWEST.0.into(), ..request }).await?;
    Ok(objects
        .into_iter()
        .map(|object| match object.object {
            Some(object::Object::Task(task)) => task,
            other => panic!("not a task: {other:?}"),
        })
        .collect())
}

pub async fn list_nodes(client: &mut Client) -> Result<Vec<v1::Node>, Status> {
    let objects = get(client, request_kind(Kind::Node)).await?;
    Ok(objects
        .into_iter()
        .map(|object| match object.object {
            Some(object::Object::Node(node)) => node,
            other => panic!("not a node: {other:?}"),
        })
        .collect())
}

pub async fn list_services(client: &mut Client) -> Result<Vec<v1::Service>, Status> {
    let objects = get(client, request_kind(Kind::Service)).await?;
    Ok(objects
        .into_iter()
        .map(|object| match object.object {
            Some(object::Object::Service(service)) => *service,
            other => panic!("not a service: {other:?}"),
        })
        .collect())
}

/// Returns the spec of the stack `shop`, with one service `web` of `replicas` tasks.
pub fn create_web_stack(replicas: u32) -> v1::StackSpec {
    let container = v1::ContainerSpec { image: "registry/web:1".to_owned(), ..v1::ContainerSpec::default() };
    let template = v1::TaskTemplate {
        container: Some(container),
        restart: Some(v1::RestartPolicy { delay: 0, ..v1::RestartPolicy::default() }),
        ..v1::TaskTemplate::default()
    };
    let service = v1::ServiceSpec {
        mode: Some(v1::service_spec::Mode::Replicated(v1::Replicated { replicas })),
        template: Some(template),
        ..v1::ServiceSpec::default()
    };
    v1::StackSpec {
        name: "shop".to_owned(),
        services: [("web".to_owned(), service)].into(),
        ..v1::StackSpec::default()
    }
}

pub async fn apply(client: &mut Client, spec: v1::StackSpec) -> Result<v1::WriteResponse, Status> {
    let request = v1::ApplyStackRequest {
        request_id: new_request_id(),
        spec: Some(spec),
        expected_version: None,
        changes: None,
        accepts_loss: false,
        compose: None,
    };
    Ok(client.apply_stack(request).await?.into_inner())
}

/// Waits until exactly `count` tasks run, and returns them.
pub async fn wait_for_running(client: &Client, count: usize) -> Vec<v1::Task> {
    wait_for("running tasks", || async {
        let mut client = client.clone();
        let tasks = list_tasks(&mut client, GetRequest::default()).await.ok()?;
        let running: Vec<_> =
            tasks.into_iter().filter(|task| task.state == "running" && task.desired == "running").collect();
        (running.len() == count).then_some(running)
    })
    .await
}
