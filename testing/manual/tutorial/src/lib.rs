//! The tutorial's `src/lib.rs`.

#![allow(missing_docs)]

include!(concat!(env!("OUT_DIR"), "/src-lib.rs"));
