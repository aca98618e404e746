//! Judges what a database finds at its path with each start: its last write, no other writer, and no image
//! that nobody has asked for. It knows only the disks, and nothing of the cluster's records.

/// Write with which a program begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// Text that no other write has.
    pub text: String,
    pub tag: String,
    pub build: usize,
}

/// Start of a program that writes.
pub struct Start {
    /// Last text that it has found at its path.
    pub found: Option<String>,
    /// Running tasks of other services that can write to the same data.
    pub rivals: Vec<String>,
    pub write: Write,
}

/// What a person has asked for in one step, and has been told.
#[derive(Default)]
pub struct Consent {
    /// True if the step chooses other data, and its plan has warned of that. It covers one switch, so a
    /// rollback cannot switch again.
    pub takes_other_data: bool,
    /// Tag that the applied file names.
    pub tag: Option<String>,
    /// True if the file lets the service take later builds of its tag.
    pub follows_tag: bool,
    /// True for an undo, which names the earlier image in its plan.
    pub takes_any_image: bool,
}

/// Rule that a start has broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Breach {
    TwoWriters,
    OtherData,
    OtherImage,
    /// The database does not run, although nothing prevents that.
    Outage,
}

#[derive(Default)]
pub struct Ledger {
    writes: Vec<Write>,
    /// Number of the writes before the present cluster, which cannot know their images.
    forgotten: usize,
}

impl Ledger {
    pub fn count_writes(&self) -> usize {
        self.writes.len()
    }

    pub fn begin_new_cluster(&mut self) {
        self.forgotten = self.writes.len();
    }

    pub fn find_last_text(&self) -> Option<&str> {
        self.writes.last().map(|last| last.text.as_str())
    }

    /// Records a start. Starts must come in their order.
    pub fn record(&mut self, start: Start, consent: &mut Consent) -> Result<(), (Breach, String)> {
        let Start { found, rivals, write } = start;
        if !rivals.is_empty() {
            return Err((Breach::TwoWriters, format!("{} beside {rivals:?}", write.text)));
        }
        let last = self.writes.last().map(|last| &last.text);
        if found.as_ref() != last && !std::mem::take(&mut consent.takes_other_data) {
            return Err((Breach::OtherData, format!("{} finds {found:?} instead of {last:?}", write.text)));
        }
        if let Some(earlier) =
            self.writes[self.forgotten..].iter().find(|earlier| Some(&earlier.text) == found.as_ref())
        {
            let is_same = (&earlier.tag, earlier.build) == (&write.tag, write.build);
            let is_asked = if earlier.tag == write.tag {
                consent.follows_tag && earlier.build < write.build
            } else {
                consent.tag.as_ref() == Some(&write.tag)
            };
            if !is_same && !is_asked && !consent.takes_any_image {
                return Err((Breach::OtherImage, format!("{} on the data of {}", write.text, earlier.text)));
            }
        }
        self.writes.push(write);
        Ok(())
    }
}
