//! Lets the connections of a BuildKit client find each other: one connection registers a value, such as the
//! client's session, and another connection looks it up. A lookup waits if it comes first.

use std::{collections::BTreeMap, time::Duration};

use tokio::{sync::watch, time::timeout};

/// Longest time to wait for a value. Clients open their connections at the same time.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// Values by the id that the client has chosen.
pub(super) struct Rendezvous<T>(watch::Sender<BTreeMap<String, T>>);

impl<T> Default for Rendezvous<T> {
    fn default() -> Self {
        Rendezvous(watch::Sender::new(BTreeMap::new()))
    }
}

impl<T: Clone> Rendezvous<T> {
    /// Registers a value. Returns false if the id is in use.
    pub(super) fn insert(&self, id: &str, value: T) -> bool {
        self.0.send_if_modified(|values| {
            let is_free = !values.contains_key(id);
            if is_free {
                values.insert(id.to_owned(), value);
            }
            is_free
        })
    }

    pub(super) fn remove(&self, id: &str) {
        self.0.send_modify(|values| {
            values.remove(id);
        });
    }

    /// Returns the value with this id, or `None` if nobody registers one within `MAX_WAIT`.
    pub(super) async fn find(&self, id: &str) -> Option<T> {
        let mut changes = self.0.subscribe();
        let found = timeout(MAX_WAIT, changes.wait_for(|values| values.contains_key(id))).await;
        let values = found.ok()?.ok()?;
        values.get(id).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_value_may_be_registered_after_it_is_looked_up() {
        let rendezvous = Rendezvous::default();
        let register = async {
            tokio::task::yield_now().await;
            assert!(rendezvous.insert("a", 1));
        };
        let (found, ()) = tokio::join!(rendezvous.find("a"), register);
        assert_eq!(found, Some(1));
        assert!(!rendezvous.insert("a", 2), "the id is in use");
        rendezvous.remove("a");
        assert!(rendezvous.insert("a", 3));
        assert_eq!(rendezvous.find("a").await, Some(3));
    }
}
