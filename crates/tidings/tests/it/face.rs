//! What programs use that were written for a released `tidings`.
//!
//! Every public name is here, with its types and its traits. Nothing of this runs. It only has to compile.

#![allow(dead_code)]

use std::panic::{RefUnwindSafe, UnwindSafe};

use serde::{Serialize, de::DeserializeOwned};
use tidings::Error;

/// Lists types as programs know them. Each has these traits and `Debug`, and can go to other threads.
///
/// A program may name all fields of a struct, and match all variants of an enum. So one more would break it.
/// Where more may come, the type is `non_exhaustive`, and its list ends with `..`.
macro_rules! released {
    ($(#[has($($trait:path),*)] $kind:ident $name:ident $parts:tt)+) => { $(
        const _: fn() = || {
            fn has<T: std::fmt::Debug + Send + Sync + Unpin + 'static $(+ $trait)*>() {}
            has::<$name>();
        };
        taken_apart!($kind $name $parts);
    )+ };
}

macro_rules! taken_apart {
    (struct $name:ident ;) => {
        const _: $name = $name;
    };
    (struct $name:ident ($only:ty)) => {
        const _: fn($only) -> $name = $name;
        const _: fn($name) -> $only = |$name(only)| only;
    };
    (struct $name:ident { $($field:ident: $type:ty),+ }) => {
        const _: fn($name) = |$name { $($field),+ }| { $(let _: $type = $field;)+ };
    };
    (struct $name:ident { $($field:ident: $type:ty,)* .. }) => {
        const _: fn($name) = |$name { $($field,)* .. }| { $(let _: $type = $field;)* };
    };
    (enum $name:ident { $($variant:ident $(($only:ty))? $({ $($field:ident: $type:ty),+ })?),+ }) => {
        $(variant!($name $variant $(($only))? $({ $($field: $type),+ })?);)+
        const _: fn($name) = |any| match any { $($name::$variant { .. } => {})+ };
    };
    (enum $name:ident { $($variant:ident $(($only:ty))? $({ $($field:ident: $type:ty),+ })?,)+ .. }) => {
        $(variant!($name $variant $(($only))? $({ $($field: $type),+ })?);)+
    };
}

macro_rules! variant {
    ($name:ident $variant:ident) => {
        const _: $name = $name::$variant;
    };
    ($name:ident $variant:ident ($only:ty)) => {
        const _: fn($only) -> $name = $name::$variant;
    };
    ($name:ident $variant:ident { $($field:ident: $type:ty),+ }) => {
        const _: fn($($type),+) -> $name = |$($field),+| $name::$variant { $($field),+ };
    };
}

mod administration;
mod errors;
mod events;
mod limits;
mod nodes;
mod services;
mod state;
mod status;
mod topics;

/// Programs keep such values where panics are caught.
trait Caught: UnwindSafe + RefUnwindSafe {}
impl<T: UnwindSafe + RefUnwindSafe> Caught for T {}

/// Programs write such values, and read them back.
trait Stored: Serialize + DeserializeOwned {}
impl<T: Serialize + DeserializeOwned> Stored for T {}

fn gives<T>(_: T) {}

fn lists<T>(_: impl Iterator<Item = T> + Send) {}

/// Programs await it in tasks, which move from thread to thread.
fn awaits<T>(_: impl Future<Output = T> + Send) {}

fn tries<T>(_: impl Future<Output = Result<T, Error>> + Send) {}
