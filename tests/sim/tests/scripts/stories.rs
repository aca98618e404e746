//! Generates stories in which a user edits a project with a database, for each kind of storage. The ledger
//! judges each start of the database. A failure prints the story as a script.

use crate::{
    disk::{Location, Storage},
    ledger::{Breach, Consent, Ledger},
    script,
    session::Session,
    story_project::{Edit, NewBuild, Project, StorageKind},
};
use fastrand::Rng;
use std::{collections::BTreeMap, env, mem};
use wharf_proto::v1::PlannedNote;

const DEFAULT_SEEDS: u64 = 24;
const CHAPTERS: usize = 6;
const NODES: [&str; 3] = ["a1", "a2", "a3"];

pub type Outcome = Result<(), (Breach, String)>;

pub struct Story {
    pub session: Session,
    rng: Rng,
    project: Project,
    ledger: Ledger,
    /// True if the files may name other data than the database has, as after an undo or a refusal.
    has_other_data_in_files: bool,
}

impl Story {
    pub fn new(kind: StorageKind, seed: u64) -> Self {
        Story {
            session: Session::new().expect("a temporary directory can be written"),
            rng: Rng::with_seed(seed),
            project: Project::new(kind),
            ledger: Ledger::default(),
            has_other_data_in_files: false,
        }
    }

    pub async fn begin(&mut self) -> Outcome {
        let nodes = NODES.map(|node| format!("node {node}\n")).concat();
        let push = self.project.format_push(NewBuild::Good);
        self.run(&format!("{nodes}image web:good\nimage web:broken --exit 1\n{push}")).await;
        self.apply(/* has_failing_web */ false).await
    }

    async fn tell(&mut self) -> Outcome {
        self.begin().await?;
        for _ in 0..CHAPTERS {
            match self.rng.u8(..13) {
                0 => self.undo("").await?,
                1 => self.remove_and_apply().await?,
                2 => {
                    let node = NODES[self.rng.usize(..NODES.len())];
                    self.reboot(node).await?;
                }
                3 => {
                    let build = NewBuild::ALL[self.rng.usize(..NewBuild::ALL.len())];
                    self.update_unattended(build).await?;
                }
                4 => {
                    let mut nodes = NODES;
                    self.rng.shuffle(&mut nodes);
                    self.replace_cluster(nodes).await?;
                    // The data is in a named volume now, which the stories of that kind cover.
                    if self.project.kept_volume.is_some() {
                        return Ok(());
                    }
                }
                _ => self.edit_and_apply().await?,
            }
        }
        // The other chapters know only one stack, so a split comes last.
        if self.rng.u8(..3) == 0 {
            let options = if self.rng.bool() { " --detach" } else { "" };
            self.split(options).await?;
        }
        Ok(())
    }

    pub async fn run(&mut self, steps: &str) {
        let Ok(lines) = script::parse(steps) else { panic!("the steps are invalid:\n{steps}") };
        self.session.output += &steps
            .lines()
            .filter(|line| line.starts_with(' '))
            .fold(String::new(), |contents, line| contents + line + "\n");
        if let Err(fault) = self.session.run_lines(&lines).await {
            panic!("{}\n{}", self.session.output, fault.message);
        }
    }

    /// Returns whether the last plan has warned about data.
    fn has_warned(&self) -> bool {
        self.session.notes.iter().any(|note: &PlannedNote| {
            matches!(note.kind.as_str(), "data" | "deleted-volume") && note.is_warning
        })
    }

    fn choose_edits(&mut self) -> Vec<Edit> {
        (0..self.rng.u8(1..=2)).map(|_| Edit::choose(&mut self.rng)).collect()
    }

    pub async fn edit(&mut self, edits: &[Edit]) {
        for &edit in edits {
            self.has_other_data_in_files |= edit == Edit::ChangeMount;
            let pushes = self.project.edit(edit);
            self.run(&pushes).await;
        }
    }

    async fn edit_and_apply(&mut self) -> Outcome {
        let (edits, has_failing_web) = (self.choose_edits(), self.rng.u8(..3) == 0);
        self.edit(&edits).await;
        self.apply(has_failing_web).await
    }

    pub async fn apply(&mut self, has_failing_web: bool) -> Outcome {
        self.project.has_failing_web = has_failing_web;
        self.run(&format!("{}apply\n", self.project.format_file())).await;
        let mut has_warned = self.has_warned();
        if self.project.kind == StorageKind::Image && self.has_other_data_in_files {
            // The file does not show that the path has moved, so a warning is not enough.
            has_warned = self.session.was_refused;
        }
        // The database of the stories tolerates a second server, which its user has to say.
        if self.session.was_refused && (self.has_other_data_in_files || self.project.replicas > 1) {
            self.run("apply --accept-loss --quiet\n").await;
        }
        let consent = Consent {
            takes_other_data: self.has_other_data_in_files && has_warned,
            tag: Some(self.project.format_tag()),
            follows_tag: self.project.follows_tag,
            takes_any_image: false,
        };
        // A rollback may come before the database has started on the data that the files name.
        self.has_other_data_in_files &= self.project.has_failing_web;
        assert!(!self.session.was_refused, "a harmless change is refused:\n{}", self.session.output);
        self.judge(consent)
    }

    pub async fn undo(&mut self, options: &str) -> Outcome {
        self.run(&format!("undo {}{options}\n", self.project.stack)).await;
        self.has_other_data_in_files = true;
        self.judge(Consent {
            takes_other_data: self.has_warned(),
            takes_any_image: true,
            ..Consent::default()
        })
    }

    async fn remove_and_apply(&mut self) -> Outcome {
        // Without waiting, the next apply meets tasks that are still stopping.
        let detach = if self.rng.bool() { " --detach" } else { "" };
        self.run(&format!("down {}{detach}\n", self.project.stack)).await;
        if self.rng.bool() {
            self.project.stack.push('x');
            // As under Compose, the names of volumes begin with that of the stack. The user has done this
            // on purpose, and only an absolute path has to follow.
            if self.project.kind != StorageKind::Absolute {
                self.ledger = Ledger::default();
            }
        } else {
            let edits = self.choose_edits();
            self.edit(&edits).await;
        }
        // A first release has nothing to return to.
        self.apply(/* has_failing_web */ false).await
    }

    /// Reboots a node, whose disk with the absolute paths comes late.
    pub async fn reboot(&mut self, node: &str) -> Outcome {
        self.run(&format!("lose {node}\nunmount {node}\nreturn {node}\nmount {node}\n")).await;
        self.judge(Consent::default())
    }

    /// Lets the database follow its tag, under which `build` then appears. A good build follows, which the
    /// user applies.
    pub async fn update_unattended(&mut self, build: NewBuild) -> Outcome {
        self.project.follows_tag = true;
        self.apply(/* has_failing_web */ false).await?;
        self.run(&format!("{}update-images\n", self.project.format_push(build))).await;
        let must_stop = build == NewBuild::Moved && self.project.kind == StorageKind::Image;
        let has_updated = !self.session.cluster.starts.is_empty();
        self.record_starts(Consent { follows_tag: true, ..Consent::default() })?;
        assert!(has_updated || must_stop, "a harmless update does not begin:\n{}", self.session.output);
        self.run(&self.project.format_push(NewBuild::Good)).await;
        self.apply(/* has_failing_web */ false).await?;
        self.project.follows_tag = false;
        Ok(())
    }

    /// Loses all controllers. The nodes join a new cluster in this order, and the user applies again.
    pub async fn replace_cluster(&mut self, nodes: [&str; 3]) -> Outcome {
        // The files are then all that names the data.
        self.apply(/* has_failing_web */ false).await?;
        let usual = format!("{}_{}_", self.project.stack, self.project.get_database());
        let under_earlier_name = match &self.locate_last_write().storage {
            Storage::Volume(name) if self.project.kind == StorageKind::Image && !name.starts_with(&usual) => {
                Some(name.clone())
            }
            _ => None,
        };
        self.run(&format!("new-cluster {}\nwait 10s\n", nodes.join(" "))).await;
        self.ledger.begin_new_cluster();
        // Nothing ties the volume of a renamed service to it any more, so the plan has to name the mount.
        if let Some(name) = under_earlier_name {
            self.run("apply\n").await;
            let advice = format!("\"name: {name}\"");
            if self.session.was_refused && self.session.output.contains(&advice) {
                self.project.kept_volume = Some(name);
            }
        }
        self.apply(/* has_failing_web */ false).await
    }

    /// Gives the database a stack of its own, and then removes the first stack.
    pub async fn split(&mut self, options: &str) -> Outcome {
        self.apply(/* has_failing_web */ false).await?;
        let files = self.project.format_split(self.locate_last_write());
        self.run(&format!("{files}apply -f web.yaml --accept-loss{options}\napply -f data.yaml\n")).await;
        assert!(!self.session.was_refused, "a split is refused:\n{}", self.session.output);
        self.run(&format!("down {}\n", self.project.stack)).await;
        self.judge(Consent { tag: Some(self.project.format_tag()), ..Consent::default() })
    }

    fn locate_last_write(&self) -> &Location {
        let text = self.ledger.find_last_text().expect("the database has started");
        let mut machines = self.session.cluster.machines.values();
        machines.find_map(|machine| machine.disk.find_text(text)).expect("a disk has the write")
    }

    fn record_starts(&mut self, mut consent: Consent) -> Outcome {
        let starts = mem::take(&mut self.session.cluster.starts);
        starts.into_iter().try_for_each(|start| self.ledger.record(start, &mut consent))
    }

    fn judge(&mut self, consent: Consent) -> Outcome {
        self.record_starts(consent)?;
        let machines = self.session.cluster.machines.values();
        let mut containers = machines.flat_map(|machine| machine.containers.values());
        if containers.any(|container| container.is_running() && container.image.writes.is_some()) {
            return Ok(());
        }
        self.session.output += &crate::text::format_list(&self.session.cluster, script::List::Problems);
        Err((Breach::Outage, "no task of the database runs".to_owned()))
    }
}

fn read_number(variable: &str, default: u64) -> u64 {
    env::var(variable).map_or(default, |text| text.parse().expect("seeds are numbers"))
}

#[test]
fn a_database_finds_its_last_write_whatever_its_user_edits() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let first = read_number("WHARF_SIM_FIRST", 0);
    let seeds = first..first + read_number("WHARF_STORY_SEEDS", DEFAULT_SEEDS);
    let mut failures: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    let mut shortest: Option<String> = None;
    for seed in seeds {
        let kind = StorageKind::ALL[usize::try_from(seed % 4).unwrap()];
        let mut story = Story::new(kind, seed);
        let Err((breach, detail)) = runtime.block_on(story.tell()) else {
            assert!(story.ledger.count_writes() > 0, "seed {seed} has started no database");
            continue;
        };
        failures.entry(format!("{breach:?} with {kind:?}")).or_default().push(seed);
        let report = format!("{}\nseed {seed}: {breach:?}: {detail}", story.session.output);
        shortest = shortest.into_iter().chain([report]).min_by_key(String::len);
    }
    let advice = "to repeat one: WHARF_SIM_FIRST=SEED WHARF_STORY_SEEDS=1";
    assert!(failures.is_empty(), "{}\nseeds: {failures:?}; {advice}", shortest.unwrap_or_default());
}
