//! The calls that a node of Orbit-RS makes, each a verb.

use crate::{
    events::{self, node, say, say_status},
    lag::Lag,
    options::Options,
    proto::{
        consensus::{
            AppendEntriesRequestProto, LogEntryProto, VoteRequestProto, raft_consensus_client::RaftConsensusClient,
        },
        shared::{
            AddressableReferenceProto, ConnectionInfoRequestProto, HealthCheckRequest, HealthCheckResponse,
            InvocationRequestProto, KeyProto, MessageContentProto, MessageProto, MessageTargetProto, NodeIdProto,
            connection_service_client::ConnectionServiceClient, health_service_client::HealthServiceClient,
            key_proto::Key, message_content_proto::Content, message_target_proto,
        },
        transactions::{
            self, BroadcastMessageRequest, CommitMessage, PrepareMessage, Target, TransactionIdProto,
            TransactionMessageProto, TransactionMessageRequest, TransactionOperationProto, TransactionStatusRequest,
            transaction_message_proto::MessageType, transaction_service_client::TransactionServiceClient,
        },
    },
    rows, watched,
};
use serde_json::json;
use std::{collections::HashSet, error::Error, time::Duration};
use tokio::{
    sync::mpsc,
    time::{Instant, timeout, timeout_at},
};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Status, Streaming, codec::CompressionEncoding::Zstd, transport::Channel};

type Done = Result<(), Box<dyn Error>>;

pub async fn run(options: &mut Options) -> Done {
    let channel = watched::channel(options).await?;
    let said = match options.verb.as_str() {
        "append" => append(channel, options).await,
        "broadcast" => broadcast(channel, options).await,
        "check" => check(channel, options).await,
        "download" => rows::download(channel, options).await,
        "idle" => idle(channel, options).await,
        "info" => info(channel, options).await,
        "invoke" => invoke(channel, options).await,
        "send" => send(channel, options).await,
        "status" => status(channel, options).await,
        "transactions" => transactions_health(channel, options).await,
        "vote" => vote(channel, options).await,
        "watch" => watch(channel, options).await,
        verb => Err(format!("there is no verb {verb}").into()),
    };
    match said.map_err(|error| error.downcast::<Status>()) {
        Ok(()) => Ok(()),
        Err(Ok(status)) => {
            say_status(&status);
            Ok(())
        }
        Err(Err(error)) => Err(error),
    }
}

// --- actors --------------------------------------------------------------------------------------

/// Opens the stream, waits for the headers of the answer, and only then asks.
async fn invoke(channel: Channel, options: &mut Options) -> Done {
    let (actor, key) = (options.text("type", "Counter"), options.text("key", "one"));
    let method = options.text("method", "add");
    let arguments = options.text("arguments", r#"[{"value": 5, "type_name": "dynamic"}]"#);
    let count = options.get("count", 1)?;
    let patience = options.seconds("patience", 30.0)?;
    let lag = Lag::of(options)?;
    let mut client = ConnectionServiceClient::new(channel);
    if options.get("zstd", false)? {
        client = client.accept_compressed(Zstd).send_compressed(Zstd);
    }
    options.done()?;

    let (questions, asked) = mpsc::unbounded_channel();
    let opening = client.open_stream(UnboundedReceiverStream::new(asked));
    let Ok(opened) = timeout(patience, opening).await else {
        say("timeout", json!({"waiting_for": "headers"}));
        return Ok(());
    };
    let answers = opened?.into_inner();
    say("opened", json!({}));
    for id in 1..=count {
        questions.send(question(id, &actor, &key, &method, &arguments))?;
    }
    read_answers(answers, (1..=count).collect(), patience, lag).await?;
    drop(questions);
    Ok(())
}

fn question(message_id: i64, actor: &str, key: &str, method: &str, arguments: &str) -> MessageProto {
    let server = NodeIdProto { key: "server".to_owned(), namespace: "default".to_owned() };
    let target = message_target_proto::Unicast { target: Some(server) };
    let invocation = InvocationRequestProto {
        reference: Some(AddressableReferenceProto {
            addressable_type: actor.to_owned(),
            key: Some(KeyProto { key: Some(Key::StringKey(key.to_owned())) }),
        }),
        method: method.to_owned(),
        arguments: arguments.to_owned(),
        ..Default::default()
    };
    MessageProto {
        message_id,
        source: None,
        target: Some(MessageTargetProto { target: Some(message_target_proto::Target::UnicastTarget(target)) }),
        content: Some(MessageContentProto { content: Some(Content::InvocationRequest(invocation)) }),
        ..Default::default()
    }
}

/// Reads until every question has its answer. An answer is known by its id alone, and an `ErrorProto` is none.
async fn read_answers(
    mut answers: Streaming<MessageProto>,
    mut open: HashSet<i64>,
    patience: Duration,
    mut lag: Lag,
) -> Done {
    let until = Instant::now() + patience;
    while !open.is_empty() {
        let Ok(read) = timeout_at(until, answers.message()).await else {
            say("timeout", json!({"waiting_for": "answers"}));
            return Ok(());
        };
        let Some(message) = read? else {
            say("end", json!({}));
            return Ok(());
        };
        let content = message.content.as_ref().and_then(|content| content.content.as_ref());
        let answered = matches!(content, Some(Content::InvocationResponse(_) | Content::InvocationResponseError(_)));
        say(if answered { "answer" } else { "ignored" }, events::message(&message));
        if answered {
            open.remove(&message.message_id);
        }
        lag.wait().await;
    }
    Ok(())
}

async fn info(channel: Channel, options: &mut Options) -> Done {
    options.done()?;
    let answer = ConnectionServiceClient::new(channel).get_connection_info(ConnectionInfoRequestProto::default()).await?;
    say("info", json!({"node": node(answer.into_inner().node_id.as_ref())}));
    Ok(())
}

// --- health --------------------------------------------------------------------------------------

async fn check(channel: Channel, options: &mut Options) -> Done {
    let service = options.text("service", "orbit");
    options.done()?;
    let answer = HealthServiceClient::new(channel).check(HealthCheckRequest { service }).await?;
    say_health(&answer.into_inner());
    Ok(())
}

/// Tells `--count` states, or those that come until the stream ends.
async fn watch(channel: Channel, options: &mut Options) -> Done {
    let service = options.text("service", "orbit");
    let count = options.get("count", usize::MAX)?;
    let mut lag = Lag::of(options)?;
    options.done()?;
    let mut states = HealthServiceClient::new(channel).watch(HealthCheckRequest { service }).await?.into_inner();
    for _ in 0..count {
        let Some(state) = states.message().await? else {
            say("end", json!({}));
            return Ok(());
        };
        say_health(&state);
        lag.wait().await;
    }
    Ok(())
}

fn say_health(state: &HealthCheckResponse) {
    say("health", json!({"status": state.status().as_str_name()}));
}

/// Keeps a connection without a call for `--seconds`, and then makes one: "disconnected" before it tells of its death.
async fn idle(channel: Channel, options: &mut Options) -> Done {
    let span = options.seconds("seconds", 1.0)?;
    options.done()?;
    let mut client = HealthServiceClient::new(channel);
    for last in [false, true] {
        let answer = client.check(HealthCheckRequest::default()).await?;
        say_health(&answer.into_inner());
        if !last {
            tokio::time::sleep(span).await;
        }
    }
    Ok(())
}

// --- transactions --------------------------------------------------------------------------------

/// A coordinator's id as it is written there, in brackets.
const SENDER: &str = "(default:orbit-rs)";

fn transaction(options: &mut Options) -> TransactionIdProto {
    TransactionIdProto {
        id: options.text("transaction", "00000000-0000-4000-8000-000000000001"),
        coordinator_node: SENDER.to_owned(),
        created_at: 1_764_547_200_000,
        ..Default::default()
    }
}

fn message(options: &mut Options, actor: &str, key: &str) -> Result<TransactionMessageProto, Box<dyn Error>> {
    let transaction_id = Some(transaction(options));
    let message = match options.text("message", "prepare").as_str() {
        "prepare" => MessageType::Prepare(PrepareMessage {
            transaction_id,
            operations: vec![TransactionOperationProto {
                operation_id: "op-1".to_owned(),
                target_actor_type: actor.to_owned(),
                target_actor_key: key.to_owned(),
                operation_type: "debit".to_owned(),
                operation_data: json!({"amount": 100}).to_string(),
                compensation_data: Some(json!({"action": "credit", "amount": 100}).to_string()),
                ..Default::default()
            }],
            timeout_ms: 30_000,
            ..Default::default()
        }),
        "commit" => MessageType::Commit(CommitMessage { transaction_id, ..Default::default() }),
        "query" => MessageType::QueryStatus(transactions::QueryStatusMessage { transaction_id, ..Default::default() }),
        other => return Err(format!("there is no message {other}").into()),
    };
    Ok(TransactionMessageProto { message_type: Some(message) })
}

async fn send(channel: Channel, options: &mut Options) -> Done {
    let (actor, key) = (options.text("type", "BankAccount"), options.text("key", "42"));
    let message = Some(message(options, &actor, &key)?);
    options.done()?;
    let request = TransactionMessageRequest {
        sender_node_id: SENDER.to_owned(),
        target_actor_type: actor,
        target_actor_key: key,
        message,
        timeout_ms: 30_000,
        ..Default::default()
    };
    let answer = TransactionServiceClient::new(channel).send_transaction_message(request).await?.into_inner();
    say("sent", json!({"success": answer.success, "error": answer.error_message}));
    Ok(())
}

/// To the actors `--keys`, separated by commas.
async fn broadcast(channel: Channel, options: &mut Options) -> Done {
    let (actor, keys) = (options.text("type", "BankAccount"), options.text("keys", "42,43"));
    let message = Some(message(options, &actor, "42")?);
    options.done()?;
    let targets = keys.split(',').map(|key| Target { actor_type: actor.clone(), actor_key: key.to_owned() }).collect();
    let request = BroadcastMessageRequest {
        sender_node_id: SENDER.to_owned(),
        targets,
        message,
        timeout_ms: 30_000,
        ..Default::default()
    };
    let answer = TransactionServiceClient::new(channel).broadcast_transaction_message(request).await?.into_inner();
    say("broadcast", json!({"sent": answer.successful_sends, "failed": answer.failed_sends, "errors": answer.errors}));
    Ok(())
}

async fn status(channel: Channel, options: &mut Options) -> Done {
    let transaction_id = Some(transaction(options));
    options.done()?;
    let request = TransactionStatusRequest { transaction_id, ..Default::default() };
    let answer = TransactionServiceClient::new(channel).get_transaction_status(request).await?.into_inner();
    let state = answer.state.as_ref().map(|state| state.state_type().as_str_name());
    say("transaction", json!({"found": answer.found, "state": state, "participants": answer.participants}));
    Ok(())
}

async fn transactions_health(channel: Channel, options: &mut Options) -> Done {
    options.done()?;
    let request = transactions::HealthCheckRequest { node_id: SENDER.to_owned() };
    let answer = TransactionServiceClient::new(channel).transaction_health_check(request).await?.into_inner();
    say("health", json!({"status": answer.status().as_str_name()}));
    Ok(())
}

// --- Raft ----------------------------------------------------------------------------------------

async fn vote(channel: Channel, options: &mut Options) -> Done {
    let request = VoteRequestProto {
        term: options.get("term", 1)?,
        candidate_id: options.text("candidate", "default:orbit-rs"),
        last_log_index: options.get("last-index", 0)?,
        last_log_term: options.get("last-term", 0)?,
        ..Default::default()
    };
    options.done()?;
    let answer = RaftConsensusClient::new(channel).request_vote(request).await?.into_inner();
    say("vote", json!({"term": answer.term, "granted": answer.vote_granted, "voter": answer.voter_id}));
    Ok(())
}

async fn append(channel: Channel, options: &mut Options) -> Done {
    let (term, prev) = (options.get("term", 1)?, options.get("prev-index", 0)?);
    let entries = match options.text("command", "") {
        command if command.is_empty() => vec![],
        command => vec![LogEntryProto { term, index: prev + 1, command, ..Default::default() }],
    };
    let request = AppendEntriesRequestProto {
        term,
        leader_id: options.text("leader", "default:orbit-rs"),
        prev_log_index: prev,
        prev_log_term: options.get("prev-term", 0)?,
        entries,
        leader_commit: options.get("commit", 0)?,
        ..Default::default()
    };
    options.done()?;
    let answer = RaftConsensusClient::new(channel).append_entries(request).await?.into_inner();
    say(
        "append",
        json!({"term": answer.term, "success": answer.success, "follower": answer.follower_id, "last": answer.last_log_index}),
    );
    Ok(())
}
