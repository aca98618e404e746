//! Receives the archive of a build context, and stores its files for the builder.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use wharf_build::context::archive::{PlainArchiveError, store_archive};
use wharf_build::context::scan::{DigestCache, scan};
use wharf_build::context::store::FileStore;
use wharf_build::context::{ContextManifest, EntryKind};
use wharf_build::dockerfile;
use wharf_build::ignore::IgnorePatterns;
use wharf_image::rootfs::file_copy::{NameMapping, Ownership, Root, unpack};
use wharf_image::{Digest, open_in_root};
use wharf_proto::v1::image_reply::Reply;
use wharf_proto::v1::{BuildImage, KnownContents};
use wharf_units::{MAX_TEXT_BYTES, read_text};

use super::super::super::frames::ClientFrames;
use super::super::Action;
use super::grants::receive_message;
use crate::images::{ImageResult, UserImageError};

/// Name of the Dockerfile if the client sends none.
const DOCKERFILE: &str = "Dockerfile";

/// Build context of a client.
pub(super) struct Context {
    /// Text of the Dockerfile.
    pub(super) dockerfile: String,
    pub(super) files: ContextManifest,
}

/// Sizes of the stored contents to which the archives of a client may refer.
pub(super) type StoredContents = Arc<BTreeMap<Digest, u64>>;

impl Action<'_> {
    /// Receives the contents that the client offers, if it does, and tells it which of them are stored.
    pub(super) async fn answer_offer(
        &self,
        request: &BuildImage,
        client: &mut ClientFrames,
    ) -> ImageResult<StoredContents> {
        if !request.offers_contents {
            return Ok(StoredContents::default());
        }
        let offer: KnownContents = receive_message(client).await?;
        let files = self.builder.files().clone();
        let finding = tokio::task::spawn_blocking(move || {
            let mut stored = BTreeMap::new();
            let mut bits = vec![0_u8; offer.contents.len().div_ceil(8)];
            for (contents, byte) in offer.contents.chunks(8).zip(&mut bits) {
                for (bit, content) in contents.iter().enumerate() {
                    if let Ok(digest) = <[u8; 32]>::try_from(&content.sha256[..]).map(Digest::Sha256)
                        && files.contains(&digest, content.size)
                    {
                        stored.insert(digest, content.size);
                        *byte |= 1 << bit;
                    }
                }
            }
            (stored, bits)
        });
        let (stored, bits) = finding.await.map_err(UserImageError::internal)?;
        self.reply(Reply::StoredContents(bits.into())).await;
        Ok(Arc::new(stored))
    }

    /// Receives a context, and stores its files for the builder. `text` is the text of the Dockerfile, if the
    /// client has sent it separately.
    pub(super) async fn receive_context(
        &self,
        request: &BuildImage,
        text: Option<&str>,
        stored: StoredContents,
        client: &mut ClientFrames,
    ) -> ImageResult<Context> {
        let images = self.builder.images().clone();
        let files = self.builder.files().clone();
        let dockerfile_path = match request.dockerfile.as_str() {
            "" => DOCKERFILE.to_owned(),
            name => name.to_owned(),
        };
        let text = text.map(str::to_owned);
        let is_plain = request.plain_archives;
        let received = client.receive_input(|mut archive| {
            tokio::task::spawn_blocking(move || {
                let context = match text {
                    Some(dockerfile) if is_plain => {
                        let manifest = store_archive(&mut archive, &stored, &files);
                        Context { dockerfile, files: manifest.map_err(convert_archive_error)? }
                    }
                    text => {
                        let directory = images.create_temporary_directory()?;
                        unpack_context(&mut archive, directory.path())?;
                        match text {
                            // A client that sends the Dockerfile separately has already applied
                            // `.dockerignore`.
                            Some(dockerfile) => {
                                let manifest =
                                    store_files(directory.path(), &IgnorePatterns::default(), &files)?;
                                Context { dockerfile, files: manifest }
                            }
                            None => read_context(directory.path(), &dockerfile_path, &files)?,
                        }
                    }
                };
                // Read the rest of the archive, which may be padding, so that the next archive starts at the
                // right frame.
                io::copy(&mut archive, &mut io::sink()).map_err(UserImageError::invalid)?;
                ImageResult::Ok(context)
            })
        });
        received.await?.map_err(UserImageError::internal)?
    }
}

fn convert_archive_error(error: PlainArchiveError) -> UserImageError {
    match error {
        error @ PlainArchiveError::Store(..) => UserImageError::internal(error),
        error => UserImageError::invalid(error),
    }
}

/// Unpacks the archive of a context. Nothing in it can leave the directory.
fn unpack_context(archive: impl Read + Send, directory: &Path) -> ImageResult {
    let root = Root::open_directory(directory).map_err(UserImageError::internal)?;
    // Names stay unchanged.
    let names = NameMapping::AddPrefix(Vec::new());
    // The empty path is `root` itself.
    unpack(archive, &root, b"", &names, Ownership::Caller)
        .map_err(|error| UserImageError::invalid(format!("cannot read the build context: {error}")))
}

/// Reads the Dockerfile, and stores the files that `.dockerignore` does not exclude.
fn read_context(directory: &Path, dockerfile: &str, store: &FileStore) -> ImageResult<Context> {
    let text = read_file(directory, dockerfile, dockerfile::MAX_DOCKERFILE_SIZE)?.ok_or_else(|| {
        UserImageError::invalid(format!("Cannot locate specified Dockerfile: {dockerfile}"))
    })?;
    let ignore = match read_file(directory, ".dockerignore", MAX_TEXT_BYTES)? {
        Some(text) => IgnorePatterns::parse(&text)
            .map_err(|error| UserImageError::invalid(format!(".dockerignore: {error}")))?,
        None => IgnorePatterns::default(),
    };
    Ok(Context { dockerfile: text, files: store_files(directory, &ignore, store)? })
}

/// Stores the files of a directory, except the ignored ones.
fn store_files(directory: &Path, ignore: &IgnorePatterns, store: &FileStore) -> ImageResult<ContextManifest> {
    let files =
        scan(directory, ignore, &mut DigestCache::default()).map_err(UserImageError::invalid)?.manifest;
    for entry in files.entries() {
        if let EntryKind::File { digest, size } = &entry.kind
            && !store.contains(digest, *size)
        {
            let store_file = || -> io::Result<()> {
                let mut incoming = store.create_file()?;
                io::copy(&mut File::open(directory.join(&entry.path))?, &mut incoming)?;
                incoming.commit(Some(digest)).map(drop)
            };
            store_file().map_err(|error| {
                UserImageError::internal(format!("cannot store {} of the build context: {error}", entry.path))
            })?;
        }
    }
    Ok(files)
}

/// Reads a text file of the context. Links in its path stay within the context. Returns `None` if it does not
/// exist.
fn read_file(directory: &Path, path: &str, limit: usize) -> ImageResult<Option<String>> {
    let failed = |error: &dyn ToString| UserImageError::invalid(format!("{path}: {}", error.to_string()));
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = rustix::fs::open(directory, flags, Mode::empty()).map_err(|error| failed(&error))?;
    // With `NONBLOCK`, opening a pipe does not wait for a writer.
    let file = match open_in_root(&root, path, OFlags::RDONLY | OFlags::NONBLOCK) {
        Ok(file) => File::from(file),
        Err(Errno::NOENT | Errno::NOTDIR) => return Ok(None),
        Err(error) => return Err(failed(&error)),
    };
    read_text(file, limit).map(Some).map_err(|error| failed(&error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn files_of_a_context_are_stored_and_links_stay_inside() {
        let directory = tempfile::tempdir().unwrap();
        let files = tempfile::tempdir().unwrap();
        let store = FileStore::open(files.path()).unwrap();
        let path = |name: &str| directory.path().join(name);
        let read = |name: &str| read_context(directory.path(), name, &store);
        assert!(read("Dockerfile").err().unwrap().message.starts_with("Cannot locate specified Dockerfile"));
        std::fs::write(path("Dockerfile"), "FROM scratch\n").unwrap();
        std::fs::write(path("a.log"), "log").unwrap();
        std::fs::write(path("b"), "data").unwrap();
        std::fs::write(path(".dockerignore"), "*.log\n").unwrap();
        symlink("/etc/passwd", path("escape")).unwrap();
        let context = read("Dockerfile").unwrap();
        assert_eq!(context.dockerfile, "FROM scratch\n");
        let names: Vec<&str> = context.files.entries().map(|entry| entry.path.as_str()).collect();
        assert_eq!(names, [".dockerignore", "Dockerfile", "b", "escape"]);
        assert!(context.files.contents().iter().all(|(digest, size)| store.contains(digest, *size)));
        assert!(read("escape").is_err(), "the link leads to a file that the context does not contain");
        assert!(read("../x").is_err());
    }
}
