//! Asks the registry of a service for new images. [`crate::registry_lookup`] decides who sends the requests.

use anyhow::{Result, bail, ensure};

use crate::{core::Core, leader::dispatcher::Sessions, registry_lookup::probe};
use wharf_cluster::{
    image_updates::{is_new_image, list_names_to_check},
    model::{ImagePolicy, Service},
};
use wharf_proto::v1::{ProbeImage, node_images_reply::Reply};

/// Returns the new images of a service with their digests, the best first.
pub(super) async fn find_new_images(
    core: &Core,
    sessions: &Sessions,
    service: &Service,
    policy: &ImagePolicy,
) -> Result<Vec<String>> {
    let mut tags = Vec::new();
    if policy.find_range().is_some() {
        let name = service.spec.template.container.image.clone();
        let reply =
            probe(core, sessions, service, ProbeImage { name, versions: policy.follow.clone() }).await?;
        match reply.reply {
            Some(Reply::Tags(found)) => tags = found.tags,
            other => bail!(describe_failure(other)),
        }
    }
    let (mut images, mut absence) = (Vec::new(), None);
    for name in list_names_to_check(service, policy, &tags) {
        let reply =
            probe(core, sessions, service, ProbeImage { name: name.clone(), versions: String::new() })
                .await?;
        match reply.reply {
            Some(Reply::Resolved(digest)) => {
                ensure!(is_digest(&digest), "the node has reported an invalid digest");
                images.push(format!("{name}@{digest}"));
            }
            // Registries delete old versions, and list tags whose push is not complete.
            Some(Reply::Error(reason)) if reply.missing => absence = Some(reason),
            other => bail!(describe_failure(other)),
        }
    }
    if let Some(reason) = absence.filter(|_| images.is_empty()) {
        bail!(reason);
    }
    images.retain(|image| is_new_image(service, policy, image));
    Ok(images)
}

fn describe_failure(reply: Option<Reply>) -> String {
    match reply {
        Some(Reply::Error(reason)) => reason,
        _ => "the node has sent an unexpected answer".to_owned(),
    }
}

fn is_digest(text: &str) -> bool {
    let digits = text.strip_prefix("sha256:").or_else(|| text.strip_prefix("sha512:")).unwrap_or_default();
    matches!(digits.len(), 64 | 128) && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
}
