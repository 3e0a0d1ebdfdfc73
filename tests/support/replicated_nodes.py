"""A group of ``EmbeddedNode`` instances with replicated accounts, whose members a test stops and starts."""

import shutil
from contextlib import asynccontextmanager
from uuid import uuid4

from orbit_net._transports.raft.consensus import node_of
from orbit_net.errors import TransactionRefused
from orbit_net.model import AddressableReference
from orbit_net.node import EmbeddedNode
from orbit_net.transactions import REMOVE
from support.embedded_nodes import peers_named
from support.settle import until

ANN, BOB = AddressableReference.of("Account", "ann"), AddressableReference.of("Account", "bob")
TILL = AddressableReference.of("Till", "one")


class Account:
    def initial(self, actor):
        return 100

    def apply(self, balance, operation):
        data = operation.operation_data
        match operation.operation_type:
            case "set":
                return data
            case "close":
                return REMOVE
            case "stamp":
                return uuid4().hex
            case "fill":
                return "x" * data
            case "fail":
                raise ValueError("s3cret")
        if balance + data < 0:
            raise TransactionRefused("not enough money")
        return balance + data


class Bank:
    """The running nodes by name. Each has ``Account``, and a participant for each type in ``hosts``."""

    def __init__(self, root, names, options):
        self.root, self.peers, self.options, self.nodes = root, peers_named(*names), options, {}

    def __getitem__(self, name):
        return self.nodes[name].transactions.coordinator

    def build(self, name, **options):
        options = self.options | options
        participants = {actor_type: Account() for actor_type in ("Account", *options.get("hosts", ()))}
        if "machine" in options:
            options["state_machine"] = options.pop("machine")()
        return EmbeddedNode(name, self.peers, data=self.root / name, **{"participants": participants, **options})

    async def start(self, *names, wait=True, **options):
        for name in names:
            self.nodes[name] = await self.build(name, **options).open()
        for name in names if wait else ():
            await self.nodes[name].wait_ready()

    async def stop(self, *names):
        for name in names or list(self.nodes):
            await self.nodes.pop(name).aclose()

    async def destroy(self, name):
        await self.stop(name)
        shutil.rmtree(self.root / name)

    async def leader(self):
        await until(lambda: any(node.raft.is_leader() for node in self.nodes.values()))
        return next(name for name, node in self.nodes.items() if node.raft.is_leader())

    async def follower(self):
        return min(self.nodes.keys() - {await self.leader()})

    async def read(self, name, *actors):
        return list((await self[name].snapshot(actors)).values())

    def table(self, name):
        return node_of(self.nodes[name].raft).system.table

    def last_index(self):
        return max(node.raft.status().last_index for node in self.nodes.values())


@asynccontextmanager
async def bank(root, names="abc", *, started=True, **options):
    """Yield a :class:`Bank` whose nodes are all ready, or have not ``started``."""
    nodes = Bank(root, names, options)
    try:
        await nodes.start(*names if started else ())
        yield nodes
    finally:
        await nodes.stop()


def transfer(amount, source=ANN, target=BOB):
    return [(source, "change", -amount), (target, "change", amount)]
