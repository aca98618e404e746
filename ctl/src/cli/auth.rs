//! Arguments of the commands for logins: `wharf user add|reset` and `wharf auth login|token|provider|rule`.

use super::ListArgs;
use anyhow::Context;
use clap::{ArgGroup, Args, Subcommand};
use std::{path::PathBuf, time::Duration};
use wharf_model::{AddressRange, Grant, error::InvalidValue};

#[derive(Debug, Args)]
pub struct GivenRoles {
    /// Role: view:STACKS, operate:STACKS, deploy:STACKS or admin; can be repeated
    #[arg(long = "role", value_name = "ROLE")]
    pub roles: Vec<Grant>,
    /// Group whose roles apply, too; can be repeated
    #[arg(long = "group", value_name = "GROUP")]
    pub groups: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Admission {
    /// Admit this address, range or everybody at the controllers; can be repeated
    #[arg(long, value_parser = parse_addresses, value_name = "ADDRESS")]
    pub allow: Vec<AddressRange>,
    /// Give its stacks the permits for the host names and the cluster's backups that they already use
    #[arg(long)]
    pub add_permits: bool,
}

/// Parses an address, a range, or `everybody`. One range stands for everybody, because a firewall gets one
/// rule for both IPv4 and IPv6.
pub(super) fn parse_addresses(text: &str) -> Result<AddressRange, InvalidValue> {
    let everybody = AddressRange::EVERYBODY[0];
    let range: AddressRange = if text == "everybody" { everybody } else { text.parse()? };
    Ok(if range.prefix_length() == 0 { everybody } else { range })
}

#[derive(Debug, Args)]
pub struct Invitation {
    /// Name of the user
    pub name: String,
    /// Time after which the user's access ends, such as 30d, or never [default: never; unchanged by a reset]
    #[arg(long, value_parser = parse_expiry, value_name = "DURATION")]
    pub expires: Option<Expiry>,
    /// Time for which the code is valid
    #[arg(long, default_value = "24h", value_parser = humantime::parse_duration, value_name = "DURATION")]
    pub code_ttl: Duration,
    /// Write a context for wharf context add to this new file, instead of printing a code
    #[arg(long, value_name = "FILE")]
    pub context_file: Option<PathBuf>,
}

/// Time until an account ends; `None` if it does not end.
#[derive(Debug, Clone, Copy)]
pub struct Expiry(pub Option<Duration>);

fn parse_expiry(text: &str) -> Result<Expiry, humantime::DurationError> {
    Ok(Expiry(if text == "never" { None } else { Some(humantime::parse_duration(text)?) }))
}

#[derive(Debug, Args)]
pub struct AuthLogin {
    /// URL of the cluster, for a login through its provider; wharf auth url prints it
    #[arg(value_name = "URL")]
    pub url: Option<String>,
    /// Read a one-time code or a token from this file; - is standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = ["url", "provider", "device", "browser"])]
    pub code_file: Option<PathBuf>,
    /// Provider, if the cluster has several
    #[arg(long, value_name = "NAME")]
    pub provider: Option<String>,
    /// Show a code to enter on another device [default without a display]
    #[arg(long, conflicts_with = "browser")]
    pub device: bool,
    /// Use a browser on this machine, also without a display
    #[arg(long)]
    pub browser: bool,
    /// Name of the context to save [default: the name of the account]
    #[arg(long = "as", value_name = "NAME")]
    pub name: Option<String>,
}

#[derive(Debug, Subcommand)]
pub enum AccessTokenCommand {
    /// Create a token and print it; it cannot be shown again
    #[command(after_help = "\
Example:
  wharf auth token add ci --role deploy:shop --allow everybody --expires 30d")]
    Add {
        /// Name of the token
        name: String,
        #[command(flatten)]
        roles: GivenRoles,
        /// Time after which the token ends, or never
        #[arg(long, default_value = "90d", value_parser = parse_expiry, value_name = "DURATION")]
        expires: Expiry,
        #[command(flatten)]
        admission: Admission,
    },
    /// Give a token a new text and print it, as after a rotation of the authority; the old text ends at once
    ///
    /// The token keeps its roles, and containers keep the rights that it has given them. Certificates from
    /// the old text end too.
    #[command(after_help = "\
Example:
  wharf auth token reset ci")]
    Reset {
        /// Name of the token
        name: String,
        /// Time after which the token ends, or never [default: unchanged]
        #[arg(long, value_parser = parse_expiry, value_name = "DURATION")]
        expires: Option<Expiry>,
        /// Admit this address, range or everybody instead of the former ones; can be repeated
        #[arg(long, value_parser = parse_addresses, value_name = "ADDRESS")]
        allow: Vec<AddressRange>,
    },
    /// List tokens, without their secrets
    Ls(ListArgs),
    /// Remove tokens; their certificates end at once
    #[command(after_help = "\
Example:
  wharf auth token rm ci")]
    Rm {
        /// Names of the tokens
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

#[derive(Debug, Subcommand)]
pub enum ProviderCommand {
    /// Add a provider; nobody can log in until it has a rule
    #[command(group = ArgGroup::new("source").required(true).args(["issuer", "github"]))]
    #[command(after_help = "\
Examples:
  wharf auth provider add corp --issuer https://id.example.com --client-id wharf
  wharf auth provider add github --github")]
    Add {
        #[command(flatten)]
        settings: ProviderSettings,
        /// Accept the tokens of CI jobs, instead of people
        #[arg(long)]
        jobs: bool,
        /// Accept the jobs of GitHub Actions on github.com
        #[arg(long)]
        github: bool,
    },
    /// Change a provider; another issuer, client id or authority ends its logins
    #[command(after_help = "\
Example:
  wharf auth provider set corp --lifetime 8h")]
    Set(ProviderSettings),
    /// List providers
    Ls(ListArgs),
    /// Remove providers, and end their logins
    #[command(after_help = "\
Example:
  wharf auth provider rm corp")]
    Rm {
        /// Names of the providers
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Accepted for scripts; this command asks for no confirmation
        #[arg(short, long, hide = true)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub struct ProviderSettings {
    /// Name of the provider, with which the names of its accounts begin
    pub name: String,
    /// URL in the claim iss of its tokens
    #[arg(long, value_name = "URL")]
    pub issuer: Option<String>,
    /// Id of the client at the provider; for jobs, the audience [default for jobs: wharf-CLUSTER_ID]
    #[arg(long, value_name = "ID")]
    pub client_id: Option<String>,
    /// Secret that some providers require of public clients; everybody who reaches the cluster can read it
    #[arg(long, value_name = "TEXT")]
    pub client_secret: Option<String>,
    /// Scopes to request besides openid [default: profile,email]
    #[arg(long, value_delimiter = ',', value_name = "SCOPES")]
    pub scopes: Option<Vec<String>>,
    /// Claim that names the account [default: preferred_username, email or sub]
    #[arg(long, value_name = "CLAIM")]
    pub name_claim: Option<String>,
    /// File with the authorities of the provider's certificate, PEM [default: those of each machine]
    #[arg(long, value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// Duration of a login [default: 8h, and 1h for jobs]
    #[arg(long, value_parser = humantime::parse_duration, value_name = "DURATION")]
    pub lifetime: Option<Duration>,
    /// Store the settings even if the leader cannot read the provider's keys now
    #[arg(long)]
    pub no_check: bool,
}

#[derive(Debug, Subcommand)]
pub enum RuleCommand {
    /// Give roles to the logins with certain claims
    #[command(after_help = "\
Example:
  wharf auth rule add corp --claim groups=shop-team --role deploy:shop")]
    Add {
        /// Name of the provider
        provider: String,
        /// Value that a claim must have or contain; if repeated, all must match
        #[arg(long = "claim", required = true, value_parser = parse_claim, value_name = "NAME=VALUE")]
        claims: Vec<(String, String)>,
        #[command(flatten)]
        roles: GivenRoles,
    },
    /// List the rules of a provider with their numbers
    Ls {
        /// Name of the provider
        provider: String,
        #[command(flatten)]
        list: ListArgs,
    },
    /// Remove a rule, and end the logins that have one of its roles or groups
    #[command(after_help = "\
Example:
  wharf auth rule rm corp 2")]
    Rm {
        /// Name of the provider
        provider: String,
        /// Number of the rule
        number: usize,
    },
}

fn parse_claim(text: &str) -> anyhow::Result<(String, String)> {
    let (name, value) = text.split_once('=').context("write NAME=VALUE, such as groups=developers")?;
    Ok((name.to_owned(), value.to_owned()))
}
