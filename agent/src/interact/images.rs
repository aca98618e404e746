//! Actions of users on images, through the Docker Engine API: `docker pull`, `push`, `tag`, `rmi`, `load`,
//! `build` and others.
//!
//! An action concerns either the images of this node, or the cluster-wide images in the cluster's registry.
//! The request of a non-admin user has *limits*, which say which image names the user may write.

mod archives;
mod build;
mod progress;

use futures::FutureExt;
use tonic::Code;
use wharf_build::exec::Builder;
use wharf_image::{Credentials, ImageName, Platform};
use wharf_proto::v1::image_action::What;
use wharf_proto::v1::image_reply::Reply;
use wharf_proto::v1::server_frame::Frame;
use wharf_proto::v1::{
    Cause, Ended, FindImage, ImageAction, ImageReply, PullImage, PushImage, Refusal, RegistryLogin,
    RemovedImages,
};

use super::frames::{ClientFrames, FrameSender};
use super::limits::Limits;
use super::{InteractionResult, refusal};
use crate::images::{ExistingImage, ImageResult, TransferOptions, UserImageError, UserImages, find_remote};

/// Carries out an action. `client` receives data from the client, such as an archive to load, and `sender`
/// responds.
pub(super) async fn run(
    builder: Option<&Builder>,
    action: ImageAction,
    limits: Limits<'_>,
    client: &mut ClientFrames,
    sender: &FrameSender,
) -> InteractionResult {
    let builder = builder.ok_or_else(|| refusal(Code::Unimplemented, "this node has no image store"))?;
    // `store` names the registry with the images of the whole cluster. It is empty for the images of this
    // node.
    let ImageAction { what, store } = action;
    let what = what.ok_or_else(|| refusal(Code::InvalidArgument, "the request contains no action"))?;
    let mut images = UserImages::new(builder.images(), &store);
    // Two images with the same id can have different layers. A non-admin user must not overwrite a
    // cluster-wide image in this way, because other stacks may rely on it.
    if limits.is_limited() {
        images.keep_ids();
    }
    let action = Action { builder, images, limits, sender };
    action.run(what, client).await.map_err(|error| {
        let cause = Cause { exit_code: error.exit_code, ..Cause::default() };
        Refusal { cause: Some(Box::new(cause)), ..refusal(error.code, error.message) }
    })?;
    Ok(Ended::default())
}

/// Action in progress.
struct Action<'a> {
    builder: &'a Builder,
    images: UserImages<'a>,
    limits: Limits<'a>,
    sender: &'a FrameSender,
}

impl Action<'_> {
    /// Carries out the action. The futures of transfers are large, so they are on the heap, not on the stack.
    async fn run(&self, what: What, client: &mut ClientFrames) -> ImageResult {
        let reply = match what {
            What::Inspect(text) => Reply::Details(self.images.find(&text).await?),
            What::Tag(request) => Reply::Details(self.images.tag(&request.source, &request.name).await?),
            What::Remove(request) if self.limits.is_limited() => {
                Reply::Removed(self.images.remove_only_names(&request.images).await?)
            }
            What::Remove(request) => Reply::Removed(self.images.remove(&request.images).await?),
            What::List(_) => {
                for details in self.images.list().await? {
                    self.reply(Reply::Details(details)).await;
                }
                return Ok(());
            }
            What::Pull(request) => return self.pull(request).boxed().await,
            What::Push(request) => return self.push(request).boxed().await,
            What::Load(_) => return self.load(client).boxed().await,
            What::Save(request) => return self.save(&request.images).boxed().await,
            What::Import(request) => Reply::Details(self.import(request, client).boxed().await?),
            What::Build(request) => return self.build(request, client).boxed().await,
            What::Find(FindImage { name, login }) => {
                let credentials = login.map(to_credentials);
                Reply::Found(find_remote(self.builder.images(), &name.parse()?, credentials.as_ref()).await?)
            }
            What::Check(login) => {
                let registry = login.registry.clone();
                let credentials = to_credentials(login);
                self.builder.images().registry().check_credentials(&registry, Some(&credentials)).await?;
                return Ok(());
            }
            What::PruneBuilds(_) => Reply::Removed(self.prune_builds().await?),
        };
        self.reply(reply).await;
        Ok(())
    }

    async fn reply(&self, reply: Reply) {
        // A disconnected client is noticed by the caller.
        let _ = self.sender.send(Frame::Image(ImageReply { reply: Some(reply) })).await;
    }

    /// Pulls an image, or all tags of its repository.
    async fn pull(&self, request: PullImage) -> ImageResult {
        let name: ImageName = request.name.parse()?;
        let platform = parse_platform(&request.platform)?;
        let credentials = request.login.map(to_credentials);
        let registry = self.builder.images().registry();
        // A user who may not write the name may still be allowed to refresh it from its registry. That holds
        // only for this node's platform, because an image for another platform would break the containers of
        // other users.
        let is_refresh = self.limits.may_refresh() && platform == Platform::host();
        let existing = if is_refresh || self.limits.may_write(&name) {
            ExistingImage::Replace
        } else {
            ExistingImage::Keep
        };
        let names = if request.all_tags {
            let tags = registry.find_tags(&name, credentials.as_ref()).await?;
            tags.iter().map(|tag| name.with_tag(tag)).collect::<Result<Vec<_>, _>>()?
        } else {
            vec![name]
        };
        for name in names {
            let progress = progress::LayerStates::new();
            let options = TransferOptions { credentials: credentials.clone(), progress: progress.clone() };
            let pulling = self.images.pull(&name, &platform, existing, options);
            let pulled = progress.report(self.sender, pulling).await?;
            self.reply(Reply::Details(pulled)).await;
        }
        Ok(())
    }

    async fn push(&self, request: PushImage) -> ImageResult {
        let name: ImageName = request.name.parse()?;
        let progress = progress::LayerStates::new();
        let options =
            TransferOptions { credentials: request.login.map(to_credentials), progress: progress.clone() };
        let pushed = progress.report(self.sender, self.images.push(&name, options)).await?;
        self.reply(Reply::Found(pushed)).await;
        Ok(())
    }

    /// Deletes the build contexts, the cache mounts and the results of build steps that no image contains.
    async fn prune_builds(&self) -> ImageResult<RemovedImages> {
        let deleted = self.builder.delete_caches(std::time::Duration::ZERO).await;
        let mut freed = deleted.map_err(UserImageError::internal)?;
        freed += self.builder.images().gc(Vec::new()).await?.bytes;
        Ok(RemovedImages { freed, ..RemovedImages::default() })
    }
}

fn to_credentials(login: RegistryLogin) -> Credentials {
    Credentials { username: login.user, password: String::from_utf8_lossy(&login.password).into_owned() }
}

/// Parses a platform. An empty text means this node's platform.
fn parse_platform(text: &str) -> ImageResult<Platform> {
    if text.is_empty() {
        return Ok(Platform::host());
    }
    text.parse::<Platform>().map_err(UserImageError::invalid)
}
