//! Downloads the files of one commit, with its submodules, into a new directory on the leader. Nothing of an
//! earlier commit is reused, so force pushes and new leaders need no special handling.
//!
//! If the source names a directory, only that directory is checked out at first (a sparse checkout). The rest
//! follows if the project may refer to files outside of it. Meanwhile, `watch_size` limits the use of the
//! disk.

use std::{
    collections::BTreeMap,
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

use walkdir::WalkDir;

use super::{
    AttemptError,
    git::{Git, Repository, Server},
    shorten_text,
};
use wharf_files::run_blocking;
use wharf_leader::sources::Remote;
use wharf_model::{Commit, SourceSecret};

/// Longest time of one command.
const TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Largest size of the objects and files of a checkout, in bytes.
const MAX_BYTES: u64 = 2 << 30;
/// Free space that downloads leave to the Raft log, which is on the same disk.
const MIN_FREE_BYTES: u64 = 512 << 20;
/// Each file counts with at least this size, so that the limit also applies to many small files.
const BLOCK_BYTES: u64 = 4096;
/// Largest number of submodules, including nested submodules.
const MAX_SUBMODULES: usize = 50;
/// Longest name of an author, and longest subject, in characters.
const MAX_AUTHOR_LENGTH: usize = 80;
const MAX_SUBJECT_LENGTH: usize = 160;
/// Largest file that `may_need_rest` searches for paths with `..`, in bytes.
const MAX_SEARCHED_BYTES: u64 = 1 << 20;

/// Downloads a commit, and adds its author and its subject. Returns the directory with its files, which lasts
/// as long as `git`.
pub(super) async fn check_out(git: &Git, commit: &mut Commit) -> Result<PathBuf, AttemptError> {
    let files = tokio::select! {
        files = download_project(git, commit) => files?,
        error = watch_size(git.home.path()) => return Err(error),
    };
    run_blocking(move || -> Result<_, AttemptError> {
        reset_modes(&files).map_err(AttemptError::transient)?;
        Ok(files)
    })
    .await
}

async fn download_project(git: &Git, commit: &mut Commit) -> Result<PathBuf, AttemptError> {
    let spec = &git.source.spec;
    let server = git.connect(&git.remote).await?;
    let repository = Repository { data: git.home.path().join("data"), files: git.home.path().join("files") };
    download(git, &server, &repository, &commit.id, &spec.directory).await?;
    let described = git
        .run(&server, Some(&repository), &["log", "-1", "--format=%an%n%s", "HEAD", "--"], TIMEOUT)
        .await?;
    let mut lines = described.lines();
    commit.author = shorten_text(lines.next().unwrap_or_default(), MAX_AUTHOR_LENGTH);
    commit.subject = shorten_text(lines.next().unwrap_or_default(), MAX_SUBJECT_LENGTH);
    let mut submodule_count = 0;
    download_submodules(git, &server, &repository, &mut submodule_count).await?;
    if spec.directory.is_empty() {
        return Ok(repository.files);
    }
    // Only one directory is checked out. Add the rest if the source's settings or the project's files may
    // lead out of it.
    let directory = repository.files.join(&spec.directory);
    let settings_name_parent =
        spec.files.iter().chain(&spec.env_files).any(|file| has_parent_path(file.as_bytes()));
    if settings_name_parent
        || run_blocking(move || -> Result<_, AttemptError> { Ok(may_need_rest(&directory)) }).await?
    {
        select_files(&repository, "")?;
        git.run(&server, Some(&repository), &["read-tree", "-mu", "HEAD"], TIMEOUT).await?;
        download_submodules(git, &server, &repository, &mut submodule_count).await?;
    }
    Ok(repository.files)
}

/// Downloads one directory of a commit, or all of it.
async fn download(
    git: &Git,
    server: &Server,
    repository: &Repository,
    commit: &str,
    directory: &str,
) -> Result<(), AttemptError> {
    // The ways are tried in this order, until the server supports one. Each downloads more than the one
    // before:
    // 1. The commit without file contents. The checkout then fetches only the contents that it needs.
    // 2. The whole commit.
    // 3. All branches and tags. Old servers, and servers that only serve static files, support nothing else.
    let ways: [&[&str]; 3] = [
        &["--filter=blob:none", "--depth=1", "origin", commit],
        &["--depth=1", "origin", commit],
        &["origin", "+refs/heads/*:refs/remotes/origin/*", "+refs/tags/*:refs/tags/*"],
    ];
    let mut result = Ok(());
    // The filter saves nothing if all files are needed.
    let first_way = if directory.is_empty() { 1 } else { 0 };
    for way in ways.into_iter().skip(first_way) {
        result = download_by(git, server, repository, commit, directory, way).await;
        let is_unsupported = |text: &String| text.contains("unadvertised object") || text.contains("shallow");
        if !matches!(&result, Err(AttemptError::Transient(text)) if is_unsupported(text)) {
            break;
        }
        fs::remove_dir_all(&repository.data).map_err(AttemptError::transient)?;
    }
    result
}

/// Creates a repository, and checks a commit out. `way` are the arguments of `git fetch`.
async fn download_by(
    git: &Git,
    server: &Server,
    repository: &Repository,
    commit: &str,
    directory: &str,
    way: &[&str],
) -> Result<(), AttemptError> {
    fs::create_dir_all(&repository.files).map_err(AttemptError::transient)?;
    // A SHA-256 id has 64 hex digits.
    let format = if commit.len() == 64 { "--object-format=sha256" } else { "--object-format=sha1" };
    let place = Some(repository);
    git.run(server, place, &["init", "--quiet", "--template=", format], TIMEOUT).await?;
    if !directory.is_empty() {
        git.run(server, place, &["config", "core.sparseCheckout", "true"], TIMEOUT).await?;
        select_files(repository, directory)?;
    }
    let fetch: Vec<&str> = ["fetch", "--quiet", "--no-tags"].into_iter().chain(way.iter().copied()).collect();
    git.run(server, place, &fetch, TIMEOUT).await?;
    git.run(server, place, &["checkout", "--quiet", "--force", "--detach", commit], TIMEOUT).await.map(drop)
}

/// Writes the pattern of a sparse checkout, which limits the files to a directory. An empty `directory` means
/// all files.
fn select_files(repository: &Repository, directory: &str) -> Result<(), AttemptError> {
    let mut escaped = String::new();
    for c in directory.chars() {
        if "\\*?[ ".contains(c) {
            escaped.push('\\');
        }
        escaped.push(c);
    }
    let pattern = if directory.is_empty() { "/*\n".to_owned() } else { format!("/{escaped}\n") };
    let info = repository.data.join("info");
    fs::create_dir_all(&info)
        .and_then(|()| fs::write(info.join("sparse-checkout"), pattern))
        .map_err(AttemptError::transient)
}

/// Submodule whose directory is still empty.
struct Submodule {
    files: PathBuf,
    remote: Remote,
    commit: String,
}

/// Downloads the submodules within the checked-out files, including nested ones. `count` is the number of
/// submodules that this checkout has downloaded so far.
///
/// It does not use `git submodule`, which would contact servers without checking the user's permission for
/// them.
async fn download_submodules(
    git: &Git,
    server: &Server,
    top: &Repository,
    count: &mut usize,
) -> Result<(), AttemptError> {
    if !git.source.spec.submodules {
        return Ok(());
    }
    let mut waiting = list_submodules(git, server, top, &git.remote).await?;
    while let Some(Submodule { files, remote, commit }) = waiting.pop() {
        *count += 1;
        if *count > MAX_SUBMODULES {
            return Err(AttemptError::Permanent(format!(
                "the commit has more than {MAX_SUBMODULES} submodules"
            )));
        }
        let repository = Repository { data: git.home.path().join(format!("data-{count}")), files };
        let add_place = |error: AttemptError| {
            let path = repository.files.strip_prefix(&top.files).unwrap_or(&repository.files);
            let name = &git.source.name;
            AttemptError::Transient(format!(
                "submodule {}: {error}; without submodules: wharf source set {name} --submodules=false",
                path.display()
            ))
        };
        let (server, remote) =
            download_submodule(git, &repository, remote, &commit).await.map_err(add_place)?;
        waiting.extend(list_submodules(git, &server, &repository, &remote).await?);
    }
    Ok(())
}

/// Downloads one submodule, and returns the server and the address that have worked.
///
/// If the submodule has an SSH address at the host of the source, HTTP with the source's token is tried
/// first. The deploy key would fail at GitHub, which allows it for only one repository.
async fn download_submodule(
    git: &Git,
    repository: &Repository,
    remote: Remote,
    commit: &str,
) -> Result<(Server, Remote), AttemptError> {
    let download_from = |remote: Remote| async move {
        let server = git.connect(&remote).await?;
        download(git, &server, repository, commit, "").await?;
        Ok::<_, AttemptError>((server, remote))
    };
    let has_token = git.source.secrets.contains_key(&SourceSecret::Token);
    let over_http = if has_token { git.remote.convert_ssh_address(&remote) } else { None };
    let Some(over_http) = over_http else {
        return download_from(remote).await;
    };
    match download_from(over_http).await {
        // The token may be limited to the source's own repository, so try SSH too.
        Err(first) => download_from(remote)
            .await
            .map_err(|second| AttemptError::Transient(format!("{first}; {second}"))),
        downloaded => downloaded,
    }
}

/// Returns the submodules of a repository that are checked out, but not downloaded yet. `parent` is the
/// address of the repository, against which relative addresses are resolved.
async fn list_submodules(
    git: &Git,
    server: &Server,
    repository: &Repository,
    parent: &Remote,
) -> Result<Vec<Submodule>, AttemptError> {
    let tree = git.run(server, Some(repository), &["ls-tree", "-r", "-d", "-z", "HEAD"], TIMEOUT).await?;
    // The checkout has created an empty directory for each submodule. A path with a symbolic link is skipped,
    // because it could lead out of the checkout.
    let is_empty = |path: &Path| {
        path.canonicalize().is_ok_and(|real| real == path)
            && fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none())
    };
    // Git lists a submodule as `160000 commit ID<tab>PATH`.
    let entries = tree.split('\0').filter_map(|entry| entry.strip_prefix("160000 commit ")?.split_once('\t'));
    let commits_and_paths: Vec<(&str, &str)> =
        entries.filter(|(_, path)| is_empty(&repository.files.join(path))).collect();
    if commits_and_paths.is_empty() {
        return Ok(Vec::new());
    }
    let list = ["config", "--no-includes", "--null", "--blob", "HEAD:.gitmodules", "--list"];
    let listed = git.run(server, Some(repository), &list, TIMEOUT).await?;
    // Each entry is `KEY<newline>VALUE`, with keys such as `submodule.NAME.path` and `submodule.NAME.url`.
    let settings: BTreeMap<&str, &str> =
        listed.split('\0').filter_map(|entry| entry.split_once('\n')).collect();
    let mut found = Vec::new();
    for (commit, path) in commits_and_paths {
        // Find `submodule.NAME` by the path.
        let section = settings
            .iter()
            .filter(|(_, value)| **value == path)
            .find_map(|(key, _)| key.strip_suffix(".path"));
        let get = |name: &str| settings.get(format!("{}.{name}", section?).as_str()).copied();
        if get("update") == Some("none") {
            continue;
        }
        let invalid = |reason: String| AttemptError::Permanent(format!("submodule {path}: {reason}"));
        let url = get("url").ok_or_else(|| invalid(".gitmodules has no address for it".to_owned()))?;
        let remote = parent.join(url).map_err(|error| invalid(error.0))?;
        found.push(Submodule { files: repository.files.join(path), remote, commit: commit.to_owned() });
    }
    Ok(found)
}

/// Returns whether a text has `..` as a part of a path.
fn has_parent_path(text: &[u8]) -> bool {
    let is_in_name = |byte: &u8| byte.is_ascii_alphanumeric() || b"._".contains(byte);
    text.split(|byte| !is_in_name(byte)).any(|word| word == b"..")
}

/// Returns whether a project may name files outside of its directory, so that the rest of the repository is
/// needed. When in doubt it returns true, because a mount whose source is missing would be treated as data on
/// a node.
fn may_need_rest(directory: &Path) -> bool {
    // The directory is missing, or its path has a link.
    if !directory.canonicalize().is_ok_and(|real| real == directory) {
        return true;
    }
    WalkDir::new(directory).into_iter().flatten().any(|entry| {
        if entry.path_is_symlink() {
            return fs::read_link(entry.path())
                .is_ok_and(|target| has_parent_path(target.as_os_str().as_encoded_bytes()));
        }
        let name = entry.file_name().to_string_lossy();
        let may_have_paths = [".yaml", ".yml", ".env", "compose"].iter().any(|part| name.contains(part));
        may_have_paths
            && entry.metadata().is_ok_and(|found| found.is_file() && found.len() <= MAX_SEARCHED_BYTES)
            && fs::read(entry.path()).is_ok_and(|text| has_parent_path(&text))
    })
}

/// Gives files the modes of a usual clone, whatever the controller's umask is. Containers see them.
fn reset_modes(files: &Path) -> io::Result<()> {
    for entry in WalkDir::new(files) {
        let entry = entry?;
        let mode = entry.metadata()?.permissions().mode() & 0o7777;
        // Git records only whether the owner may execute a file. Directories have that bit too.
        let usual = if mode & 0o100 == 0 { 0o644 } else { 0o755 };
        if mode != usual && !entry.path_is_symlink() {
            fs::set_permissions(entry.path(), Permissions::from_mode(usual))?;
        }
    }
    Ok(())
}

/// Polls the size of a download. Returns only when the download has to stop, because it is too large or the
/// disk is nearly full.
async fn watch_size(directory: &Path) -> AttemptError {
    loop {
        let directory = directory.to_owned();
        let checked = run_blocking(move || -> Result<_, AttemptError> {
            let sizes =
                WalkDir::new(&directory).into_iter().flatten().filter_map(|entry| entry.metadata().ok());
            if sizes.map(|found| found.len().max(BLOCK_BYTES)).sum::<u64>() > MAX_BYTES {
                return Err(AttemptError::Permanent(format!(
                    "the commit has more than {} GiB; move the project into a directory of its own, and set --directory",
                    MAX_BYTES >> 30
                )));
            }
            let disk = rustix::fs::statvfs(&directory).map_err(AttemptError::transient)?;
            if disk.f_bavail.saturating_mul(disk.f_frsize) < MIN_FREE_BYTES {
                Err(AttemptError::Transient(format!(
                    "the leader's disk has less than {} MiB left for a checkout",
                    MIN_FREE_BYTES >> 20
                )))
            } else {
                Ok(())
            }
        });
        if let Err(error) = checked.await {
            return error;
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_paths_to_parents_need_the_rest_of_a_repository() {
        for text in ["context: ..", "- ../shared/a:/a", "file: './../a'", "${BASE:-..}/a"] {
            assert!(has_parent_path(text.as_bytes()), "{text}");
        }
        for text in ["echo waiting...", "range: 1..5", "- ./a:/a"] {
            assert!(!has_parent_path(text.as_bytes()), "{text}");
        }
    }
}
