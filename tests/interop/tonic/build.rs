//! Generates messages and services from the protos of the project; protox stands in for protoc.

use std::{error::Error, path::Path};

const FILES: [&str; 5] = [
    "orbit/shared/connection.proto",
    "orbit/shared/health.proto",
    "orbit/transactions/transaction.proto",
    "orbit/consensus/consensus.proto",
    "rows.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let protos = here.join("../../../protos");
    println!("cargo:rerun-if-changed={}", protos.join("orbit").display());
    println!("cargo:rerun-if-changed=rows.proto");
    let descriptors = protox::compile(FILES, [protos.as_path(), here])?;
    tonic_prost_build::configure().compile_fds(descriptors)?;
    Ok(())
}
