//! The public items of the first release, commit 48794e0, used as a program may use them. The test passes if it compiles: these functions
//! are never called, so the compiler generates no code for them.
//!
//! The modules are frozen. If a line fails to compile, so may a user's program: fix the library, not the line. Each release adds its items.
//!
//! From `core` and `proto`, the modules list only the types that the other crates re-export or expose in signatures and fields. Values of
//! constants and behaviour are left to other tests. Two exceptions end in `..` although the release allowed exhaustive patterns:
//! `v1::Aborted` and `v1::RegisterRequest` grow with the wire format (see CHANGELOG.md).

#![allow(dead_code, deprecated)]
#![allow(clippy::all, reason = "the release dictates names and signatures")]

use std::panic::{RefUnwindSafe, UnwindSafe};

/// Checks that a type satisfies the bounds.
macro_rules! implements {
    ($type:ty: $($bounds:tt)+) => {{
        fn check<T: $($bounds)+>() {}
        check::<$type>();
    }};
}

/// Checks the public fields of a struct and their types. Without a final `..`, the struct must have no other fields.
macro_rules! fields {
    ($struct:path { $($field:ident: $type:ty,)* .. }) => {
        $(crate::has_type::<$type>(crate::any::<$struct>().$field);)*
    };
    ($struct:path { $($field:ident: $type:ty),* $(,)? }) => {{
        fields!($struct { $($field: $type,)* .. });
        use $struct as Struct;
        let _ = Struct { $($field: crate::any()),* };
    }};
}

/// Checks the variants of an enum and all their fields. Without a final `..`, the enum must have no other variants.
macro_rules! variants {
    ($enum:ident { $($variant:ident $(($($tuple:tt)*))? $({$($named:tt)*})?,)* .. }) => {
        // Fails if the enum has become a type alias.
        #[allow(unused_imports)]
        use $enum::{$($variant as _),*};
        $(variants!($enum::$variant $(($($tuple)*))? $({$($named)*})?);)*
    };
    ($enum:ident { $($variant:ident $(($($tuple:tt)*))? $({$($named:tt)*})?),* $(,)? }) => {
        variants!($enum { $($variant $(($($tuple)*))? $({$($named)*})?,)* .. });
        match crate::any::<$enum>() {
            $($enum::$variant { .. } => {})*
        }
    };
    ($enum:ident::$variant:ident) => {
        let _: $enum = $enum::$variant;
    };
    ($enum:ident::$variant:ident($($type:ty),*)) => {
        let _: fn($($type),*) -> $enum = $enum::$variant;
    };
    ($enum:ident::$variant:ident { $($field:ident: $type:ty),* }) => {
        if let $enum::$variant { $($field),* } = crate::any() {
            $(crate::has_type::<$type>($field);)*
        }
    };
}

// Unformatted, to keep each item on one line.
#[rustfmt::skip]
mod client;
#[rustfmt::skip]
mod core;
#[rustfmt::skip]
mod journal;
#[rustfmt::skip]
mod participant;
#[rustfmt::skip]
mod proto;
#[rustfmt::skip]
mod table;
#[rustfmt::skip]
mod testkit;

/// Shorthand for all stable auto traits.
trait AutoTraits {}

impl<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe> AutoTraits for T {}

fn any<T>() -> T {
    unreachable!("this test is only compiled")
}

/// Checks the type of a value. A parameter of type `T` would also accept values that coerce to it.
fn has_type<T>(_: impl Exactly<T>) {}

trait Exactly<T> {}

impl<T> Exactly<T> for T {}
