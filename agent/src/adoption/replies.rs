//! Sends the answers of a step. The client may have gone, which never fails the step.

use tokio::sync::mpsc;
use wharf_proto::v1::adoption_reply::Reply;
use wharf_proto::v1::stream_data::Data;
use wharf_proto::v1::{AdoptionRecord, AdoptionRecords, AdoptionReply, NoArguments, StreamData};

use crate::worker::stream_data;

pub(super) struct Replies(mpsc::Sender<StreamData>);

impl Replies {
    pub(super) fn new(sender: mpsc::Sender<StreamData>) -> Self {
        Replies(sender)
    }

    /// Logs a line, and shows it to the user. It does not wait for a slow client, while sites may be down.
    pub(super) fn note(&self, line: String) {
        tracing::info!("adoption: {line}");
        let _ = self.0.try_send(wrap(Reply::Progress(line)));
    }

    pub(super) async fn send(&self, reply: Reply) {
        let _ = self.0.send(wrap(reply)).await;
    }

    pub(super) async fn send_record(&self, record: AdoptionRecord) {
        self.send(Reply::Record(AdoptionRecords { records: vec![record] })).await;
    }

    /// Says that the step has succeeded.
    pub(super) async fn finish(self) {
        let _ = self.0.send(stream_data(Data::AdoptionDone(NoArguments {}))).await;
    }
}

fn wrap(reply: Reply) -> StreamData {
    stream_data(Data::Adoption(AdoptionReply { reply: Some(reply) }))
}
