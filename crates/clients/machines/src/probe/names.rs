//! The tests of `probe` for DNS: containers and builds must resolve the names of services, and the names that
//! their node resolves.
//!
//! A `Station` is the pair of test containers on one node: `server` is in the stack's network, and `observer`
//! is in the node's own network, so its lookups show what the node itself can resolve.

use super::{
    Station, retry,
    session::{provide_image, run_build, run_script},
};
use crate::{checks::Finding, failure::Result};
use wharf_proto::v1::Task;

/// Base image of the test build, with a copy of the node's busybox and its libraries. The test's containers
/// mount these files from the node, but a build cannot.
const BUILD_IMAGE: &str = "localhost/wharf-probe-build:1";
/// Name under which the node stores the result of the test build. It differs from `BUILD_IMAGE`, so that the
/// result does not replace the base image.
const RESULT_IMAGE: &str = "localhost/wharf-probe-result:1";
/// Script that writes a tar archive with busybox and its libraries to standard output.
const PACK_BUSYBOX: &str = r#"program=$(busybox which busybox) && busybox tar -chf - "$program" $(ldd "$program" | busybox grep -o '/[^ ]*')"#;
/// Script that looks up the name in its first argument. The trailing dot keeps the resolver from appending
/// search domains.
const LOOK_UP: &str = r#"busybox nslookup -type=a -timeout=3 "$1.""#;

/// Result of a lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Answer {
    Address,
    NoSuchName,
    /// A server has answered with an error.
    Error,
    Silence,
}

impl Answer {
    /// Reads the output of busybox's `nslookup`.
    fn parse(text: &str) -> Self {
        let has = |words: &[&str]| words.iter().any(|word| text.contains(word));
        if has(&["Name:"]) {
            Answer::Address
        } else if has(&["SERVFAIL", "REFUSED"]) {
            Answer::Error
        } else if has(&["Server:"]) && !has(&["timed out"]) {
            Answer::NoSuchName
        } else {
            Answer::Silence
        }
    }

    /// Returns whether a name server has answered properly. "No such name" is fine, because the tests look up
    /// the machine's host name, which not every server knows.
    fn is_valid(self) -> bool {
        matches!(self, Answer::Address | Answer::NoSuchName)
    }
}

/// Explains why a build could not resolve a name. `log` begins with the name servers of its `resolv.conf`.
fn explain_failed_lookup(log: &str) -> String {
    match log.lines().find_map(|line| line.strip_prefix("nameserver ")) {
        Some(server) => format!(
            "its builds get no answer from the name server {server}; let the firewalls accept DNS from the links wh*"
        ),
        None => "its builds have no name server, because the node's is on a loopback address; upgrade the node, or \
                 give its agent --resolv-conf /run/systemd/resolve/resolv.conf"
            .to_owned(),
    }
}

impl Station<'_> {
    /// Tests that the server resolves the name of its own service.
    pub(super) async fn test_service_name(&self) -> Result<Option<Finding>> {
        let look_up = async || self.look_up(self.server, &self.format_service_name()).await;
        let answer = retry(look_up, |answer| *answer == Answer::Address).await?;
        if answer == Answer::Address {
            return Ok(None);
        }
        // Find out whether a program listens on UDP port 53 (0x35) of all addresses.
        let script = "busybox cat /proc/net/udp /proc/net/udp6 | busybox grep -qE '^ *[0-9]+: 0+:0035 '";
        let has_other_server = self.succeeds_on_node(script).await?;
        let cause = match (answer, has_other_server) {
            (Answer::Silence, false) => {
                "the node's name server does not answer; let the node's firewall accept DNS from the links wh* (INPUT)"
            }
            (Answer::Silence, true) => {
                "the node's name server does not answer; let the node's firewall accept DNS from the links wh* (INPUT), and \
                 check in the agent's log whether the other program on port 53 is in the way"
            }
            (_, true) => {
                "another program on port 53 answers them (ss -ulpn names it); upgrade the node, or bind that program to single \
                 addresses"
            }
            (_, false) => "the node's name server lacks them; see there: journalctl -u wharf-agent",
        };
        Ok(Some(self.report(&format!("its containers do not resolve the names of services: {cause}"))))
    }

    /// Tests that containers and builds resolve outside names if the node does. It looks up the machine's own
    /// host name, so that only the node's name server is involved.
    ///
    /// It is only a warning if the node itself resolves no names, or if it cannot build.
    pub(super) async fn test_other_names(&self) -> Result<Vec<Finding>> {
        let Some(observer) = self.observer else { return Ok(Vec::new()) };
        let name = self.node.description.as_ref().map_or("", |machine| &machine.hostname);
        let node_resolves = self.look_up(observer, name).await?.is_valid();
        let look_up = async || self.look_up(self.server, name).await;
        if node_resolves && !retry(look_up, |answer| answer.is_valid()).await?.is_valid() {
            return Ok(vec![self.report(
                "its containers resolve only the names of services, although the node resolves others; check that the agent \
                 may reach the servers in its --resolv-conf, and see there: journalctl -u wharf-agent",
            )]);
        }
        let text = "its own name server does not answer, so containers and builds resolve no outside names; check \
                    /etc/resolv.conf there";
        let mut findings = Vec::new();
        if !node_resolves {
            findings.push(Finding { is_problem: false, ..self.report(text) });
        }
        match self.build(name).await {
            // A node without overlayfs runs services, but builds nothing.
            Err(failure) => {
                let text = format!("it cannot build images: {}", failure.message);
                findings.push(Finding { is_problem: false, ..self.report(&text) });
            }
            Ok(log) if !node_resolves || Answer::parse(&log).is_valid() => {}
            Ok(log) => findings.push(self.report(&explain_failed_lookup(&log))),
        }
        Ok(findings)
    }

    async fn look_up(&self, task: &Task, name: &str) -> Result<Answer> {
        Ok(Answer::parse(&run_script(self.client, task, LOOK_UP, &[name]).await?.to_text()))
    }

    /// Looks a name up in a `RUN` step of a build. Returns the step's output: the name servers in its
    /// `resolv.conf`, and then the output of `nslookup`.
    async fn build(&self, name: &str) -> Result<String> {
        let pack = async || Ok(run_script(self.client, self.server, PACK_BUSYBOX, &[]).await?.output);
        provide_image(self.client, self.node, BUILD_IMAGE, pack).await?;
        let script = format!("busybox grep ^nameserver /etc/resolv.conf && {LOOK_UP}; : >/done");
        let command = serde_json::json!(["busybox", "sh", "-c", script, "sh", name]);
        // The node sends the files of the last stage back, so that stage has only the empty file `/done`.
        // Copying this file makes the first stage run.
        let dockerfile = format!(
            "FROM {BUILD_IMAGE} AS step\nENV PATH={}\nRUN {command}\nFROM scratch\nCOPY --from=step /done /\n",
            super::PATH
        );
        run_build(self.client, self.node, RESULT_IMAGE, dockerfile).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_name_is_an_answer_and_an_error_is_none() {
        let server = "Server:\t\t10.0.0.1\nAddress:\t10.0.0.1:53\n\n";
        for (text, expected) in [
            (format!("{server}Name:\tweb\nAddress: 10.0.0.2\n"), Answer::Address),
            (format!("{server}** server can't find web.: NXDOMAIN\n"), Answer::NoSuchName),
            (format!("{server}** server can't find web.: SERVFAIL\n"), Answer::Error),
            (";; connection timed out; no servers could be reached\n".to_owned(), Answer::Silence),
            (String::new(), Answer::Silence),
        ] {
            assert_eq!(Answer::parse(&text), expected, "{text}");
        }
    }
}
