//! `wharf volume resolve`: chooses between the versions of files that both a container and the project have
//! changed.

use super::copies::run_job;
use crate::{cli::KeptVersion, client::Client, failure::Result, output::print_sentence};
use wharf_proto::v1::{ResolveConflicts, VolumeJobRequest, volume_job_request::What};

pub(super) async fn resolve(client: &Client, name: String, keep: KeptVersion) -> Result<()> {
    let what = Some(What::ResolveConflicts(ResolveConflicts { takes_project: keep == KeptVersion::Project }));
    let request = VolumeJobRequest { names: vec![name.clone()], what, ..VolumeJobRequest::default() };
    let result = match (keep, run_job(client, request).await?.awaits_apply) {
        (KeptVersion::Container, false) => format!("{name} keeps the files of its containers"),
        (KeptVersion::Container, true) => {
            format!("{name} keeps the files of its containers; now apply the stack again")
        }
        (KeptVersion::Project, false) => {
            format!(
                "{name} has the files of the project; restart the services that read them only at their start"
            )
        }
        (KeptVersion::Project, true) => {
            format!("{name} gets the files of the project when you apply the stack again")
        }
    };
    print_sentence(&result)
}
