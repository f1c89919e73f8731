//! The binding to openraft: its type parameters, its async runtime, and the conversion of its types to
//! protobuf.

pub(super) mod convert;
pub(super) mod runtime;
pub(super) mod type_config;
