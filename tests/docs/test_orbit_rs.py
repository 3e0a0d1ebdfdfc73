"""The Orbit-RS migration page and its examples."""

import ast
import builtins
import dataclasses
import inspect
import logging
import pkgutil
import re
import textwrap
from contextlib import AsyncExitStack, asynccontextmanager
from importlib import import_module
from itertools import cycle
from pathlib import Path

import anyio
import pytest

import orbit_net
from orbit_net import orbit_rs
from orbit_net.client import ConnectionPool
from orbit_net.directory import StaticNodeResolver
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, StringKey
from orbit_net.proto.orbit import shared as shared_proto
from orbit_net.proto.orbit.consensus.services import RaftConsensusBase
from orbit_net.transactions import GrpcTransactionMessageSender, Prepare, TransactionId, TransactionOperation

pytestmark = [pytest.mark.anyio, pytest.mark.once]

DOCS = Path(__file__).parents[2] / "docs"
PAGE = (DOCS / "transports" / "orbit-rs.md").read_text("utf-8")
EXAMPLES = DOCS / "examples" / "orbit_rs_examples.py"


def snippet(function):
    """Return the body of an example's function, and the output that its docstring shows."""
    printed = ast.get_docstring(function).partition("Prints::\n\n")[2]
    return ast.unparse(function.body[1:]), printed and textwrap.dedent(printed) + "\n"


FUNCTIONS = ast.parse(EXAMPLES.read_text("utf-8")).body[1:]
SNIPPETS = {function.name.replace("_", "-"): snippet(function) for function in FUNCTIONS}

OF_THE_DOCUMENT = {
    "message-protocol": "Message Protocol",
    "node-protocol": "Node Protocol",
    "addressable-protocol": "Addressable Protocol",
    "connection-service": "ConnectionService, definition",
    "connection-service-implementation": "ConnectionService, Implementation",
    "connection-service-usage": "ConnectionService, Usage",
    "health-service": "HealthService, definition",
    "health-service-implementation": "HealthService, Implementation",
    "health-service-usage": "HealthService, Usage",
    "transport-configuration": "Transaction Transport, Configuration",
    "connection-pool": "Transaction Transport, Connection Pool",
    "transaction-sender": "gRPC Transaction Sender",
    "node-resolution": "Node Resolution",
    "raft-setup": "Raft Consensus Transport, Setup",
    "raft-transport": "RaftTransport Trait",
    "raft-integration": "Integration with Raft Consensus",
    "key-converters": "Key Converters",
    "transaction-message-serialization": "Transaction Message Serialization",
    "pooling": "Connection Pooling",
    "retry-logic": "Retry Logic",
    "keep-alive": "Keep-Alive Configuration",
    "message-size-limits": "Message Size Limits",
    "connection-metrics": "Connection Metrics",
    "health-checks": "Health Checks",
    "tracing": "Tracing Integration",
    "error-types": "Error Types",
    "error-recovery": "Error Recovery",
    "complete-actor-invocation-flow": "Complete Actor Invocation Flow",
    "complete-node": "Setting Up a Complete Node",
    "broadcast-optimization": "Broadcast Optimization Example",
    "pool-configuration": "Best Practices 1, Connection Pool Configuration",
    "error-handling-patterns": "Best Practices 2, Error Handling Patterns",
    "monitoring-integration": "Best Practices 3, Monitoring Integration",
    "dynamic-node-management": "Best Practices 4, Dynamic Node Management",
    "graceful-shutdown": "Best Practices 5, Graceful Shutdown",
    "unit-tests": "Testing, Unit Tests",
    "integration-tests": "Testing, Integration Tests",
}
"""The examples of the documentation (version 1.0) in its order: what they are called in the file, and in it."""

DEFINITIONS = {
    "MessageProto": "int64 message_id=1 message source=2 message target=3 message content=4 int64 attempts=5",
    "MessageTargetProto": "target: message unicast_target=1 target: message routed_unicast_target=2",
    "MessageContentProto": (
        "content: message error=1 content: message info_request=2 content: message info_response=3 "
        "content: message invocation_request=4 content: message invocation_response=5 "
        "content: message invocation_response_error=6"
    ),
    "NodeInfoProto": ("message id=1 string url=2 uint32 port=3 message capabilities=4 enum status=5 message lease=6"),
    "NodeCapabilitiesProto": "string addressable_types=1 uint32 max_addressables=2 map tags=3",
    "KeyProto": "key: string string_key=1 key: int32 int32_key=2 key: int64 int64_key=3 key: message no_key=4",
    "AddressableReferenceProto": "string addressable_type=1 message key=2",
    "AddressableLeaseProto": "message reference=1 message node_id=2 message expires_at=3 message renew_at=4",
}
"""The messages that the document spells out: the ``oneof`` and the type of each field, its name and its number."""

MODULES = [
    "orbit_net.orbit_rs",
    "orbit_net.errors",
    "orbit_net.model",
    "orbit_net.proto.orbit.shared.services",
    "orbit_net.proto.orbit.transactions.services",
    "orbit_net.proto.orbit.consensus.services",
]
"""Where a name of the table may be."""


def test_every_orbit_rs_example_is_in_the_file_in_order():
    assert list(SNIPPETS) == ["the-node", *OF_THE_DOCUMENT]
    assert len(FUNCTIONS) == len(SNIPPETS)


def definition(kind):
    """Return the fields of a generated message in the form of ``DEFINITIONS``; from 100 on they are ours alone."""
    for field in dataclasses.fields(kind):
        about = field.metadata["betterproto"]
        if about.number >= 100:
            continue
        label = f"{about.group}: " if about.group else ""
        yield f"{label}{about.proto_type} {field.name}={about.number}"


@pytest.mark.parametrize("name", DEFINITIONS)
def test_message_has_the_fields_of_the_orbit_rs_documentation(name):
    assert " ".join(definition(getattr(shared_proto, name))) == DEFINITIONS[name]


def test_enums_have_the_values_of_the_orbit_rs_documentation():
    assert {each.name: each.value for each in shared_proto.NodeStatusProto} == {
        "ACTIVE": 0,
        "DRAINING": 1,
        "STOPPED": 2,
    }
    statuses = {each.name: each.value for each in shared_proto.HealthCheckResponseServingStatus}
    assert statuses == {"UNKNOWN": 0, "SERVING": 1, "NOT_SERVING": 2, "SERVICE_UNKNOWN": 3}


def names():
    """Yield each name of the second column of the table *Names*."""
    table = PAGE.partition("## Names\n")[2].partition("\n## ")[0]
    for row in table.strip().splitlines()[2:]:
        yield from re.findall(r"`([^`]+)`", row.split(" | ")[1])


def test_names_in_the_orbit_rs_migration_table_exist():
    found = list(names())
    assert len(found) > 60
    missing = []
    for name in found:
        first, *rest = name.split(".")
        assert first in orbit_rs.__all__ or first.endswith("Stub"), first
        value = next((getattr(module, first) for module in map(import_module, MODULES) if hasattr(module, first)), None)
        for part in rest:
            value = getattr(value, part, None)
        if value is None:
            missing.append(name)
    assert missing == []


def test_classes_named_on_the_orbit_rs_page_are_public():
    packages = pkgutil.walk_packages(orbit_net.__path__, "orbit_net.")
    modules = [import_module(info.name) for info in packages if not info.name.endswith("__main__")]
    public = {name for module in modules for name in getattr(module, "__all__", ())}
    text = re.sub(r"^```.*?^```", "", PAGE, flags=re.DOTALL | re.MULTILINE)
    theirs = {word for row in text.splitlines() if row.startswith("| `") for word in words(row.split(" | ")[0])}
    rpcs = {path.rpartition("/")[2] for path in RaftConsensusBase().__mapping__()}
    assert words(text) - theirs - public - rpcs - set(dir(builtins)) == {"OrbitResult"}


def words(text):
    """Return the names in code that are spelled as those of classes."""
    spans = " ".join(re.findall(r"`([^`]+)`", text))
    return set(re.findall(r"\b(?:[A-Z][a-z0-9]+){2,}\b", spans))


AWAY = "127.0.0.9"
"""Where the caller is said to be; nobody listens there."""


def compiled(name, address=""):
    """Return the code of a snippet, which may await, with the node's address in it."""
    text, _ = SNIPPETS[name]
    text = text.replace("0.0.0.0:50051", "127.0.0.1:0")
    text = re.sub(r"http://\{node_id\.key\}:50051|http://node1:50051", f"http://{address}", text)
    return compile(text, f"{EXAMPLES.name}, {name}", "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)


async def run(code, variables):
    """Run a snippet, and then the tests that it defines."""
    exec_ = eval(code, variables)  # with a flag, the code of what awaits is that of a coroutine
    if inspect.iscoroutine(exec_):
        await exec_
    for name, test in list(variables.items()):
        if name.startswith("test_"):
            outcome = test()
            if inspect.iscoroutine(outcome):
                await outcome


@asynccontextmanager
async def shared():
    """Give ``(address, variables)``: the page's node is up, and the variables are those that its examples share."""
    here = {}
    await run(compiled("the-node"), here)
    node_id = NodeId("caller")
    node_resolver = StaticNodeResolver([NodeInfo(node_id, AWAY, 9)])
    target_actor = AddressableReference("BankAccount", StringKey("account-123"))
    operation = TransactionOperation(
        "op-1", target_actor, "debit", {"amount": 100}, {"action": "credit", "amount": 100}
    )
    async with anyio.create_task_group() as tasks, AsyncExitStack() as stack:
        [address] = await tasks.start(here["serve_node"], node_resolver)
        host, _, port = address.rpartition(":")
        types = NodeCapabilities(("BankAccount", "Counter"))
        node_resolver.add(NodeInfo(NodeId("node-1"), host, int(port), types))
        yield (
            address,
            {
                "node_id": node_id,
                "node_resolver": node_resolver,
                "target_actor": target_actor,
                "message": Prepare(TransactionId.new(node_id), (operation,)),
                "pool": await stack.enter_async_context(ConnectionPool()),
                "sender": await stack.enter_async_context(GrpcTransactionMessageSender(node_id, node_resolver)),
                "BankAccount": here["BankAccount"],
            },
        )
        tasks.cancel_scope.cancel()


@pytest.fixture
def loggers():
    """Put the logger of the library back as it was."""
    log = logging.getLogger("orbit_net")
    handlers, level = list(log.handlers), log.level
    yield
    log.handlers[:] = handlers
    log.setLevel(level)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "anyio_backend"), [*zip(OF_THE_DOCUMENT, cycle(["asyncio", "trio"]), strict=False)])
async def test_orbit_rs_example_prints_its_documented_output(name, anyio_backend, capsys, loggers):
    """An ellipsis in the output matches any text."""
    async with shared() as (address, variables):
        await run(compiled(name, address), variables)
    pattern = re.escape(SNIPPETS[name][1]).replace("…", ".*")
    # A reader's node is another process, and so are its lines about the caller, whom it asks.
    printed = "".join(line for line in capsys.readouterr().out.splitlines(keepends=True) if AWAY not in line)
    assert re.fullmatch(pattern, printed), printed
