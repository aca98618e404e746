//! What restic sees of a draft.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};

use super::{Disk, Node, create_wiki, describe};

fn describe_view(node: &Node) -> BTreeMap<PathBuf, String> {
    let mut files = BTreeMap::new();
    describe(&node.locate_view(), Path::new(""), &mut HashMap::new(), &mut files);
    files
}

#[test]
fn a_view_has_one_moment_and_copies_only_what_changes() {
    for disk in [Disk::Ext4, Disk::Btrfs] {
        let node = create_wiki(disk);
        node.run("touch -d 2001-01-01 uploads/* db/base/1");
        let used = node.count_used_mebibytes();
        let mut upload = node.begin_upload();
        upload.run_round(false).unwrap();
        node.tamper("db/base/1");
        node.run("mv odd even; rm even/pipe; echo a > new; mkdir -p deep/er; ln -f new even/empty");
        upload.run_round(false).unwrap();
        node.run("rm -r deep; echo b > deep; echo c >> new; chmod 750 db");
        upload.run_round(true).unwrap();
        let moment = node.describe();
        upload.finish().unwrap();
        assert_eq!(describe_view(&node), moment);
        assert!(upload.is_streaming() && node.count_used_mebibytes() <= used + 10);
        node.check_links();

        node.run("rm uploads/1; mv uploads/2 uploads/two; echo d >> new; echo e > later");
        node.tamper("db/base/1");
        assert_eq!(describe_view(&node), moment);
        assert!(upload.find_changed().unwrap().is_empty());

        node.tamper("uploads/3");
        assert_eq!(upload.find_changed().unwrap(), ["uploads/3"]);
        upload.repeat(0).unwrap();
        upload.run_round(true).unwrap();
        let moment = node.describe();
        upload.finish().unwrap();
        node.tamper("uploads/3");
        assert_eq!(describe_view(&node), moment);
        assert!(upload.find_changed().unwrap().is_empty());
    }
}
