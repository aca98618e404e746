//! Passes the directories of a client to the node that builds. As with `wharf build`, the node keeps the
//! contents of files by digest, and gets only those that it lacks:
//!
//! 1. The client lists its files. Those that are unchanged since the last build have a known digest.
//! 2. The engine offers these digests to the node, which answers which contents it has.
//! 3. The engine sends an archive of each directory. It refers to the stored contents, and requests only the
//!    others from the client.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    time::Duration,
};

use prost::Message;
use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep_until};
use wharf_proto::v1::{
    BuildImage, ImageReply, KnownContent, KnownContents, image_action::What, image_reply::Reply,
    server_frame::Frame,
};

use super::{
    archive::{NodeInput, TarHeaders, padding},
    digests::{ContentDigest, DigestCache, DirectoryKey, FileDigests},
    files::Transfer,
};
use crate::{
    engine::Engine,
    error::ApiError,
    images,
    session::{FrameReceiver, FrameSender},
};

/// Longest period in which a system gives all writes the same time. Contents are requested only after it, so
/// that each later write changes the time that the client has listed.
const CLOCK_TICK: Duration = Duration::from_millis(20);

/// Directory whose files the client has listed.
pub(super) struct ListedDirectory {
    transfer: Transfer,
    listed_at: Instant,
    /// `None` if the client gives no means to recognize the directory.
    key: Option<DirectoryKey>,
    /// Digests of the files that need no transfer, by their positions in the list.
    known: BTreeMap<usize, ContentDigest>,
}

/// Numbers of the files with a content.
#[derive(Default)]
pub(super) struct FileCounts {
    pub(super) transferred: usize,
    pub(super) unchanged: usize,
}

impl ListedDirectory {
    /// Looks up the files of a transfer. With `no_cache`, all of them count as changed.
    pub(super) fn new(
        transfer: Transfer,
        key: Option<DirectoryKey>,
        cache: &DigestCache,
        no_cache: bool,
    ) -> Self {
        let mut known = BTreeMap::new();
        if !no_cache && let Some(digests) = key.as_ref().and_then(|key| cache.find(key)) {
            let files = transfer.files().iter().enumerate().filter(|(_, file)| file.content_size() > 0);
            known.extend(files.filter_map(|(position, file)| Some((position, digests.find(file)?))));
        }
        ListedDirectory { transfer, listed_at: Instant::now(), key, known }
    }

    /// Returns the digests and sizes of the known contents.
    fn list_known(&self) -> impl Iterator<Item = (ContentDigest, u64)> {
        let files = self.transfer.files();
        self.known
            .iter()
            .filter_map(move |(position, digest)| Some((*digest, files.get(*position)?.content_size())))
    }

    /// Sends the files to a node as a tar archive, and remembers their digests for the next build.
    pub(super) async fn send(
        self,
        node: &FrameSender,
        cache: &DigestCache,
        counts: &mut FileCounts,
    ) -> Result<(), ApiError> {
        let ListedDirectory { mut transfer, listed_at, key, known } = self;
        transfer.skip(known.keys().copied());
        let invalid = |error: io::Error| ApiError::invalid(format!("the build context is invalid: {error}"));
        let mut input = NodeInput::new(node);
        let mut headers = TarHeaders::new();
        let mut digests = FileDigests::default();
        let mut settled_at = Some(listed_at + CLOCK_TICK);
        for position in 0..transfer.files().len() {
            let Some(file) = transfer.files().get(position).cloned() else { break };
            let stored = known.get(&position);
            // Devices, pipes and sockets have no header and are left out.
            let Some(header) = headers.encode(&file, stored).map_err(invalid)? else { continue };
            input.write(&header).await;
            if let Some(digest) = stored {
                digests.insert(&file, *digest);
                counts.unchanged += 1;
            } else if file.content_size() > 0 {
                if let Some(time) = settled_at.take() {
                    sleep_until(time).await;
                }
                let mut hasher = Sha256::new();
                while let Some(part) = transfer.next_part(position).await? {
                    hasher.update(&part);
                    input.write(&part).await;
                }
                input.write(&padding(file.content_size())).await;
                digests.insert(&file, hasher.finalize().into());
                counts.transferred += 1;
            }
            // The node accepts no more data, because the build has ended. Its result or error arrives
            // separately.
            if !input.is_open() {
                return Ok(());
            }
        }
        input.write(&headers.end().map_err(invalid)?).await;
        transfer.finish().await?;
        input.finish().await;
        if let Some(key) = key {
            cache.insert(key, digests);
        }
        Ok(())
    }
}

/// Starts a build on a node, which then waits for the archives. Of the known files in `directories`, only
/// those remain known whose contents this node has.
pub(super) async fn start_build(
    engine: &Engine,
    request: BuildImage,
    directories: &mut [ListedDirectory],
) -> Result<(FrameSender, FrameReceiver), ApiError> {
    let offered: BTreeMap<ContentDigest, u64> =
        directories.iter().flat_map(ListedDirectory::list_known).collect();
    if !offered.is_empty() {
        let offering = BuildImage { offers_contents: true, ..request.clone() };
        let (sender, mut frames) = images::start_action(engine, What::Build(offering)).await?.split();
        let stored = offer_contents(&offered, &sender, &mut frames).await;
        for directory in directories {
            directory
                .known
                .retain(|_, digest| stored.as_ref().is_some_and(|stored| stored.contains(&*digest)));
        }
        if stored.is_some() {
            return Ok((sender, frames));
        }
    }
    Ok(images::start_action(engine, What::Build(request)).await?.split())
}

/// Returns the offered contents that the node has, or `None` if it refuses the offer, as agents of feature
/// level 9 do. The error is dropped: any other cause also ends the build that is then started without an
/// offer.
async fn offer_contents(
    offered: &BTreeMap<ContentDigest, u64>,
    sender: &FrameSender,
    frames: &mut FrameReceiver,
) -> Option<BTreeSet<ContentDigest>> {
    let contents =
        offered.iter().map(|(digest, size)| KnownContent { sha256: digest.to_vec().into(), size: *size });
    let offer = KnownContents { contents: contents.collect() }.encode_to_vec();
    let mut input = NodeInput::new(sender);
    input.write(&offer).await;
    input.finish().await;
    loop {
        match frames.next_frame().await.ok()? {
            Frame::Image(ImageReply { reply: Some(Reply::StoredContents(bits)) }) => {
                let is_set =
                    |index: usize| bits.get(index / 8).is_some_and(|byte| (*byte >> (index % 8)) & 1 == 1);
                let stored = offered.keys().enumerate().filter(|(index, _)| is_set(*index));
                return Some(stored.map(|(_, digest)| *digest).collect());
            }
            Frame::Image(_) | Frame::Ended(_) => return None,
            _ => {}
        }
    }
}
