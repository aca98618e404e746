//! Cache of the projects that are being edited. Each read of a project adds an entry to the audit log, so the
//! checks that run while a user types share one read.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use wharf_cluster::access::Rights;
use wharf_proto::v1::Project;

use crate::{
    api::{Result, Visitor},
    route::Fields,
};

/// Largest size of a project whose files are checked while the user types.
pub(crate) const MAX_CHECKED_BYTES: u64 = 2 << 20;
/// Longest time for which a project is used, and the largest number of projects.
const MAX_AGE: Duration = Duration::from_secs(300);
const MAX_PROJECTS: usize = 8;

/// Oldest first.
static RECENT: Mutex<Vec<(Reader, Instant, Project)>> = Mutex::new(Vec::new());

/// Visitor whom the API has given a project, and the editor's page.
#[derive(PartialEq)]
struct Reader {
    name: String,
    rights: Rights,
    stack: String,
    page: String,
}

/// Returns the project of the editor's form, as it was a few minutes ago at most.
pub(super) async fn read_project(visitor: &Visitor, form: &Fields) -> Result<Option<Project>> {
    let reader = Reader {
        name: visitor.name.clone(),
        rights: visitor.rights.clone(),
        stack: form.get("stack").to_owned(),
        page: form.get("opened").chars().take(20).collect(),
    };
    {
        let mut recent = RECENT.lock();
        recent.retain(|(_, read, _)| read.elapsed() < MAX_AGE);
        if let Some((.., project)) = recent.iter().find(|(known, ..)| *known == reader) {
            return Ok(Some(project.clone()));
        }
    }
    let Some(stored) = visitor.client().read_project(&reader.stack).await? else { return Ok(None) };
    let is_small = stored.files().map(|(_, size)| size).sum::<u64>() <= MAX_CHECKED_BYTES;
    let project: Project = stored.into();
    if is_small {
        let mut recent = RECENT.lock();
        if recent.len() == MAX_PROJECTS {
            recent.remove(0);
        }
        recent.push((reader, Instant::now(), project.clone()));
    }
    Ok(Some(project))
}
