//! Runs `COPY` and `ADD`.
//!
//! The result is looked up in the cache as early as possible, under these keys:
//!
//! 1. the layers of the source stage or image, which are known without mounting them;
//! 2. the commits, if all sources are Git repositories, which are known without a checkout;
//! 3. the selected files, which requires mounting or downloading the sources and hashing the files.
//!
//! If no key is found, the files are written into a new layer, which is cached under all keys that apply.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use wharf_files::run_blocking;
use wharf_image::Digest;

use super::download_network::DownloadNetwork;
use super::fetch::Fetcher;
use super::git::{Checkout, Repository};
use super::job::BuildState;
use super::owners;
use super::stage::{EarlierLayers, StageBuild, StepResult};
use super::temporary_rootfs::TemporaryRootFs;
use crate::copy::root::{TargetRoot, WriteOptions};
use crate::copy::{Selection, TargetFile, TargetFiles, add_source};
use crate::git::GitSource;
use crate::graph::evaluate::{CopySource, CopyStep};
use crate::ignore::IgnorePatterns;
use crate::keys::CacheKey;
use crate::tree::{Content, FileNode, FileTree, NodeKind};

/// Version of the rules for selecting and writing files. This version must change when the same sources in
/// the same layers result in other files than before, so that cached results of the previous rules are not
/// used.
const RULES_VERSION: u64 = 5;

/// Downloaded sources of `ADD`.
struct FetchedSources {
    /// Files by URL.
    files: BTreeMap<String, FileNode>,
    /// Git repositories.
    checkouts: Vec<(GitSource, Checkout)>,
}

/// Copies files, unless the result is cached.
pub(super) async fn execute_copy(stage: &StageBuild, copy: &CopyStep) -> Result<StepResult> {
    let earlier_layers = find_earlier_layers_use(copy);
    let base_key = new_base_key(stage, copy, earlier_layers);
    // Keys under which the result will be stored.
    let mut keys = Vec::new();

    // Key 1: equal layers contain equal files, so the files need not be read. Files of a context have no
    // layers.
    let source_layers = stage.find_source_layers(&copy.origin).await?;
    if let Some(source_layers) = &source_layers {
        let layers_key = new_layers_key(&base_key, copy, source_layers);
        if let Some(step_result) = stage.find_cached(&layers_key).await {
            return Ok(step_result);
        }
        keys.push(layers_key);
    }

    // Key 2: equal commits contain equal files, so the files need not be downloaded.
    let state = &stage.state;
    let has_downloads =
        copy.sources.iter().any(|source| matches!(source, CopySource::Url(_) | CopySource::Git(_)));
    let network = if has_downloads { Some(DownloadNetwork::open(state).await?) } else { None };
    let mut repositories = open_repositories(state, copy, network.as_ref()).await?;
    if let Some(commits_key) = new_commits_key(&base_key, copy, &repositories)
        && let Some(step_result) = stage.find_cached(&commits_key).await
    {
        return Ok(step_result);
    }

    // The files are needed, so mount or download the sources.
    let source_rootfs = match source_layers {
        None => None,
        Some(layers) => Some(TemporaryRootFs::mount(&state.inner.images, layers).await?),
    };
    let files = fetch_urls(state, copy, network.as_ref()).await?;
    let mut fetched = FetchedSources { files, checkouts: Vec::new() };
    for (source, repository) in &mut repositories {
        // A checkout can be large, so it goes into the directory of the cache mounts, which is on disk, and
        // not into the scratch directory, which is in memory.
        let checkout = repository.check_out(&state.inner.cache_mounts).await?;
        fetched.checkouts.push((source.clone(), checkout));
    }
    // The key is computed again, because a branch may have moved to a new commit before the download.
    if let Some(commits_key) = new_commits_key(&base_key, copy, &repositories) {
        keys.push(commits_key);
    }
    // The network's address is free for others while the files are written.
    drop((repositories, network));

    let task = CopyTask {
        state: state.clone(),
        copy: Arc::new(copy.clone()),
        fetched: Arc::new(fetched),
        source_rootfs: source_rootfs.as_ref().map(|mounted| mounted.rootfs.clone()),
    };
    // Key 3: the selected files themselves.
    let selecting_task = task.clone();
    let (target_files, files_key) = run_blocking(move || -> Result<_> {
        let copy = &selecting_task.copy;
        let target_files = selecting_task.select_files(copy.into_directory)?;
        let keep_owner = copy.chown.is_none();
        let mut key = base_key;
        target_files.add_to_key(&mut key, keep_owner, copy.chmod.as_ref())?;
        Ok((target_files, key.finish()))
    })
    .await?;
    keys.push(files_key);
    // Writes the files into a new layer, unless the cache has a result by now.
    let step_result = stage.run_cached(&keys, earlier_layers, |rootfs| async move {
        run_blocking(move || task.write_files(target_files, &rootfs)).await
    });
    let step_result = step_result.await?;
    if let Some(mounted) = source_rootfs {
        mounted.remove().await?;
    }
    Ok(step_result)
}

/// Returns whether the step depends on the earlier layers of its stage. With `--link` it does not. But if
/// `--chown` contains a name, the step needs `/etc/passwd` or `/etc/group` of these layers, so `--link` is
/// ignored.
fn find_earlier_layers_use(copy: &CopyStep) -> EarlierLayers {
    let is_numeric = |owner: &String| owner.bytes().all(|b| b.is_ascii_digit() || b == b':');
    if copy.link && copy.chown.as_ref().is_none_or(is_numeric) {
        EarlierLayers::Ignored
    } else {
        EarlierLayers::Used
    }
}

/// Returns the beginning that all three cache keys share. It describes where and how the files are written,
/// but not the sources.
fn new_base_key(stage: &StageBuild, copy: &CopyStep, earlier_layers: EarlierLayers) -> CacheKey {
    let mut key = stage.new_key("copy", earlier_layers);
    key.add_number(RULES_VERSION);
    key.add_text(&copy.destination).add_number(copy.into_directory.into()).add_number(copy.parents.into());
    key.add_text(copy.chown.as_deref().unwrap_or_default()).add_text(&format!("{:?}", copy.chmod));
    key
}

/// Returns a cache key with the layers of the source stage or image, and the paths that are selected from
/// them.
fn new_layers_key(base_key: &CacheKey, copy: &CopyStep, source_layers: &[Digest]) -> Digest {
    let mut key = base_key.clone();
    key.add_text("layers")
        .add_digests(source_layers)
        .add_text(&format!("{:?}", copy.sources))
        .add_texts(&copy.exclude);
    key.finish()
}

/// Finds the commits of all Git repositories that are copied.
async fn open_repositories(
    state: &BuildState,
    copy: &CopyStep,
    network: Option<&DownloadNetwork>,
) -> Result<Vec<(GitSource, Repository)>> {
    let mut repositories = Vec::new();
    let Some(network) = network else { return Ok(repositories) };
    for source in &copy.sources {
        if let CopySource::Git(source) = source {
            repositories.push((source.clone(), Repository::open(state, source, network.clone()).await?));
        }
    }
    Ok(repositories)
}

/// Returns a cache key with the commits of the repositories. Returns `None` unless all sources are
/// repositories.
fn new_commits_key(
    base_key: &CacheKey,
    copy: &CopyStep,
    repositories: &[(GitSource, Repository)],
) -> Option<Digest> {
    if repositories.is_empty() || repositories.len() < copy.sources.len() {
        return None;
    }
    let mut key = base_key.clone();
    key.add_text("commits").add_texts(&copy.exclude);
    for (_, repository) in repositories {
        repository.add_to_key(&mut key);
    }
    Some(key.finish())
}

/// Downloads the files of `ADD URL`. Returns them by URL.
async fn fetch_urls(
    state: &BuildState,
    copy: &CopyStep,
    network: Option<&DownloadNetwork>,
) -> Result<BTreeMap<String, FileNode>> {
    let mut fetched_files = BTreeMap::new();
    let Some(network) = network else { return Ok(fetched_files) };
    // A fetcher keeps its connections, so it serves only one network.
    let fetcher = Arc::new(Fetcher::new(network.hint()));
    for source in &copy.sources {
        let CopySource::Url(url) = source else { continue };
        let store = &state.inner.files;
        let download = {
            let fetcher = fetcher.clone();
            let url = url.clone();
            let checksum = copy.checksum.clone();
            let store = store.clone();
            async move { fetcher.fetch(&url, checksum.as_deref(), &store).await }
        };
        let downloaded = network.run(download).await??;
        let content = Content::File(store.path(&downloaded.digest), Some(downloaded.digest));
        // Without `--chmod`, only the owner can read a downloaded file, as in Docker.
        let kind = NodeKind::File(content);
        let node =
            FileNode { kind, mode: 0o600, uid: 0, gid: 0, mtime: Some(downloaded.mtime), hard_link: None };
        fetched_files.insert(url.clone(), node);
    }
    Ok(fetched_files)
}

/// Returns the last segment of a URL's path, which can be empty: `https://host/a/b.tar?x=1` gives `b.tar`.
fn file_name_in_url(url: &str) -> &str {
    let without_query = url.split(['?', '#']).next().unwrap_or(url);
    let Some((_scheme, host_and_path)) = without_query.split_once("://") else { return "" };
    let Some((_host, path)) = host_and_path.split_once('/') else { return "" };
    path.rsplit('/').next().unwrap_or_default()
}

fn parse_exclude(patterns: Vec<String>) -> Result<IgnorePatterns> {
    IgnorePatterns::from_patterns(patterns).context("--exclude")
}

/// Copy step whose sources are available on this node.
#[derive(Clone)]
struct CopyTask {
    state: Arc<BuildState>,
    copy: Arc<CopyStep>,
    fetched: Arc<FetchedSources>,
    /// Root file system with the source files. `None` for a context.
    source_rootfs: Option<PathBuf>,
}

impl CopyTask {
    /// Collects the files to write. With `into_directory`, a single file keeps its name below the
    /// destination. Otherwise, the destination is the file's new name.
    fn select_files(&self, into_directory: bool) -> Result<TargetFiles> {
        let copy = &*self.copy;
        let tree = match &self.source_rootfs {
            Some(rootfs) => FileTree::Directory(rootfs.clone()),
            None => self.state.context_files(&copy.origin),
        };
        let exclude = parse_exclude(copy.exclude.clone())?;
        let selection = Selection {
            tree: &tree,
            exclude: &exclude,
            keep_parents: copy.parents,
            into_directory,
            unpack_archives: copy.unpack_local,
        };
        let mut target_files = TargetFiles::default();
        for source in &copy.sources {
            match source {
                CopySource::Path(path) => add_source(&selection, path, &mut target_files)?,
                // A heredoc.
                CopySource::Document { name, content } => {
                    let node = FileNode {
                        kind: NodeKind::File(Content::Text(content.clone())),
                        mode: 0o644,
                        uid: 0,
                        gid: 0,
                        mtime: None,
                        hard_link: None,
                    };
                    let target = if into_directory { name.clone() } else { String::new() };
                    target_files.files.push(TargetFile {
                        target,
                        node,
                        is_source_root: false,
                        link_to: None,
                    });
                }
                CopySource::Url(url) => self.add_fetched_file(url, into_directory, &mut target_files)?,
                CopySource::Git(source) => self.add_repository(source, &mut target_files)?,
            }
        }
        Ok(target_files)
    }

    /// Adds the files of a Git repository. As in Docker, they belong to root, and have the mode 0755, or 0644
    /// if they are regular files that are not executable.
    fn add_repository(&self, source: &GitSource, target_files: &mut TargetFiles) -> Result<()> {
        let checkout = self.fetched.checkouts.iter().find(|(fetched, _)| fetched == source);
        let (_, checkout) =
            checkout.with_context(|| format!("{} was not downloaded", source.public_remote()))?;
        let mut exclude = self.copy.exclude.clone();
        if !source.keep_git_dir {
            exclude.push("**/.git".to_owned());
        }
        let selection = Selection {
            tree: &FileTree::Directory(checkout.root.clone()),
            exclude: &parse_exclude(exclude)?,
            keep_parents: false,
            into_directory: true,
            unpack_archives: false,
        };
        let earlier_files = target_files.files.len();
        add_source(&selection, "/", target_files)?;
        for TargetFile { node, .. } in target_files.files.iter_mut().skip(earlier_files) {
            node.uid = 0;
            node.gid = 0;
            node.mode = match node.kind {
                NodeKind::File(_) if node.mode & 0o100 == 0 => 0o644,
                _ => 0o755,
            };
        }
        Ok(())
    }

    /// Adds the downloaded file of a URL, as a file or as an archive to unpack.
    fn add_fetched_file(
        &self,
        url: &str,
        into_directory: bool,
        target_files: &mut TargetFiles,
    ) -> Result<()> {
        let node = self.fetched.files.get(url).with_context(|| format!("{url} was not downloaded"))?;
        if self.copy.unpack_fetched
            && let NodeKind::File(content) = &node.kind
        {
            target_files.archives.push(content.clone());
            return Ok(());
        }
        let name = file_name_in_url(url);
        let is_unusable = matches!(name, "" | "." | "..");
        if into_directory && is_unusable {
            bail!("{url} contains no file name: add one to the destination");
        }
        let target = if into_directory { name.to_owned() } else { String::new() };
        target_files.files.push(TargetFile {
            target,
            node: node.clone(),
            is_source_root: false,
            link_to: None,
        });
        Ok(())
    }

    fn write_files(&self, mut target_files: TargetFiles, rootfs: &Path) -> Result<()> {
        let copy = &*self.copy;
        let root = TargetRoot::open(rootfs)?;
        // Only now does it show whether the destination is an existing directory. If so, files keep their
        // names and go into it, so they are selected again with that rule.
        if !copy.into_directory && !copy.parents && root.is_directory(&copy.destination) {
            target_files = self.select_files(/* into_directory */ true)?;
        }
        let tree = FileTree::Directory(rootfs.to_owned());
        let owner = copy.chown.as_deref().map(|text| owners::resolve_owner(text, &tree)).transpose()?;
        let options = WriteOptions { destination: &copy.destination, owner, chmod: copy.chmod.as_ref() };
        Ok(root.write(&target_files, &options)?)
    }
}
