//! Limits for the lengths of texts in messages.

use std::collections::BTreeMap;
use wharf_model::{NodeDescription, ServiceSpec};
use wharf_proto::{
    convert::{Invalid, convert_network_spec, convert_volume_spec},
    interact::check_interaction,
    v1,
};

#[test]
fn labels_with_a_long_key_or_value_are_rejected() {
    let long = "x".repeat((128 << 10) + 1);
    for (key, value) in [(long.clone(), String::new()), ("key".to_owned(), long)] {
        let labels = BTreeMap::from([(key, value)]);
        let service = v1::ServiceSpec { labels: labels.clone(), ..v1::ServiceSpec::default() };
        let node = v1::NodeDescription { labels: labels.clone(), ..v1::NodeDescription::default() };
        let network = v1::NetworkSpec { labels: labels.clone(), ..v1::NetworkSpec::default() };
        let volume = v1::VolumeSpec { labels: labels.clone(), ..v1::VolumeSpec::default() };
        let run = v1::Run { name: "once".to_owned(), labels, ..v1::Run::default() };
        let run =
            v1::Interaction { what: Some(v1::interaction::What::Run(run)), ..v1::Interaction::default() };
        let errors: [Option<Invalid>; 5] = [
            ServiceSpec::try_from(service).err(),
            NodeDescription::try_from(node).err(),
            convert_network_spec(network).err(),
            convert_volume_spec(volume).err(),
            check_interaction(&run).err(),
        ];
        for error in errors {
            let error = error.expect("the label is too long");
            assert_eq!(error.to_string(), "labels: is longer than 131072 bytes");
        }
    }
}
