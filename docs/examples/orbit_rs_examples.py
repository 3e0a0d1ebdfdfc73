# Each fragment has its own imports, and omits annotations and the narrowing of replies. The tests run all of them.
# ruff: noqa: ANN001, ANN201, ANN202, F841, N803, PLC0415, TC001
# pyright: basic, reportArgumentType=false, reportAssignmentType=false
# pyright: reportAttributeAccessIssue=false, reportOptionalMemberAccess=false
"""Each example of the Orbit-RS network layer documentation in Python, in that documentation's order.

These are fragments to copy. transports.py is a complete program, and docs/transports/orbit-rs.md lists the differences
from Rust. The tests run the body of each function, and compare its output with the text after "Prints". An ellipsis
stands for any text.

The functions share some arguments: ``node_id`` is the caller, ``node_resolver`` lists both nodes, ``sender`` and
``pool`` are open, ``target_actor`` is an account, and ``message`` is a Prepare for it. ``http://node1:50051`` is the
node of the first example, which also has the class ``BankAccount``.

A Prepare locks its actor until Commit or Abort follows, as in ``complete_actor_invocation_flow``.
docs/transports/by-hand.md also handles failures and cancellations.
"""


async def the_node():
    """The node."""
    from orbit_net.actors import OrbitConnectionService
    from orbit_net.health import OrbitHealthService
    from orbit_net.model import NodeId
    from orbit_net.server import Server
    from orbit_net.transactions import MemoryLog, MemoryVoteLog, TransactionNode

    class BankAccount:
        def initial(self, actor):
            return {"balance": 1_000}

        def apply(self, state, operation):
            sign = {"credit": 1, "debit": -1}[operation.operation_type]
            return {"balance": state["balance"] + sign * operation.operation_data["amount"]}

    class Counter:
        def initial(self, actor):
            return 0

        def apply(self, state, operation):
            return state + {"count": 1}[operation.operation_type]

    async def invoke(request) -> str:
        return request.arguments

    async def serve_node(node_resolver, *, task_status):
        node = TransactionNode(NodeId("node-1"), node_resolver, log=MemoryLog(), votes=MemoryVoteLog())
        node.register("BankAccount", BankAccount())
        node.register("Counter", Counter())
        services = [node.service, OrbitHealthService(), OrbitConnectionService(node.node_id, invoke)]
        async with node, Server(services, insecure=True) as server:
            await server.serve("0.0.0.0:50051", task_status=task_status)


async def message_protocol():
    """Message protocol.

    Prints::

        True None
    """
    from orbit_net.proto.orbit.shared import (
        InvocationRequestProto,
        MessageContentProto,
        MessageProto,
        MessageTargetProto,
        MessageTargetProtoUnicast,
        NodeIdProto,
    )

    node = NodeIdProto(key="node-1", namespace="default")
    request = MessageProto(
        message_id=1,
        source=NodeIdProto(key="caller", namespace="default"),
        target=MessageTargetProto(unicast_target=MessageTargetProtoUnicast(target=node)),
        content=MessageContentProto(invocation_request=InvocationRequestProto(method="debit", arguments="[100]")),
        attempts=0,
    )
    print(MessageProto.parse(bytes(request)) == request, request.content.invocation_response)


async def node_protocol():
    """Node protocol.

    Prints::

        10000 ACTIVE None
        True
    """
    from orbit_net.model import NodeCapabilities, NodeId, NodeInfo, NodeInfoConverter, NodeStatus

    capabilities = NodeCapabilities(("BankAccount",), max_addressables=10_000, tags={"zone": "a"})
    info = NodeInfo(NodeId("node-1"), "http://node1", 50051, capabilities, NodeStatus.ACTIVE)
    proto = NodeInfoConverter.to_proto(info)
    print(proto.capabilities.max_addressables, proto.status.name, proto.lease)
    print(NodeInfoConverter.from_proto(proto) == info)


async def addressable_protocol():
    """Addressable protocol.

    Prints::

        True
    """
    from datetime import UTC, datetime, timedelta

    from orbit_net.model import (
        AddressableLease,
        AddressableLeaseConverter,
        AddressableReference,
        Int32Key,
        Int64Key,
        KeyConverter,
        NodeId,
        NoKey,
        StringKey,
    )

    for key in (StringKey("account-123"), Int32Key(7), Int64Key(7), NoKey()):
        assert KeyConverter.from_proto(KeyConverter.to_proto(key)) == key

    now = datetime.now(UTC)
    actor = AddressableReference("BankAccount", StringKey("account-123"))
    expires_at, renew_at = now + timedelta(seconds=30), now + timedelta(seconds=20)
    lease = AddressableLease(actor, NodeId("node-1"), expires_at, renew_at)
    print(AddressableLeaseConverter.from_proto(AddressableLeaseConverter.to_proto(lease)) == lease)


async def connection_service():
    """Connection service.

    Prints::

        /orbit.shared.ConnectionService/OpenStream STREAM_STREAM
        /orbit.shared.ConnectionService/GetConnectionInfo UNARY_UNARY
    """
    from orbit_net.proto.orbit.shared.services import ConnectionServiceBase

    for path, handler in ConnectionServiceBase().__mapping__().items():
        print(path, handler.cardinality.name)


async def connection_service_implementation():
    """Connection service implementation.

    Prints::

        default:node-7
    """
    from orbit_net.actors import OrbitConnectionService
    from orbit_net.client import Channel
    from orbit_net.model import NodeId, NodeIdConverter
    from orbit_net.proto.orbit.shared import ConnectionInfoRequestProto
    from orbit_net.proto.orbit.shared.services import ConnectionServiceStub
    from orbit_net.server import Server

    async def run_method(request) -> str:
        return '"done"'

    async with Server([OrbitConnectionService(NodeId("node-7"), run_method)]) as server:
        [address] = await server.listen("127.0.0.1:0")
        async with Channel(address) as channel:
            answer = await ConnectionServiceStub(channel).get_connection_info(ConnectionInfoRequestProto())
            print(NodeIdConverter.from_proto(answer.node_id))


async def connection_service_usage():
    """Connection service usage.

    Prints::

        received: 1 ["hello"]
        unanswered: 0
    """
    from orbit_net.client import Channel
    from orbit_net.proto.orbit.shared import (
        AddressableReferenceProto,
        InvocationRequestProto,
        KeyProto,
        MessageContentProto,
        MessageProto,
    )
    from orbit_net.proto.orbit.shared.services import ConnectionServiceStub

    actor = AddressableReferenceProto(addressable_type="Parrot", key=KeyProto(string_key="1"))
    content = MessageContentProto(
        invocation_request=InvocationRequestProto(reference=actor, method="say", arguments='["hello"]')
    )

    async with Channel("http://node1:50051") as channel, ConnectionServiceStub(channel).open_stream() as stream:
        unanswered = {1}
        await stream.send_message(MessageProto(message_id=1, content=content))
        await stream.end()
        async for response in stream:
            unanswered.discard(response.message_id)
            if result := response.content.invocation_response:
                print("received:", response.message_id, result.value)
            else:
                print(
                    "failed:", response.message_id, response.content.invocation_response_error or response.content.error
                )
    print("unanswered:", len(unanswered))


async def health_service():
    """Health service.

    Prints::

        /orbit.shared.HealthService/Check UNARY_UNARY
        /orbit.shared.HealthService/Watch UNARY_STREAM
        {'UNKNOWN': 0, 'SERVING': 1, 'NOT_SERVING': 2, 'SERVICE_UNKNOWN': 3}
    """
    from orbit_net.health import ServingStatus
    from orbit_net.proto.orbit.shared.services import HealthServiceBase

    for path, handler in HealthServiceBase().__mapping__().items():
        print(path, handler.cardinality.name)
    print({status.name: status.value for status in ServingStatus})


async def health_service_implementation():
    """Health service implementation.

    Prints::

        <HealthRegistry overall NOT_SERVING, orbit NOT_SERVING, orbit.transactions SERVING>
    """
    from orbit_net.health import GrpcHealthService, HealthRegistry, OrbitHealthService, ServingStatus
    from orbit_net.server import Server

    registry = HealthRegistry()
    health_service = OrbitHealthService(registry)
    async with Server([health_service, GrpcHealthService(registry)]):
        await health_service.set_serving_status(ServingStatus.NOT_SERVING)
        registry.set("orbit.transactions", ServingStatus.SERVING)
        print(registry)


async def health_service_usage():
    """Health service usage.

    Prints::

        the node is healthy
    """
    from orbit_net.client import Channel
    from orbit_net.health import ServingStatus
    from orbit_net.proto.orbit.shared import HealthCheckRequest
    from orbit_net.proto.orbit.shared.services import HealthServiceStub

    async with Channel("http://node1:50051") as channel:
        response = await HealthServiceStub(channel).check(HealthCheckRequest(service="orbit"))

    match response.status:
        case ServingStatus.SERVING:
            print("the node is healthy")
        case _:
            print("the node is not healthy")


async def transport_configuration():
    """Transport configuration.

    These are the defaults.

    Prints::

        True 0.1
    """
    from datetime import timedelta

    from orbit_net.client import TransportConfig

    config = TransportConfig(
        max_connections_per_endpoint=10,
        connect_timeout=timedelta(seconds=5),
        request_timeout=timedelta(seconds=30),
        keep_alive_interval=30.0,
        keep_alive_timeout=10.0,
        max_message_size=16 * 1024 * 1024,
        retry_attempts=3,
        retry_backoff_initial=timedelta(milliseconds=100),
        retry_backoff_multiplier=2.0,
        tcp_keepalive=10.0,
        http2_adaptive_window=True,
    )
    print(config == TransportConfig(), config.retry_backoff_initial)


async def connection_pool():
    """Connection pool.

    Prints::

        connections: 1
        requests: 1
        errors: 0
        average latency: … ms
    """
    from orbit_net.client import ConnectionPool, TransportConfig
    from orbit_net.proto.orbit.shared import HealthCheckRequest
    from orbit_net.proto.orbit.shared.services import HealthServiceStub

    async with ConnectionPool(TransportConfig()) as pool:
        client = await pool.get_connection("http://node1:50051")
        await HealthServiceStub(client).check(HealthCheckRequest(service="orbit"))

        await pool.cleanup_idle_connections(600)  # also runs by itself every five minutes

        stats = await pool.get_stats()
        print("connections:", stats.total_connections)
        print("requests:", stats.total_requests)
        print("errors:", stats.total_errors)
        print(f"average latency: {stats.average_latency_ms:.1f} ms")


async def transaction_sender(node_id, node_resolver, target_actor, message):
    """Transaction sender.

    Prints::

        Vote(…kind=<VoteKind.YES: 0>, reason=None, …))
        1 of 1 delivered
        2 requests, 0 errors
    """
    from orbit_net.client import TransportConfig
    from orbit_net.transactions import GrpcTransactionMessageSender

    async with GrpcTransactionMessageSender(node_id, node_resolver, TransportConfig()) as sender:
        await sender.start_background_tasks()

        print(await sender.send_message(target_actor, message))

        print(await sender.broadcast_message([target_actor], message))

        stats = await sender.get_stats()
        print(stats.total_requests, "requests,", stats.total_errors, "errors")


async def node_resolution(node_id, target_actor, message):
    """Node resolution.

    Prints::

        Vote
    """
    from orbit_net.directory import NodeResolver
    from orbit_net.errors import OrbitError
    from orbit_net.model import AddressableReference, NodeId
    from orbit_net.transactions import GrpcTransactionMessageSender

    class TableResolver:
        """Maps actor types to nodes."""

        def __init__(self, nodes: dict[str, NodeId]) -> None:
            self.nodes = nodes

        async def resolve_node(self, node_id: NodeId) -> str:
            return f"http://{node_id.key}:50051"

        async def resolve_addressable(self, addressable: AddressableReference) -> NodeId:
            try:
                return self.nodes[addressable.addressable_type]
            except KeyError:
                raise OrbitError.cluster(f"no node hosts {addressable}") from None

    resolver: NodeResolver = TableResolver({"BankAccount": NodeId("node1")})
    async with GrpcTransactionMessageSender(node_id, resolver) as sender:
        print(type(await sender.send_message(target_actor, message)).__name__)


async def raft_setup(node_id):
    """Raft setup.

    Prints::

        <GrpcRaftTransport of default:caller to default:node-1, default:node-2>
    """
    from orbit_net.model import NodeId
    from orbit_net.raft import GrpcRaftTransport

    node_addresses = {
        NodeId("node-1", "default"): "http://node1:50051",
        NodeId("node-2", "default"): "http://node2:50051",
    }
    transport = GrpcRaftTransport(
        node_id,
        node_addresses,
        5.0,  # connection timeout
        10.0,  # request timeout
    )
    print(transport)


async def raft_transport():
    """Raft transport.

    A transport needs only these three methods, with some limits. The Raft examples store their logs in temporary
    folders: use one that outlives the process. ``start_raft_server`` raises the error if Raft fails.

    Prints::

        elected after … requests
    """
    from tempfile import TemporaryDirectory

    import anyio

    from orbit_net.model import NodeId
    from orbit_net.orbit_rs import AppendEntriesRequest, VoteRequest
    from orbit_net.raft import (
        AppendEntriesResponse,
        DurableStorage,
        GrpcRaftTransport,
        RaftConsensus,
        RaftTransport,
        VoteResponse,
        start_raft_server,
    )

    class CountingTransport:
        """A transport that counts what is sent by another one."""

        def __init__(self, inner: RaftTransport) -> None:
            self.inner = inner
            self.requests = 0

        async def send_vote_request(self, target: NodeId, request: VoteRequest) -> VoteResponse:
            self.requests += 1
            return await self.inner.send_vote_request(target, request)

        async def send_append_entries(self, target: NodeId, request: AppendEntriesRequest) -> AppendEntriesResponse:
            self.requests += 1
            return await self.inner.send_append_entries(target, request)

        async def broadcast_heartbeat(self, nodes, request: AppendEntriesRequest) -> list[AppendEntriesResponse]:
            self.requests += 1
            return await self.inner.broadcast_heartbeat(nodes, request)

    members = [NodeId("node-1"), NodeId("node-2")]
    transports = {member: CountingTransport(GrpcRaftTransport(member, {})) for member in members}

    async def run_member(member: NodeId, folder: str, *, task_status) -> None:
        async with RaftConsensus(member, members, storage=DurableStorage(f"{folder}/{member.key}")) as consensus:
            nodes.append(consensus)
            await consensus.start(transports[member])
            await start_raft_server(consensus, "127.0.0.1:0", task_status=task_status)

    nodes = []
    with TemporaryDirectory() as folder:
        async with anyio.create_task_group() as tasks:
            for member in members:
                [address] = await tasks.start(run_member, member, folder)
                for transport in transports.values():
                    transport.inner.update_node_address(member, address)
            leader = await nodes[0].wait_leader()
            print("elected after", transports[leader].requests, "requests")
            tasks.cancel_scope.cancel()


async def raft_integration(node_id):
    """Raft integration.

    Prints::

        the leader is default:caller
    """
    from functools import partial
    from tempfile import TemporaryDirectory

    import anyio

    from orbit_net.raft import DurableStorage, GrpcRaftTransport, RaftConfig, RaftConsensus, start_raft_server

    cluster_nodes = [node_id]
    node_addresses = {}

    with TemporaryDirectory() as folder:
        consensus = RaftConsensus(node_id, cluster_nodes, RaftConfig(), storage=DurableStorage(folder))
        async with consensus, anyio.create_task_group() as tasks:
            await consensus.start(GrpcRaftTransport(node_id, node_addresses, 5.0, 10.0))

            await tasks.start(partial(start_raft_server, consensus, "0.0.0.0:50051", insecure=True))

            print("the leader is", await consensus.wait_leader())
            tasks.cancel_scope.cancel()


async def key_converters():
    """Key converters."""
    from datetime import UTC, datetime

    from orbit_net.model import (
        AddressableReference,
        AddressableReferenceConverter,
        InvocationReason,
        InvocationReasonConverter,
        KeyConverter,
        NodeId,
        NodeIdConverter,
        NodeStatus,
        NodeStatusConverter,
        StringKey,
        TimestampConverter,
    )

    key = StringKey(key="actor-123")
    actor_ref = AddressableReference(addressable_type="MyActor", key=StringKey(key="actor-123"))

    for converter, value in [
        (KeyConverter, key),
        (NodeIdConverter, NodeId("node-1", "default")),
        (AddressableReferenceConverter, actor_ref),
        (TimestampConverter, datetime.now(UTC)),
        (InvocationReasonConverter, InvocationReason.REROUTED),
        (NodeStatusConverter, NodeStatus.DRAINING),
    ]:
        assert converter.from_proto(converter.to_proto(value)) == value


async def transaction_message_serialization(node_id, target_actor):
    """Transaction message serialization.

    Prints::

        30000 {"amount":100}
        True
    """
    from orbit_net.orbit_rs import convert_message_to_proto
    from orbit_net.transactions import Prepare, TransactionId, TransactionMessageConverter, TransactionOperation

    operation = TransactionOperation(
        operation_id="op-1", target_actor=target_actor, operation_type="debit", operation_data={"amount": 100}
    )
    tx_message = Prepare(transaction_id=TransactionId.new(node_id), operations=[operation], timeout=30.0)

    proto_message = convert_message_to_proto(tx_message)
    print(proto_message.prepare.timeout_ms, proto_message.prepare.operations[0].operation_data)
    print(TransactionMessageConverter.from_proto(proto_message) == tx_message)


async def pooling():
    """Pooling.

    Prints::

        True
        closed: 0
    """
    from orbit_net.client import ConnectionPool, TransportConfig

    async with ConnectionPool(TransportConfig(max_connections_per_endpoint=10)) as pool:
        client1 = await pool.get_connection("http://node1:50051")
        client2 = await pool.get_connection("http://node1:50051")
        print(client1 is client2)
        print("closed:", await pool.cleanup_idle_connections(600))


async def retry_logic():
    """Retry logic.

    Prints::

        retries after [0.1, 0.2, 0.4]
        on DEADLINE_EXCEEDED, RESOURCE_EXHAUSTED, UNAVAILABLE
        policy for status queries: None
    """
    from orbit_net.client import TransportConfig
    from orbit_net.transactions import Commit, QueryStatus, retry_table

    config = TransportConfig(retry_attempts=3, retry_backoff_initial=0.1, retry_backoff_multiplier=2.0)
    policies = retry_table(config)
    retry = policies[Commit]
    print("retries after", [retry.initial_backoff * retry.backoff_multiplier**n for n in range(retry.max_attempts - 1)])
    print("on", ", ".join(sorted(status.name for status in retry.retryable_status_codes)))
    print("policy for status queries:", policies[QueryStatus])


async def keep_alive():
    """Keepalive.

    Prints::

        30.0 10.0 10.0
    """
    from orbit_net.client import TransportConfig

    config = TransportConfig(
        keep_alive_interval=30.0,
        keep_alive_timeout=10.0,
        tcp_keepalive=10.0,
        http2_adaptive_window=True,
    )
    keepalive = config.channel_settings().keepalive
    print(keepalive.time, keepalive.timeout, keepalive.tcp_time)


async def message_size_limits():
    """Message size limits."""
    from orbit_net.client import Channel, ChannelSettings, TransportConfig
    from orbit_net.proto.orbit.transactions.services import TransactionServiceStub

    config = TransportConfig(max_message_size=16 * 1024 * 1024)

    settings = ChannelSettings(
        max_receive_message=config.max_message_size,
        max_send_message=config.max_message_size,
    )
    async with Channel("http://node1:50051", settings=settings) as channel:
        client = TransactionServiceStub(channel)


async def connection_metrics(sender, target_actor, message):
    """Connection metrics.

    Prints::

        total: 1 1 0
        average latency: … ms
        circuit: closed
        requests: 1 errors: 0 active: 0
    """
    await sender.send_message(target_actor, message)

    stats = await sender.pool.get_stats()
    print("total:", stats.total_connections, stats.total_requests, stats.total_errors)
    print(f"average latency: {stats.average_latency_ms:.1f} ms")
    for endpoint in stats.endpoints.values():
        print("circuit:", endpoint.breaker.value)
        for connection in endpoint.connections:
            print("requests:", connection.requests, "errors:", connection.errors, "active:", connection.active)
            assert connection.created <= connection.last_used


async def health_checks():
    """Health checks.

    Prints::

        check: SERVING
        watch: SERVING
        watch: NOT_SERVING
    """
    from orbit_net.client import Channel
    from orbit_net.health import OrbitHealthService, ServingStatus
    from orbit_net.proto.orbit.shared import HealthCheckRequest
    from orbit_net.proto.orbit.shared.services import HealthServiceStub
    from orbit_net.server import Server

    health_service = OrbitHealthService()
    async with Server([health_service]) as server:
        [address] = await server.listen("127.0.0.1:0")
        async with Channel(address) as channel:
            health_client = HealthServiceStub(channel)
            await health_service.set_serving_status(ServingStatus.SERVING)

            response = await health_client.check(HealthCheckRequest(service="orbit"))
            print("check:", response.status.name)

            async for response in health_client.watch(HealthCheckRequest(service="orbit")):
                print("watch:", response.status.name)
                if response.status == ServingStatus.NOT_SERVING:
                    break
                await health_service.set_serving_status(ServingStatus.NOT_SERVING)


async def tracing(sender, target_actor, message):
    """Tracing.

    Prints::

        connecting…
        connected…
        …Prepare…BankAccount/account-123…
    """
    import logging
    import sys

    logging.getLogger("orbit_net").addHandler(logging.StreamHandler(sys.stdout))
    logging.getLogger("orbit_net").setLevel(logging.DEBUG)

    await sender.send_message(target_actor, message)


async def error_types():
    """Error types.

    Prints::

        NetworkError is retryable
        OrbitTimeout is retryable
        ClusterError is permanent
        InternalError is permanent
        ConfigurationError is permanent
    """
    from orbit_net.errors import OrbitError

    for error in (
        OrbitError.network("Connection failed"),
        OrbitError.timeout("Request timeout"),
        OrbitError.cluster("Node not found"),
        OrbitError.internal("Invalid endpoint URL"),
        OrbitError.configuration("Invalid bind address"),
    ):
        print(type(error).__name__, "is retryable" if error.retryable else "is permanent")


async def error_recovery():
    """Error recovery.

    Prints::

        SERVING
        SERVING
    """
    from orbit_net.client import ConnectionPool
    from orbit_net.health import OrbitHealthService
    from orbit_net.proto.orbit.shared import HealthCheckRequest
    from orbit_net.proto.orbit.shared.services import HealthServiceStub
    from orbit_net.server import Server

    async with ConnectionPool() as pool:
        async with Server([OrbitHealthService()]) as server:
            [address] = await server.listen("127.0.0.1:0")
            client = HealthServiceStub(await pool.get_connection(f"http://{address}"))
            print((await client.check(HealthCheckRequest(service="orbit"))).status.name)

        async with Server([OrbitHealthService()]) as server:
            await server.listen(address)
            print((await client.check(HealthCheckRequest(service="orbit"))).status.name)


async def complete_actor_invocation_flow(node_id, node_resolver):
    """Complete actor invocation flow.

    Prints::

        BankAccount/account-123 YES
    """
    from orbit_net.client import TransportConfig
    from orbit_net.model import AddressableReference, StringKey
    from orbit_net.transactions import (
        Abort,
        Commit,
        GrpcTransactionMessageSender,
        Prepare,
        TransactionId,
        TransactionOperation,
        VoteKind,
    )

    async with GrpcTransactionMessageSender(node_id, node_resolver, TransportConfig()) as sender:
        await sender.start_background_tasks()

        target_actor = AddressableReference(addressable_type="BankAccount", key=StringKey(key="account-123"))

        operation = TransactionOperation(
            operation_id="op-1",
            target_actor=target_actor,
            operation_type="debit",
            operation_data={"amount": 100},
            compensation_data={"action": "credit", "amount": 100},
        )
        message = Prepare(transaction_id=TransactionId.new(node_id), operations=[operation], timeout=30.0)

        decision = Abort(message.transaction_id, "the actor did not vote yes")
        try:
            vote = await sender.send_message(target_actor, message)
            print(vote.participant, vote.vote)
            if vote.vote.kind is VoteKind.YES:
                decision = Commit(message.transaction_id)
        finally:
            await sender.send_message(target_actor, decision)


async def complete_node():
    """Complete node.

    Every node lists **all** members, itself included. An address does not make a member: three nodes that each list
    only themselves, as in Orbit-RS's example, are three clusters, and each elects itself. Correcting the list does not
    merge them. Here all three run in one process, on free ports.

    Prints::

        one leader for 3 members
    """
    from tempfile import TemporaryDirectory

    import anyio

    from orbit_net.model import NodeId
    from orbit_net.raft import DurableStorage, GrpcRaftTransport, RaftConfig, RaftConsensus, start_raft_server

    members = [NodeId(f"node-{number}", "default") for number in (1, 2, 3)]
    # With fixed ports, pass the addresses here: {members[1]: "http://node2:50051", ...}
    transports = {member: GrpcRaftTransport(member, {}, 5.0, 10.0) for member in members}
    nodes = {}

    async def main(member: NodeId, folder: str, *, task_status=anyio.TASK_STATUS_IGNORED) -> None:
        storage = DurableStorage(f"{folder}/{member.key}")
        async with RaftConsensus(member, members, RaftConfig(), storage=storage) as consensus:
            nodes[member] = consensus
            await consensus.start(transports[member])
            await start_raft_server(consensus, "127.0.0.1:0", task_status=task_status)

    with TemporaryDirectory() as folder:
        async with anyio.create_task_group() as tasks:
            for member in members:
                [listening] = await tasks.start(main, member, folder)
                for raft_transport in transports.values():
                    raft_transport.update_node_address(member, listening)
            await nodes[members[0]].wait_leader()
            print("one leader for", len(nodes[members[0]].get_cluster_nodes()), "members")
            tasks.cancel_scope.cancel()


async def broadcast_optimization(node_id, sender):
    """Broadcast optimization.

    Prints::

        Commit 3 of 3 delivered in 2 requests with the Prepare
    """
    from orbit_net.model import AddressableReference, StringKey
    from orbit_net.transactions import Abort, Commit, Prepare, TransactionId, TransactionOperation, Vote, VoteKind

    targets = [AddressableReference("Counter", StringKey(f"counter-{number}")) for number in (1, 2, 3)]
    tx_id = TransactionId.new(node_id)
    operations = [TransactionOperation(f"op-{number}", target, "count") for number, target in enumerate(targets, 1)]
    prepared = await sender.broadcast_message(targets, Prepare(tx_id, operations))

    replies = [delivery.reply for delivery in prepared.deliveries.values()]
    is_agreed = all(isinstance(reply, Vote) and reply.vote.kind is VoteKind.YES for reply in replies)
    decision = Commit(transaction_id=tx_id) if is_agreed else Abort(tx_id, "not every counter voted yes")

    result = await sender.broadcast_message(targets, decision)
    print(type(decision).__name__, result, "in", (await sender.get_stats()).total_requests, "requests with the Prepare")
    result.raise_for_failures()  # send the decision again to those that missed it


async def pool_configuration():
    """Pool configuration.

    Prints::

        10 30.0
    """
    from orbit_net.client import TransportConfig

    production = TransportConfig()
    development = TransportConfig(max_connections_per_endpoint=2)
    busy = TransportConfig(max_connections_per_endpoint=20, request_timeout=2.5)
    print(production.max_connections_per_endpoint, production.request_timeout)


async def error_handling_patterns(node_id, node_resolver, sender, target_actor, message):
    """Error handling patterns.

    Prints::

        sent
        circuit: closed
    """
    import logging

    from orbit_net.client import BreakerPolicy, ConnectionPool
    from orbit_net.errors import NetworkError, OrbitError, OrbitTimeout
    from orbit_net.transactions import GrpcTransactionMessageSender

    log = logging.getLogger("bank")

    try:
        await sender.send_message(target_actor, message)
        print("sent")
    except (NetworkError, OrbitTimeout) as error:
        log.error("no response after all retries, so it may or may not have arrived: %s", error)
    except OrbitError as error:
        log.error("never: %s", error)

    policy = BreakerPolicy(failures=5, isolation=10.0)
    async with (
        ConnectionPool(breaker=policy) as pool,
        GrpcTransactionMessageSender(node_id, node_resolver, pool=pool) as sender,
    ):
        await sender.send_message(target_actor, message)
        [endpoint] = (await pool.get_stats()).endpoints.values()
        print("circuit:", endpoint.breaker.value)


async def monitoring_integration(sender, target_actor, message):
    """Monitoring integration.

    Prints::

        orbit.transport.connections 1
        orbit.transport.requests 1
        orbit.transport.errors 0
        orbit.transport.latency_ms …
    """
    import anyio

    def export(stats, gauge) -> None:
        gauge("orbit.transport.connections", stats.total_connections)
        gauge("orbit.transport.requests", stats.total_requests)
        gauge("orbit.transport.errors", stats.total_errors)
        gauge("orbit.transport.latency_ms", stats.average_latency_ms)

    async def collect(sender, gauge, every: float = 60.0) -> None:
        while True:
            await anyio.sleep(every)
            export(await sender.get_stats(), gauge)

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(collect, sender, print)
        await sender.send_message(target_actor, message)
        tasks.cancel_scope.cancel()
    export(await sender.get_stats(), print)


async def dynamic_node_management(node_id):
    """Dynamic node management.

    This only changes an address. ``consensus.add_node`` changes the membership.

    Prints::

        <GrpcRaftTransport of default:caller to default:node-3>
    """
    from orbit_net.model import NodeId
    from orbit_net.raft import GrpcRaftTransport

    raft_transport = GrpcRaftTransport(node_id, {})
    await raft_transport.update_node_address(NodeId("node-3", "default"), "http://node3:50051")
    raft_transport.update_node_address(NodeId("node-3", "default"), "http://node4:50051")
    print(raft_transport)


async def graceful_shutdown(pool):
    """Graceful shutdown.

    Prints::

        the last status: ['NOT_SERVING']
        closed: 0
    """
    from orbit_net.client import Channel
    from orbit_net.health import OrbitHealthService, ServingStatus
    from orbit_net.proto.orbit.shared import HealthCheckRequest
    from orbit_net.proto.orbit.shared.services import HealthServiceStub
    from orbit_net.server import Server

    async with Server([OrbitHealthService()]) as server:
        [address] = await server.listen("127.0.0.1:0")
        async with Channel(address) as channel, HealthServiceStub(channel).watch(HealthCheckRequest()) as watch:
            assert (await anext(watch)).status == ServingStatus.SERVING

            await server.drain(grace=30)
            print("the last status:", [each.status.name async for each in watch])

    print("closed:", await pool.cleanup_idle_connections(0))


async def unit_tests():
    """Unit tests."""
    import pytest

    from orbit_net.client import ConnectionPool, TransportConfig
    from orbit_net.model import NodeId
    from orbit_net.orbit_rs import convert_message_to_proto
    from orbit_net.transactions import Commit, TransactionId

    pytestmark = pytest.mark.anyio

    async def test_connection_pool_reuse():
        async with ConnectionPool(TransportConfig()) as pool:
            client1 = await pool.get_connection("http://localhost:50051")
            client2 = await pool.get_connection("http://localhost:50051")
            assert client1 is client2
            stats = await pool.get_stats()
            assert stats.total_connections == 1

    def test_message_conversion():
        message = Commit(transaction_id=TransactionId.new(NodeId("test", "default")))
        proto = convert_message_to_proto(message)
        assert proto.commit is not None


async def integration_tests(target_actor, message, BankAccount):
    """Integration tests."""
    import anyio

    from orbit_net.client import TransportConfig
    from orbit_net.directory import StaticNodeResolver
    from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
    from orbit_net.raft import GrpcRaftTransport, MemoryStorage, RaftConsensus, start_raft_server
    from orbit_net.transactions import GrpcTransactionMessageSender, MemoryLog, MemoryVoteLog, TransactionNode

    async def test_full_transaction_flow():
        here, resolver = NodeId("node-1"), StaticNodeResolver([])
        node = TransactionNode(here, resolver, log=MemoryLog(), votes=MemoryVoteLog())
        node.register("BankAccount", BankAccount())
        consensus = RaftConsensus(here, [here], storage=MemoryStorage())  # a test may forget its log
        async with node, consensus, anyio.create_task_group() as tasks:
            await consensus.start(GrpcRaftTransport(here, {}))

            async def serve(*, task_status):
                await start_raft_server(consensus, "127.0.0.1:0", services=[node.service], task_status=task_status)

            [address] = await tasks.start(serve)
            port = int(address.rpartition(":")[2])
            resolver.add(NodeInfo(here, "127.0.0.1", port, NodeCapabilities(("BankAccount",))))
            resolver.add(NodeInfo(NodeId("caller"), "127.0.0.1", 9))

            async with GrpcTransactionMessageSender(NodeId("caller"), resolver, TransportConfig()) as sender:
                vote = await sender.send_message(target_actor, message)
                assert vote.vote.kind.name == "YES"

            tasks.cancel_scope.cancel()
