//! Results of builds that other builds of the same client use as build contexts, such as `target:` in bake
//! files and `service:` in Compose files. A client gets each result as a definition in BuildKit's own
//! language (LLB), and passes it to the next build. Wharf's definitions contain only the id of the build.

use prost::Message;
use sha2::{Digest, Sha256};

use super::api::frontend::{Definition, Input, Operation, Properties, Source};

/// Start of the identifier of a result, before the id of the build.
const PREFIX: &str = "wharf-build://";

/// Returns the definition that represents the result of a build.
pub(super) fn encode(build: &str) -> Definition {
    let source = Source { identifier: format!("{PREFIX}{build}") };
    let source = Operation { source: Some(source), ..Operation::default() }.encode_to_vec();
    let digest = format!("sha256:{}", hex::encode(Sha256::digest(&source)));
    // Protocol: the last operation only refers to the operation that has the result.
    let last = Operation { inputs: vec![Input { digest: digest.clone() }], ..Operation::default() };
    Definition {
        operations: vec![source.into(), last.encode_to_vec().into()],
        properties: [(digest, Properties {})].into(),
    }
}

/// Returns the id of the build whose result a definition represents, or `None` for other definitions.
pub(super) fn decode(definition: &Definition) -> Option<String> {
    let [source, _] = definition.operations.as_slice() else { return None };
    let source = Operation::decode(source.clone()).ok()?.source?;
    source.identifier.strip_prefix(PREFIX).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn definitions_represent_builds() {
        let definition = encode("b1");
        assert_eq!(decode(&definition).as_deref(), Some("b1"));
        let last = Operation::decode(definition.operations[1].clone()).unwrap();
        assert!(definition.properties.contains_key(&last.inputs[0].digest));
        let source = Source { identifier: "docker-image://busybox".to_owned() };
        let source = Operation { source: Some(source), ..Operation::default() }.encode_to_vec();
        for operations in [vec![], vec!["x".into(), "y".into()], vec![source.into(), "".into()]] {
            assert_eq!(decode(&Definition { operations, ..Definition::default() }), None);
        }
    }
}
