//! Pages for admins: users with their roles, and the audit log.

use std::collections::BTreeSet;

use maud::{Markup, html};
use wharf_model::{AuditResult, keywords::Keyword};
use wharf_proto::v1::{
    AccessRecord, AuditEntry, Kind, ListAccessRequest, ReadAuditRequest, access_record::Value,
    audit_api_client::AuditApiClient,
};

use super::View;
use crate::{
    api::{Result, Visitor, list_request},
    html::{
        Tone, buttons, render_age, render_command, render_commands, render_heading, render_list_heading,
        render_state, render_time,
        table::{
            Column::{Actions, Extra, Main},
            Row, Table, cells,
        },
    },
    route::{Fields, link},
};

/// Number of entries of the audit log on its page.
const AUDIT_ENTRIES: u32 = 100;

async fn list_records(visitor: &Visitor, kind: &str) -> Result<Vec<AccessRecord>> {
    Ok(visitor
        .api()
        .list_access(ListAccessRequest { kind: kind.to_owned(), name: String::new() })
        .await?
        .into_inner()
        .records)
}

fn list_group_roles(record: &AccessRecord) -> &[String] {
    if let Some(Value::Group(group)) = &record.value { &group.roles } else { &[] }
}

pub(super) async fn load_users(visitor: &Visitor, filter: &str) -> Result<View> {
    let (accounts, groups) =
        tokio::try_join!(list_records(visitor, "account"), list_records(visitor, "group"))?;
    let columns = &[
        Main("Name"),
        Main("Kind"),
        Main("Roles"),
        Main("Groups"),
        Extra("Expires"),
        Extra("Created"),
        Actions,
    ];
    let table = Table {
        name: "users",
        columns,
        empty: "Only the certificates of admins have access.",
        command: "wharf user ls",
    };
    let account_table = table.render_matching(filter, &accounts, |record| {
        let account = if let Some(Value::Account(account)) = &record.value {
            account.clone()
        } else {
            Default::default()
        };
        let name = html! { a href=(link("audit", "user", &record.name)) { span .long { (record.name) } } };
        let own_groups = groups.iter().filter(|group| account.groups.contains(&group.name));
        let effective_roles: BTreeSet<&str> =
            account.roles.iter().chain(own_groups.flat_map(list_group_roles)).map(String::as_str).collect();
        let roles = html! {
            code { (Vec::from_iter(effective_roles).join(", ")) }
            @if account.locked_out { " " (render_state(Tone::Bad, "locked out")) }
        };
        let question = format!("Remove {}? Its access ends at once.", record.name);
        let remove = html! {
            @if record.name != visitor.name {
                (buttons::render_button("remove-user", &[("name", &record.name)], "Remove", &question))
            }
        };
        let expires = render_age(account.expires.unwrap_or_default());
        (
            record.name.clone(),
            cells![
                name,
                account.kind,
                roles,
                account.groups.join(", "),
                expires,
                render_age(record.created),
                remove
            ],
        )
    });
    let form = render_form(&groups);
    let table = Table {
        name: "groups",
        columns: &[Main("Group"), Main("Roles")],
        empty: "There are no groups.",
        command: "wharf group ls",
    };
    let group_table = table.render_matching(filter, &groups, |record| {
        (record.name.clone(), cells![record.name, html! { code { (list_group_roles(record).join(", ")) } }])
    });
    let content = html! {
        (render_list_heading("Users", "People, tokens of programs, and current logins.", filter))
        section #accounts aria-label="Users" { (form) div #invitation role="status" data-keep {} (account_table) }
        section #groups { h2 { "Groups" } (group_table) }
        (render_commands(&[
            ("Change roles", "wharf user set NAME --add-role deploy:STACK"),
            ("Add a token", "wharf auth token add NAME --role view:STACK"),
            ("Give a user a new code", "wharf user reset NAME"),
            ("Show quotas", "wharf quota ls"),
        ]))
    };
    Ok(View { watches: vec![list_request(Kind::Account)], ..View::new("Users", "users", content) })
}

fn render_form(groups: &[AccessRecord]) -> Markup {
    let roles = [
        ("view", "view: reads state and logs"),
        ("operate", "operate: also restarts and enters"),
        ("deploy", "deploy: changes everything"),
        ("admin", "admin: the whole cluster"),
    ];
    html! {
        details #add .adder {
            summary .button { "Add a user" }
            form .card .filter method="post" action="add-user" data-reset {
                label .grow {
                    "Name"
                    input name="name" required autocomplete="off" autocapitalize="off" spellcheck="false";
                }
                label {
                    "Role"
                    select name="role" {
                        @for (role, label) in roles { option value=(role) { (label) } }
                        @if !groups.is_empty() { option value="" { "only those of the group" } }
                    }
                }
                label .grow {
                    "In the stacks"
                    input name="stacks" placeholder="shop, team-a-*" autocomplete="off" autocapitalize="off"
                        spellcheck="false";
                }
                @if !groups.is_empty() {
                    label {
                        "Group"
                        select name="group" {
                            option value="" { "none" }
                            @for group in groups { option { (group.name) } }
                        }
                    }
                }
                button .primary { "Add" }
            }
        }
    }
}

/// Renders the one-time login code of a new user. The code is stored nowhere, and is visible only until the
/// visitor leaves the page.
pub(crate) fn render_invitation(name: &str, code: &str, expires: u64) -> Markup {
    html! {
        div #invitation role="status" {
            div .card .problem .good {
                p {
                    strong { (name) " is added." }
                    " Pass this code on. It is shown only now, and works once, until "
                    (render_time(expires, "full")) "."
                }
                p { (render_command(code)) }
                p .muted { (name) " logs in with it by: " (render_command("wharf auth login")) }
            }
        }
    }
}

fn render_audit_row(entry: &AuditEntry) -> Row {
    let time =
        entry.time.parse::<jiff::Timestamp>().ok().and_then(|time| u64::try_from(time.as_millisecond()).ok());
    let object =
        html! { span .long { (entry.object) } @if !entry.detail.is_empty() { small { (entry.detail) } } };
    let user = html! { span .long { (entry.user) } };
    let tone = match AuditResult::from_keyword(&entry.result) {
        Some(AuditResult::Done | AuditResult::Allowed) => Tone::Good,
        _ => Tone::Bad,
    };
    let result = html! {
        (render_state(tone, &entry.result))
        @if entry.count > 1 { small { (entry.count) " times" } }
    };
    let cells = cells![
        render_time(time.unwrap_or_default(), "full"),
        user,
        entry.action,
        entry.stack.replace(',', ", "),
        object,
        result,
        entry.address
    ];
    (entry.sequence.to_string(), cells)
}

pub(super) async fn load_audit(visitor: &Visitor, query: &Fields) -> Result<View> {
    let user = query.get("user").trim();
    let stack = query.get("stack").trim();
    let request = ReadAuditRequest {
        user: user.to_owned(),
        stack: stack.to_owned(),
        tail: Some(AUDIT_ENTRIES),
        ..ReadAuditRequest::default()
    };
    let mut batches = AuditApiClient::new(visitor.transport.clone()).read_audit(request).await?.into_inner();
    let mut entries = Vec::new();
    while let Some(batch) = batches.message().await? {
        entries.extend(batch.entries);
    }
    entries.reverse();
    let columns = &[
        Main("Time"),
        Main("User"),
        Main("Action"),
        Extra("Stack"),
        Main("Object"),
        Main("Result"),
        Extra("From"),
    ];
    let table = Table { name: "entries", columns, empty: "No entry matches.", command: "wharf audit" };
    let list = table.render(&entries, render_audit_row);
    let content = html! {
        (render_heading("Audit log", &format!("Who has done what: the last {AUDIT_ENTRIES} entries.")))
        form #filter .filter action="audit" role="search" {
            label { "User" input name="user" value=(user); }
            label { "Stack" input name="stack" value=(stack); }
            button { "Filter" }
        }
        section #list aria-label="Entries" { (list) }
        (render_commands(&[
            ("Read more", "wharf audit --since 24h"),
            ("Send it to a server", "wharf audit server URL"),
        ]))
    };
    Ok(View::new("Audit log", "audit", content))
}
