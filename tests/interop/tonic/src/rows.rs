//! The receiving side of an application's streams, as a server and as a client.

use crate::{
    events::say,
    lag::Lag,
    options::Options,
    proto::rows::{Count, Row, rows_client::RowsClient, rows_server::Rows},
};
use serde_json::json;
use std::error::Error;
use tokio::task::JoinSet;
use tokio_stream::Empty;
use tonic::{Request, Response, Status, Streaming, transport::Channel};

/// Counts rows up to `limit` or the end of the stream, and fails if one is out of order.
async fn read(mut stream: Streaming<Row>, limit: u32, mut lag: Lag) -> Result<u32, Status> {
    let mut count = 0;
    while count < limit
        && let Some(row) = stream.message().await?
    {
        count += 1;
        if row.number != count {
            return Err(Status::data_loss(format!("expected row {count}, got {}", row.number)));
        }
        lag.wait().await;
    }
    Ok(count)
}

pub struct Store {
    pub lag: Lag,
}

#[tonic::async_trait]
impl Rows for Store {
    type DownloadStream = Empty<Result<Row, Status>>;

    async fn download(&self, _request: Request<Count>) -> Result<Response<Self::DownloadStream>, Status> {
        Err(Status::unimplemented("this peer only receives rows"))
    }

    async fn upload(&self, request: Request<Streaming<Row>>) -> Result<Response<Count>, Status> {
        Ok(Response::new(Count { rows: read(request.into_inner(), u32::MAX, self.lag).await? }))
    }
}

/// Requests `--rows` rows on each of `--streams` streams, and leaves a stream after `--count` rows.
pub async fn download(channel: Channel, options: &mut Options) -> Result<(), Box<dyn Error>> {
    let (rows, streams) = (options.get("rows", 1)?, options.get("streams", 1)?);
    let limit = options.get("count", u32::MAX)?;
    let lag = Lag::of(options)?;
    options.done()?;
    let mut calls = JoinSet::new();
    for _ in 0..streams {
        let mut client = RowsClient::new(channel.clone());
        calls.spawn(async move { read(client.download(Count { rows }).await?.into_inner(), limit, lag).await });
    }
    for count in calls.join_all().await {
        say("downloaded", json!({"rows": count?}));
    }
    Ok(())
}
