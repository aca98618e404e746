//! Sessions of the web console. A session is either the login of a browser at the console's host name, or a
//! link that gives such a login. The state stores sessions by hash.

use super::{State, domain::Domain};
use crate::event::Event;
use imbl::OrdMap;
use std::sync::Arc;
use wharf_model::{ConsoleSession, ids::Timestamp};

impl State {
    /// Returns the login or link with this hash, unless it has ended.
    #[must_use]
    pub fn console_session(&self, hash: &str, now: Timestamp) -> Option<&ConsoleSession> {
        self.console_sessions.get(hash).map(Arc::as_ref).filter(|session| session.is_valid_at(now))
    }

    /// Returns the address of the console without a final slash, if it has a host name.
    #[must_use]
    pub fn find_console_url(&self) -> Option<String> {
        let settings = self.proxy_settings();
        match (settings.console_host.as_str(), settings.options.https_port) {
            ("", _) => None,
            // Port 0 means that the proxies serve no HTTPS. A load balancer then terminates TLS at port 443.
            (host, 0 | 443) => Some(format!("https://{host}")),
            (host, port) => Some(format!("https://{host}:{port}")),
        }
    }

    /// Returns all sessions by their hashes, including expired sessions.
    pub(crate) fn console_sessions(&self) -> &OrdMap<String, Arc<ConsoleSession>> {
        &self.console_sessions
    }
}

/// Events about logins of browsers. The audit log has them, and the history does not.
pub(crate) struct ConsoleSessions;

impl Domain for ConsoleSessions {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::ConsoleSessionOpened { session } => {
                state.console_sessions.insert(session.hash.clone(), session.clone());
            }
            Event::ConsoleSessionEnded { hash } => drop(state.console_sessions.remove(hash)),
            _ => {}
        }
    }
}
