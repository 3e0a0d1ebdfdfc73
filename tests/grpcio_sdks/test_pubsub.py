"""google-cloud-pubsub, against a server with one topic and one subscription."""

import queue
import threading

import grpc
import pytest
from google import pubsub_v1 as api
from google.api_core import exceptions
from google.auth.credentials import AnonymousCredentials
from google.cloud import pubsub_v1
from google.protobuf import any_pb2, empty_pb2
from google.rpc import code_pb2, error_details_pb2, status_pb2
from grpc_status import rpc_status

from support.certificates import Site

TOPIC, SUBSCRIPTION, MISSING = "projects/p/topics/t", "projects/p/subscriptions/s", "projects/p/topics/missing"
WAIT = 30


class Broker:
    def __init__(self):
        self.messages, self.acknowledged, self.stream_ended = queue.Queue(), queue.Queue(), threading.Event()
        self.failures = 0

    def register(self, server):
        unary, empty = grpc.unary_unary_rpc_method_handler, empty_pb2.Empty.SerializeToString
        publisher = {"Publish": unary(self.publish, api.PublishRequest.deserialize, api.PublishResponse.serialize)}
        subscriber = {
            "StreamingPull": grpc.stream_stream_rpc_method_handler(
                self.pull, api.StreamingPullRequest.deserialize, api.StreamingPullResponse.serialize
            ),
            "Acknowledge": unary(self.acknowledge, api.AcknowledgeRequest.deserialize, empty),
            "ModifyAckDeadline": unary(lambda request, context: empty_pb2.Empty(), None, empty),
        }
        for name, methods in (("Publisher", publisher), ("Subscriber", subscriber)):
            server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(f"google.pubsub.v1.{name}", methods)])

    def publish(self, request, context):
        if request.topic != TOPIC:
            reject(context)
        if self.failures:
            self.failures -= 1
            context.abort(grpc.StatusCode.UNAVAILABLE, "busy")
        for message in request.messages:
            self.messages.put(message)
        return api.PublishResponse(message_ids=[message.data.decode() for message in request.messages])

    def pull(self, requests, context):
        if next(requests).subscription != SUBSCRIPTION:
            reject(context)
        context.add_callback(lambda: self.messages.put(None))
        context.add_callback(self.stream_ended.set)
        for message in iter(self.messages.get, None):
            yield api.StreamingPullResponse(received_messages=[{"ack_id": message.data.decode(), "message": message}])

    def acknowledge(self, request, context):
        for each in request.ack_ids:
            self.acknowledged.put(each)
        return empty_pb2.Empty()


def reject(context):
    detail = any_pb2.Any()
    detail.Pack(error_details_pb2.ErrorInfo(reason="NO_SUCH_RESOURCE", domain="test"))
    status = status_pb2.Status(code=code_pb2.NOT_FOUND, message="not found", details=[detail])
    context.abort_with_status(rpc_status.to_status(status))


@pytest.fixture
def broker(serve, monkeypatch):
    """With the emulator's variable, the clients connect without TLS."""
    broker = Broker()
    broker.address = serve(broker.register)
    monkeypatch.setenv("PUBSUB_EMULATOR_HOST", broker.address)
    return broker


def test_published_messages_are_pulled_and_acknowledged(broker):
    broker.failures, names, received = 1, [str(number) for number in range(20)], []

    def receive(message):
        received.append(message.data.decode())
        message.ack()

    with pubsub_v1.PublisherClient(credentials=AnonymousCredentials()) as publisher:
        futures = [publisher.publish(TOPIC, name.encode()) for name in names]
        assert [future.result(WAIT) for future in futures] == names
    with pubsub_v1.SubscriberClient(credentials=AnonymousCredentials()) as subscriber:
        pulling = subscriber.subscribe(SUBSCRIPTION, receive, await_callbacks_on_shutdown=True)
        assert {broker.acknowledged.get(timeout=WAIT) for _ in names} == set(names) == set(received)
        pulling.cancel()
        pulling.result(WAIT)
        assert broker.stream_ended.wait(WAIT)


def test_pubsub_publish_and_streaming_pull_raise_rich_errors(broker):
    with pubsub_v1.PublisherClient(credentials=AnonymousCredentials()) as publisher:
        with pytest.raises(exceptions.NotFound) as caught:
            publisher.publish(MISSING, b"1").result(WAIT)
    assert caught.value.reason == "NO_SUCH_RESOURCE"
    with pubsub_v1.SubscriberClient(credentials=AnonymousCredentials()) as subscriber:
        with pytest.raises(exceptions.NotFound) as caught:
            subscriber.subscribe(MISSING, print).result(WAIT)
    assert caught.value.reason == "NO_SUCH_RESOURCE"


@pytest.mark.anyio
async def test_async_clients_publish_pull_and_get_rich_errors(broker):
    async def requests():
        yield api.StreamingPullRequest(subscription=SUBSCRIPTION)

    broker.failures = 1
    options = {"credentials": AnonymousCredentials(), "client_options": {"api_endpoint": broker.address}}
    async with api.PublisherAsyncClient(**options) as publisher, api.SubscriberAsyncClient(**options) as subscriber:
        response = await publisher.publish(topic=TOPIC, messages=[api.PubsubMessage(data=b"1")])
        assert response.message_ids == ["1"]
        stream = await subscriber.streaming_pull(requests())
        assert (await stream.read()).received_messages[0].message.data == b"1"
        assert stream.cancel()
        with pytest.raises(exceptions.NotFound) as caught:
            await publisher.publish(topic=MISSING, messages=[api.PubsubMessage(data=b"1")])
        assert caught.value.reason == "NO_SUCH_RESOURCE"


@pytest.mark.anyio
async def test_google_pubsub_clients_create_their_own_tls_channels(serve, tmp_path, monkeypatch):
    """Without the emulator, they combine the default roots with google-auth's metadata plugin."""
    site = Site(tmp_path)
    address = serve(Broker().register, grpc.ssl_server_credentials([(site.server.key_pem(), site.server.chain)]))
    monkeypatch.setenv("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", str(site.ca))
    options = {"credentials": AnonymousCredentials(), "client_options": {"api_endpoint": address}}
    with pubsub_v1.PublisherClient(**options) as publisher:
        assert publisher.publish(TOPIC, b"1").result(WAIT) == "1"
    async with api.PublisherAsyncClient(**options) as publisher:
        assert (await publisher.publish(topic=TOPIC, messages=[api.PubsubMessage(data=b"2")])).message_ids == ["2"]
