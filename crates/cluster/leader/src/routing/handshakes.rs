//! Assigns TLS options (Traefik's `tls.options`) to the host names of routers.
//!
//! The TLS handshake precedes the HTTP request, so a proxy can select options only by host name (SNI).

use super::Routing;
use wharf_routes::{
    host::covers,
    labels::{FileDeclarations, Router, Unusable},
    tls::DEFAULT_OPTIONS,
};

impl Routing {
    /// Adds the default TLS options, for hosts without options of their own. A parse error can be ignored,
    /// because the leader stores no file with invalid default options.
    pub(super) fn add_default_handshake(&mut self, file: &FileDeclarations) {
        if let Some(Ok(options)) = file.tls_options.get(DEFAULT_OPTIONS) {
            self.table.handshakes.options.insert(DEFAULT_OPTIONS.to_owned(), options.clone());
        }
    }

    /// Adds the TLS options that a router names. Fails unless the options will apply to all requests of the
    /// router, because the options may require client certificates (mutual TLS).
    pub(super) fn add_handshake(&mut self, file: &FileDeclarations, router: &Router) -> Result<(), Unusable> {
        let Some(name) = &router.tls_options else { return Ok(()) };
        // The first `?` fails for missing options, the second for invalid options.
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
            // Either host name may be a wildcard, so check for overlap in both directions.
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
