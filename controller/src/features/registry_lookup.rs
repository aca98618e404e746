//! Resolves image tags to digests, and lists the tags of a repository.
//!
//! The answer decides which image all nodes run, so it must come from a trusted machine. The leader first
//! asks the registry itself, if it may. If that fails, trusted nodes ask, because they may have other logins,
//! certificates, mirrors and networks.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context, Result, anyhow, bail};
use tokio::time::timeout;

use crate::{
    core::{Core, Extension},
    leader::{
        agent_errors::describe_interruption, decide::dispatcher::create_registry_settings,
        dispatcher::Sessions,
    },
};
use wharf_image::{
    Credentials, ImageName, RegistryOptions, RegistrySettings,
    registry::{ClientIdentity, RegistryClient, RegistryError, RevokedServers},
};
use wharf_model::{
    DOCKER_HUB, NodeState, PROBED_REPOSITORY, Service, ids::NodeId, image_registry, versions::VersionRange,
};
use wharf_proto::v1::{
    ImageTags, ImageVariant, ImageVariants, NodeImagesReply, NodeImagesRequest, ProbeImage,
    node_images_reply::Reply, node_images_request::What, open_stream, stream_data::Data,
};
use wharf_replicated::{named_versions::find_named_version, state::State, trust::choose_trusted_nodes};

/// Longest time for the leader's own attempt while a client waits. Some clients wait only 5 seconds, and a
/// node's attempt must fit into that time too.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest time for one attempt to get a digest for an image update.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Longest time for one attempt to list tags. A list can have hundreds of pages.
const TAGS_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Longest time for one attempt to check that a registry answers.
const CHECK_TIMEOUT: Duration = Duration::from_secs(4);
/// Largest number of nodes that are tried for an image update.
const MAX_NODES: usize = 3;

/// Role of the person who has chosen the name of an image. It decides which registries the leader may call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NamedBy {
    Admin,
    User,
}

/// Client with which the leader of one term asks registries. It keeps their tokens and connections.
pub(crate) struct LeaderRegistries(RegistryClient);

impl Extension<Sessions> for LeaderRegistries {
    fn create(_: &Sessions) -> Self {
        Self::default()
    }
}

impl Default for LeaderRegistries {
    fn default() -> Self {
        // One attempt is enough, because nodes repeat a request that has failed here.
        LeaderRegistries(RegistryClient::new(RegistryOptions { attempts: 1, ..RegistryOptions::default() }))
    }
}

impl LeaderRegistries {
    /// Returns the reply with the digest of an image for a waiting client, or `None` if a node has to ask.
    pub(crate) async fn resolve(
        &self,
        core: &Core,
        image: &str,
        named_by: NamedBy,
    ) -> Option<NodeImagesReply> {
        let resolve = async {
            let name = self.prepare(core, image, named_by)?;
            // Without explicit credentials, the client uses those that are stored for the registry.
            let tag = Box::pin(self.0.resolve_tag(&name, /* credentials */ None)).await?;
            let reply = Some(Reply::Resolved(tag.digest.to_string()));
            anyhow::Ok(NodeImagesReply {
                reply,
                unconfirmed: tag.is_unconfirmed,
                ..NodeImagesReply::default()
            })
        };
        let resolved = limit_time(RESOLVE_TIMEOUT, resolve).await;
        resolved.inspect_err(|error| tracing::debug!(image, "the leader has no digest: {error:#}")).ok()
    }

    /// Asks the registry from the leader, and returns the reply that an agent would send. The request asks
    /// for one of:
    ///
    /// * the variants of the image for some platforms, if `platforms` is set;
    /// * the tags within a range of versions, if `versions` is set;
    /// * the digest of the image.
    async fn probe(&self, core: &Core, request: &ProbeImage, named_by: NamedBy) -> Result<Reply> {
        let name = self.prepare(core, &request.name, named_by)?;
        if !request.platforms.is_empty() {
            let mut reply = ImageVariants::default();
            for text in &request.platforms {
                if let Some(found) = self.0.probe_variant(&name, &text.parse()?).await? {
                    let id = found.id.to_string();
                    let version = find_named_version(&request.name, &found.labels, &found.environment);
                    let variant =
                        ImageVariant::new(id, found.is_native, found.created, &found.labels, version);
                    reply.variants.insert(text.clone(), variant);
                }
            }
            return Ok(Reply::Variants(reply));
        }
        if request.versions.is_empty() {
            return Ok(Reply::Resolved(self.0.probe_digest(&name).await?.to_string()));
        }
        let range = request.versions.parse::<VersionRange>().map_err(|error| anyhow!("{error}"))?;
        let all = self.0.probe_tags(&name).await?;
        Ok(Reply::Tags(ImageTags::select(&range, &request.name, &all)))
    }

    /// Checks that the leader may call the registry of an image, and gives the client the current settings
    /// and certificate.
    fn prepare(&self, core: &Core, image: &str, named_by: NamedBy) -> Result<ImageName> {
        let name = image.parse::<ImageName>()?;
        let state = core.published.state();
        // For non-admin users, the leader calls only Docker Hub and the registries that admins have
        // configured. A permit for connections is not enough, because a registry can redirect its client to
        // any server.
        let host = image_registry(image);
        if named_by == NamedBy::User && host != DOCKER_HUB && state.registry(host).is_none() {
            bail!("the leader calls only the registries of admins (wharf registry ls)");
        }
        self.0.update_settings(read_settings(core, &state));
        let own = core.own_certificate.cell.get();
        self.0.replace_identity(&ClientIdentity {
            authority: own.ca_pem().into(),
            chain: own.cert_pem().into(),
            key: own.key_pem().into(),
        })?;
        Ok(name)
    }
}

/// Returns the cluster's settings for registries, with all logins.
fn read_settings(core: &Core, state: &State) -> RegistrySettings {
    let mut cluster = create_registry_settings(state, state.registries().map(|registry| &*registry.host));
    core.vault.decrypt_logins(state, &mut cluster.logins);
    let logins = cluster.logins.into_iter().map(|login| {
        let password = String::from_utf8_lossy(&login.password).into_owned();
        (login.registry, Credentials { username: login.user, password })
    });
    // `reaches` tells for each registry how it is reached.
    let plain_http = cluster.reaches.iter().filter(|registry| registry.plain_http);
    let mirrored = cluster.reaches.iter().filter(|registry| !registry.mirrors.is_empty());
    let moved = cluster.reaches.iter().filter(|registry| !registry.address.is_empty());
    RegistrySettings {
        addresses: moved.map(|registry| (registry.host.clone(), registry.address.clone())).collect(),
        plain_http: plain_http.map(|registry| registry.host.clone()).collect(),
        mirrors: mirrored.map(|registry| (registry.host.clone(), registry.mirrors.clone())).collect(),
        cache: state.cache_registry().map(str::to_owned),
        logins: logins.collect(),
        revoked: Some(RevokedServers { ids: cluster.revoked, read_id: wharf_identity::read_registry_id }),
        ..RegistrySettings::default()
    }
}

/// Returns the trusted nodes that are ready to ask a registry. Nodes with a task of `service` come first,
/// because they have the login for its registry anyway.
pub(crate) fn choose_nodes(state: &State, service: Option<&Service>) -> Vec<NodeId> {
    let tasks = service.into_iter().flat_map(|service| state.tasks_of(service.id));
    let with_tasks: BTreeSet<NodeId> =
        tasks.filter(|task| task.is_wanted()).filter_map(|task| task.node).collect();
    let chosen = choose_trusted_nodes(state, |node| {
        (node.status.state == NodeState::Ready).then(|| with_tasks.contains(&node.id))
    });
    chosen.iter().map(|node| node.id).collect()
}

/// Returns who has chosen the name of a service's image.
pub(crate) fn find_named_by(service: &Service) -> NamedBy {
    let template = service.templates.get(&service.template_version);
    let is_of_admin = service.spec.author.is_admin() && template.is_some_and(|found| found.author.is_admin());
    if is_of_admin { NamedBy::Admin } else { NamedBy::User }
}

/// Asks the registry of a service for a digest, tags or variants: first from the leader, then from trusted
/// nodes. The reply is `Reply::Error` only if the registry has refused the image.
pub(crate) async fn probe(
    core: &Core,
    sessions: &Sessions,
    service: &Service,
    request: ProbeImage,
) -> Result<NodeImagesReply> {
    let limit = if request.versions.is_empty() { DIGEST_TIMEOUT } else { TAGS_TIMEOUT };
    let named_by = find_named_by(service);
    let own_error =
        match limit_time(limit, sessions.extension::<LeaderRegistries>().probe(core, &request, named_by))
            .await
        {
            Ok(reply) => return Ok(NodeImagesReply { reply: Some(reply), ..NodeImagesReply::default() }),
            Err(error) => error,
        };
    let trusted = choose_nodes(&core.published.state(), Some(service)).into_iter();
    let nodes: Vec<NodeId> = trusted.filter(|node| sessions.is_responding(*node)).take(MAX_NODES).collect();
    let mut first_error = None;
    for node in nodes {
        match limit_time(limit, ask_node(sessions, node, What::Probe(request.clone()))).await {
            Ok(reply) => return Ok(reply),
            Err(error) if first_error.is_none() => first_error = Some(error),
            Err(_) => {}
        }
    }
    // A node waits for the end of a rate limit, so its error may only be a timeout.
    if matches!(own_error.downcast_ref::<RegistryError>(), Some(RegistryError::RateLimited { .. })) {
        return Err(own_error);
    }
    Err(first_error.unwrap_or_else(|| anyhow!("{own_error}; no trusted node is ready to ask the registry")))
}

/// Fails unless a registry answers the leader or a trusted node. An answer that denies access counts too,
/// because it shows that the registry is up.
pub(crate) async fn check_registry(core: &Core, sessions: &Sessions, host: &str) -> Result<()> {
    let name = format!("{host}/{PROBED_REPOSITORY}");
    let ask_from_leader = async {
        sessions.extension::<LeaderRegistries>().prepare(core, &name, NamedBy::Admin)?;
        match sessions.extension::<LeaderRegistries>().0.check_credentials(host, /* credentials */ None).await
        {
            Err(error) if !error.denies_image() => Err(anyhow::Error::from(error)),
            _ => Ok(()),
        }
    };
    let Err(own_error) = limit_time(CHECK_TIMEOUT, ask_from_leader).await else { return Ok(()) };
    let trusted = choose_nodes(&core.published.state(), /* service */ None);
    let Some(node) = trusted.into_iter().find(|node| sessions.is_responding(*node)) else {
        return Err(own_error);
    };
    let probe = What::Probe(ProbeImage { name, ..ProbeImage::default() });
    // If the node fails too, return the leader's error. A node retries its request, so its error is usually
    // just this timeout.
    limit_time(CHECK_TIMEOUT, ask_node(sessions, node, probe)).await.map(drop).map_err(|_| own_error)
}

/// Lets a node send a request to a registry. Succeeds only with the registry's own answer, which includes
/// that an image is missing. After an error, another node may have more success.
pub(crate) async fn ask_node(sessions: &Sessions, node: NodeId, what: What) -> Result<NodeImagesReply> {
    let request = NodeImagesRequest { nodes: Vec::new(), what: Some(what) };
    let mut stream = sessions.open_stream(node, open_stream::What::Images(request)).await?;
    let message = stream.inbound.message().await.map_err(|status| anyhow!(describe_interruption(&status)))?;
    match message.and_then(|message| message.data).context("the node has not answered")? {
        Data::Images(NodeImagesReply { reply: Some(Reply::Error(reason)), missing: false, .. })
        | Data::Error(reason) => bail!(reason),
        Data::Images(reply) => Ok(reply),
        _ => bail!("the node has sent an unexpected answer"),
    }
}

async fn limit_time<T>(limit: Duration, answer: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(limit, answer).await.unwrap_or_else(|_| Err(anyhow!("the registry does not respond in time")))
}
