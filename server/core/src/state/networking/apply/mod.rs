//! The commands that change addresses and the ingress.

mod addresses;
mod ingress;
