//! Tests with the files that agents of feature level 5 keep beside their volumes, and with a plugin that can
//! refuse calls.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::*;
use crate::error::format_error;
use crate::volumes::snapshots::Snapshots;

/// Files of a node: a task has mounted the volume `media`, and `data` has a snapshot. If a test fails because
/// the agent cannot read them, fix the agent.
const STORED_FILES: [(&str, &str); 4] = [
    ("volumes/media/plugin", "disks"),
    ("volumes/.plugin-mounts/1a/media", "disks"),
    ("volumes/data/_data/file", "new"),
    ("volumes/data/snapshots/before-upgrade/_data/file", "old"),
];
/// Task whose id is written as `1a`.
const TASK: TaskId = TaskId(46);

/// Plugin that records its calls.
#[derive(Default)]
struct FakePlugin {
    calls: Mutex<Vec<String>>,
    refuses: AtomicBool,
}

impl FakePlugin {
    fn answer(&self, mut stream: &UnixStream) -> io::Result<()> {
        let mut reader = BufReader::new(stream);
        let head: Vec<String> =
            reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let length =
            head.iter().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
        reader.read_exact(&mut vec![0; length.unwrap_or(0)])?;
        self.calls
            .lock()
            .extend(head.first().and_then(|line| line.split(['.', ' ']).nth(2)).map(str::to_owned));
        let error = if self.refuses.load(Ordering::SeqCst) { "busy" } else { "" };
        write!(stream, "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n{{\"Err\": \"{error}\"}}")
    }

    fn take_calls(&self) -> Vec<String> {
        std::mem::take(&mut self.calls.lock())
    }
}

/// Starts the plugin `disks`, and opens [`STORED_FILES`] as an agent does at its start.
fn open_node(is_task_active: bool) -> (tempfile::TempDir, PluginVolumes, Arc<FakePlugin>) {
    let node = tempfile::tempdir().unwrap();
    for (path, content) in STORED_FILES.map(|(path, content)| (node.path().join(path), content)) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
    let listener = UnixListener::bind(node.path().join("disks.sock")).unwrap();
    let plugin = Arc::<FakePlugin>::default();
    let served = plugin.clone();
    // The caller notices a failed answer.
    std::thread::spawn(move || listener.incoming().flatten().for_each(|stream| drop(served.answer(&stream))));
    let volumes =
        PluginVolumes::new(vec![node.path().to_owned()], node.path().join("volumes"), |_| is_task_active);
    (node, volumes, plugin)
}

#[tokio::test]
async fn the_stored_files_of_an_earlier_agent_are_read() {
    let (node, volumes, plugin) = open_node(false);
    assert_eq!((volumes.find_driver("media").as_deref(), volumes.find_driver("data")), (Some("disks"), None));
    assert!(volumes.has_mounts(TASK));
    volumes.retry_unmounts().await;
    assert_eq!(plugin.take_calls(), ["Unmount"]);
    let snapshots = Snapshots::of(&node.path().join("volumes"), "data");
    let [snapshot] = &snapshots.list().unwrap()[..] else { panic!("the volume has one snapshot") };
    assert_eq!(fs::read_to_string(snapshots.find(&snapshot.id).unwrap().join("_data/file")).unwrap(), "old");
}

#[tokio::test]
async fn a_volume_is_only_removed_after_its_unmount_and_with_the_consent_of_its_plugin() {
    let (_node, volumes, plugin) = open_node(true);
    volumes.retry_unmounts().await;
    assert_eq!(format_error(&volumes.remove("media").await.unwrap_err()), "it is still mounted for task 1a");
    assert!(plugin.take_calls().is_empty());
    volumes.unmount(TASK).await;
    plugin.refuses.store(true, Ordering::SeqCst);
    assert!(format_error(&volumes.remove("media").await.unwrap_err()).contains("busy"));
    assert!(volumes.find_driver("media").is_some());
    plugin.refuses.store(false, Ordering::SeqCst);
    volumes.remove("media").await.unwrap();
    assert_eq!(plugin.take_calls(), ["Unmount", "Remove", "List", "Remove"]);
    assert_eq!(volumes.find_driver("media"), None);
}

#[tokio::test]
async fn a_refused_unmount_is_repeated_and_finally_given_up() {
    let (_node, volumes, plugin) = open_node(true);
    plugin.refuses.store(true, Ordering::SeqCst);
    volumes.unmount(TASK).await;
    for _ in 0..=MAX_REFUSALS {
        assert_eq!(plugin.take_calls(), ["Unmount"]);
        assert!(format_error(&volumes.remove("media").await.unwrap_err()).contains("still mounted"));
        volumes.retry_unmounts().await;
    }
    assert!(!volumes.has_mounts(TASK));
    plugin.take_calls();
    volumes.retry_unmounts().await;
    assert!(plugin.take_calls().is_empty());
}
