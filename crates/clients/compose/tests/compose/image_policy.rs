//! The key `x-wharf-update`.

use wharf_model::ImagePolicy;

use crate::common::{Files, load_all};

fn load(image: &str, value: &str) -> Result<ImagePolicy, String> {
    let text = format!("services: {{web: {{image: '{image}', x-wharf-update: {value}}}}}");
    let loaded = load_all(&Files::new([("compose.yaml", text.as_str())]), &["compose.yaml"])?;
    Ok(loaded.project.services["web"].image_policy.clone().unwrap())
}

#[test]
fn a_text_is_short_for_follow() {
    assert_eq!(load("web", "digest"), Ok(ImagePolicy::default()));
    assert_eq!(load("web:1.10.2", "1.10").unwrap().follow, "1.10");
    let policy = load("web", "{min_age: 3d, interval: 1h30m}").unwrap();
    assert_eq!((&*policy.follow, policy.min_age.0, policy.interval.0), ("digest", 259_200_000, 5_400_000));
}

#[test]
fn errors_name_their_key() {
    for (value, expected) in [
        ("newest", "x-wharf-update: \"newest\" is no range of versions"),
        ("^1", "has a range, but the tag \"latest\" is no version"),
        ("{interval: 10ms}", "interval: must be between a second and a year"),
        ("{min_age: soon}", "min_age: \"soon\" is no duration"),
        ("{window: '2-4'}", "window: is not a valid schedule"),
        ("{time_zone: Mars}", "time_zone: is not a known time zone"),
    ] {
        let error = load("localhost:5000/web", value).unwrap_err();
        assert!(error.contains(expected), "{value}: {error}");
    }
}

#[test]
fn a_range_warns_about_a_tag_that_can_have_no_successor() {
    for (tag, count) in
        [("2026.1.30-4f9c1d7", 1), ("1.2-20260130", 1), ("4.0.9-ls210", 0), ("1.2-alpine3.20", 0)]
    {
        let text = format!("services: {{web: {{image: 'web:{tag}', x-wharf-update: '*'}}}}");
        let loaded = load_all(&Files::new([("compose.yaml", text.as_str())]), &["compose.yaml"]).unwrap();
        let warnings =
            loaded.warnings.iter().filter(|warning| warning.to_string().contains("no higher versions"));
        assert_eq!(warnings.count(), count, "{tag}");
    }
}
