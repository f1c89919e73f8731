//! Generates the Rust code of the .proto files without a protoc binary.

use std::path::PathBuf;

use prost::Message as _;
use prost_build::{Service, ServiceGenerator};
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
    prost_build::Config::new()
        .bytes(["."])
        .btree_map([".unanimo.v1.CommitTransactionRequest.receipts"])
        .service_generator(Box::new(CompatibleServices))
        .compile_fds(descriptors)?;
    Ok(())
}

/// Generates tonic's clients and servers. `GetBranch`, `Probe` and all calls of `Admin` answer
/// `UNIMPLEMENTED` by default, so that implementations of 0.1.0's server traits compile.
struct CompatibleServices;

impl ServiceGenerator for CompatibleServices {
    fn generate(&mut self, service: Service, code: &mut String) {
        let (start, name) = (code.len(), service.name.clone());
        tonic_prost_build::configure()
            .codec_path("crate::codec::Codec")
            .generate_default_stubs(name == "Admin")
            .service_generator()
            .generate(service, code);
        // tonic's default stubs would remove the associated type `ExchangeStream`, which implementations of
        // `Participant` define.
        if name == "Participant" {
            add_default_stub(code, start, "get_branch");
            add_default_stub(code, start, "probe");
        }
    }
}

/// Gives a body to the declaration of a server trait's method that follows `start`.
fn add_default_stub(code: &mut String, start: usize, method: &str) {
    let find = |from: usize, text: &str| match code[from..].find(text) {
        Some(offset) => from + offset,
        None => panic!("the generated server trait lacks `{text}`"),
    };
    let end = find(
        find(find(start, "pub trait "), &format!("async fn {method}(")),
        ";",
    );
    code.replace_range(
        end..=end,
        &format!("{{ Err(tonic::Status::unimplemented(\"this server does not implement {method}\")) }}"),
    );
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
