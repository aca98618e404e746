//! Arguments of `wharf user`, `wharf group`, `wharf permit`, `wharf quota` and `wharf auth`.

use super::{
    AccessTokenCommand, Admission, AuthLogin, Format, GivenRoles, Invitation, ListArgs, ProviderCommand,
    RuleCommand, auth::parse_addresses,
};
use clap::{
    Args, Subcommand,
    builder::{PossibleValue, PossibleValuesParser},
};
use wharf_model::{AddressRange, Grant, StackPattern};
use wharf_replicated::access::{Action, PRIVILEGE_KINDS};

#[derive(Debug, Args)]
pub struct RoleChanges {
    /// Role to add: view:STACKS, operate:STACKS, deploy:STACKS or admin; can be repeated
    #[arg(long = "add-role", value_name = "ROLE")]
    pub added: Vec<Grant>,
    /// Role to take away; can be repeated
    #[arg(long = "remove-role", value_name = "ROLE")]
    pub removed: Vec<Grant>,
}

#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Create a user, and print a one-time code for wharf auth login
    #[command(after_help = "\
Example:
  wharf user add ann --role deploy:shop --allow 203.0.113.50")]
    Add {
        #[command(flatten)]
        invitation: Invitation,
        #[command(flatten)]
        roles: GivenRoles,
        #[command(flatten)]
        admission: Admission,
    },
    /// End all certificates of a user, and print a new one-time code
    ///
    /// The roles stay. Containers that the user has given Docker's socket lose their access until somebody
    /// applies their stack again.
    #[command(after_help = "\
Example:
  wharf user reset ann")]
    Reset(Invitation),
    /// List users, including those who have logged in through a provider
    Ls(ListArgs),
    /// Change the roles, groups or addresses of a user
    #[command(after_help = "\
Example:
  wharf user set ann --add-role 'view:*' --add-group team-a")]
    Set {
        /// Name of the user
        name: String,
        #[command(flatten)]
        roles: RoleChanges,
        /// Group to join; can be repeated
        #[arg(long, value_name = "GROUP")]
        add_group: Vec<String>,
        /// Group to leave; can be repeated
        #[arg(long, value_name = "GROUP")]
        remove_group: Vec<String>,
        /// Admit this address, range or everybody instead of the former ones; can be repeated
        #[arg(long, value_parser = parse_addresses, value_name = "ADDRESS")]
        allow: Vec<AddressRange>,
    },
    /// Remove users
    ///
    /// Their open shells, logs and watches end. Their stacks keep running, but containers that they have
    /// given Docker's socket lose their access until somebody applies the stack again.
    #[command(after_help = "\
Example:
  wharf user rm ann")]
    Rm {
        /// Names of the users
        #[arg(required_unless_present = "close", value_name = "NAME")]
        names: Vec<String>,
        /// Stop admitting this address of an account that is already removed; can be repeated
        #[arg(long, value_parser = super::auth::parse_addresses, value_name = "ADDRESS")]
        close: Vec<wharf_model::AddressRange>,
    },
}

#[derive(Debug, Subcommand)]
pub enum GroupCommand {
    /// Create a group
    #[command(after_help = "\
Example:
  wharf group add team-a --role 'deploy:team-a-*'")]
    Add {
        /// Name of the group
        name: String,
        /// Role of its members: view:STACKS, operate:STACKS, deploy:STACKS or admin; can be repeated
        #[arg(long = "role", value_name = "ROLE")]
        roles: Vec<Grant>,
    },
    /// List groups
    Ls(ListArgs),
    /// Change the roles of a group
    #[command(after_help = "\
Example:
  wharf group set team-a --add-role view:shop")]
    Set {
        /// Name of the group
        name: String,
        #[command(flatten)]
        roles: RoleChanges,
    },
    /// Remove groups; their members lose the groups' roles
    #[command(after_help = "\
Example:
  wharf group rm team-a")]
    Rm {
        /// Names of the groups
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

#[derive(Debug, Subcommand)]
pub enum PermitCommand {
    /// Allow settings or objects for some stacks
    #[command(after_help = list_privileges() + "

Example:
  wharf permit add 'team-a-*' network:proxy bind-ro:/etc/localtime")]
    Add {
        /// Stacks: a name, its beginning with a star, or *
        stacks: StackPattern,
        /// Settings or objects, from the list below
        #[arg(required = true, value_name = "WHAT")]
        allowed: Vec<String>,
    },
    /// List permits
    Ls(ListArgs),
    /// Take permits away; running containers keep their settings
    #[command(after_help = "\
Example:
  wharf permit rm shop host-network")]
    Rm {
        /// Stacks, as they were added
        stacks: StackPattern,
        /// Settings or objects [default: all]
        #[arg(value_name = "WHAT")]
        allowed: Vec<String>,
    },
}

/// Returns the table of privileges. It wraps its own lines, because clap would continue them in the first
/// column.
fn list_privileges() -> String {
    const WIDTH: usize = 80;
    const FIRST_COLUMN: usize = 20;
    let mut lines =
        vec!["WHAT is one of the following. A value may end with a star, except a path.".to_owned()];
    for (kind, value, meaning) in PRIVILEGE_KINDS {
        let entry = if value.is_empty() { kind.to_owned() } else { format!("{kind}:{value}") };
        let mut line = format!("  {entry:FIRST_COLUMN$}");
        for word in meaning.split(' ') {
            if line.len() + 1 + word.len() > WIDTH {
                lines.push(line);
                line = format!("  {:FIRST_COLUMN$}", "");
            }
            line.extend([" ", word]);
        }
        lines.push(line);
    }
    lines.join("\n")
}

#[derive(Debug, Subcommand)]
pub enum QuotaCommand {
    /// Create a quota, or change its limits
    ///
    /// Options that are not given keep their values. A limit of "none" is removed.
    #[command(after_help = "\
Example:
  wharf quota set team-a --stacks 'team-a-*' --cpus 8 --memory 16g")]
    Set(SetQuota),
    /// List quotas with their usage
    Ls(ListArgs),
    /// Show what each service uses of a quota
    Describe {
        /// Name of the quota
        name: String,
    },
    /// Remove quotas
    #[command(after_help = "\
Example:
  wharf quota rm team-a")]
    Rm {
        /// Names of the quotas
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub struct SetQuota {
    /// Name of the quota
    pub name: String,
    /// Stacks that share the limits, such as shop,team-a-*
    #[arg(long, value_delimiter = ',', value_name = "STACKS")]
    pub stacks: Vec<StackPattern>,
    /// Sum of the CPU limits of all tasks, such as 2.5
    #[arg(long, value_name = "NUMBER")]
    pub cpus: Option<String>,
    /// Sum of the memory limits of all tasks, such as 16g
    #[arg(long, value_name = "SIZE")]
    pub memory: Option<String>,
    /// Number of tasks
    #[arg(long, value_name = "NUMBER")]
    pub tasks: Option<String>,
    /// Number of published ports
    #[arg(long, value_name = "NUMBER")]
    pub ports: Option<String>,
}

#[derive(Debug, Subcommand)]
pub enum AuthCommand {
    /// Print your name and roles
    Whoami {
        /// Output format
        #[arg(short, long, default_value = "table", value_name = "FORMAT")]
        output: Format,
    },
    /// Show what you may do; with an action, exit with 1 if you may not
    CanI(CanI),
    /// Log in with a one-time code or through a provider, and save a context
    ///
    /// Without arguments, it repeats the current context's login through a provider. If there is none, it
    /// asks for a one-time code. The private key is created on this machine.
    #[command(after_help = "\
Examples:
  wharf auth login                               Ask for a one-time code
  wharf auth login wharf://10.0.0.11:7400/HASH   Log in through a provider")]
    Login(AuthLogin),
    /// Print the public URL with which people and jobs log in through a provider
    Url,
    /// Manage tokens, with which programs use the cluster
    #[command(
        subcommand,
        after_help = "\
Example:
  export WHARF_TOKEN=$(wharf auth token add ci --role deploy:shop --expires 30d)"
    )]
    Token(AccessTokenCommand),
    /// Manage the providers of OpenID Connect through which people and CI jobs log in
    #[command(
        subcommand,
        after_help = "\
Examples:
  wharf auth provider add corp --issuer https://id.example.com --client-id wharf
  wharf auth provider add github --github
  wharf auth provider add gitlab --issuer https://gitlab.com --jobs"
    )]
    Provider(ProviderCommand),
    /// Manage the rules that give roles to the logins of a provider
    #[command(
        subcommand,
        after_help = "\
Examples:
  wharf auth rule add corp --claim groups=shop-team --role deploy:shop
  wharf auth rule add github --claim repository_id=4711 --claim ref=refs/heads/main --role deploy:shop"
    )]
    Rule(RuleCommand),
}

#[derive(Debug, Args)]
pub struct CanI {
    /// Action [default: a table of all]
    #[arg(value_parser = PossibleValuesParser::new(Action::ALL.map(|action| PossibleValue::new(action.name()).help(action.description()))))]
    pub action: Option<String>,
    /// Stack [default: any]
    pub stack: Option<String>,
    /// Answer for this user or token instead (admins only)
    #[arg(long = "as", value_name = "NAME")]
    pub account: Option<String>,
}
