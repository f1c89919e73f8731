//! Generates the Rust code of the .proto files without a protoc binary.

use std::path::PathBuf;

use prost::Message as _;
use prost_types::field_descriptor_proto::Type;
use prost_types::{DescriptorProto, FileDescriptorSet};

/// The protobuf type whose fields stay encoded in the generated structs, and are decoded on demand.
const LIST: &str = ".unanimo.v1.MemberList";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "unanimo/v1/unanimo.proto",
        "unanimo/internal/v1/raft.proto",
        "unanimo/internal/v1/storage.proto",
    ];
    for file in files {
        println!("cargo:rerun-if-changed={file}");
    }
    let mut descriptors = protox::compile(files, ["."])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("unanimo.descriptors.bin"), descriptors.encode_to_vec())?;
    keep_lists_encoded(&mut descriptors);
    let services = tonic_prost_build::configure().codec_path("crate::codec::Codec");
    prost_build::Config::new()
        .bytes(["."])
        .btree_map(["."])
        .service_generator(services.service_generator())
        .compile_fds(descriptors)?;
    Ok(())
}

/// Declares lists of members as `bytes`, which has the same wire format. Most messages repeat the list of an
/// earlier message, and comparing the encoded bytes is ten times as fast as decoding them. If a sender
/// repeats the field, the last list wins; the lists are not merged.
fn keep_lists_encoded(descriptors: &mut FileDescriptorSet) {
    let messages = descriptors
        .file
        .iter_mut()
        .flat_map(|file| &mut file.message_type);
    messages.for_each(keep_lists_of_message_encoded);
}

fn keep_lists_of_message_encoded(message: &mut DescriptorProto) {
    for field in &mut message.field {
        if field.type_name.as_deref() == Some(LIST) {
            field.type_name = None;
            field.set_type(Type::Bytes);
            // A `bytes` field needs this flag to keep the field presence that a message field has by default.
            field.proto3_optional = Some(true);
        }
    }
    message
        .nested_type
        .iter_mut()
        .for_each(keep_lists_of_message_encoded);
}
