//! `wharf auth provider` and `wharf auth rule`. A provider is an OpenID Connect issuer through which people
//! or CI jobs log in. Its rules give roles to the logins whose identity tokens have certain claims.

use super::{invitations::find_url, records};
use crate::{
    cli::{Format, ListArgs, ProviderCommand, ProviderSettings, RuleCommand},
    client::Client,
    failure::{Failure, Result},
    output::{Table, advise_wharf, print_items, print_line, print_value, serialize_item},
    steps::accounts,
};
use std::{collections::BTreeMap, time::Duration};
use wharf_identity::oidc::ProviderClient;
use wharf_model::{
    AccessKind, GITHUB_ISSUER,
    ids::{Millis, to_millis},
};
use wharf_proto::v1::{AccessRecord, LoginRule, Provider, access_record::Value};
use wharf_units::text::quote_word;

/// Duration of a person's login: a working day.
const PERSON_LIFETIME: Millis = Millis::from_hours(8);
/// Duration of a job's login.
const JOB_LIFETIME: Millis = Millis::from_hours(1);

pub(super) async fn run(client: &Client, command: ProviderCommand) -> Result<()> {
    match command {
        ProviderCommand::Add { settings, jobs, github } => add(client, settings, jobs || github).await,
        ProviderCommand::Set(settings) => {
            let (record, provider) = find(client, &settings.name).await?;
            let name = settings.name.clone();
            // The leader tries to read the provider's keys only if the way to reach it changes.
            let check_issuer =
                !settings.no_check && (settings.issuer.is_some() || settings.ca_file.is_some());
            store(client, record, apply_settings(provider, settings)?, check_issuer).await?;
            print_line(&format!("provider {name} updated"))
        }
        ProviderCommand::Ls(args) => {
            let providers = accounts::list(client, AccessKind::Provider).await?;
            records::print(
                &providers,
                &args,
                &["NAME", "FOR", "ISSUER", "CLIENT ID", "LIFETIME", "RULES"],
                |record| {
                    let Some(Value::Provider(provider)) = &record.value else { return Vec::new() };
                    let users = if provider.for_jobs { "jobs" } else { "people" };
                    let lifetime =
                        humantime::format_duration(Duration::from_millis(provider.lifetime)).to_string();
                    vec![
                        users.to_owned(),
                        provider.issuer.clone(),
                        provider.client_id.clone(),
                        lifetime,
                        provider.rules.len().to_string(),
                    ]
                },
            )
        }
        ProviderCommand::Rm { names, yes: _ } => {
            records::remove_all(client, AccessKind::Provider, &names).await
        }
    }
}

async fn add(client: &Client, settings: ProviderSettings, for_jobs: bool) -> Result<()> {
    let defaults = if for_jobs {
        // For jobs, the client id is the audience that their tokens must have. It contains the cluster's id,
        // so that a token for this cluster is of no use in others.
        let client_id = format!("wharf-{}", client.credentials.get().identity().cluster);
        // The command line has either `--github` or `--issuer`. In the second case, `apply_settings` replaces
        // this issuer.
        Provider {
            issuer: GITHUB_ISSUER.to_owned(),
            client_id,
            lifetime: JOB_LIFETIME.0,
            for_jobs,
            ..Provider::default()
        }
    } else if settings.client_id.is_none() {
        return Err(Failure::usage(
            "a provider for people needs --client-id; for the tokens of CI jobs, add --jobs",
        ));
    } else {
        Provider {
            scopes: vec!["profile".to_owned(), "email".to_owned()],
            lifetime: PERSON_LIFETIME.0,
            ..Provider::default()
        }
    };
    let name = settings.name.clone();
    let check_issuer = !settings.no_check;
    let provider = apply_settings(defaults, settings)?;
    let url = find_url(client).await?;
    let audience = provider.client_id.clone();
    store(client, AccessRecord { name: name.clone(), ..AccessRecord::default() }, provider, check_issuer)
        .await?;
    print_line(&format!(
        "provider {name} added; next, give roles with: {}",
        advise_wharf(["auth", "rule", "add", &name])
    ))?;
    if for_jobs {
        print_line(&format!(
            "jobs need a token for the audience {audience}, and the variable WHARF_CLUSTER={url}"
        ))
    } else {
        print_line(&format!("people log in with: wharf auth login {}", quote_word(&url.to_string())))
    }
}

/// Returns the provider with the options that were given. The others keep their values.
fn apply_settings(current: Provider, settings: ProviderSettings) -> Result<Provider> {
    let ca_pem = match settings.ca_file {
        None => current.ca_pem,
        Some(file) => {
            let pem = crate::stored_files::read_text(&file)?;
            if pem.contains("PRIVATE KEY") {
                return Err(Failure::usage(format!(
                    "{} contains a private key, and would become public; give only certificates",
                    file.display()
                )));
            }
            // The client is only created to check the certificates, so it needs no issuer.
            ProviderClient::new("", &pem)
                .map_err(|cause| Failure::usage(format!("{}: {cause}", file.display())))?;
            pem
        }
    };
    Ok(Provider {
        issuer: settings.issuer.unwrap_or(current.issuer),
        client_id: settings.client_id.unwrap_or(current.client_id),
        client_secret: settings.client_secret.unwrap_or(current.client_secret),
        scopes: settings.scopes.unwrap_or(current.scopes),
        name_claim: settings.name_claim.unwrap_or(current.name_claim),
        lifetime: settings.lifetime.map_or(current.lifetime, to_millis),
        ca_pem,
        ..current
    })
}

pub(super) async fn run_rule(client: &Client, command: RuleCommand) -> Result<()> {
    match command {
        RuleCommand::Add { provider: name, claims: given, roles } => {
            let claims: BTreeMap<String, String> = given.iter().cloned().collect();
            if claims.len() < given.len() {
                return Err(Failure::usage("a rule has one value for each claim; add a rule for each value"));
            }
            let (record, mut provider) = find(client, &name).await?;
            let rule = LoginRule {
                claims,
                roles: roles.roles.iter().map(ToString::to_string).collect(),
                groups: roles.groups,
            };
            if !provider.rules.contains(&rule) {
                provider.rules.push(rule);
            }
            store(client, record, provider, /* check_issuer */ false).await?;
            print_line(&format!("rule added to provider {name}"))
        }
        RuleCommand::Ls { provider, list } => {
            let (_, provider) = find(client, &provider).await?;
            print_rules(&provider.rules, &list)
        }
        RuleCommand::Rm { provider: name, number } => {
            let (record, mut provider) = find(client, &name).await?;
            if !(1..=provider.rules.len()).contains(&number) {
                return Err(Failure::not_found(format!(
                    "provider {name} has no rule {number}; to list its rules: {}",
                    advise_wharf(["auth", "rule", "ls", &name])
                )));
            }
            let rule = provider.rules.remove(number - 1);
            store(client, record, provider, /* check_issuer */ false).await?;
            print_line(&format!("rule for {} removed from provider {name}", format_claims(&rule)))
        }
    }
}

fn print_rules(rules: &[LoginRule], args: &ListArgs) -> Result<()> {
    // A rule keeps its number in any order, because `rule rm` takes that.
    let numbered = Vec::from_iter(rules.iter().enumerate());
    print_items(
        numbered,
        args,
        |(_, rule)| serialize_item(rule),
        |rules, format| match format {
            Format::Json | Format::Yaml => {
                print_value(&Vec::from_iter(rules.iter().map(|(_, rule)| rule)), format)
            }
            Format::Name => rules.iter().try_for_each(|(index, _)| print_line(&(index + 1).to_string())),
            Format::Table | Format::Wide => {
                let mut table = Table::new(&["NUMBER", "CLAIMS", "ROLES", "GROUPS"]);
                for (index, rule) in rules {
                    table.add_row(vec![
                        (index + 1).to_string(),
                        format_claims(rule),
                        rule.roles.join(", "),
                        rule.groups.join(", "),
                    ]);
                }
                print_line(table.render().trim_end())
            }
        },
    )
}

fn format_claims(rule: &LoginRule) -> String {
    rule.claims.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(", ")
}

/// Returns a provider, and its record without the value. Storing a change needs the version in that record.
async fn find(client: &Client, name: &str) -> Result<(AccessRecord, Provider)> {
    let mut record = records::find(client, AccessKind::Provider, name).await?.unwrap_or_default();
    match record.value.take() {
        Some(Value::Provider(provider)) => Ok((record, provider)),
        _ => Err(Failure::not_found(format!(
            "there is no provider {name}; to list the providers: {}",
            advise_wharf(["auth", "provider", "ls"])
        ))),
    }
}

/// Stores a provider. With `check_issuer`, the leader first checks that it can read the provider's keys.
async fn store(client: &Client, record: AccessRecord, provider: Provider, check_issuer: bool) -> Result<()> {
    records::store_checked(
        client,
        AccessRecord { value: Some(Value::Provider(provider)), ..record },
        check_issuer,
    )
    .await
}
