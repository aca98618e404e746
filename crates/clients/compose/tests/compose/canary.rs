//! The key `x-wharf-canary`.

use wharf_model::{Canary, ids::Millis};

use crate::common::{Files, load_all};

fn load(value: &str) -> Result<Canary, String> {
    let text = format!("services: {{web: {{image: web, deploy: {{x-wharf-canary: {value}}}}}}}");
    let loaded = load_all(&Files::new([("compose.yaml", text.as_str())]), &["compose.yaml"])?;
    Ok(loaded.project.services["web"].deploy.canary.unwrap())
}

#[test]
fn a_text_is_the_share_and_needs_its_sign() {
    assert_eq!(load("5%"), Ok(Canary { share: 5, ..Canary::default() }));
    assert_eq!(load("{}"), Ok(Canary::default()));
    let expected =
        Canary { share: 0, blue_green: true, duration: Millis(90_000), min_requests: 7, auto_promote: false };
    assert_eq!(
        load("{share: 0%, blue_green: true, duration: 90s, min_requests: 7, auto_promote: false}"),
        Ok(expected)
    );
    for value in ["10", "51%", "0.5%", "-1%", "{share: all}"] {
        assert!(load(value).unwrap_err().contains("a whole percentage from 0% to 50%"), "{value}");
    }
}
