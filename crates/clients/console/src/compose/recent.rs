//! Cache of the projects that are being edited. Each read of a project adds an entry to the audit log, so the
//! checks that run while a user types share one read.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use wharf_proto::v1::Project;
use wharf_replicated::access::Rights;

use crate::{
    api::{Result, Visitor},
    route::Fields,
};

/// Largest size of a project whose files are checked while the user types.
pub(crate) const MAX_CHECKED_BYTES: u64 = 2 << 20;
/// Longest time for which a cached project is used.
const MAX_AGE: Duration = Duration::from_secs(300);
/// Largest number of cached projects.
const MAX_PROJECTS: usize = 8;

/// Cached projects, oldest first.
static RECENT: Mutex<Vec<CacheEntry>> = Mutex::new(Vec::new());

struct CacheEntry {
    key: CacheKey,
    read_at: Instant,
    project: Project,
}

/// Identifies one open editor. It includes the visitor's permissions, so that a project is only returned to
/// the visitor whom the API has allowed to read it.
#[derive(PartialEq)]
struct CacheKey {
    name: String,
    rights: Rights,
    stack: String,
    /// Time at which the page was opened. A new page therefore reads the project again.
    page: String,
}

/// Returns the project of the editor's form, as it was a few minutes ago at most.
pub(super) async fn read_project(visitor: &Visitor, form: &Fields) -> Result<Option<Project>> {
    let key = CacheKey {
        name: visitor.name.clone(),
        rights: visitor.rights.clone(),
        stack: form.get("stack").to_owned(),
        // The value comes from the browser, so limit its size. 20 digits are enough for any timestamp.
        page: form.get("opened").chars().take(20).collect(),
    };
    {
        let mut recent = RECENT.lock();
        recent.retain(|entry| entry.read_at.elapsed() < MAX_AGE);
        if let Some(entry) = recent.iter().find(|entry| entry.key == key) {
            return Ok(Some(entry.project.clone()));
        }
    }
    let Some(stored) = visitor.client().read_project(&key.stack).await? else { return Ok(None) };
    let is_small = stored.files().map(|(_, size)| size).sum::<u64>() <= MAX_CHECKED_BYTES;
    let project: Project = stored.into();
    if is_small {
        let mut recent = RECENT.lock();
        if recent.len() == MAX_PROJECTS {
            recent.remove(0);
        }
        recent.push(CacheEntry { key, read_at: Instant::now(), project: project.clone() });
    }
    Ok(Some(project))
}
