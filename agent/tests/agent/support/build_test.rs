//! Builds images on a node of the tests, as a client and a node do.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::sync::Arc;

use parking_lot::Mutex;
use wharf_build::context::EntryKind;
use wharf_build::context::scan::{DigestCache, read_ignore_patterns, scan};
use wharf_build::dockerfile::Dockerfile;
use wharf_build::exec::{BuildSpec, Builder, BuiltImage, CommandSettings, Event, UserLimits};
use wharf_build::graph::{BuildGraph, GraphOptions};

use super::real_node::{IMAGE, Node};

/// A node's builder, and a build context.
pub struct BuildTest {
    pub node: Node,
    pub builder: Builder,
    pub context: tempfile::TempDir,
    pub args: BTreeMap<String, String>,
    pub secrets: BTreeMap<String, Vec<u8>>,
    pub command_settings: CommandSettings,
    /// Latest timestamp in the image, in seconds since 1970.
    pub epoch: Option<i64>,
    pub limits: Option<UserLimits>,
    pub log: Arc<Mutex<Vec<Event>>>,
}

impl BuildTest {
    pub async fn new() -> Self {
        let node = Node::new().await;
        let builder = node.builder().await;
        BuildTest::with_builder(node, builder)
    }

    pub fn with_builder(node: Node, builder: Builder) -> Self {
        let context = tempfile::tempdir().unwrap();
        let (args, secrets, command_settings, log) = Default::default();
        BuildTest { node, builder, context, args, secrets, command_settings, epoch: None, limits: None, log }
    }

    pub fn write_file(&self, name: &str, text: &str) {
        let path = self.context.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Transfers the context and builds, as a client and a node do. In the Dockerfile, `BASE` stands for the
    /// image [`IMAGE`].
    pub async fn build(&self, dockerfile: &str) -> Result<BuiltImage, String> {
        let dockerfile = dockerfile.replace("BASE", IMAGE);
        let root = self.context.path();
        let ignore = read_ignore_patterns(root, &root.join("Dockerfile")).map_err(|e| e.to_string())?;
        let found = scan(root, &ignore, &mut DigestCache::default()).map_err(|e| e.to_string())?;
        for entry in found.manifest.entries() {
            let EntryKind::File { digest, size } = &entry.kind else { continue };
            if !self.builder.files().contains(digest, *size) {
                let mut incoming = self.builder.files().create_file().unwrap();
                incoming.write_all(&fs::read(root.join(&entry.path)).unwrap()).unwrap();
                incoming.commit(Some(digest)).unwrap();
            }
        }
        let file = Dockerfile::parse(&dockerfile).map_err(|e| e.to_string())?;
        let choices = GraphOptions { args: self.args.clone(), ..GraphOptions::host() };
        let request = BuildSpec {
            graph: BuildGraph::new(&file, &choices).map_err(|e| e.to_string())?,
            context: found.manifest,
            name: "localhost/made:1".parse().unwrap(),
            labels: BTreeMap::new(),
            secrets: self.secrets.clone(),
            ssh: wharf_build::ssh::node::SshAgents::default(),
            command_settings: self.command_settings.clone(),
            no_cache: false,
            pull: false,
            epoch: self.epoch,
            credentials: BTreeMap::new(),
            created: "2026-01-01T00:00:00Z".into(),
            contexts: BTreeMap::new(),
            cache_from: Vec::new(),
            cache_to: None,
            limits: self.limits.clone(),
        };
        self.log.lock().clear();
        let log = self.log.clone();
        let events = Arc::new(move |event| log.lock().push(event));
        self.builder.build_platforms(request, Vec::new(), events).await.map_err(|e| e.to_string())
    }

    /// Returns the numbers of steps that were taken from the cache, and of all steps except pulls.
    pub fn count_steps(&self) -> (usize, usize) {
        let log = self.log.lock();
        let pulls: Vec<u32> = log
            .iter()
            .filter_map(|event| match event {
                Event::Started { step, name, .. } if name.starts_with("pull ") => Some(*step),
                _ => None,
            })
            .collect();
        let done: Vec<bool> = log
            .iter()
            .filter_map(|event| match event {
                Event::Done { step, cached, .. } if !pulls.contains(step) => Some(*cached),
                _ => None,
            })
            .collect();
        (done.iter().filter(|cached| **cached).count(), done.len())
    }

    pub fn output(&self) -> String {
        let log = self.log.lock();
        let bytes = log.iter().filter_map(|event| match event {
            Event::Log { bytes, .. } => Some(bytes.as_slice()),
            _ => None,
        });
        String::from_utf8_lossy(&bytes.collect::<Vec<_>>().concat()).into_owned()
    }

    /// Unpacks an image into a temporary directory.
    pub async fn unpack(&self, built: &BuiltImage) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("image.tar");
        self.builder.export(built, None, fs::File::create(&path).unwrap()).await.unwrap();
        crate::support::run(
            "tar",
            &["-xpf", path.to_str().unwrap(), "--xattrs", "-C", directory.path().to_str().unwrap()],
        );
        directory
    }
}

pub fn read_text(directory: &tempfile::TempDir, path: &str) -> String {
    fs::read_to_string(directory.path().join(path)).unwrap_or_else(|e| panic!("{path}: {e}"))
}

pub fn exists(directory: &tempfile::TempDir, path: &str) -> bool {
    directory.path().join(path).symlink_metadata().is_ok()
}
