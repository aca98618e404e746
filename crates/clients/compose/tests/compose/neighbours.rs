//! The keys `x-wharf-priority` and `x-wharf-affinity`.

use wharf_compose::to_yaml;
use wharf_model::{Affinity, Distance, Placement};

use crate::common::{Files, load_all, load_project};

/// Returns the placement of a service with this section `deploy`, which must survive printing.
fn load(deploy: &str) -> Result<Placement, String> {
    let others = "db: {image: db}, tool: {image: tool, depends_on: [web]}";
    let text = format!("services: {{{others}, web: {{image: web, deploy: {deploy}}}}}");
    let project = load_all(&Files::new([("compose.yaml", text.as_str())]), &["compose.yaml"])?.project;
    let placement = project.services["web"].deploy.placement.clone();
    assert_eq!(load_project(&to_yaml(&project).unwrap()).services["web"].deploy.placement, placement);
    Ok(placement)
}

#[test]
fn a_priority_comes_from_the_key_or_the_label() {
    for (deploy, priority) in [
        ("{}", 0),
        ("{placement: {x-wharf-priority: -1000}}", -1000),
        ("{labels: [wharf.priority=7]}", 7),
        ("{labels: {wharf.priority: 7}, placement: {x-wharf-priority: 1000}}", 1000),
    ] {
        assert_eq!(load(deploy).unwrap().priority, priority, "{deploy}");
    }
    for value in ["1001", "high", "0.5"] {
        let error = load(&format!("{{placement: {{x-wharf-priority: {value}}}}}")).unwrap_err();
        assert!(error.contains("a whole number from -1000 to 1000"), "{error}");
    }
}

#[test]
fn affinities_name_other_services() {
    let load_rules = |rules: &str| load(&format!("{{placement: {{x-wharf-affinity: [{rules}]}}}}"));
    assert_eq!(
        load_rules("{near: db}, {far: blog/web, required: false}").unwrap().affinities,
        [Affinity::new(Distance::Near, "db", true), Affinity::new(Distance::Far, "blog/web", false)]
    );
    let too_many = ["{far: db}"; 33].join(", ");
    for (rules, expected) in [
        ("{near: dbs}", "there is no service \"dbs\""),
        ("{far: web}", "max_replicas_per_node: 1"),
        ("{near: tool}", "services depend on each other"),
        ("{near: db, far: tool}", "needs either near or far"),
        ("{required: true}", "needs either near or far"),
        ("{near: db}, {far: db}", "both near and far from db"),
        (too_many.as_str(), "more than 32 entries"),
    ] {
        let error = load_rules(rules).unwrap_err();
        assert!(error.contains(expected), "{rules}: {error}");
    }
    let error = load("{mode: global, placement: {x-wharf-affinity: [{far: db}]}}").unwrap_err();
    assert!(error.contains("choose its nodes with constraints"), "{error}");
}
