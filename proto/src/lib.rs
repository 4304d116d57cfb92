//! Types that all minijob programs share: identifiers, units, the data [`model`], the [`wire`] protocol, the
//! operations of the [`api`], their documents ([`view`]) and [`error`]s.
//!
//! The `grpc` feature adds the tonic service stubs and the conversions to and from `tonic::Status`. Without it, this crate
//! does not depend on an async runtime.
#![forbid(unsafe_code)]

pub mod api;
pub mod catalog;
pub mod encoding;
pub mod error;
pub mod framing;
pub mod fs;
pub mod history;
pub mod ids;
pub mod images;
pub mod ingress;
pub mod key;
pub mod links;
pub mod model;
pub mod names;
pub mod panic;
pub mod record;
pub mod search;
pub mod signals;
pub mod text;
pub mod time;
pub mod token;
pub mod units;
pub mod view;
pub mod volumes;
pub mod wire;
