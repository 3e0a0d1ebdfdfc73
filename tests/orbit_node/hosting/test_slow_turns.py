"""Turns that run too long: logged, listed, and cancelled at a limit."""

import anyio
import pytest

from orbit_net.actors import ActorSettings
from orbit_net.errors import ConfigurationError, InvocationFailed, OrbitTimeout
from support.cluster import cluster

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]


class Cart:
    """The cart "stuck" hangs in its first on_activate."""

    def __init__(self, reference):
        self._key, self._items = str(reference.key), 0

    async def on_activate(self):
        if self._key == "stuck" and not self.log:
            self.log["hung"] = True
            await anyio.sleep_forever()

    async def add(self, seconds=0, shield=False):
        with anyio.CancelScope(shield=shield):
            await anyio.sleep(seconds)
        self._items += 1
        return self._items


async def test_slow_turn_is_logged_once_and_listed_while_it_runs(caplog):
    async with cluster("n1", actor=Cart, hang=1_000) as ([node], _):
        cart = node.ref("Cart", "a", timeout=5)
        with pytest.raises(OrbitTimeout):
            await cart.invoke("add", 100)
        assert node.actors.slow_turns() == []
        await anyio.sleep(55)
        assert node.actors.slow_turns() == [(cart.reference, "add", pytest.approx(60, abs=1))]
        await anyio.sleep(50)
        assert node.actors.slow_turns() == []
        assert await cart.invoke("add") == 2
    assert caplog.text.count("slow turn: Cart/a.add has been running") == 1


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize(("key", "name"), [("a", "add"), ("stuck", "on_activate")])
async def test_actor_turn_is_cancelled_at_its_time_limit_and_the_actor_serves_again(key, name):
    async with cluster("n1", "c1", actor=Cart, actors=ActorSettings(max_turn=2)) as ([_, client], _):
        cart = client.ref("Cart", key)
        with pytest.raises(InvocationFailed, match=f"Cart/{key}.{name} .*cancelled.* 2 s"):
            await cart.invoke("add", 100)
        assert [await cart.invoke("add", 1.9) for _ in range(2)] == [1, 2]


async def test_late_timeout_cancellation_of_an_actor_call_does_not_cancel_the_next_call():
    async with cluster("n1", actor=Cart, actors=ActorSettings(max_turn=2)) as ([node], _):
        cart = node.ref("Cart", "a")
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(cart.invoke, "add", 5, True)
            await anyio.sleep(1)
            assert await cart.invoke("add", 1) == 2


@pytest.mark.parametrize("name", ["slow_turn", "max_turn"])
async def test_actor_settings_reject_a_zero_slow_turn_threshold_or_turn_time_limit(name):
    with pytest.raises(ConfigurationError, match=name):
        ActorSettings(**{name: 0})
