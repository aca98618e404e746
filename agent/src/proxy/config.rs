//! Configuration of the proxy, as the controllers send it. It is stored in a file in memory, so that a
//! restarted agent can start the proxy without a controller.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use wharf_files::{Durability, write_atomically};
use wharf_proto::v1::{ProxyFile, ProxyNews};
use wharf_routes::control::{Certificate, Challenge, Entrance};
use wharf_routes::labels::{parse_password, parse_users_file};
use wharf_routes::step::Step;
use wharf_routes::table::Table;

/// Routes, certificates and ports. The `Arc` of a part is replaced only if the part may have changed, so
/// `Arc::ptr_eq` tells whether a proxy process already has it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct ProxyConfig {
    /// Number of the last message in the current session.
    #[serde(skip)]
    pub(super) sequence: u64,
    /// Ports for HTTP and HTTPS. The list is empty if the proxy must not run.
    pub(super) ports: Vec<(Entrance, u16)>,
    /// Address of this node. Controllers of feature level 9 send none.
    #[serde(default)]
    pub(super) node_address: Option<Ipv4Addr>,
    /// Routing table of the proxy.
    pub(super) table: Arc<Table>,
    /// TLS certificates, and the answers to ACME challenges.
    pub(super) certificates: Arc<(Vec<Certificate>, Vec<Challenge>)>,
    /// What was wrong with the last table, or empty.
    #[serde(skip)]
    pub(super) problem: String,
}

impl ProxyConfig {
    /// Returns `None` if there is no configuration that this version can read.
    pub(super) fn load(file: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(file).ok()?).ok()
    }

    pub(super) fn save(&self, file: &Path) -> io::Result<()> {
        let written = write_atomically(file, &serde_json::to_vec(self)?, 0o600, Durability::None);
        if written.is_err() {
            // Delete the old file, so that the next agent does not return to older routes.
            let _ = fs::remove_file(file);
        }
        written
    }

    /// Applies a message of the leader. The message leaves out an unchanged table, and certificates that this
    /// node already has.
    pub(super) fn apply(&mut self, update: ProxyNews) {
        self.sequence = update.sequence;
        self.node_address = update.node_address.parse().ok();
        self.ports.clear();
        for (entrance, port) in [(Entrance::Http, update.http_port), (Entrance::Https, update.https_port)] {
            // In the message, 0 means no port.
            if let Ok(port @ 1..) = u16::try_from(port) {
                self.ports.push((entrance, port));
            }
        }
        self.apply_table(&update);
        self.apply_certificates(update);
    }

    fn apply_table(&mut self, update: &ProxyNews) {
        if self.ports.is_empty() {
            self.table = Arc::default();
            self.problem.clear();
        } else if !update.table.is_empty() {
            // Controllers of feature level 9 may leave out routes in `table`, and then send `full_table`.
            let json = if update.full_table.is_empty() { &update.table } else { &update.full_table };
            match serde_json::from_slice(json) {
                Ok(mut table) => {
                    self.problem = add_users(&mut table, &update.files);
                    self.table = Arc::new(table);
                }
                // The old routes are dropped all the same, because they may lack a protection that the new
                // ones have.
                Err(error) => {
                    self.problem =
                        format!("the agent cannot read the routes, so it needs an upgrade: {error}");
                    self.table = Arc::default();
                }
            }
        }
        // Every message says whether the node is being drained, even one without a table.
        if self.table.is_draining != update.is_draining {
            self.table = Arc::new(Table { is_draining: update.is_draining, ..Table::clone(&self.table) });
        }
    }

    /// Keeps exactly the certificates whose ids the message lists. Their content comes from this message or
    /// from an earlier one.
    fn apply_certificates(&mut self, update: ProxyNews) {
        let (old_certificates, _) = &*self.certificates;
        let mut known: BTreeMap<String, Certificate> =
            old_certificates.iter().map(|old| (old.id.clone(), old.clone())).collect();
        for new in update.certificates {
            let key = String::from_utf8_lossy(&new.key).into_owned();
            known.insert(
                new.id.clone(),
                Certificate {
                    id: new.id,
                    names: new.names,
                    rank: new.rank,
                    expires: new.expires,
                    chain: new.chain,
                    key,
                },
            );
        }
        let certificates = update.certificate_ids.iter().filter_map(|id| known.remove(id)).collect();
        let challenges = serde_json::from_slice(&update.challenges).unwrap_or_default();
        let wanted: (Vec<Certificate>, Vec<Challenge>) = (certificates, challenges);
        if *self.certificates != wanted {
            self.certificates = Arc::new(wanted);
        }
    }
}

/// Adds the users from files to the basic auth middlewares that refer to these files. Returns the last
/// problem, or an empty text.
fn add_users(table: &mut Table, files: &[ProxyFile]) -> String {
    let mut problem = String::new();
    for step in table.routes.iter_mut().flat_map(|route| &mut route.steps) {
        let Step::BasicAuth(auth) = step else { continue };
        let Some(wanted) = auth.users_file.take() else { continue };
        let Some(file) = files.iter().find(|file| file.name == wanted.name && file.version == wanted.version)
        else {
            problem = format!("the leader has not sent the users in {}", wanted.name);
            continue;
        };
        if wanted.is_password {
            auth.password_digest = hash_password(&file.data);
            if auth.password_digest.is_none() {
                problem = format!(
                    "{} {} is no password, so its route admits nobody; save it as one line of UTF-8 that is not empty",
                    file.kind, file.name
                );
            }
            continue;
        }
        for user in parse_users_file(&String::from_utf8_lossy(&file.data)) {
            match user {
                Ok(user) => auth.users.push(user),
                Err(cause) => problem = format!("{} {}: {cause}", file.kind, file.name),
            }
        }
    }
    problem
}

/// Returns the digest of the password in a file, without the byte order mark and line break that editors add.
fn hash_password(file: &[u8]) -> Option<[u8; 32]> {
    let password = parse_password(file)?;
    digest(&SHA256, password.as_bytes()).as_ref().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::StoredNode;

    #[test]
    fn a_password_is_one_line_in_any_form_that_editors_save() {
        let plain = hash_password("pä:ss word".as_bytes());
        assert!(plain.is_some());
        assert_eq!(hash_password("\u{feff}pä:ss word\r\n".as_bytes()), plain);
        assert_eq!(hash_password(b"\xff\xfea\0"), hash_password(b"a"));
        for invalid in [&b""[..], b"\n", b"a\nb", b"caf\xe9", b"a\0b\0"] {
            assert_eq!(hash_password(invalid), None, "{invalid:?}");
        }
    }

    #[test]
    fn a_problem_of_the_routes_ends_with_the_last_route() {
        let mut config = ProxyConfig::default();
        config.apply(ProxyNews { http_port: 80, table: "unreadable".into(), ..ProxyNews::default() });
        assert_ne!(config.problem, "");
        config.apply(ProxyNews::default());
        assert_eq!(config.problem, "");
    }

    #[test]
    fn the_configurations_of_levels_8_and_9_are_read() {
        for node in [8, 9].map(StoredNode::unpack) {
            assert_eq!(node.read_json::<ProxyConfig>("run/secrets/proxy")[0].ports.len(), 2);
        }
    }
}
