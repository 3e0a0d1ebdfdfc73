//! `orbit-peer serve [OPTIONS]` and `orbit-peer VERB TARGET [OPTIONS]`: what happens comes as lines of JSON.
//!
//! The server behaves as a node of Orbit-RS does, and runs until its standard input is closed. Each verb of the client
//! is one short conversation; a call that fails is an event, and the exit code says only whether the line was understood.

// Messages may get new fields, of which an Orbit-RS node knows nothing.
#![allow(clippy::needless_update)]

mod client;
mod events;
mod lag;
mod options;
mod proto;
mod raft;
mod rows;
mod server;
mod watched;

use options::Options;
use std::error::Error;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut options = Options::of(std::env::args().skip(1))?;
    match options.verb.as_str() {
        "serve" => server::run(&mut options).await,
        _ => client::run(&mut options).await,
    }
}
