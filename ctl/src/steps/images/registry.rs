//! Access to registries and to the local image store from this machine, with the credentials of the user.
//! `client` is `None` if the command runs without a cluster.

use crate::{
    cli::RegistryArgs,
    client::Client,
    failure::{Failure, Result, format_error},
    registries::Registries,
};
use std::{path::PathBuf, pin::pin, time::Duration};
use tokio::time::timeout;
use wharf_client::images::{Reason, Unresolved};
use wharf_image::{
    Credentials, ImageName, Images, ImagesOptions, RegistryOptions, RegistrySettings,
    distribution::docker_config,
    registry::{ClientIdentity, RegistryClient, RegistryError},
};

/// Timeout for checking whether a registry has an image.
const IMAGE_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// Further time for that if the name server is slow. The system waits 5 seconds for each that does not
/// answer.
const SLOW_LOOKUP_TIME: Duration = Duration::from_secs(20);
/// Timeout for the same check by a node, whose name server may be slow.
const NODE_CHECK_TIMEOUT: Duration = Duration::from_secs(15);
/// Environment variable with the password for `--user-name`. An argument would be visible to all users of the
/// machine.
const PASSWORD_VARIABLE: &str = "WHARF_REGISTRY_PASSWORD";

/// Returns the options of a registry client. With a cluster, the client trusts the cluster's CA,
/// authenticates with the user's certificate, and can reach the cluster's registry through a controller.
/// `plain_http` is the registry that is accessed without TLS, if any.
pub fn registry_options(client: Option<&Client>, plain_http: Option<&str>) -> RegistryOptions {
    let mut options = RegistryOptions::default();
    if let Some(client) = client {
        let own = client.credentials.get();
        options.extra_roots.push(own.ca_pem().as_bytes().to_vec());
        options.tunnels = Some(client.tunnels.clone());
        options.identity = Some(ClientIdentity {
            authority: own.ca_pem().as_bytes().to_vec(),
            chain: own.cert_pem().as_bytes().to_vec(),
            key: own.key_pem().as_bytes().to_vec(),
        });
    }
    options.plain_http.extend(plain_http.map(str::to_owned));
    options
}

/// Returns the credentials for a registry: the credentials in the arguments, or in Docker's configuration.
///
/// # Errors
/// If a user name is given and the password variable is not set.
pub fn credentials(args: &RegistryArgs, registry: &str) -> Result<Option<Credentials>> {
    let Some(username) = args.user_name.clone() else { return Ok(docker_credentials(registry)) };
    let missing =
        |_| Failure::usage(format!("{PASSWORD_VARIABLE} is not set; set it to the password of {username}"));
    let password = std::env::var(PASSWORD_VARIABLE).map_err(missing)?;
    Ok(Some(Credentials { username, password }))
}

/// Returns the credentials that `docker login` has stored for a registry.
pub(crate) fn docker_credentials(registry: &str) -> Option<Credentials> {
    docker_config::read_credentials(&docker_config::default_path()?, registry).unwrap_or_else(|error| {
        eprintln!("warning: {error}");
        None
    })
}

/// Returns the registry that a command means: the `given` one, that of the context, or the cluster's default
/// registry, to which builds go too. Docker Hub is never meant.
///
/// # Errors
/// If there is none, or the cluster does not answer.
pub(crate) async fn select_registry(client: Option<&Client>, given: Option<String>) -> Result<String> {
    if let Some(registry) = given.or_else(|| client.and_then(|client| client.registry.clone())) {
        return Ok(registry);
    }
    if let Some(client) = client {
        let registries = Registries::fetch(client).await?;
        if registries.default_registry() != wharf_model::DOCKER_HUB {
            return Ok(registries.default_registry().to_owned());
        }
    }
    Err(Failure::usage(
        "no registry is selected; use --registry, or set one with wharf context set NAME --registry HOST:PORT",
    ))
}

/// Client of a registry, with the user's credentials.
pub struct RegistryConnection {
    pub client: RegistryClient,
    pub credentials: Option<Credentials>,
}

/// Returns the client for registries that all requests of a command share, except those for layers.
pub(crate) fn share_client(client: &Client) -> RegistryClient {
    client.share_registry_client(|| {
        let options = registry_options(Some(client), /* plain_http */ None);
        RegistryClient::new(RegistryOptions { offers_http2: true, ..options })
    })
}

/// Begins to connect to the context's registry in the background. That takes three round trips, in which the
/// command can connect to the cluster, and ask it.
pub(crate) fn connect_early(client: &Client) {
    let Some(host) = client.registry.clone() else { return };
    let shared = share_client(client);
    tokio::spawn(async move { shared.find_route(&host).await });
}

/// Returns a client for a registry, according to the arguments and the cluster's settings.
///
/// # Errors
/// As [`credentials`].
pub(crate) async fn connect_with_settings(
    client: Option<&Client>,
    registry: &str,
    args: &RegistryArgs,
) -> Result<RegistryConnection> {
    let credentials = credentials(args, registry)?;
    let registry_client = match client {
        Some(client) if !args.plain_http => {
            if client.registry.as_deref() == Some(registry) {
                connect_early(client);
            }
            share_client(client)
        }
        _ => RegistryClient::new(registry_options(client, args.plain_http.then_some(registry))),
    };
    registry_client.update_settings(fetch_settings(client).await);
    Ok(RegistryConnection { client: registry_client, credentials })
}

/// Returns the mirrors and the registries without TLS that `wharf registry set` has stored. A registry can be
/// used while the cluster does not answer, so there are none then.
pub(crate) async fn fetch_settings(client: Option<&Client>) -> RegistrySettings {
    let Some(client) = client else { return RegistrySettings::default() };
    let fetch = async {
        client.connect().await?;
        Registries::fetch(client).await
    };
    let registries =
        timeout(crate::steps::images::registry::REGISTRIES_TIMEOUT, fetch).await.ok().and_then(Result::ok);
    let RegistrySettings { plain_http, mirrors, .. } = registries.unwrap_or_default().settings();
    RegistrySettings { plain_http, mirrors, ..RegistrySettings::default() }
}

/// Returns whether a registry has an image. This machine asks the registry first. If it gets no clear answer,
/// a node asks.
///
/// # Errors
/// If neither of them gets a clear answer. The reason is `Denied` if the registry refuses the node although
/// the cluster is logged in to it. In all other cases it is `Unanswered`, with the error of this machine.
pub(crate) async fn has_image(
    client: &Client,
    registries: &Registries,
    name: &ImageName,
    credentials: Option<&Credentials>,
) -> std::result::Result<bool, Unresolved> {
    let shared = share_client(client);
    shared.update_settings(registries.settings());
    let mut resolving = pin!(shared.resolve_digest(name, credentials));
    let answer = match timeout(IMAGE_CHECK_TIMEOUT, &mut resolving).await {
        Err(_) if shared.has_slow_name_server() => timeout(SLOW_LOOKUP_TIME, resolving).await,
        answer => answer,
    };
    let local_error = match answer {
        Ok(Ok(_)) => return Ok(true),
        Ok(Err(RegistryError::NotFound { .. })) => return Ok(false),
        Ok(Err(error)) => format_error(&error),
        Err(_) => "it does not respond in time".to_owned(),
    };
    // Only nodes have the cluster's credentials, and they may reach a registry that this machine does not.
    match timeout(NODE_CHECK_TIMEOUT, crate::steps::images::node_requests::resolve_digest(client, name)).await
    {
        Ok(Ok(_)) => Ok(true),
        Ok(Err(refusal)) if refusal.reason == Reason::Missing => Ok(false),
        Ok(Err(refusal)) if refusal.reason == Reason::Denied && registries.has_login(name.registry()) => {
            Err(refusal)
        }
        _ => Err(Unresolved::new(Reason::Unanswered, local_error)),
    }
}

/// Opens an image store, for exchanging images with the registries of `names`.
///
/// # Errors
/// If the store cannot be read or created.
pub(crate) async fn open_store(
    client: Option<&Client>,
    names: &[&ImageName],
    plain_http: bool,
    root: PathBuf,
) -> Result<Images> {
    let images = open_store_without_settings(client, names, plain_http, root).await?;
    if !names.is_empty() {
        images.registry().update_settings(fetch_settings(client).await);
    }
    Ok(images)
}

/// Like [`open_store`], but does not ask the cluster for its settings of registries.
pub(crate) async fn open_store_without_settings(
    client: Option<&Client>,
    names: &[&ImageName],
    plain_http: bool,
    root: PathBuf,
) -> Result<Images> {
    let mut options = ImagesOptions::for_client(root);
    options.registry = registry_options(client, /* plain_http */ None);
    if plain_http {
        options.registry.plain_http.extend(names.iter().map(|name| name.registry().to_owned()));
    }
    open_images(options).await
}

/// Opens a store of images on a thread that may block.
pub(super) async fn open_images(options: ImagesOptions) -> Result<Images> {
    let opened = tokio::task::spawn_blocking(move || Images::open(options)).await?;
    opened.map_err(|error| Failure::failed(format_error(&error)))
}

/// Returns the path of the user's local image store.
///
/// # Errors
/// If the environment does not define it.
pub fn local_store_path() -> Result<PathBuf> {
    let data = std::env::var_os("XDG_DATA_HOME").map(PathBuf::from);
    let data = data.or_else(|| std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".local/share")));
    let missing = || Failure::usage("cannot find the local image store: set HOME or XDG_DATA_HOME");
    Ok(data.ok_or_else(missing)?.join("wharf/images"))
}

/// Timeout for requesting the cluster's registries, for commands that need nothing else of the cluster.
pub(crate) const REGISTRIES_TIMEOUT: Duration = Duration::from_secs(3);
