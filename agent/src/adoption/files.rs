//! Reads small files of the machine and of Docker's containers: those of projects and proxies, and Swarm's
//! secrets.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::Result;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;
use wharf_files::run_blocking;
use wharf_image::rootfs::file_copy::{FileHandle, Root};
use wharf_proto::v1::adoption_reply::Reply;
use wharf_proto::v1::{AdoptionFiles, ContainerFile, NodeFile};

use super::docker::{Docker, check_name};
use super::replies::Replies;

const MAX_FILE_BYTES: u64 = 2 << 20;
const MAX_ENTRIES: usize = 1000;

pub(super) async fn read(request: AdoptionFiles, replies: &Replies) -> Result<()> {
    for path in request.paths {
        let file = run_blocking(move || -> Result<_> {
            let is_directory = Path::new(&path).is_dir();
            let opened = open_on_node(&path);
            Ok(describe(NodeFile { path, is_directory, ..NodeFile::default() }, opened))
        });
        replies.send(Reply::File(file.await?)).await;
    }
    if request.container_files.is_empty() {
        return Ok(());
    }
    let docker = Docker::connect().await?;
    for ContainerFile { container, path } in request.container_files {
        check_name(&container)?;
        let inspection = docker.inspect_container(&container).await?;
        let file = run_blocking(move || -> Result<_> {
            // Docker's own API for files does not see the secrets of Swarm.
            let opened = inspection
                .and_then(|found| find_process(&found.id, found.state.pid))
                .ok_or_else(|| io::Error::other("the container does not run"))
                .and_then(Root::open_process)
                .and_then(|root| root.open_file(path.as_bytes(), /* follow */ true));
            Ok(describe(NodeFile { path, container, ..NodeFile::default() }, opened))
        });
        replies.send(Reply::File(file.await?)).await;
    }
    Ok(())
}

/// Opens a path without following links, because containers write to the directories of their projects.
fn open_on_node(path: &str) -> io::Result<FileHandle> {
    if !path.starts_with('/') {
        return Err(io::Error::other("the path is not absolute"));
    }
    match openat2(CWD, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), ResolveFlags::NO_SYMLINKS) {
        Ok(fd) => FileHandle::new(fd),
        Err(Errno::LOOP) if !Path::new(path).exists() => Err(io::ErrorKind::NotFound.into()),
        Err(Errno::LOOP) => Err(io::Error::other("its path contains a symbolic link")),
        Err(error) => Err(error.into()),
    }
}

/// Returns a process of a container. The number that Docker names may belong to another namespace, or to
/// another process by now.
pub(super) fn find_process(container: &str, named: i64) -> Option<i32> {
    let is_inside = |pid: &i32| {
        !container.is_empty()
            && fs::read_to_string(format!("/proc/{pid}/cgroup"))
                .is_ok_and(|groups| groups.contains(container))
    };
    let all = fs::read_dir("/proc").ok()?.flatten();
    let all = all.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    i32::try_from(named).ok().into_iter().chain(all).find(is_inside)
}

/// Completes `file` with the content of a file or a directory, or with the error.
fn describe(mut file: NodeFile, opened: io::Result<FileHandle>) -> NodeFile {
    if let Err(error) = opened.and_then(|handle| read_content(&handle, &mut file)) {
        file.is_missing = matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory);
        file.error = error.to_string();
    }
    file
}

fn read_content(handle: &FileHandle, file: &mut NodeFile) -> io::Result<()> {
    let metadata = handle.metadata();
    file.mode = Some(metadata.mode() & 0o7777);
    file.modified = metadata.mtime().saturating_mul(1_000_000_000).saturating_add(metadata.mtime_nsec());
    if metadata.is_dir() {
        file.is_directory = true;
        let names =
            fs::read_dir(handle.path())?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        file.entries = names.take(MAX_ENTRIES).collect();
        file.entries.sort();
        return Ok(());
    }
    if !handle.metadata().is_file() || handle.is_virtual() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut data = Vec::new();
    File::open(handle.path())?.take(MAX_FILE_BYTES + 1).read_to_end(&mut data)?;
    if data.len() as u64 > MAX_FILE_BYTES {
        return Err(io::Error::other("it is larger than 2 MiB"));
    }
    file.data = data.into();
    Ok(())
}
