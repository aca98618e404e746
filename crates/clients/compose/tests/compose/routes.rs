//! The long form of the key `x-wharf-route`.

use crate::common::{Files, load_all};
use std::path::Path;
use wharf_compose::{LoadInput, convert::check_route_passwords, load_outline};

/// Returns the label with the routes, and the paths of the service's secrets.
fn load(value: &str, keys: &str) -> Result<(String, Vec<String>), String> {
    let text = format!(
        "services: {{web: {{image: web, x-wharf-route: {value}, {keys}}}}}\nsecrets: {{door: {{external: true}}}}"
    );
    let loaded = load_all(&Files::new([("compose.yaml", text.as_str())]), &["compose.yaml"])?;
    let web = &loaded.project.services["web"];
    Ok((
        web.deploy.labels["wharf.route"].clone(),
        web.secrets.iter().map(|used| used.target.clone()).collect(),
    ))
}

#[test]
fn www_adds_a_redirect_from_the_other_name() {
    for (route, added) in [
        ("shop.org:80", "www.shop.org?redirect=shop.org"),
        ("www.shop.org", "shop.org?redirect=www.shop.org"),
        ("http://shop.org:80/app/", "http://www.shop.org/app?redirect=shop.org"),
    ] {
        assert_eq!(
            load(&format!("{{route: '{route}', www: true}}"), "").unwrap().0,
            format!("{route},{added}")
        );
    }
    for route in ["*.shop.org", "192.0.2.1"] {
        assert!(
            load(&format!("{{route: '{route}', www: true}}"), "").unwrap_err().contains("needs a host name")
        );
    }
}

#[test]
fn the_service_gets_the_secret_with_the_password_once() {
    let routes = "[{route: a.org, password_secret: door}, b.org, {route: c.org, password_secret: door}]";
    for (keys, path) in [("", "/run/secrets/door"), ("secrets: [{source: door, target: /key}]", "/key")] {
        let label = format!("a.org?password-file={path},b.org,c.org?password-file={path}");
        assert_eq!(load(routes, keys), Ok((label, vec![path.to_owned()])));
    }
}

#[test]
fn a_slip_with_the_password_is_an_error_that_does_not_repeat_it() {
    for (keys, cause) in [
        ("password: hunter2", "password_secret"),
        ("pasword_secret: door", "did you mean"),
        ("password_secret: hunter2", "not the name of a declared secret"),
        ("password_secret: ''", "not the name of a declared secret"),
    ] {
        for value in [format!("{{route: a.org, {keys}}}"), format!("[{{route: a.org, {keys}}}]")] {
            let error = load(&value, "").unwrap_err();
            // Errors quote their line of the file, where users usually have only the name of a variable.
            let mut own_lines = error.lines().filter(|line| !line.contains("| services:"));
            assert!(error.contains(cause) && !own_lines.any(|line| line.contains("hunter2")), "{error}");
        }
    }
}

#[test]
fn a_password_is_needed_only_for_an_apply_and_must_then_be_usable() {
    let text = "services: {web: {image: web, x-wharf-route: {route: a.org, password_secret: door}}}
secrets: {door: {environment: DOOR}}";
    let files = vec!["compose.yaml".into()];
    let input =
        LoadInput { files, working_dir: "/srv".into(), env_files: Some(Vec::new()), ..LoadInput::default() };
    assert!(wharf_compose::load(&input, &|_: &Path| Ok(text.as_bytes().to_vec())).is_err());
    let project = load_outline(&input, &|_: &Path| Ok(text.as_bytes().to_vec())).unwrap().project;
    for (content, is_usable) in [("", false), (" \n", false), ("a\nb", false), ("a b\n", true)] {
        let checked = check_route_passwords(&project, |_| Some(content.as_bytes()));
        assert_eq!(checked.is_ok(), is_usable, "{content:?}");
    }
    check_route_passwords(&project, |_| None).unwrap();
}
