//! The tutorial's `src/main.rs`.

include!(concat!(env!("OUT_DIR"), "/src-main.rs"));
