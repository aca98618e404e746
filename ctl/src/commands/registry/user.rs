//! `wharf registry user` and `password`: accounts in a registry of the cluster, and passwords for the
//! cluster's users.

use crate::{
    cli::{GrantArgs, ListArgs, RegistryUserCommand},
    client::Client,
    failure::{Failure, Result},
    output::{self, print_line},
    registries::Registries,
    steps::{
        images::registry::{registry_options, select_registry},
        registry_logins::{parse_host, read_password},
    },
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use wharf_image::registry::{Method, RegistryClient, StatusCode};

/// Path of the accounts in a registry.
const ACCOUNTS_PATH: &str = "/wharf/v1/accounts";
/// Path at which the holder of a certificate gets a password.
const PASSWORD_PATH: &str = "/wharf/v1/password";

/// List of accounts in a response.
#[derive(Deserialize)]
struct AccountList {
    accounts: Vec<Account>,
}

/// Account in a registry.
#[derive(Deserialize, Serialize)]
struct Account {
    name: String,
    grants: Grants,
}

/// Patterns of the repositories that an account may use.
#[derive(Deserialize, Serialize)]
struct Grants {
    pull: Vec<String>,
    push: Vec<String>,
    delete: Vec<String>,
}

impl From<GrantArgs> for Grants {
    fn from(args: GrantArgs) -> Self {
        Grants { pull: args.pull, push: args.push, delete: args.delete }
    }
}

/// Response with the password of an account, unless the user has chosen it.
#[derive(Deserialize)]
struct NewPassword {
    password: Option<String>,
}

/// Error response.
#[derive(Deserialize)]
struct ErrorList {
    errors: Vec<ErrorEntry>,
}

#[derive(Deserialize)]
struct ErrorEntry {
    code: String,
    message: String,
}

/// Runs a subcommand of `wharf registry user`.
///
/// # Errors
/// If the registry rejects the request or is unreachable.
pub(crate) async fn run(client: &Client, command: RegistryUserCommand) -> Result<()> {
    match command {
        RegistryUserCommand::Add { name, grants, password_stdin, registry } => {
            let registry = Registry::connect(client, registry).await?;
            let password = password_setting(password_stdin)?;
            let account = json!({"name": name, "grants": Grants::from(grants), "password": password});
            let created = registry.request(Method::POST, "", Some(&account)).await?;
            print_password(&format!("created the account {name} in {}", registry.host), &created)
        }
        RegistryUserCommand::Ls { registry, list: args } => {
            let registry = Registry::connect(client, registry).await?;
            let list: AccountList =
                parse_response(&registry.request(Method::GET, "", /* document */ None).await?)?;
            print_accounts(&list.accounts, &args)
        }
        RegistryUserCommand::Set { name, grants, registry } => {
            let registry = Registry::connect(client, registry).await?;
            let change = json!({"grants": Grants::from(grants)});
            registry.request(Method::PATCH, &name, Some(&change)).await?;
            print_line(&format!("account {name} updated"))
        }
        RegistryUserCommand::Password { name, password_stdin, registry } => {
            let registry = Registry::connect(client, registry).await?;
            let change = json!({"password": password_setting(password_stdin)?});
            let changed = registry.request(Method::PATCH, &name, Some(&change)).await?;
            print_password(&format!("changed the password of {name} in {}", registry.host), &changed)
        }
        RegistryUserCommand::Rm { accounts, registry } => {
            let registry = Registry::connect(client, registry).await?;
            for name in accounts {
                registry.request(Method::DELETE, &name, /* document */ None).await?;
                print_line(&format!("account {name} removed"))?;
            }
            Ok(())
        }
    }
}

/// Prints a password with which the user of the context can log in to a registry.
///
/// # Errors
/// If the registry rejects the request or is unreachable.
pub(crate) async fn print_own_password(client: &Client, registry: Option<String>) -> Result<()> {
    #[derive(Deserialize)]
    struct Issued {
        password: String,
    }
    let Registry { client, host } = Registry::connect(client, registry).await?;
    let (status, body) = client.send_json(&host, Method::POST, PASSWORD_PATH, /* document */ None).await?;
    if status.is_success() {
        return print_line(&parse_response::<Issued>(&body)?.password);
    }
    let reason = match parse_error(&body) {
        Some(error) if status != StatusCode::NOT_FOUND => error.message,
        _ => "it is another product, or an older version".to_owned(),
    };
    Err(Failure::failed(format!("registry {host} issues no password: {reason}")))
}

/// Accounts of a registry, which are managed with the certificate of the user's context.
struct Registry {
    client: RegistryClient,
    host: String,
}

impl Registry {
    /// Uses the given registry, that of the context, or the cluster's default one.
    async fn connect(client: &Client, registry: Option<String>) -> Result<Self> {
        let registry = select_registry(Some(client), registry).await?;
        // No registry is marked as plain HTTP here (`None`), because the cluster's settings say which ones
        // have no TLS.
        let connection = RegistryClient::new(registry_options(Some(client), /* plain_http */ None));
        connection.update_settings(Registries::fetch(client).await?.settings());
        Ok(Registry { client: connection, host: parse_host(&registry)? })
    }

    /// Sends a request for the account `name`, or for all accounts if `name` is empty. `document` is the body
    /// of the request. Returns the body of the response.
    async fn request(&self, method: Method, name: &str, document: Option<&Value>) -> Result<Vec<u8>> {
        // These characters would lead to another path. The registry checks the rest of the name.
        if name.contains(['/', '?', '#', '%']) || matches!(name, "." | "..") {
            return Err(Failure::usage(format!("{name:?} is not a name of an account")));
        }
        let path = if name.is_empty() { ACCOUNTS_PATH.to_owned() } else { format!("{ACCOUNTS_PATH}/{name}") };
        let (status, body) = self.client.send_json(&self.host, method, &path, document).await?;
        if status.is_success() { Ok(body.into()) } else { Err(self.explain(status, &body)) }
    }

    fn explain(&self, status: StatusCode, body: &[u8]) -> Failure {
        let host = &self.host;
        let Some(ErrorEntry { code, message }) = parse_error(body) else {
            return Failure::failed(format!("registry {host} returned status {}", status.as_u16()));
        };
        match code.as_str() {
            "ACCOUNT_UNKNOWN" => Failure::not_found(message),
            "ACCOUNT_EXISTS" => Failure::conflict(message),
            "ACCOUNT_INVALID" => Failure::usage(message),
            "UNAUTHORIZED" | "DENIED" => Failure::failed(format!(
                "registry {host} does not accept this context's certificate ({message}); on the registry's machine, \
                 use wharf-registry user"
            )),
            _ if status == StatusCode::NOT_FOUND => Failure::failed(format!(
                "registry {host} has no accounts that wharf can manage: it is another product, or an older version"
            )),
            _ => Failure::failed(format!("registry {host}: {message}")),
        }
    }
}

fn parse_error(body: &[u8]) -> Option<ErrorEntry> {
    serde_json::from_slice::<ErrorList>(body).ok()?.errors.into_iter().next()
}

fn parse_response<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T> {
    serde_json::from_slice(body)
        .map_err(|error| Failure::failed(format!("the registry sent an invalid response: {error}")))
}

/// Returns the value of `password` in a request: the one on standard input, or the request to generate one.
fn password_setting(from_stdin: bool) -> Result<Value> {
    Ok(if from_stdin { json!({"chosen": read_password()?}) } else { json!("generated") })
}

/// Prints a generated password as the only text on standard output, so that scripts can store it.
fn print_password(message: &str, response: &[u8]) -> Result<()> {
    eprintln!("{message}");
    match parse_response::<NewPassword>(response)?.password {
        Some(password) => {
            eprintln!("this password is not shown again:");
            print_line(&password)
        }
        None => Ok(()),
    }
}

fn print_accounts(accounts: &[Account], args: &ListArgs) -> Result<()> {
    output::print_list(accounts, args, &["NAME", "PULL", "PUSH", "DELETE"], |Account { name, grants }| {
        vec![name.clone(), grants.pull.join(","), grants.push.join(","), grants.delete.join(",")]
    })
}
