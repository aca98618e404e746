//! `wharf volume resolve`: chooses between the versions of files that both a container and the project have
//! changed.

use super::copies::run_job;
use crate::{cli::KeptVersion, client::Client, failure::Result, output::print_sentence};
use wharf_proto::v1::{ResolveConflicts, VolumeJobRequest, volume_job_request::What};

pub(super) async fn resolve(client: &Client, name: String, keep: KeptVersion) -> Result<()> {
    let result = match keep {
        KeptVersion::Container => format!("{name} keeps the files of its containers"),
        KeptVersion::Project => {
            format!(
                "{name} has the files of the project; restart the services that read them only at their start"
            )
        }
    };
    let what = Some(What::ResolveConflicts(ResolveConflicts { takes_project: keep == KeptVersion::Project }));
    run_job(client, VolumeJobRequest { names: vec![name], what, ..VolumeJobRequest::default() }).await?;
    print_sentence(&result)
}
