//! Shares of devices.

use wharf_compose::{Project, to_yaml};

use crate::common::{Files, load_all};

fn load(text: &str) -> Result<Project, String> {
    Ok(load_all(&Files::new([("compose.yaml", text)]), &["compose.yaml"])?.project)
}

#[test]
fn a_share_is_a_number_of_thousandths_and_is_printed_again() {
    let with_share = |share: &str| {
        load(&format!("services: {{a: {{image: a, gpus: [{{count: 1, x-wharf-share: {share}}}]}}}}"))
    };
    for (text, thousandths) in [("0.25", 250), ("0.001", 1), ("0.3333", 333), ("1", 1000)] {
        let project = with_share(text).unwrap();
        let printed = load(&to_yaml(&project).unwrap()).unwrap();
        for project in [project, printed] {
            assert_eq!(project.services["a"].deploy.devices[0].share, Some(thousandths));
        }
    }
    for (text, reason) in [("0", "less than 0.001"), ("25", "between 0 and 1"), ("half", "a number")] {
        let error = with_share(text).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}
