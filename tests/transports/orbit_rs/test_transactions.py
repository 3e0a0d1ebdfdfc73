"""Transactions that a coordinator of Orbit-RS runs with participants of ours."""

from collections import namedtuple
from contextlib import asynccontextmanager

import pytest

from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import TransactionRefused
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.proto.orbit.transactions import TransactionStateProtoStateType, TransactionVoteProtoVoteType
from orbit_net.server import Server
from orbit_net.transactions import TransactionNode, TransactionOperation
from support.orbit_rs import OrbitRsNode
from support.settle import until
from support.tx_logs import memory_logs
from support.txnet import BankAccount, account

pytestmark = pytest.mark.anyio

Ours = namedtuple("Ours", "name target")

AWAY = Ours("orbit-rs", "127.0.0.1:9")
"""The coordinator where a directory has it, and nobody reaches it."""

TRANSFER = [
    ("Account-a", "1", "debit", {"amount": 30}),
    ("Account-b", "1", "credit", {"amount": 10}),
    ("Account-b", "2", "credit", {"amount": 20}),
]


def info(name, target, *types):
    """Return what a directory knows of a node."""
    host, port = target.split(":")
    return NodeInfo(NodeId(name), host, int(port), NodeCapabilities(types))


@asynccontextmanager
async def bank(name, *others, directory=None):
    """Give a node of ours with accounts of its own type, which knows ``others``."""
    infos = [info(name, "127.0.0.1:1", f"Account-{name}"), *(info(other.name, other.target) for other in others)]
    node = TransactionNode(NodeId(name), StaticNodeResolver(infos), **memory_logs(directory=directory))
    node.register(f"Account-{name}", BankAccount())
    async with node, Server([node.service]) as server:
        [node.target] = await server.listen("127.0.0.1:0")
        yield node


@asynccontextmanager
async def market():
    """Give a coordinator of Orbit-RS and two nodes of ours."""
    async with OrbitRsNode(participants={}) as there, bank("a", there) as a, bank("b", there) as b:
        there.coordinator.addresses |= {"Account-a": a.target, "Account-b": b.target}
        yield there.coordinator, a, b


def balances(a, b):
    """Return what is on the three accounts."""
    return a.state(account("a"))["balance"], b.state(account("b"))["balance"], b.state(account("b", 2))["balance"]


async def test_orbit_rs_coordinator_commits_when_all_participants_vote_yes():
    async with market() as (coordinator, a, b):
        committed, _ = await coordinator.run(TRANSFER)
        assert committed, coordinator.refused
        await until(lambda: sum(m.acknowledge is not None for m in coordinator.received) == 3)
        assert all(m.acknowledge.success for m in coordinator.received if m.acknowledge is not None)
        assert balances(a, b) == (70, 110, 120)
        assert coordinator.refused == []


@pytest.mark.slow(all_loops=True)
async def test_orbit_rs_coordinator_aborts_when_one_participant_votes_no():
    async with market() as (coordinator, a, b):
        committed, identity = await coordinator.run([("Account-a", "1", "debit", {"amount": 130}), *TRANSFER[1:]])
        assert not committed
        assert coordinator.votes(identity)["Account-a", "1"] == TransactionVoteProtoVoteType.NO
        await until(lambda: sum(m.acknowledge is not None for m in coordinator.received) >= 2)
        assert balances(a, b) == (100, 100, 100)


@pytest.mark.slow(all_loops=True)
async def test_participant_applies_nothing_while_orbit_rs_ignores_its_status_query():
    async with market() as (coordinator, a, b):
        identity = coordinator.begin()
        await coordinator.prepare(identity, TRANSFER)
        await until(lambda: len(coordinator.votes(identity)) == 3)
        await until(lambda: any(m.query_status is not None for m in coordinator.received))
        assert balances(a, b) == (100, 100, 100)


@pytest.mark.slow(all_loops=True)
async def test_participant_responds_to_a_status_query_from_orbit_rs():
    async with market() as (coordinator, _, _):
        identity = coordinator.begin()
        await coordinator.prepare(identity, TRANSFER)
        await until(lambda: len(coordinator.votes(identity)) == 3)
        await coordinator.query(identity, ("Account-a", "1"))
        assert coordinator.refused == []
        await until(lambda: any(m.status_response is not None for m in coordinator.received))
        [said] = [m.status_response.state for m in coordinator.received if m.status_response is not None]
        assert said.state_type == TransactionStateProtoStateType.PREPARED


@pytest.mark.slow
async def test_prepare_succeeds_even_if_the_vote_cannot_be_delivered():
    async with OrbitRsNode(participants={}) as there, bank("a", AWAY) as a:
        there.coordinator.addresses["Account-a"] = a.target
        await there.coordinator.prepare(there.coordinator.begin(), TRANSFER[:1])
        assert there.coordinator.refused == []


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize(("commit", "balance"), [(True, 70), (False, 100)])
async def test_operator_resolution_of_an_orbit_rs_transaction_survives_a_restart(commit, balance, caplog, tmp_path):
    async with OrbitRsNode(participants={}) as there:
        async with bank("a", there, directory=tmp_path) as a:
            there.coordinator.addresses["Account-a"] = a.target
            await there.coordinator.prepare(there.coordinator.begin(), TRANSFER[:1])
            [identity] = a.participants.in_doubt_transactions
            await a.participants.resolve(identity, commit=commit, reason="the node is gone")
            assert a.participants.in_doubt_transactions == []
            [record] = [r for r in caplog.records if "the node is gone" in r.message]
            assert record.levelname == "WARNING"
            with pytest.raises(TransactionRefused, match="is not in doubt"):
                await a.participants.resolve(identity, commit=not commit)
        async with bank("a", there, directory=tmp_path) as a:
            assert (a.participants.in_doubt, a.state(account("a"))["balance"]) == (0, balance)


@pytest.mark.slow
async def test_operator_can_resolve_a_transaction_whose_coordinator_is_unreachable():
    async with OrbitRsNode(participants={}) as there, bank("a", AWAY) as a:
        there.coordinator.addresses["Account-a"] = a.target
        await there.coordinator.prepare(there.coordinator.begin(), TRANSFER[:1])
        [identity] = a.participants.in_doubt_transactions
        await a.participants.resolve(identity, commit=True)
        assert a.state(account("a"))["balance"] == 70


async def test_operator_cannot_override_the_decision_of_a_reachable_coordinator():
    async with bank("b") as coordinator, bank("a", Ours("b", coordinator.target)) as a:
        identity = await coordinator.coordinator.begin_transaction()
        await coordinator.coordinator.abort_transaction(identity)
        operation = TransactionOperation("1", account("a"), "debit", {"amount": 30})
        await a.participants.prepare(account("a"), identity, [operation])
        with pytest.raises(TransactionRefused, match="ABORTED"):
            await a.participants.resolve(identity, commit=True)
        assert (a.participants.in_doubt_transactions, a.state(account("a"))["balance"]) == ([], 100)
