//! The policy of `unanimo_core::access` covers every method of the `.proto` files.

use prost::Message as _;
use prost_types::FileDescriptorSet;
use unanimo_core::access::Call;
use unanimo_proto::FILE_DESCRIPTOR_SET;

#[test]
fn the_access_policy_covers_every_method() {
    let mut known = Vec::new();
    for file in FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap().file {
        for service in &file.service {
            for method in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                known.push(
                    Call::of_path(&path).unwrap_or_else(|| panic!("{path} is missing from the policy")),
                );
            }
        }
    }
    for call in Call::ALL {
        let is_foreign = matches!(call, Call::Health | Call::Reflection | Call::Page);
        assert_eq!(known.contains(call), !is_foreign, "{call}");
    }
}
