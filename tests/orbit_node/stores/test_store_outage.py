"""Nodes that lose the link to their state store, alone or together."""

from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass

import anyio
import pytest

from orbit_net._base.aio.gather import gather
from orbit_net._orbit_node.node import store_host
from orbit_net._orbit_node.node.store import guard as store_guard
from orbit_net._orbit_node.node.store import rules as store_rules
from orbit_net.actors import Actor
from orbit_net.errors import OrbitError
from orbit_net.node import NodeConfig, OrbitNode
from support.bank_node import Counter
from support.etcd_server import free_ports
from support.postgres_server import replicated
from support.settle import until
from support.state_stores import new_namespace
from support.tcp_link import tcp_link
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.release]

KEYS = range(24)


@dataclass
class Total:
    value: int = 0


class Meter(Actor[Total]):
    async def add(self, number: int) -> int:
        self.state.value += number
        return self.state.value

    async def add_later(self, number: int, delay: float) -> None:
        self.set_reminder("add", self.add, number, after=delay)


class Rare(Meter):
    """Only the node ``c`` hosts it."""


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch):
    monkeypatch.setattr(store_guard, "_INTERVAL", 0.1)
    monkeypatch.setattr(store_host, "_INTERVAL", 0.1)
    monkeypatch.setattr(store_host, "outage_grace", lambda timeout: 2 * timeout + 0.2)
    monkeypatch.setattr("orbit_net._orbit_node.durable.background.poller._RETRY", 0.2)


@pytest.fixture
def cluster(tmp_path, postgres_server, etcd_member):
    """Return a context manager that runs the nodes a, b and c, and yields them and their links to the database."""
    namespace, ports = new_namespace(), dict(zip("abc", free_ports(3), strict=True))

    def new_node(name, directory, link):
        text = f'[node]\nname = "{name}"\nnamespace = "{namespace}"\ndata = "{name}"\n[peers]\n'
        text += "".join(f'{peer} = "127.0.0.1:{port}"\n' for peer, port in ports.items())
        text += f'[state]\npostgres = "{postgres_server.url("postgres", port=link.port)}"\ntimeout = 1\n'
        text += f'[directory]\nkind = "{directory}"\n'
        text += {"etcd": f'endpoints = ["{etcd_member.endpoint}"]', "raft": "[raft]\nelection_timeout = [0.5, 1]"}.get(
            directory, ""
        )
        (file := tmp_path / f"{name}.toml").write_text(text, "utf-8")
        node = OrbitNode(NodeConfig.load(file, environment={"ORBIT_NET_NODE_LISTEN": f"127.0.0.1:{ports[name]}"}))
        for actor in (Meter, Counter, Rare)[: 3 if name == "c" and directory != "static" else 2]:
            node.register(actor)
        return node

    @asynccontextmanager
    async def running(directory, server=postgres_server):
        async with AsyncExitStack() as stack:
            # On a busy machine, a node's first connection can time out. That outage is not the test's.
            starting = stack.enter_context(pytest.MonkeyPatch.context())
            starting.setattr(store_host, "next_outage", lambda *_, **__: store_rules.Outage())
            links = [await stack.enter_async_context(tcp_link(server.port)) for _ in ports]
            nodes = [
                await stack.enter_async_context(new_node(name, directory, link))
                for name, link in zip(ports, links, strict=True)
            ]
            with anyio.fail_after(HANG):
                for node in nodes:
                    await node.wait_ready()
            await until(lambda: all(health(one).condition == "ok" for one in nodes))
            await until(lambda: all(len(one.directory.nodes) == 3 for one in nodes))
            starting.undo()
            yield nodes, links
            for link in links:
                await link.restore()

    return running


def health(node):
    return node._parts.store.guard.health


def active(node, actor):
    return {one.key.key for one in node.actors.actors.active if one.addressable_type == actor.__name__}


async def add(node, actor, keys=KEYS, number=1):
    """Return the distinct results of one call of each actor."""
    return {await node.actors.proxy(actor, key).add(number) for key in keys}


@pytest.mark.parametrize(("directory", "fault"), [("raft", "refuse"), ("etcd", "silence"), ("static", "silence")])
async def test_node_that_alone_loses_its_store_hands_over_only_durable_actors_until_it_recovers(
    cluster, monkeypatch, directory, fault
):
    async with cluster(directory) as ((a, b, c), links):
        assert await add(a, Meter) == await add(a, Counter) == {1}
        moving, plain = active(c, Meter), active(c, Counter)
        assert moving
        assert plain

        await getattr(links[2], fault)()
        for key in moving:  # with a black hole, this save is in flight until the link is restored
            with suppress(OrbitError):
                await a.actors.actor(Meter, key, timeout=0.02, idempotency_key="second").add(1)
        await until(lambda: health(c).withdrawn and not active(c, Meter))
        assert "leaves the actors of Meter to its peers" in health(c).warnings()[0]
        assert {await b.actors.actor(Meter, key, idempotency_key="second").add(1) for key in KEYS} == {2}
        for total, node in enumerate((a, b, c), 1):
            assert await add(node, Meter) == {2 + total}
            assert await add(node, Meter, range(100, 124)) == {total}
        assert not active(a, Meter) & active(b, Meter)
        assert (active(c, Meter), active(c, Counter), await add(a, Counter)) == (set(), plain, {2})

        await links[2].restore()
        await until(lambda: health(c).condition == "ok")
        await add(a, Meter, range(200, 224))
        assert not active(c, Meter)
        monkeypatch.setattr(store_rules, "RECOVERY", 0.1)
        await until(lambda: not health(c).warnings())
        assert await add(c, Meter) == {6}
        assert not active(c, Meter)  # none moves back
        await add(c, Meter, range(300, 324))
        assert active(c, Meter)


@pytest.mark.parametrize(("anyio_backend", "directory"), [("trio", "raft"), ("asyncio", "static")])
async def test_reminders_of_a_node_that_has_lost_its_store_fire_once_on_its_peers(cluster, directory):
    async with cluster(directory) as ((a, b, c), links):
        await add(a, Meter)
        moving = active(c, Meter)
        await gather(lambda key: a.actors.proxy(Meter, key).add_later(10, 1.0), [(key,) for key in moving])
        await links[2].refuse()
        await until(lambda: moving <= active(a, Meter) | active(b, Meter))
        assert await add(b, Meter, moving, 0) == {11}


@pytest.mark.parametrize(("anyio_backend", "fault"), [("trio", "refuse"), ("asyncio", "silence")])
async def test_no_actor_moves_if_all_nodes_lose_the_store(cluster, caplog, monkeypatch, fault):
    async with cluster("etcd") as (nodes, links):
        await add(nodes[0], Meter)
        placed = [active(node, Meter) for node in nodes]
        await links[0].refuse()  # it notices first
        for link in links[1:]:
            await getattr(link, fault)()
        started = anyio.current_time()
        await until(lambda: all(started + 4 < node._store_host._outage.failed_at for node in nodes))
        for link in links:
            await link.restore()
        monkeypatch.setattr(store_rules, "RECOVERY", 0.1)
        await until(lambda: all(node._store_host._outage == store_rules.Outage() for node in nodes))
        assert [active(node, Meter) for node in nodes] == placed
    assert "leaves the actors" not in caplog.text


@pytest.mark.parametrize("anyio_backend", ["trio"])
async def test_no_actor_moves_to_idle_peers_while_the_synchronous_standby_is_down(cluster, caplog):
    async def try_to_save(key):
        with suppress(OrbitError):
            await c.actors.proxy(Meter, key, timeout=1).add(1)

    with replicated() as (primary, standby):
        async with cluster("etcd", primary) as ((a, _, c), _):
            await add(a, Meter)
            keys = [(key,) for key in active(c, Meter)]
            standby.kill()
            end = anyio.current_time() + 8
            while anyio.current_time() < end:
                await gather(try_to_save, keys)
            assert health(c).degraded()
            assert "leaves the actors" not in caplog.text


@pytest.mark.parametrize("anyio_backend", ["trio"])
async def test_node_whose_loads_wait_for_the_standby_is_degraded_although_it_has_not_saved(cluster):
    with replicated() as (primary, standby):
        async with cluster("etcd", primary) as ((_, _, c), _):
            await add(c, Rare, ["only"])
            c.actors.actors.deactivate(c.actors.ref("Rare", "only").reference)
            await until(lambda: not active(c, Rare))
            standby.kill()
            primary.sql("SET synchronous_commit = local; UPDATE orbit_actors SET fence = 0 WHERE actor = 'Rare/only'")
            with pytest.raises(OrbitError):
                await c.actors.proxy(Rare, "only", timeout=2).add(1)
            await until(lambda: health(c).condition == "unwritable")


async def test_node_without_its_store_keeps_the_types_that_no_healthy_peer_hosts(cluster):
    async with cluster("etcd") as ((a, b, c), links):
        await add(a, Rare, ["only"])
        await links[2].refuse()
        await until(lambda: health(c).withdrawn)
        assert (health(c).withdrawn, active(c, Rare)) == ({"Meter"}, {"only"})

        # The store now works only on c, which does not wait for the end of its recovery.
        for link in links[:2]:
            await link.refuse()
        await links[2].restore()
        await until(lambda: health(a).withdrawn and health(b).withdrawn and not health(c).withdrawn)
        assert await add(a, Meter) == {1}
        assert await add(a, Rare, ["only"]) == {2}
