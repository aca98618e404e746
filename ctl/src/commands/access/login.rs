//! `wharf auth login`: gets a certificate for a new key, and saves both as a context (the stored access to a
//! cluster).
//!
//! The user proves an identity with a one-time code, a token, or an identity token of an OpenID Connect
//! provider. Codes and tokens contain the cluster's address. For a provider, the address comes from a URL, or
//! from the current context, whose login is then repeated. A login never overwrites the context of an admin
//! or of another cluster.

use super::invitations::format_context_name;
use crate::{
    cli::AuthLogin,
    contexts::{Contexts, SavedLogin},
    docker_contexts,
    failure::{Failure, Result},
    login::{CLUSTER_VARIABLE, Flow, GlobalOptions, JobTokens, ask_person, find_providers, list_addresses},
    output::print_line,
    prompts::{Echo, prompt},
    variables::read_variable,
};
use std::{
    fs::File,
    io::{IsTerminal, Read, stdin},
    path::Path,
};
use wharf_identity::{
    AccessTextError, AccessToken, ClientContext, ClusterUrl, LoggedIn, LoginClient, OneTimeCode, Role,
};
use wharf_proto::v1::authenticate_request::Proof;
use wharf_units::format_utc;
use wharf_units::read_text;

/// Longest input in bytes. Codes and tokens are much shorter.
const MAX_INPUT_SIZE: usize = 16 << 10;

/// Login that the user has asked for.
struct Request {
    cluster: ClusterUrl,
    /// Code or token; `None` for a login through a provider.
    secret: Option<Proof>,
    /// Provider of the earlier login, if that is repeated.
    provider: Option<String>,
    /// Name of the context whose login through a provider is repeated.
    repeated_context: Option<String>,
}

pub(super) async fn log_in(options: GlobalOptions<'_>, args: AuthLogin) -> Result<()> {
    let contexts = Contexts::open()?;
    let Request { cluster, secret, provider, repeated_context } =
        read_request(&contexts, options.context, &args).await?;
    let wanted_name = args.name.clone().or(repeated_context.clone()).or(options.context.map(str::to_owned));
    // A code works only once. So what could prevent saving the context is checked before the login.
    if let Some(name) = wanted_name.as_deref()
        && !can_save(&contexts, name, /* logged_in */ None)?
    {
        return Err(Failure::conflict(format!(
            "context {name} belongs to an admin; choose a name with --as"
        )));
    }
    // An update without a change checks that the settings can be written.
    contexts.update_settings(|_| ())?;

    let client = options.create_login_client(cluster);
    let proof = match secret {
        Some(proof) => proof,
        None => {
            fetch_identity_token(&client, args.provider.as_deref().or(provider.as_deref()), &args).await?
        }
    };
    let logged_in = client.authenticate(proof.clone()).await?;
    for warning in &logged_in.warnings {
        eprintln!("warning: {warning}");
    }
    // The wanted name may belong to a context of another cluster. Only the new certificate reveals that: the
    // CA in the URL does not identify a cluster, because CAs change. The code is used up by now, so the login
    // gets another name instead of failing.
    let name = match wanted_name {
        Some(name) if can_save(&contexts, &name, Some(&logged_in))? => name,
        _ => choose_name(&contexts, &logged_in)?,
    };
    save(&contexts, &ClientContext::new(&name, list_addresses(&client, &logged_in), &logged_in.credentials))?;
    let account = logged_in.credentials.identity().id.clone();
    // A certificate from a code renews itself. One from a token or a provider lasts only some hours, so the
    // settings record where it came from, and the user is told when it ends.
    let temporary_login = match proof {
        Proof::Code(_) => None,
        Proof::Token(_) => Some(SavedLogin { account, provider: None }),
        Proof::IdentityToken(token) => Some(SavedLogin { account, provider: Some(token.provider) }),
    };
    let end = if temporary_login.is_some() {
        format!(" until {}", format_utc(logged_in.credentials.not_after()))
    } else {
        String::new()
    };
    contexts.update_settings(|settings| {
        settings.logins.remove(&name);
        if let Some(login) = temporary_login {
            settings.logins.insert(name.clone(), login);
        }
        if let Some(registry) = client.cluster.registry {
            settings.registries.entry(name.clone()).or_insert(registry);
        }
        // A new login becomes the current context. Repeating a login does not switch contexts.
        if repeated_context.as_ref() != Some(&name) {
            settings.current = Some(name.clone());
        }
    })?;
    print_line(&format!("logged in as {} ({}){}, in context {name}", logged_in.account, logged_in.roles, end))
}

/// Finds out how the user wants to log in. The first of these applies:
///
/// 1. `--code-file`: the code, token or URL in that file.
/// 2. A URL as argument or in the environment: a provider of that cluster.
/// 3. The current context came from a provider, or an option asks for one: a provider of the context's
///    cluster.
/// 4. The code, token or URL on standard input.
async fn read_request(contexts: &Contexts, context: Option<&str>, args: &AuthLogin) -> Result<Request> {
    if let Some(file) = &args.code_file {
        return parse_input(&read_input(file).await?);
    }
    if let Some(text) = args.url.clone().or_else(|| read_variable(CLUSTER_VARIABLE)) {
        if text.parse::<OneTimeCode>().is_ok() || text.parse::<AccessToken>().is_ok() {
            return Err(Failure::usage(
                "other users of this machine can see arguments: run wharf auth login without the secret, which then asks for it",
            ));
        }
        let cluster = text.parse().map_err(|error| Failure::usage(format!("{error}")))?;
        return Ok(Request { cluster, secret: None, provider: None, repeated_context: None });
    }
    let wants_provider = args.provider.is_some() || args.device || args.browser;
    match find_current(contexts, context) {
        Some(request) if request.repeated_context.is_some() || wants_provider => Ok(request),
        _ => parse_input(&read_input(Path::new("-")).await?),
    }
}

/// Returns a login through a provider at the cluster of the given or current context. Returns `None` if there
/// is no usable context, as before the first login.
fn find_current(contexts: &Contexts, given: Option<&str>) -> Option<Request> {
    let context = contexts.load(&contexts.select(given).ok()?).ok()?;
    let credentials = context.credentials().ok()?;
    let settings = contexts.settings().ok()?;
    let provider = settings.find_login(&context.name, &credentials).and_then(|login| login.provider.clone());
    let registry = settings.registries.get(&context.name).cloned();
    let cluster = ClusterUrl { addresses: context.addresses, ca_hash: credentials.ca_hash(), registry };
    let repeated_context = if provider.is_some() { Some(context.name) } else { None };
    Some(Request { cluster, secret: None, provider, repeated_context })
}

async fn read_input(file: &Path) -> Result<String> {
    let input: Box<dyn Read + Send> = match file.to_str() {
        Some("-") if stdin().is_terminal() => {
            return prompt("One-time code, or URL of the cluster: ", Echo::Hidden).await;
        }
        Some("-") => Box::new(stdin()),
        _ => Box::new(File::open(file).map_err(Failure::of_file("read", file))?),
    };
    // A separate thread reads, so that Ctrl+C is handled.
    let text = tokio::task::spawn_blocking(|| read_text(input, MAX_INPUT_SIZE)).await;
    text.map_err(|error| Failure::failed(error.to_string()))?
        .map_err(|error| Failure::failed(format!("cannot read the code: {error}")))
}

/// Parses a one-time code, a token, or the URL of a cluster.
fn parse_input(text: &str) -> Result<Request> {
    let (cluster, secret) =
        match (text.parse::<OneTimeCode>(), text.parse::<AccessToken>(), text.parse::<ClusterUrl>()) {
            (Ok(code), ..) => (code.0.cluster, Some(Proof::Code(text.to_owned()))),
            (_, Ok(token), _) => (token.cluster, Some(Proof::Token(text.to_owned()))),
            (.., Ok(cluster)) => (cluster, None),
            // Reports a damaged token as such. For anything else, reports why the text is not a code.
            (_, Err(error @ AccessTextError::Damaged), _) | (Err(error), ..) => {
                return Err(Failure::usage(error.to_string()));
            }
        };
    Ok(Request { cluster, secret, provider: None, repeated_context: None })
}

/// Gets an identity token from a provider. In a CI job, that is the job's own token, unless `--device` or
/// `--browser` is given. Otherwise a person logs in.
async fn fetch_identity_token(
    client: &LoginClient,
    provider: Option<&str>,
    args: &AuthLogin,
) -> Result<Proof> {
    let flow = if args.device {
        Some(Flow::Device)
    } else if args.browser {
        Some(Flow::Browser)
    } else {
        None
    };
    if let (None, Some(tokens)) = (flow, JobTokens::find()) {
        return Ok(Proof::IdentityToken(tokens.fetch(client, provider).await?));
    }
    let for_jobs = false;
    match find_providers(client, for_jobs, provider).await?.as_slice() {
        [provider] => Ok(Proof::IdentityToken(ask_person(provider, flow).await?)),
        providers => {
            let names: Vec<&str> = providers.iter().map(|provider| provider.name.as_str()).collect();
            Err(Failure::usage(format!(
                "the cluster has several providers ({}); choose one with --provider",
                names.join(", ")
            )))
        }
    }
}

/// Returns whether a login may use this name: it is free, or belongs to a non-admin user's context for the
/// same cluster. Before the login, `logged_in` is `None` and the cluster is not compared.
fn can_save(contexts: &Contexts, name: &str, logged_in: Option<&LoggedIn>) -> Result<bool> {
    if !contexts.contains(name)? {
        return Ok(true);
    }
    let Some(credentials) = contexts.load(name).ok().and_then(|context| context.credentials().ok()) else {
        return Ok(false);
    };
    let existing = credentials.identity();
    let is_same_cluster =
        logged_in.is_none_or(|logged_in| logged_in.credentials.identity().cluster == existing.cluster);
    Ok(existing.role == Role::User && is_same_cluster)
}

/// Returns the account's name, with a number if another context has it.
fn choose_name(contexts: &Contexts, logged_in: &LoggedIn) -> Result<String> {
    let base = format_context_name(&logged_in.account);
    let mut name = base.clone();
    let mut number = 1;
    while !can_save(contexts, &name, Some(logged_in))? {
        number += 1;
        name = format!("{base}-{number}");
    }
    Ok(name)
}

/// Saves a context, and gives its certificate to the Docker contexts that have the previous one.
fn save(contexts: &Contexts, context: &ClientContext) -> Result<()> {
    let previous = contexts.load(&context.name).ok();
    contexts.save(context)?;
    if let Some(previous) = previous
        && let Err(failure) = docker_contexts::replace_certificates(&previous.cert_pem, context)
    {
        eprintln!(
            "warning: docker still has the previous login: {}; to copy the new one: wharf context docker",
            failure.message
        );
    }
    Ok(())
}
