//! `wharf quota`: limits for groups of stacks, and their usage.

use super::records;
use crate::{
    cli::{QuotaCommand, SetQuota},
    client::Client,
    failure::{Failure, Result},
    output::{Table, format_bytes, format_cpus, print_line},
    steps::accounts,
};
use anyhow::anyhow;
use wharf_model::AccessKind;
use wharf_proto::v1::{AccessRecord, Quota, QuotaUsage, access_record::Value};

/// Resource that a quota can limit.
struct Resource {
    /// Name of its option, such as `cpus`.
    key: &'static str,
    limit: fn(&Quota) -> Option<u64>,
    amount: fn(&QuotaUsage) -> u64,
    format: fn(u64) -> String,
}

/// All resources, in the order of their columns.
const RESOURCES: [Resource; 4] = [
    Resource {
        key: "cpus",
        limit: |quota| quota.nano_cpus,
        amount: |usage| usage.nano_cpus,
        format: format_cpus,
    },
    Resource {
        key: "memory",
        limit: |quota| quota.memory,
        amount: |usage| usage.memory,
        format: format_bytes,
    },
    Resource {
        key: "tasks",
        limit: |quota| quota.tasks,
        amount: |usage| usage.tasks,
        format: |number| number.to_string(),
    },
    Resource {
        key: "ports",
        limit: |quota| quota.ports,
        amount: |usage| usage.ports,
        format: |number| number.to_string(),
    },
];

pub(crate) async fn run(client: &Client, command: QuotaCommand) -> Result<()> {
    match command {
        QuotaCommand::Set(args) => set(client, args).await,
        QuotaCommand::Ls(args) => {
            let quotas = accounts::list(client, AccessKind::Quota).await?;
            records::print(
                &quotas,
                &args,
                &["NAME", "STACKS", "CPUS", "MEMORY", "TASKS", "PORTS"],
                |record| {
                    let quota = get_quota(record);
                    [vec![quota.stacks.join(",")], format_totals(&quota)].concat()
                },
            )
        }
        QuotaCommand::Describe { name } => describe(client, &name).await,
        QuotaCommand::Rm { names } => records::remove_all(client, AccessKind::Quota, &names).await,
    }
}

/// Prints what each service uses of a quota, and the totals.
async fn describe(client: &Client, name: &str) -> Result<()> {
    let record = records::find(client, AccessKind::Quota, name).await?;
    let quota = get_quota(&record.ok_or_else(|| Failure::not_found(format!("there is no quota {name}")))?);
    let mut table = Table::new(&["SERVICE", "CPUS", "MEMORY", "TASKS", "PORTS"]);
    for usage in &quota.usage {
        // The entry without a name is the sum of the services that this user may not see.
        let service = if usage.service.is_empty() { "(other stacks)" } else { &usage.service };
        let cells = RESOURCES.map(|Resource { key, amount, format, .. }| {
            // The quota limits this resource, but the service has no limit that could be counted.
            let lacks_limit = usage.missing_limits.iter().any(|missing| missing == key);
            if lacks_limit { "no limit".to_owned() } else { format(amount(usage)) }
        });
        table.add_row([service.to_owned()].into_iter().chain(cells).collect());
    }
    table.add_row([vec!["total".to_owned()], format_totals(&quota)].concat());
    print_line(table.render().trim_end())
}

fn get_quota(record: &AccessRecord) -> Quota {
    match &record.value {
        Some(Value::Quota(quota)) => quota.clone(),
        _ => Quota::default(),
    }
}

/// Returns the used amounts with their limits, such as `3/10`.
fn format_totals(quota: &Quota) -> Vec<String> {
    let format_total = |Resource { limit, amount, format, .. }| {
        let used = format(quota.usage.iter().map(amount).fold(0, u64::saturating_add));
        match limit(quota) {
            Some(maximum) => format!("{used}/{}", format(maximum)),
            None => used,
        }
    };
    RESOURCES.map(format_total).into()
}

async fn set(client: &Client, args: SetQuota) -> Result<()> {
    let SetQuota { name, stacks, cpus, memory, tasks, ports } = args;
    let known = records::find(client, AccessKind::Quota, &name).await?;
    let action = if known.is_some() { "updated" } else { "created" };
    let record = known.unwrap_or(AccessRecord { name: name.clone(), ..AccessRecord::default() });
    // The cluster calculates the usage, so it is not sent back.
    let mut quota = Quota { usage: Vec::new(), ..get_quota(&record) };
    if !stacks.is_empty() {
        quota.stacks = stacks.iter().map(ToString::to_string).collect();
    }
    if quota.stacks.is_empty() {
        return Err(Failure::usage(format!(
            "quota {name} is new, so it needs its stacks: add --stacks 'team-a-*'"
        )));
    }
    let parse_number =
        |text: &str| text.parse::<u64>().map_err(|_| anyhow!("{text:?} is not a whole number"));
    change_limit(&mut quota.nano_cpus, "cpus", cpus.as_deref(), wharf_units::parse_cpus)?;
    change_limit(&mut quota.memory, "memory", memory.as_deref(), wharf_units::parse_bytes)?;
    change_limit(&mut quota.tasks, "tasks", tasks.as_deref(), parse_number)?;
    change_limit(&mut quota.ports, "ports", ports.as_deref(), parse_number)?;
    records::store(client, AccessRecord { value: Some(Value::Quota(quota)), ..record }).await?;
    print_line(&format!("quota {name} {action}"))?;
    // Reads the quota again to get the usage under its new settings.
    let stored = records::find(client, AccessKind::Quota, &name).await?.unwrap_or_default();
    warn_about_blocked(&get_quota(&stored));
    Ok(())
}

/// Names the services that keep running, but whose next change a quota refuses.
fn warn_about_blocked(quota: &Quota) {
    for usage in quota.usage.iter().filter(|usage| !usage.missing_limits.is_empty()) {
        eprintln!(
            "warning: {} cannot be updated or scaled up until it has a limit for {} (deploy.resources.limits)",
            usage.service,
            usage.missing_limits.join(" and ")
        );
    }
    for Resource { key, limit, amount, format } in RESOURCES {
        let used = quota.usage.iter().map(amount).fold(0, u64::saturating_add);
        if let Some(limit) = limit(quota).filter(|limit| used > *limit) {
            let users: Vec<&str> =
                quota.usage.iter().filter(|usage| amount(usage) > 0).map(|usage| &*usage.service).collect();
            eprintln!(
                "warning: --{key} is {}, and {} is in use; these keep running, but cannot grow: {}",
                format(limit),
                format(used),
                users.join(", ")
            );
        }
    }
}

/// Applies the value of an option to a limit. Without a value the limit stays, and `none` removes it.
fn change_limit<E: std::fmt::Display>(
    limit: &mut Option<u64>,
    flag: &str,
    text: Option<&str>,
    parse: impl Fn(&str) -> std::result::Result<u64, E>,
) -> Result<()> {
    match text {
        None => {}
        Some("none") => *limit = None,
        Some(text) => {
            let parsed = parse(text).map_err(|reason| Failure::usage(format!("--{flag}: {reason}")))?;
            *limit = Some(parsed);
        }
    }
    Ok(())
}
