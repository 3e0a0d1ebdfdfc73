"""Calls of a group's actors beside a held actor, a lost response, a blocked leader and a voter that is down."""

import time
from dataclasses import replace
from decimal import Decimal

import anyio
import pytest

from orbit_net._transports.raft.consensus import node_of
from orbit_net._transports.streams.inbound_request import Received
from orbit_net.actors import stored_as
from orbit_net.errors import Overloaded, ProposalDropped, SaveInDoubt
from orbit_net.node import EmbeddedNode
from support.group_actors import Purse, Wallet, client_of, wallets
from support.settle import until
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

ONE = Decimal(1)


@pytest.fixture(autouse=True)
def quick_elections(monkeypatch):
    monkeypatch.setattr(EmbeddedNode, "DEFAULT_RAFT", replace(EmbeddedNode.DEFAULT_RAFT, election_timeout=(0.4, 0.8)))


class Shop(Wallet):
    def __init__(self, events):
        self._events = events

    async def export_soon(self) -> None:
        self.set_reminder("export", self._export, after=0)

    async def _export(self) -> None:
        self._events["begun"].set()
        await self._events["ended"].wait()

    async def take(self) -> list[str]:
        notes = self.state.notes
        self.state.notes = []
        return notes

    async def block(self, seconds: float) -> None:
        time.sleep(seconds)
        self.state.balance += 1


def shops(root, names="abc", events=None):
    return wallets(root, names, actors={Shop: lambda reference: Shop(events)})


async def test_calls_that_wait_on_a_follower_keep_their_order_and_do_not_stop_their_client(tmp_path):
    events = {"begun": anyio.Event(), "ended": anyio.Event()}
    sent = []

    async def note(text):
        sent.append(text)
        await client.actor(Shop, "busy").note(text)

    async with shops(tmp_path, events=events) as nodes, client_of(nodes, await nodes.follower()) as client:
        await client.actor(Shop, "busy").export_soon()
        await events["begun"].wait()
        async with anyio.create_task_group() as tasks:
            for number in range(600):
                tasks.start_soon(note, str(number))
            await until(lambda: len(sent) == 600)
            assert await client.actor(Shop, "other").deposit(ONE) == 1
            events["ended"].set()
        assert (await client.actor(Shop, "busy").read()).notes == sent


@pytest.mark.parametrize("is_kept", [True, False], ids=["kept", "discarded"])
async def test_retry_gets_a_large_result_from_another_voter_or_else_is_in_doubt(tmp_path, monkeypatch, is_kept):
    def lose_first(self, content, source=None):
        if "job" in getattr(content, "value", "") and not lost:
            lost.append(content)
            nodes.nodes[self.session._node_id.key].server.close()
            return
        answer(self, content, source)

    lost, answer, job = [], Received.answer, "job" * 10_000
    monkeypatch.setattr(Received, "answer", lose_first)
    if not is_kept:
        monkeypatch.setattr("orbit_net._actors.replicated.large_results._MAX_CHARACTERS", 20_000)
    async with shops(tmp_path) as nodes, client_of(nodes) as client:
        await client.actor(Shop, "queue").note(job)
        try:
            outcome = await client.actor(Shop, "queue").take()
        except SaveInDoubt:
            outcome = None
        assert (outcome, len(lost)) == ([job] if is_kept else None, 1)
        assert await client.actor(Shop, "queue").read() == Purse()


async def test_method_that_has_just_blocked_the_leader_is_refused_as_retryable_and_not_resent(tmp_path):
    async with shops(tmp_path, "a") as nodes, client_of(nodes) as client:
        await client.actor(Shop, "ann").block(1)
        with pytest.raises(Overloaded, match="has just blocked the Raft leader") as caught:
            await client.actor(Shop, "ann").block(1)
        assert caught.value.retryable
        assert await client.actor(Shop, "ann").read() == Purse(ONE)


@stored_as("Wallet")
class NextWallet(Wallet):
    async def plan(self) -> None:
        self.set_reminder("new", self._new, at=self.now().replace(year=2020))
        self.set_reminder("old", self.deposit, ONE, after=0)

    async def _new(self) -> None:
        self.state.notes.append("new")


async def test_transfer_to_a_voter_that_is_down_fails_without_stopping_the_calls(tmp_path):
    async def transfer(raft, target):
        with pytest.raises(ProposalDropped, match="does not respond"):
            await raft.transfer_leadership(target)
        tasks.cancel_scope.cancel()

    async with wallets(tmp_path) as nodes:
        down = await nodes.follower()
        await nodes.stop(down)
        leader = nodes.nodes[await nodes.leader()]
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(transfer, leader.raft, down)
            while True:
                await leader.actor(Wallet, "ann").deposit(ONE)
                assert node_of(leader.raft).started().core.transferee is None


async def test_reminder_that_needs_a_stopped_voter_lets_its_actors_others_pass_and_fires_on_its_return(tmp_path):
    async def fire_later(firing, actor):
        return 0.1

    async def has(purse):
        with anyio.fail_after(HANG):
            async for _, found in nodes.nodes["a"].watch(Wallet):
                if found == purse:
                    return

    async with wallets(tmp_path) as nodes:
        await nodes.stop("c")
        await nodes.start("c", actors=[NextWallet])
        with pytest.MonkeyPatch.context() as patch:  # until c has stopped
            patch.setattr("orbit_net._actors.replicated.firing.Firing.fire", fire_later)
            await nodes.nodes["c"].actor(NextWallet, "ann").plan()
            await nodes.stop("c")
        await has(Purse(ONE))
        await nodes.start("c", actors=[NextWallet])
        await has(Purse(ONE, ["new"]))
