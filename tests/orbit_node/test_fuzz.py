"""Fuzzed actor messages from members and from unauthenticated peers."""

import logging
from contextlib import suppress
from random import Random

import anyio
import pytest

from orbit_net.errors import OrbitError
from orbit_net.model import NodeStatus
from orbit_net.proto.orbit.shared import (
    AddressableReferenceProto,
    ConnectionInfoRequestProto,
    ConnectionInfoResponseProto,
    ErrorProto,
    InvocationReasonProto,
    InvocationRequestProto,
    InvocationResponseErrorProto,
    InvocationResponseProto,
    KeyProto,
    MessageContentProto,
    MessageProto,
    MessageTargetProto,
    MessageTargetProtoRoutedUnicast,
    MessageTargetProtoUnicast,
    NodeIdProto,
    NoKeyProto,
)
from orbit_net.security import ClusterSecret, ClusterSecurity
from support.cluster import cluster, owned_by
from support.settle import until
from support.untrusted_clients import SECRET, outsider

pytestmark = [pytest.mark.anyio, pytest.mark.once]

STREAMS = 60


class Babbler:
    """Makes messages: mostly of parts that fit together, for those go furthest."""

    def __init__(self, random, names):
        self.random = random
        self.names = names

    def text(self):
        """Return what may stand for a name."""
        return self.random.choice(["", "a", "n1", "(", ":", "\0", "\n", "ü", "x" * 600, "x" * 70_000, "Ledger", "add"])

    def number(self):
        """Return what may stand for a number of 64 bits."""
        return self.random.choice([0, 1, -1, 7, 64, 2**31, 2**63 - 1, -(2**63)])

    def node(self):
        """Return a node's name, a client's, or nonsense."""
        key = self.random.choice(self.names) if self.random.random() < 0.9 else self.text()
        return NodeIdProto(key=key, namespace="default" if self.random.random() < 0.95 else self.text())

    def nodes(self):
        """Return a few of them, or many."""
        return [self.node() for _ in range(self.random.choice([0, 1, 1, 2, 3, 33, 65]))]

    def key(self):
        """Return the key of an actor, of all forms."""
        make = self.random.choice(
            [
                lambda: KeyProto(string_key=str(self.random.randrange(50))),
                lambda: KeyProto(string_key=self.text()),
                lambda: KeyProto(int64_key=self.number()),
                lambda: KeyProto(no_key=NoKeyProto()),
                KeyProto,
            ]
        )
        return make()

    def reference(self):
        """Return an actor."""
        return AddressableReferenceProto("Ledger" if self.random.random() < 0.9 else self.text(), self.key())

    def invocation(self):
        """Return what asks for something that an actor may do."""
        given = [
            "[1]",
            "[0]",
            "{}",
            '{"amount":2}',
            "",
            "[",
            "7",
            "[[],[]]",
            "[" * 5_000,
            '["x"]',
            "[1e999]",
            "[1,2,3,4]",
        ]
        return InvocationRequestProto(
            reference=self.reference(),
            method=self.random.choice(["add", "add", "read", "fail", "__init__", "", "on_activate", self.text()]),
            arguments=self.random.choice(given),
            reason=InvocationReasonProto(self.random.choice([0, 0, 1, 9])),
            callers=[self.reference() for _ in range(self.random.choice([0, 0, 0, 2, 70]))],
            declined=self.nodes() if self.random.random() < 0.2 else [],
        )

    def content(self):
        """Return what a message may say."""
        kinds = [
            lambda: MessageContentProto(info_request=ConnectionInfoRequestProto()),
            lambda: MessageContentProto(info_response=ConnectionInfoResponseProto(node_id=self.node())),
            lambda: MessageContentProto(error=ErrorProto(self.text(), 8)),
            lambda: MessageContentProto(invocation_response=InvocationResponseProto(self.text())),
            lambda: MessageContentProto(invocation_response_error=InvocationResponseErrorProto(self.text())),
            MessageContentProto,
            lambda: None,
        ]
        if self.random.random() < 0.7:
            return MessageContentProto(invocation_request=self.invocation())
        return self.random.choice(kinds)()

    def target(self):
        """Return where a message may go."""
        kind = self.random.random()
        if kind < 0.5:
            return None
        if kind < 0.7:
            return MessageTargetProto(unicast_target=MessageTargetProtoUnicast(target=self.node()))
        if kind < 0.9:
            return MessageTargetProto(routed_unicast_target=MessageTargetProtoRoutedUnicast(target=self.nodes()))
        return MessageTargetProto()

    def message(self):
        """Return one message, or bytes that are none."""
        if self.random.random() < 0.002:
            return self.random.randbytes(20)
        return MessageProto(
            message_id=self.random.choice([self.random.randrange(20), self.number()]),
            source=self.node() if self.random.random() < 0.5 else None,
            target=self.target(),
            content=self.content(),
            attempts=self.random.choice([0, 0, 0, self.number()]),
            timeout_ms=self.random.choice([0, 1, 5_000, self.number()]),
            lease=self.random.choice([0, 0, self.number()]),
            withdrawn=self.random.random() < 0.1,
            client=self.random.choice(["", "", "10.0.0.9", self.text()]),
        )


async def babble(stub, babbler):
    """Talk for a while, and leave in one way or another."""
    with suppress(OrbitError), anyio.move_on_after(5):
        async with stub.open_stream() as stream:
            for _ in range(babbler.random.randrange(1, 60)):
                await stream.send_message(babbler.message())
            if babbler.random.random() < 0.5:
                await stream.end()
                async for _ in stream:
                    pass


@pytest.mark.slow
@pytest.mark.parametrize("secured", [True, False], ids=["secured", "open"])
@pytest.mark.parametrize("who", ["strangers", "members"])
async def test_nodes_survive_fuzzed_actor_messages_without_leaking_quota(secured, who, caplog):
    seed = 20_261
    print("seed", seed)
    names = ["", "x", "shop"] if who == "strangers" else ["n1", "n2", "c1", "x"]
    security = ClusterSecurity(secret=ClusterSecret(SECRET)) if secured else None
    async with cluster("n1", "n2", "c1", security=security) as ([first, second, caller], wires):
        refs = [caller.ref("Ledger", owned_by(node)[0]) for node in (first, second)]
        for ref in refs:
            await ref.invoke("add", 1)
        caplog.clear()
        async with outsider(wires, first) as one, outsider(wires, second, "10.66.0.2") as other:
            for number in range(STREAMS):
                await babble((one, other)[number % 2], Babbler(Random(seed + number), names))
        for node in (first, second, caller):
            assert {info.status for info in node.directory.nodes} == {NodeStatus.ACTIVE}
            await until(lambda node=node: not node.service._budget.held)
            assert not node._router.unresolved
        for ref in refs:
            assert await ref.invoke("add", 0) >= 1
    # But for what the methods of the actors make of their arguments.
    assert [it for it in caplog.records if it.levelno >= logging.ERROR and not it.msg.startswith("actor method")] == []
