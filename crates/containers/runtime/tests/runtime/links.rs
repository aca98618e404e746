//! Links and special files of a container do not lead the runtime to files of the node.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::mpsc::{self, TryRecvError};
use std::thread;
use std::time::Duration;

use nix::sys::stat::Mode;
use nix::sys::statvfs::{FsFlags, statvfs};
use rustix::fs::{CWD, RenameFlags, inotify, renameat_with};
use wharf_runtime::api::{ContainerRuntime, CreateError, ExecSpec};
use wharf_runtime::spec::{Mount, MountKind, Propagation, Submounts, resolve_user};

use crate::common::{Node, RUNTIMES, find_processes_with};

fn bind(source: &Path, target: &str) -> Mount {
    let propagation = Propagation::default();
    let submounts = Submounts::default();
    let kind = MountKind::Bind { source: source.to_owned(), propagation, submounts };
    Mount { kind, target: target.into(), read_only: false }
}

#[tokio::test]
async fn links_at_dev_and_at_mount_targets_stay_in_the_container() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let [outside, volume] = ["outside", "volume"].map(|name| node.dir.path().join(name));
        for directory in [&outside, &volume] {
            fs::create_dir(directory).unwrap();
        }
        symlink(&outside, volume.join("dev")).unwrap();
        symlink("..", volume.join("up")).unwrap();
        for (link, target) in [("top", "/"), ("kernel", "proc/sys"), ("loop", "loop"), ("var", "tmp")] {
            symlink(target, node.rootfs.join(link)).unwrap();
        }
        let run = async |targets: &[&str]| {
            let mut spec = node.script("links", "ls /tmp/data");
            spec.mounts = targets.iter().map(|target| bind(&volume, target)).collect();
            let result = node.try_run(&spec).await;
            assert_eq!(fs::read_dir(&outside).unwrap().count(), 0, "{runtime}: {targets:?}");
            result
        };
        let assert_refused = async |targets: &[&str], reason: &str| match run(targets).await {
            Err(CreateError::Invalid(message)) if message.contains(reason) => {}
            other => panic!("{runtime}: {targets:?}: {other:?}"),
        };
        assert_refused(&["/top"], "link to the root").await;
        assert_refused(&["/data", "/data/up"], "link to the root").await;
        assert_refused(&["/kernel"], "is in /proc").await;
        assert_refused(&["/loop"], "too many").await;
        assert_eq!(run(&["/var/data"]).await.unwrap().stdout, "dev\nup\n");
        fs::remove_dir(node.rootfs.join("dev")).unwrap();
        symlink(&outside, node.rootfs.join("dev")).unwrap();
        assert_refused(&[], "/dev is a symbolic link").await;
        node.assert_clean().await;
    }
}

#[tokio::test]
async fn a_target_that_becomes_a_link_during_the_start_is_not_followed() {
    let node = Node::new(RUNTIMES[0]);
    let [outside, outer, inner] = ["outside", "outer", "inner"].map(|name| node.dir.path().join(name));
    for directory in [&outside, &outer, &inner, &outer.join("target")] {
        fs::create_dir(directory).unwrap();
    }
    symlink(&outside, inner.join("dev")).unwrap();
    symlink("/", outer.join("top")).unwrap();
    symlink("target", outer.join("same")).unwrap();
    let mut spec = node.script("links", "ls /data/same/");
    spec.mounts = vec![bind(&outer, "/data"), bind(&inner, "/data/same")];
    // The image, the mounts and the program may use links that stay in the container.
    assert_eq!(node.try_run(&spec).await.unwrap().stdout, "dev\n");

    // This thread stands for another container with the same volume. It ends when the test drops `testing`.
    let (testing, ended) = mpsc::channel::<()>();
    let swapper = thread::spawn(move || {
        while ended.try_recv() == Err(TryRecvError::Empty) {
            renameat_with(CWD, outer.join("target"), CWD, outer.join("top"), RenameFlags::EXCHANGE).unwrap();
            thread::sleep(Duration::from_millis(1));
        }
    });
    for _ in 0..30 {
        // A start may succeed or fail.
        drop(node.try_run(&spec).await);
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
    }
    drop(testing);
    swapper.join().unwrap();
    node.assert_clean().await;
}

#[test]
fn a_special_file_in_place_of_passwd_is_not_opened() {
    let rootfs = tempfile::tempdir().unwrap();
    let passwd = rootfs.path().join("etc/passwd");
    fs::create_dir(rootfs.path().join("etc")).unwrap();
    // A FIFO stands for a device, for which an open alone can have effects.
    nix::unistd::mkfifo(&passwd, Mode::S_IRWXU).unwrap();
    let watch = inotify::init(inotify::CreateFlags::NONBLOCK).unwrap();
    inotify::add_watch(&watch, &passwd, inotify::WatchFlags::OPEN).unwrap();
    assert!(resolve_user(rootfs.path(), "0").unwrap_err().to_string().contains("not a regular file"));
    assert!(rustix::io::read(&watch, &mut [0; 256]).is_err(), "the file was opened");
}

#[tokio::test]
async fn the_shim_is_read_only_and_never_looks_up_a_home_directory_in_the_container() {
    for runtime in RUNTIMES {
        let node = Node::new(runtime);
        let mut spec = node.script("box", "echo home=$HOME; exec sleep 1000");
        spec.env = vec!["HOME=/first".into(), "HOME=".into()];
        node.start(&spec).await.unwrap();
        node.wait_for_output("box", "home=").await;
        assert_eq!(node.logged("box", "stdout"), "home=/root\n");
        let mut command = ExecSpec::new(["sh", "-c", "echo $HOME"].map(str::to_owned).into());
        command.env = vec!["HOME=".into()];
        let done = node.shims.exec("box", command, Duration::from_secs(20)).await.unwrap();
        assert_eq!(done.output, b"/root\n", "{runtime}");

        let [shim] = find_processes_with(node.dir.path().to_str().unwrap())[..] else {
            panic!("not one shim")
        };
        assert!(statvfs(&*format!("/proc/{shim}/exe")).unwrap().flags().contains(FsFlags::ST_RDONLY));
        assert_eq!(fs::read_to_string(format!("/proc/{shim}/comm")).unwrap(), "wharf-shim\n");
        node.shims.delete("box").await.unwrap();
        node.assert_clean().await;
    }
}
