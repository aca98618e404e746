//! Gives the hosts of routers the options of TLS that these name.

use super::Routing;
use wharf_routes::{
    host::covers,
    labels::{FileDeclarations, Router, Unusable},
    tls::DEFAULT_OPTIONS,
};

impl Routing {
    /// Adds the options for the hosts that have no others. The leader stores no file in which they are
    /// invalid.
    pub(super) fn add_default_handshake(&mut self, file: &FileDeclarations) {
        if let Some(Ok(options)) = file.tls_options.get(DEFAULT_OPTIONS) {
            self.table.handshakes.options.insert(DEFAULT_OPTIONS.to_owned(), options.clone());
        }
    }

    /// Adds the options that a router names. Fails unless all its requests will have them, because they may
    /// demand certificates of clients.
    pub(super) fn add_handshake(&mut self, file: &FileDeclarations, router: &Router) -> Result<(), Unusable> {
        let Some(name) = &router.tls_options else { return Ok(()) };
        let options = file.tls_options.get(name).cloned().ok_or_else(|| {
            Unusable(format!(
                "the cluster has no tls.options {name}; to add Traefik's file: wharf proxy set --traefik-file"
            ))
        })??;
        let hosts = router
            .rule
            .find_host_limit()
            .ok_or_else(|| Unusable("tls.options need a rule that is limited by Host".to_owned()))?;
        let handshakes = &mut self.table.handshakes;
        for host in &hosts {
            let mut others = handshakes.hosts.iter().filter(|(_, other)| *other != name);
            if let Some((_, other)) = others.find(|(known, _)| covers(known, host) || covers(host, known)) {
                return Err(Unusable(format!(
                    "another route gives {host} the tls.options {other}, and a host can have only one"
                )));
            }
        }
        handshakes.hosts.extend(hosts.into_iter().map(|host| (host.to_owned(), name.clone())));
        handshakes.options.insert(name.clone(), options);
        Ok(())
    }
}
