//! A slow reader: it takes `--lag` seconds for each of the first `--lag-count` messages of a stream.

use crate::options::Options;
use std::{error::Error, time::Duration};

#[derive(Clone, Copy)]
pub struct Lag {
    each: Duration,
    left: usize,
}

impl Lag {
    pub fn of(options: &mut Options) -> Result<Self, Box<dyn Error>> {
        Ok(Lag { each: options.seconds("lag", 0.0)?, left: options.get("lag-count", usize::MAX)? })
    }

    /// Spends the time of one message. The connection keeps receiving meanwhile.
    pub async fn wait(&mut self) {
        if self.left > 0 && !self.each.is_zero() {
            self.left -= 1;
            tokio::time::sleep(self.each).await;
        }
    }
}
