//! `wharf get --watch`: prints the selected objects, and then how the selection changes.

use super::filters::{Filters, Related};
use crate::{
    cli::ListOutput,
    client::Client,
    failure::{NOT_FOUND, Result},
    output::ObjectPrinter,
    watch::{Update, Watch},
};
use futures::StreamExt;
use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    time::Duration,
};
use tokio::time::timeout;
use wharf_proto::v1::{GetRequest, Kind, Object};

/// Maximum number of updates that are handled together.
const MAX_BATCH: usize = 1024;
/// Pause after which the related objects are read again, because problems cannot be watched.
const RELATED_INTERVAL: Duration = Duration::from_secs(2);

/// Prints the selected objects, and then each one that changes, enters the selection or leaves it.
///
/// # Errors
/// If no controller is reachable any more.
pub(super) async fn watch(
    client: &Client,
    request: GetRequest,
    output: ListOutput,
    filters: &Filters,
) -> Result<()> {
    let mut list = WatchedList {
        filters,
        // Events never change, and only drop out of the history by their age.
        remembers: request.kind() != Kind::Event,
        printer: ObjectPrinter::new(output),
        related: Related::default(),
        known: BTreeMap::new(),
        shown: BTreeSet::new(),
    };
    let mut updates = pin!(Watch::new(client, request).updates());
    let mut initial = Vec::new();
    while let Some(Update::Set(object)) = updates.next().await.transpose()? {
        initial.push(object);
    }
    list.related = filters.read_related(client).await?;
    list.print_initial(initial)?;
    let mut batches = pin!(updates.ready_chunks(MAX_BATCH));
    loop {
        let batch = timeout(RELATED_INTERVAL, batches.next()).await.ok().flatten().unwrap_or_default();
        list.related = match filters.read_related(client).await {
            // The service or node that a filter names has been removed, so nothing is related to it.
            Err(failure) if failure.exit_code == NOT_FOUND => Related::default(),
            related => related?,
        };
        for update in batch {
            list.apply(update?)?;
        }
        if filters.needs_related() {
            list.select_again()?;
        }
    }
}

struct WatchedList<'a> {
    filters: &'a Filters,
    /// False if objects are only printed, and never leave the list.
    remembers: bool,
    printer: ObjectPrinter,
    related: Related,
    /// Objects that the controller has sent, by key.
    known: BTreeMap<String, Object>,
    /// Keys of the objects that the reader takes for selected.
    shown: BTreeSet<String>,
}

impl WatchedList<'_> {
    fn print_initial(&mut self, mut objects: Vec<Object>) -> Result<()> {
        if self.remembers {
            self.known.extend(objects.iter().map(|object| (object.key(), object.clone())));
        }
        self.filters.retain(&mut objects, &self.related);
        if self.remembers {
            self.shown.extend(objects.iter().map(Object::key));
        }
        self.printer.print_list(&objects)
    }

    fn apply(&mut self, update: Update) -> Result<()> {
        match update {
            Update::Set(object) => {
                self.print(&object)?;
                if self.remembers {
                    self.known.insert(object.key(), object);
                }
            }
            Update::Removed(object) => {
                self.known.remove(&object.key());
                if self.shown.remove(&object.key()) {
                    self.printer.print_removal(&object, "was removed")?;
                }
            }
            Update::Listed => {}
        }
        Ok(())
    }

    /// Prints the unchanged objects that have entered or left the selection.
    fn select_again(&mut self) -> Result<()> {
        let has_moved = |(key, object): &(&String, &Object)| {
            self.shown.contains(*key) != self.filters.selects(object, &self.related)
        };
        let moved = Vec::from_iter(self.known.iter().filter(has_moved).map(|(_, object)| object.clone()));
        moved.iter().try_for_each(|object| self.print(object))
    }

    fn print(&mut self, object: &Object) -> Result<()> {
        if self.filters.selects(object, &self.related) {
            if self.remembers {
                self.shown.insert(object.key());
            }
            self.printer.print_change(object)
        } else if self.shown.remove(&object.key()) {
            self.printer.print_removal(object, "no longer matches")
        } else {
            Ok(())
        }
    }
}
