"""A request to move an actor delays no call, and runs no hook."""

from dataclasses import dataclass

import anyio
import pytest

from orbit_net.actors import Actor, reentrant, transactional
from orbit_net.testing import ActorCluster

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]


@dataclass
class Count:
    calls: int = 0


class Plain(Actor[Count]):
    async def add(self, seconds: float = 0) -> int:
        await anyio.sleep(seconds)
        self.state.calls += 1
        return self.state.calls

    @transactional
    async def add_twice(self, key: str) -> None:
        await self.actor(Plain, key).add()
        await anyio.sleep(1)
        await self.actor(Plain, key).add()


class Polled(Plain):
    @reentrant
    async def poll(self) -> None:
        await anyio.sleep(5)


class Opens(Plain):
    async def on_activate(self) -> None:
        pass


class Closes(Plain):
    async def on_deactivate(self) -> None:
        await anyio.sleep(4)


async def activate(cluster, kind):
    actor = cluster.actor(kind, "a")
    await actor.add()
    (activation,) = cluster._node.actors._activations.values()
    return actor, activation


@pytest.mark.parametrize("move_at", [0.25, 0.75], ids=["before the poll", "during the poll"])
async def test_move_holds_no_call_behind_a_reentrant_one(move_at):
    async def move():
        await anyio.sleep(move_at)
        activation.move()

    async with ActorCluster([Polled]) as cluster, anyio.create_task_group() as tasks:
        actor, activation = await activate(cluster, Polled)
        tasks.start_soon(actor.add, 1)
        tasks.start_soon(move)
        await anyio.sleep(0.5)
        tasks.start_soon(actor.poll)
        with anyio.fail_after(1):
            assert await actor.add() == 3


@pytest.mark.parametrize(("kind", "phase"), [(Plain, "GONE"), (Opens, "ALIVE"), (Closes, "ALIVE")])
async def test_only_an_actor_without_hooks_moves(kind, phase):
    async with ActorCluster([kind]) as cluster:
        actor, activation = await activate(cluster, kind)
        activation.move()
        assert await actor.add() == 2
        assert activation.phase.name == phase


async def test_participant_moves_after_its_transaction_without_delaying_it():
    async with ActorCluster([Plain]) as cluster:
        actor, activation = await activate(cluster, Plain)
        with anyio.fail_after(1.1):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(cluster.actor(Plain, "root").add_twice, "a")
                await anyio.sleep(0.5)
                activation.move()
            assert await actor.add() == 4
        assert activation.phase.name == "GONE"
