//! Values that nodes write into formats with one entry in each line.

use wharf_model::{ContainerSpec, ServiceSpec};
use wharf_proto::v1;

const FORGED: &str = "web\n127.0.0.7 database";

fn create_container() -> v1::ContainerSpec {
    v1::ContainerSpec { image: "web".to_owned(), ..v1::ContainerSpec::default() }
}

#[test]
fn a_line_break_is_refused_with_the_name_of_its_field() {
    let forged = || FORGED.to_owned();
    let host = v1::HostEntry { name: forged(), address: "127.0.0.8".to_owned() };
    let dns = v1::Dns { search: vec!["lan\u{1b}".to_owned()], ..v1::Dns::default() };
    let options = [("tag".to_owned(), forged())].into();
    let logging = v1::LogConfig { driver: Some("syslog".to_owned()), options, ..v1::LogConfig::default() };
    for (field, container) in [
        ("hostname", v1::ContainerSpec { hostname: Some(forged()), ..create_container() }),
        ("domainname", v1::ContainerSpec { domainname: Some(forged()), ..create_container() }),
        ("extra_hosts", v1::ContainerSpec { extra_hosts: vec![host], ..create_container() }),
        ("dns_search", v1::ContainerSpec { dns: Some(dns), ..create_container() }),
        ("logging.options.tag", v1::ContainerSpec { logging: Some(logging), ..create_container() }),
    ] {
        let error = ContainerSpec::try_from(container).unwrap_err().to_string();
        assert!(error.contains(field) && !error.contains(char::is_control), "{error}");
    }
}

#[test]
fn a_host_name_is_checked_with_the_labels_that_it_inserts() {
    let convert = |site: &str| {
        let hostname = Some("{{.Service.Labels.site}}-{{ .Task.Slot }}".to_owned());
        let container = Some(v1::ContainerSpec { hostname, ..create_container() });
        ServiceSpec::try_from(v1::ServiceSpec {
            labels: [("site".to_owned(), site.to_owned())].into(),
            template: Some(v1::TaskTemplate { container, ..v1::TaskTemplate::default() }),
            ..v1::ServiceSpec::default()
        })
    };
    convert("web").unwrap();
    for site in [FORGED, "web database"] {
        let error = convert(site).unwrap_err().to_string();
        assert!(error.contains("hostname") && error.contains("\"site\""), "{error}");
    }
}
