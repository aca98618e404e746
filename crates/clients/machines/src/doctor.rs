//! `wharf doctor`: runs the checks of `wharf machine add` on machines or on the cluster, and writes an
//! archive for a bug report.

use crate::{
    checks::{self, Finding},
    client::Client,
    facts::{AGENT, Facts},
    failure::{Failure, Result},
    firewall,
    login::GlobalOptions,
    members::{Members, SSH_LABEL, fetch_proxy},
    operations::rights::request_rights,
    options::Doctor,
    output::{advise_wharf, print_line, time::now_millis},
    probe,
    registries::{Registries, check_registry},
    shell::Shell,
};
use std::{cmp::Reverse, collections::BTreeSet, fs::OpenOptions, os::unix::fs::OpenOptionsExt, path::Path};
use wharf_client::{images::Reason, problems::list_problems};
use wharf_proto::v1::{Node, ProxyDescription};
use wharf_replicated::access::Action;
use wharf_units::text::clean_message_line;

/// Largest number of nodes whose network is tested.
const MAX_TESTED_NODES: usize = 50;
const ARCHIVED_LOG_LINES: &str = "2000";
/// The archive hides every run of letters and digits that has at least this length. The secrets in tokens and
/// keys are longer.
const MIN_SECRET_LENGTH: usize = 32;

/// Results of the checks so far.
#[derive(Default)]
struct Report {
    /// Lines that were printed, for the archive.
    lines: Vec<String>,
    problems: usize,
    /// Names and contents of the archive's files.
    files: Vec<(String, String)>,
    /// Tells which ports the proxies need in the firewalls.
    proxy: Option<ProxyDescription>,
}

/// Checks the machines that the arguments name, or the cluster if they name none. Fails if it finds a
/// problem.
pub async fn diagnose<'a>(
    open_client: impl Fn() -> Result<&'a Client>,
    options: GlobalOptions<'_>,
    args: &Doctor,
) -> Result<()> {
    let mut report = Report::default();
    let checks_cluster = args.machines.is_empty() && !args.local;
    // Machines can be checked before there is a cluster.
    let client =
        if checks_cluster || options.context.is_some() { Some(open_client()?) } else { open_client().ok() };
    let members = match client {
        Some(client) => report.inspect_cluster(client, checks_cluster).await?,
        None => None,
    };
    let members = members.as_ref();
    let controllers = members.map_or_else(|| options.controllers.to_vec(), Members::list_addresses);
    if args.local {
        report.check_machine(&Shell::local(), members, &controllers, args).await?;
    }
    let named = args
        .machines
        .iter()
        .map(|word| members.map_or(word.as_str(), |members| members.find_destination(word)));
    let nodes = match members {
        Some(members) if args.all => &members.nodes[..],
        _ => &[],
    };
    for destination in
        named.chain(nodes.iter().filter_map(|node| node.labels.get(SSH_LABEL).map(String::as_str)))
    {
        report.check_machine(&Shell::remote(destination)?, members, &controllers, args).await?;
    }
    if let Some(path) = &args.archive {
        report
            .write_archive(path, args.version)
            .map_err(|error| Failure::failed(format!("cannot write {}: {error}", path.display())))?;
        print_line(&format!(
            "wrote {}; it has names and addresses, so read it before you publish it",
            path.display()
        ))?;
    }
    match report.problems {
        0 => Ok(()),
        1 => Err(Failure::failed("found 1 problem")),
        problems => Err(Failure::failed(format!("found {problems} problems"))),
    }
}

impl Report {
    /// Prints findings, and `success` if none of them is a problem.
    fn add(&mut self, findings: Vec<Finding>, success: Option<String>) -> Result<()> {
        let findings = checks::merge_findings(findings);
        let problems = findings.iter().filter(|finding| finding.is_problem).count();
        self.problems += problems;
        let success = match success {
            Some(text) if problems == 0 => Some(format!("ok: {}", clean_message_line(&text))),
            _ => None,
        };
        for line in findings.into_iter().map(|finding| finding.to_string()).chain(success) {
            print_line(&line)?;
            self.lines.push(line);
        }
        Ok(())
    }

    /// Returns the cluster's controllers and nodes, and checks the cluster if `checks_cluster` is set. If the
    /// leader does not answer, it reports that, and returns the possibly stale members that any controller
    /// knows.
    async fn inspect_cluster(&mut self, client: &Client, checks_cluster: bool) -> Result<Option<Members>> {
        // Without a connection, nothing is known about the cluster's health.
        if let Err(failure) = client.connect().await {
            self.add(vec![Finding::problem("the cluster", &failure.message)], /* success */ None)?;
            return Ok(None);
        }
        let members = match Members::fetch(client).await {
            Ok(members) => members,
            Err(failure) => {
                // A stale read needs no leader, so it may still return the members.
                let members = Members::read(client, /* stale */ true).await.ok();
                let lacks_leader = members.as_ref().is_some_and(|members| {
                    members.controllers.iter().all(|controller| controller.role != "leader")
                });
                let mut text = failure.message;
                if lacks_leader {
                    text.push_str(
                        "; check the controllers' machines, and start a majority (docs/disaster.md)",
                    );
                }
                self.add(vec![Finding::problem("the cluster", &text)], /* success */ None)?;
                return Ok(members);
            }
        };
        // Read the state of the proxies before the network test, because its routes start further proxies.
        self.proxy = fetch_proxy(client).await;
        if checks_cluster {
            self.check_cluster(client, &members).await?;
        }
        Ok(Some(members))
    }

    /// Checks the members, the registries and the network, and lists the open ports.
    async fn check_cluster(&mut self, client: &Client, members: &Members) -> Result<()> {
        let success = format!(
            "controllers ({}) and nodes ({}) are healthy",
            members.controllers.len(),
            members.nodes.len()
        );
        // Ask for the problems of all stacks. An error is ignored, because the other checks report its cause.
        let problems = list_problems(client, "").await.unwrap_or_default().problems;
        let mut findings = checks::check_cluster(members);
        findings.extend(problems.iter().filter_map(checks::check_clock));
        findings.extend(members.nodes.iter().flat_map(crate::programs::check_needed_programs));
        self.add(findings, Some(success))?;
        self.check_registries(client).await?;
        self.check_network(client, members).await?;

        // The checks above are about machines, so they pass while a site is down.
        let of_stacks = problems.iter().filter(|problem| !problem.stack.is_empty()).count();
        let hint =
            (of_stacks > 0).then(|| format!("stacks have problems ({of_stacks}); to see them: wharf status"));
        for line in hint.into_iter().chain(crate::open_ports::describe_open_ports(client).await?) {
            print_line(&line)?;
            self.lines.push(line);
        }

        // Add the members to the archive, but without labels, because users may keep secrets in them.
        let mut nodes = members.nodes.clone();
        for node in &mut nodes {
            node.labels.clear();
            if let Some(description) = &mut node.description {
                description.labels.clear();
            }
        }
        let state = serde_json::json!({"controllers": members.controllers, "nodes": nodes});
        self.files.push(("cluster.json".to_owned(), format!("{state:#}\n")));
        Ok(())
    }

    async fn check_network(&mut self, client: &Client, members: &Members) -> Result<()> {
        if request_rights(client, "").await.is_ok_and(|(_, rights)| !rights.is_admin()) {
            let skipped = Finding::warning("the network", "it was not tested, because that needs an admin");
            return self.add(vec![skipped], /* success */ None);
        }
        let mut nodes: Vec<&Node> = members.nodes.iter().filter(|node| probe::can_test(node)).collect();
        if nodes.len() > MAX_TESTED_NODES {
            // Test the nodes that have joined last.
            nodes.sort_by_key(|node| Reverse(node.joined));
            nodes.truncate(MAX_TESTED_NODES);
        }
        match probe::test_network(client, &nodes).await {
            Ok(outcome) => {
                let success = outcome.describe_success();
                self.add(outcome.findings, success)
            }
            Err(failure) => {
                // Each node that has failed has a line of its own.
                let lines = failure.message.lines().map(|line| line.trim_start_matches("error: "));
                let findings = lines.map(|line| Finding::problem("the test of the network has failed", line));
                self.add(findings.collect(), /* success */ None)
            }
        }
    }

    /// Checks the cluster's own registries, and the registry of the context.
    async fn check_registries(&mut self, client: &Client) -> Result<()> {
        let registries = Registries::fetch(client).await?;
        // The cluster's own registries are its pull-through cache, and a default registry that needs no
        // login.
        let own = registries
            .list()
            .filter(|registry| registry.cache || (registry.default && registry.user.is_empty()));
        let hosts: BTreeSet<&String> = own.map(|registry| &registry.host).chain(&client.registry).collect();
        // The controllers list a lost registry among their problems, which every role sees.
        let lacks_role = request_rights(client, "")
            .await
            .is_ok_and(|(_, rights)| rights.check_anywhere(Action::Deploy).is_err());
        for host in hosts {
            let place = format!("registry {host}");
            let finding = check_registry(client, host).await.err().map(|cause| match cause.reason {
                Reason::NoNode => Finding::warning(&place, &format!("it was not checked: {cause}")),
                _ if lacks_role => {
                    Finding::warning(&place, "it was not checked, because that needs the role deploy")
                }
                _ => Finding::problem(
                    &place,
                    &format!(
                        "{cause}; on its machine, check: systemctl status wharf-registry. If it is lost: {}",
                        advise_wharf(["registry", "replace", host, "--machine", "NODE"])
                    ),
                ),
            });
            let success = finding.is_none().then(|| format!("{place} answers"));
            self.add(Vec::from_iter(finding), success)?;
        }
        Ok(())
    }

    async fn check_machine(
        &mut self,
        shell: &Shell,
        members: Option<&Members>,
        controllers: &[String],
        args: &Doctor,
    ) -> Result<()> {
        let name = &shell.name;
        let facts = match Facts::read_all(shell, controllers).await {
            Ok(facts) => facts,
            Err(failure) => {
                return self
                    .add(vec![Finding { is_problem: true, text: failure.message }], /* success */ None);
            }
        };
        // A machine without a cluster is checked as a future node.
        let roles = if facts.is_member() { facts.list_roles() } else { vec![AGENT] };
        let mut findings = checks::check_system(name, &facts, &roles);
        findings.extend(checks::check_connections(name, &facts, controllers));
        findings.extend(members.and_then(|members| checks::check_membership(name, &facts, members)));
        findings.extend(checks::check_address(name, &facts, facts.get("address")));
        findings.extend(crate::address_change::check_address_change(name, &facts));
        findings.extend(firewall::check_machine(name, &facts, controllers, members, self.proxy.as_ref()));
        findings.extend(checks::check_programs(name, &facts));
        findings.extend(crate::programs::check_unit_settings(name, &facts, members));
        // With --all, the check of the cluster has reported these.
        if !args.all
            && let Some(node) = members.and_then(|members| members.find_node(&facts))
        {
            findings.extend(crate::programs::check_needed_programs(node));
        }
        let success = if facts.is_member() {
            format!("{name} runs its {}", roles.join(", "))
        } else {
            format!("{name} can become a node")
        };
        self.add(findings, Some(success))?;

        if args.archive.is_some() {
            let directory = name.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
            self.files.push((format!("{directory}/facts.txt"), facts.to_text()));
            for program in
                facts.programs.iter().filter(|program| program.identity.is_some() || program.is_wanted())
            {
                let log = shell.call(&["print_log", program.role, ARCHIVED_LOG_LINES]).await;
                self.files.push((
                    format!("{directory}/{}.log", program.role),
                    log.unwrap_or_else(|failure| failure.message),
                ));
            }
        }
        Ok(())
    }

    fn write_archive(&self, path: &Path, version: &str) -> std::io::Result<()> {
        let mut archive =
            tar::Builder::new(OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?);
        let summary = ("report.txt".to_owned(), format!("wharf {version}\n{}\n", self.lines.join("\n")));
        for (name, content) in self.files.iter().chain([&summary]) {
            let content = hide_secrets(content);
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(0o600);
            header.set_mtime(now_millis() / 1000);
            archive.append_data(&mut header, format!("wharf-doctor/{name}"), content.as_bytes())?;
        }
        archive.finish()
    }
}

/// Removes what looks like a token, a key, or the password in a URL. Wharf's programs log none of these, but
/// their logs quote the messages of other programs.
fn hide_secrets(text: &str) -> String {
    let words = text.split_inclusive(char::is_whitespace);
    let text: String = words.map(|word| hide_credentials(word).unwrap_or_else(|| word.to_owned())).collect();
    hide_long_words(&text)
}

/// Returns a word without the token or the URL credentials in it, or `None` if it has neither. The word may
/// end with white space, which is kept.
///
/// ```text
/// token=wharf-token-a-b   ->  token=[hidden]
/// s3://ann:secret@host/x  ->  s3://[hidden]@host/x
/// ```
fn hide_credentials(word: &str) -> Option<String> {
    // The secrets of tokens and codes contain dashes, so `hide_long_words` would miss them.
    if let Some((before, _)) = word.split_once("wharf-token-").or_else(|| word.split_once("wharf-code-")) {
        let white_space = &word[word.trim_end().len()..];
        return Some(format!("{before}[hidden]{white_space}"));
    }
    let (scheme, rest) = word.split_once("://")?;
    let (_, host_and_path) = rest.rsplit_once('@')?;
    Some(format!("{scheme}://[hidden]@{host_and_path}"))
}

/// Hides every long run of letters and digits.
fn hide_long_words(text: &str) -> String {
    let is_separator = |c: char| !c.is_ascii_alphanumeric();
    let parts = text.split_inclusive(is_separator).flat_map(|part| {
        let (word, separator) = part.split_at(part.trim_end_matches(is_separator).len());
        [if word.len() < MIN_SECRET_LENGTH { word } else { "[hidden]" }, separator]
    });
    parts.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_and_passwords_are_hidden() {
        let secret = "0a".repeat(32);
        assert_eq!(
            hide_secrets(&format!(
                "é token=wharf-agent-{secret}-{secret}-12 at s3://ann:p@ss@host/x\nhttp://a:1 {secret} wharf-token-a-b\n"
            )),
            "é token=wharf-agent-[hidden]-[hidden]-12 at s3://[hidden]@host/x\nhttp://a:1 [hidden] [hidden]\n"
        );
    }
}
