//! A node of Orbit-RS, seen from outside.

use crate::{
    events::{self, say},
    lag::Lag,
    options::Options,
    proto::{
        consensus::raft_consensus_server::RaftConsensusServer,
        rows::rows_server::RowsServer,
        shared::{
            ConnectionInfoRequestProto, ConnectionInfoResponseProto, HealthCheckRequest, HealthCheckResponse,
            InvocationRequestProto, InvocationResponseErrorProto, InvocationResponseProto, MessageContentProto,
            MessageProto, NodeIdProto,
            connection_service_server::{ConnectionService, ConnectionServiceServer},
            health_check_response::ServingStatus,
            health_service_server::{HealthService, HealthServiceServer},
            message_content_proto::Content,
        },
        transactions::{
            self, BroadcastMessageRequest, BroadcastMessageResponse, TransactionMessageRequest,
            TransactionMessageResponse, TransactionStatusRequest, TransactionStatusResponse,
            transaction_service_server::{TransactionService, TransactionServiceServer},
        },
    },
    raft::Raft,
    rows::Store,
};
use serde_json::{Value, json};
use std::{
    collections::hash_map::RandomState,
    error::Error,
    hash::{BuildHasher, Hasher},
    time::{Duration, Instant},
};
use tokio::{io::AsyncReadExt, net::TcpListener, sync::mpsc};
use tokio_stream::{
    Once,
    wrappers::{TcpListenerStream, UnboundedReceiverStream},
};
use tonic::{Request, Response, Status, Streaming, codec::CompressionEncoding::Zstd, transport::Server};

pub async fn run(options: &mut Options) -> Result<(), Box<dyn Error>> {
    let old = options.text("version", "new") == "old";
    let name = options.text("node", "default:orbit-rs");
    let ping = options.seconds("interval", 30.0)?;
    let patience = options.seconds("timeout", 10.0)?;
    let adaptive = options.get("adaptive", false)?;
    let lag = Lag::of(options)?;
    let mut connection = ConnectionServiceServer::new(Connection { old, lag });
    if options.get("zstd", false)? {
        connection = connection.accept_compressed(Zstd).send_compressed(Zstd);
    }
    options.done()?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    say("listening", json!({"port": listener.local_addr()?.port()}));
    Server::builder()
        .http2_keepalive_interval(Some(ping))
        .http2_keepalive_timeout(Some(patience))
        .tcp_keepalive(Some(Duration::from_secs(10)))
        .http2_adaptive_window(Some(adaptive))
        .add_service(connection)
        .add_service(RowsServer::new(Store { lag }))
        .add_service(HealthServiceServer::new(Health))
        .add_service(TransactionServiceServer::new(Transactions { started: Instant::now() }))
        .add_service(RaftConsensusServer::new(Raft::new(&name)))
        .serve_with_incoming_shutdown(TcpListenerStream::new(listener), closed())
        .await?;
    Ok(())
}

/// Waits until standard input is closed, then a little: open streams need not end by themselves.
async fn closed() {
    let _ = tokio::io::stdin().read_to_end(&mut Vec::new()).await;
    tokio::spawn(async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        std::process::exit(0);
    });
}

// --- actors --------------------------------------------------------------------------------------

struct Connection {
    old: bool,
    lag: Lag,
}

#[tonic::async_trait]
impl ConnectionService for Connection {
    type OpenStreamStream = UnboundedReceiverStream<Result<MessageProto, Status>>;

    async fn open_stream(
        &self,
        request: Request<Streaming<MessageProto>>,
    ) -> Result<Response<Self::OpenStreamStream>, Status> {
        let mut questions = request.into_inner();
        let (answers, stream) = mpsc::unbounded_channel();
        let answer = if self.old { echo } else { invoked };
        let mut lag = self.lag;
        tokio::spawn(async move {
            while let Ok(Some(message)) = questions.message().await {
                say("message", events::message(&message));
                if let Some(message) = answer(message)
                    && answers.send(Ok(message)).is_err()
                {
                    break;
                }
                lag.wait().await;
            }
        });
        Ok(Response::new(UnboundedReceiverStream::new(stream)))
    }

    async fn get_connection_info(
        &self,
        _request: Request<ConnectionInfoRequestProto>,
    ) -> Result<Response<ConnectionInfoResponseProto>, Status> {
        let key = format!("{:016x}", RandomState::new().build_hasher().finish());
        let node_id = Some(NodeIdProto { key, namespace: "default".to_owned() });
        Ok(Response::new(ConnectionInfoResponseProto { node_id, ..Default::default() }))
    }
}

/// The old version: every message comes back, counted once more.
fn echo(mut message: MessageProto) -> Option<MessageProto> {
    message.attempts += 1;
    Some(message)
}

/// The new version: an invocation is answered, anything else is dropped.
fn invoked(message: MessageProto) -> Option<MessageProto> {
    let Some(Content::InvocationRequest(asked)) = message.content?.content else {
        return None;
    };
    let content = match call(&asked) {
        Ok(value) => Content::InvocationResponse(InvocationResponseProto { value: value.to_string() }),
        Err(description) => {
            Content::InvocationResponseError(InvocationResponseErrorProto { description, platform: "rust".to_owned(), ..Default::default() })
        }
    };
    Some(MessageProto {
        message_id: message.message_id,
        content: Some(MessageContentProto { content: Some(content) }),
        ..Default::default()
    })
}

/// `echo` gives its arguments back, `add` their sum; any other method fails.
fn call(asked: &InvocationRequestProto) -> Result<Value, String> {
    let arguments: Vec<Value> = serde_json::from_str(&asked.arguments).map_err(|error| error.to_string())?;
    match asked.method.as_str() {
        "echo" => Ok(arguments.into()),
        "add" => Ok(arguments.iter().filter_map(Value::as_i64).sum::<i64>().into()),
        method => Err(format!("Method not found: {method}")),
    }
}

// --- health --------------------------------------------------------------------------------------

struct Health;

#[tonic::async_trait]
impl HealthService for Health {
    async fn check(&self, _request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        Ok(Response::new(serving()))
    }

    type WatchStream = Once<Result<HealthCheckResponse, Status>>;

    async fn watch(&self, _request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        Ok(Response::new(tokio_stream::once(Ok(serving()))))
    }
}

/// Whatever the name.
fn serving() -> HealthCheckResponse {
    HealthCheckResponse { status: ServingStatus::Serving.into() }
}

// --- transactions --------------------------------------------------------------------------------

struct Transactions {
    started: Instant,
}

#[tonic::async_trait]
impl TransactionService for Transactions {
    async fn send_transaction_message(
        &self,
        request: Request<TransactionMessageRequest>,
    ) -> Result<Response<TransactionMessageResponse>, Status> {
        let request = request.into_inner();
        let target = format!("{}/{}", request.target_actor_type, request.target_actor_key);
        say(
            "transaction",
            json!({"sender": request.sender_node_id, "target": target, "message": format!("{:?}", request.message)}),
        );
        Ok(Response::new(TransactionMessageResponse { success: true, ..Default::default() }))
    }

    async fn broadcast_transaction_message(
        &self,
        request: Request<BroadcastMessageRequest>,
    ) -> Result<Response<BroadcastMessageResponse>, Status> {
        let request = request.into_inner();
        let targets: Vec<_> = request.targets.iter().map(|t| format!("{}/{}", t.actor_type, t.actor_key)).collect();
        let successful_sends = targets.len() as i32;
        say(
            "broadcast",
            json!({"sender": request.sender_node_id, "targets": targets, "message": format!("{:?}", request.message)}),
        );
        Ok(Response::new(BroadcastMessageResponse { successful_sends, ..Default::default() }))
    }

    async fn transaction_health_check(
        &self,
        _request: Request<transactions::HealthCheckRequest>,
    ) -> Result<Response<transactions::HealthCheckResponse>, Status> {
        Ok(Response::new(transactions::HealthCheckResponse {
            status: transactions::health_check_response::Status::Serving.into(),
            version: "0.0.0".to_owned(),
            uptime_ms: self.started.elapsed().as_millis() as i64,
        }))
    }

    async fn get_transaction_status(
        &self,
        _request: Request<TransactionStatusRequest>,
    ) -> Result<Response<TransactionStatusResponse>, Status> {
        Ok(Response::new(TransactionStatusResponse::default()))
    }
}
