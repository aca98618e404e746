//! `wharf group`: roles that several users share.

use super::records;
use crate::{
    cli::GroupCommand,
    client::Client,
    failure::{Failure, Result},
    output::{advise_wharf, print_line},
    steps::accounts,
};
use wharf_model::AccessKind;
use wharf_proto::v1::{AccessRecord, Group, access_record::Value};

pub(crate) async fn run(client: &Client, command: GroupCommand) -> Result<()> {
    match command {
        GroupCommand::Add { name, roles } => {
            let group = Group { roles: roles.iter().map(ToString::to_string).collect() };
            records::store(
                client,
                AccessRecord {
                    name: name.clone(),
                    value: Some(Value::Group(group)),
                    ..AccessRecord::default()
                },
            )
            .await?;
            print_line(&format!("group {name} created"))
        }
        GroupCommand::Ls(args) => {
            let groups = accounts::list(client, AccessKind::Group).await?;
            let accounts = accounts::list(client, AccessKind::Account).await?;
            records::print(&groups, &args, &["NAME", "ROLES", "MEMBERS"], |group| {
                let is_member = |record: &&AccessRecord| match &record.value {
                    Some(Value::Account(account)) => account.groups.contains(&group.name),
                    _ => false,
                };
                let members: Vec<&str> =
                    accounts.iter().filter(is_member).map(|record| record.name.as_str()).collect();
                vec![get_roles(group).join(", "), members.join(", ")]
            })
        }
        GroupCommand::Set { name, roles: changes } => {
            let record = records::find(client, AccessKind::Group, &name).await?;
            let record = record.ok_or_else(|| {
                Failure::not_found(format!(
                    "there is no group {name}; to create it: {}",
                    advise_wharf(["group", "add", &name])
                ))
            })?;
            let mut roles = get_roles(&record).to_vec();
            records::change_roles(&mut roles, &changes)?;
            records::store(client, AccessRecord { value: Some(Value::Group(Group { roles })), ..record })
                .await?;
            print_line(&format!("group {name} updated"))
        }
        GroupCommand::Rm { names } => records::remove_all(client, AccessKind::Group, &names).await,
    }
}

fn get_roles(record: &AccessRecord) -> &[String] {
    match &record.value {
        Some(Value::Group(group)) => &group.roles,
        _ => &[],
    }
}
