//! What build.rs generates.

#![allow(dead_code, clippy::enum_variant_names)]

pub mod shared {
    tonic::include_proto!("orbit.shared");
}
pub mod transactions {
    tonic::include_proto!("orbit.transactions");
}
pub mod consensus {
    tonic::include_proto!("orbit.consensus");
}
pub mod rows {
    tonic::include_proto!("rows");
}
