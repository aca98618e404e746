//! `wharf registry`: manages the settings of the registries that the cluster uses.

pub(super) mod replace;
mod user;

use crate::{
    cli::{RegistryCommand, SetRegistry},
    client::{Client, list_request, request_id},
    failure::{Failure, Result},
    operations::removal::remove_object,
    output::print_line,
    steps::{lists, registry_logins::parse_host},
};
use wharf_proto::{
    kinds::REGISTRIES,
    v1::{Kind, RegistryMirrors, SetRegistryRequest},
};

/// Runs a subcommand of `wharf registry`.
///
/// # Errors
/// If the cluster rejects the request.
pub(crate) async fn run(client: &Client, command: RegistryCommand) -> Result<()> {
    match command {
        RegistryCommand::Ls { list: args } => lists::list(client, &list_request(Kind::Registry), &args).await,
        RegistryCommand::Set(args) => set(client, args).await,
        RegistryCommand::Replace(args) => replace::replace(client, &args).await,
        RegistryCommand::User(command) => user::run(client, command).await,
        RegistryCommand::Password { registry } => user::print_own_password(client, registry).await,
        RegistryCommand::Rm { registries } => {
            for registry in registries {
                remove_object(client, &REGISTRIES, &parse_host(&registry)?).await?;
            }
            Ok(())
        }
    }
}

async fn set(client: &Client, args: SetRegistry) -> Result<()> {
    let registry = parse_host(&args.registry)?;
    let mirrors = args.mirrors.iter().map(|mirror| parse_host(mirror)).collect::<Result<Vec<_>>>()?;
    let request = SetRegistryRequest {
        request_id: request_id(),
        host: registry.clone(),
        // `None` keeps the existing mirrors, and an empty list removes them.
        mirrors: (args.no_mirrors || !mirrors.is_empty()).then_some(RegistryMirrors { hosts: mirrors }),
        plain_http: args.plain_http,
        default: args.default,
        cache: args.cache,
        // Only `wharf registry replace` selects another replica as the primary.
        primary: None,
    };
    let is_empty = request.mirrors.is_none()
        && [request.plain_http, request.default, request.cache].iter().all(Option::is_none);
    if is_empty {
        return Err(Failure::usage(
            "no option is given; use --mirror HOST:PORT, --no-mirrors, --plain-http, --default or --cache",
        ));
    }
    client.write(request, async |mut api, request| api.set_registry(request).await).await?;
    print_line(&format!("registry {registry} updated"))
}
