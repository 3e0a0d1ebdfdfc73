"""Nothing that a failed transactional method did is saved, even if its caller catches the error."""

from contextlib import suppress
from dataclasses import dataclass

import anyio
import pytest

from orbit_net.actors import Actor, transactional
from orbit_net.errors import InvocationFailed, TransactionAborted

pytestmark = pytest.mark.anyio


@dataclass
class Count:
    value: int = 0


class Tally(Actor[Count]):
    async def add(self, amount: int) -> int:
        self.state.value += amount
        return self.state.value

    async def act(self, action: str) -> None:
        match action:
            case "state":
                await self.add(10)
            case "read":
                assert self.state.value < 10
            case "delete":
                self.delete_state()
            case "reminder":
                self.set_reminder("later", self.add, 10, after=1)
            case "timer":
                self.set_timer("later", self.add, 10, after=1)

    @transactional
    async def fail(self, action: str, remote: bool) -> None:
        await (self.actor(Tally, "other") if remote else self).act(action)
        raise InvocationFailed("declined")

    async def catch(self, action: str, remote: bool) -> None:
        self.state.value += 1
        with suppress(InvocationFailed):
            await self.fail(action, remote)

    @transactional
    async def catch_in_transaction(self, action: str, remote: bool) -> None:
        await self.catch(action, remote)


class Hooked(Tally):
    async def on_deactivate(self) -> None:
        await self.catch("state", False)

    async def leave(self) -> None:
        self.deactivate()


@pytest.mark.parametrize("method", ["catch", "catch_in_transaction"])
@pytest.mark.parametrize("remote", [False, True])
@pytest.mark.parametrize("action", ["state", "delete", "reminder", "timer"])
async def test_actor_transaction_aborts_if_a_method_fails_after_changing_state_even_if_caught(
    actor_cluster, method, remote, action
):
    cluster = await actor_cluster(Tally)
    both = [cluster.actor(Tally, key) for key in ("own", "other")]
    assert [await one.add(5) for one in both] == [5, 5]
    with pytest.raises(TransactionAborted):
        await getattr(both[0], method)(action, remote)
    await anyio.sleep(5)
    assert [await one.add(0) for one in both] == [5, 5]


@pytest.mark.parametrize("method", ["catch", "catch_in_transaction"])
@pytest.mark.parametrize("remote", [False, True])
async def test_actor_transaction_commits_if_a_caught_error_came_before_any_state_change(actor_cluster, method, remote):
    tally = (await actor_cluster(Tally)).actor(Tally, "own")
    await getattr(tally, method)("read", remote)
    assert await tally.add(0) == 1


async def test_state_change_of_a_failed_method_is_not_saved_when_an_actor_hook_catches_the_error(actor_cluster):
    tally = (await actor_cluster(Hooked)).actor(Hooked)
    await tally.leave()
    await anyio.sleep(1)
    assert await tally.add(0) == 0
