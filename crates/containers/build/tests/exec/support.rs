//! A builder with an image store of its own.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use parking_lot::Mutex;
use rustix::thread::{UnshareFlags, unshare_unsafe};
use wharf_build::context::{ContextManifest, Entry, EntryKind};
use wharf_build::dockerfile::Dockerfile;
use wharf_build::exec::{
    BuildSpec, Builder, BuiltImage, CommandSettings, Container, ContainerRunner, Event, Output, UserNetwork,
};
use wharf_build::graph::{BuildGraph, GraphOptions};
use wharf_build::ssh::node::SshAgents;
use wharf_image::{Images, ImagesOptions, SnapshotKey};

/// Longest time for which a test waits for one condition.
const DEADLINE: Duration = Duration::from_secs(30);

/// Function that takes the place of all commands. Returns the exit code.
type Command = Arc<dyn Fn(&Container) -> i32 + Send + Sync>;

struct Commands(Command);

#[async_trait]
impl ContainerRunner for Commands {
    async fn run(&self, container: Container, _: Output) -> anyhow::Result<i32> {
        let command = self.0.clone();
        Ok(tokio::task::spawn_blocking(move || command(&container)).await?)
    }

    /// Opens a network that reaches nothing.
    async fn open_network(&self, _: &CommandSettings) -> anyhow::Result<UserNetwork> {
        let enter = || -> std::io::Result<()> {
            // SAFETY: The thread keeps sharing its file descriptors.
            unsafe { unshare_unsafe(UnshareFlags::NEWNET) }?;
            Ok(())
        };
        UserNetwork::start(enter, Box::new(())).await
    }
}

pub struct BuildTest {
    pub builder: Builder,
    events: Arc<Mutex<Vec<Event>>>,
    _directory: tempfile::TempDir,
}

impl BuildTest {
    /// Opens a builder that calls `command` for each command.
    pub fn new(command: impl Fn(&Container) -> i32 + Send + Sync + 'static) -> Self {
        assert!(rustix::process::geteuid().is_root(), "this test must be run as root");
        let directory = tempfile::tempdir().unwrap();
        let images = Images::open(ImagesOptions::for_agent(directory.path().join("images"))).unwrap();
        let root = directory.path().join("build");
        let scratch = directory.path().join("run");
        let commands = Arc::new(Commands(Arc::new(command)));
        let builder = Builder::open(images, commands, &root, &scratch).unwrap();
        BuildTest { builder, events: Arc::default(), _directory: directory }
    }

    /// Builds an image. `others` are graphs for further platforms.
    pub async fn build_platforms(
        &self,
        spec: BuildSpec,
        others: Vec<BuildGraph>,
    ) -> Result<BuiltImage, String> {
        self.events.lock().clear();
        let events = self.events.clone();
        let listener = Arc::new(move |event| events.lock().push(event));
        let built = self.builder.build_platforms(spec, others, listener).await.map_err(|e| e.to_string());
        if built.is_err() {
            // The root file systems of a failed build are removed in the background.
            let deadline = Instant::now() + DEADLINE;
            while !self.builder.images().snapshots().await.unwrap().is_empty() {
                assert!(Instant::now() < deadline, "a root file system is left");
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
        built
    }

    pub async fn build(&self, spec: BuildSpec) -> Result<BuiltImage, String> {
        self.build_platforms(spec, Vec::new()).await
    }

    /// Returns the events of the last build.
    pub fn events(&self) -> Vec<Event> {
        self.events.lock().clone()
    }

    /// Returns whether all steps of the last build were taken from the cache.
    pub fn is_cached(&self) -> bool {
        let events = self.events();
        let mut done = events.iter().filter_map(|event| match event {
            Event::Done { cached, .. } => Some(*cached),
            _ => None,
        });
        done.all(|cached| cached)
    }

    /// Passes the root file system of an image to a function.
    pub async fn inspect<T>(&self, built: &BuiltImage, check: impl FnOnce(&Path) -> T) -> T {
        let images = self.builder.images();
        let key: SnapshotKey = "inspected".parse().unwrap();
        let snapshot = images.prepare(&key, &built.image).await.unwrap();
        let result = check(&snapshot.rootfs);
        images.remove_snapshot(&key).await.unwrap();
        result
    }

    /// Stores files for the builder, and returns them as a context.
    pub fn context(&self, files: &[(&str, &str)]) -> ContextManifest {
        let entry = |(path, text): &(&str, &str)| {
            let mut incoming = self.builder.files().create_file().unwrap();
            incoming.write_all(text.as_bytes()).unwrap();
            let (digest, size) = incoming.commit(None).unwrap();
            let kind = EntryKind::File { digest, size };
            Entry { path: (*path).to_owned(), kind, mode: 0o644, mtime: 0, hard_link: None }
        };
        ContextManifest::new(files.iter().map(entry)).unwrap()
    }
}

pub fn create_graph(dockerfile: &str, options: &GraphOptions) -> BuildGraph {
    BuildGraph::new(&Dockerfile::parse(dockerfile).unwrap(), options).unwrap()
}

/// Returns the input of a build for this machine, without context and caches.
pub fn new_spec(dockerfile: &str) -> BuildSpec {
    BuildSpec {
        graph: create_graph(dockerfile, &GraphOptions::host()),
        context: ContextManifest::default(),
        contexts: BTreeMap::new(),
        name: "localhost/made:1".parse().unwrap(),
        labels: BTreeMap::new(),
        secrets: BTreeMap::new(),
        ssh: SshAgents::default(),
        command_settings: CommandSettings::default(),
        no_cache: false,
        pull: false,
        epoch: None,
        credentials: BTreeMap::new(),
        created: "2026-01-01T00:00:00Z".into(),
        cache_from: Vec::new(),
        cache_to: None,
        limits: None,
    }
}

/// Returns the last argument of a command: in shell form, the text of its `RUN` instruction.
pub fn text(container: &Container) -> &str {
    container.args.last().unwrap()
}
