"""``orbit-net snapshot restore`` of a group's backup into an ``OrbitNode``, and the reverse."""

import json
import time
from contextlib import asynccontextmanager
from dataclasses import dataclass
from decimal import Decimal
from itertools import count

import anyio
import pytest

from orbit_net._actors.state.store import Write
from orbit_net._node import restore as group_restore
from orbit_net._orbit_node.stores import copying
from orbit_net.actors import Actor, transactional
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError, InvocationFailed, SaveInDoubt, StorageError
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto.etcdserverpb import PutRequest
from orbit_net.proto.etcdserverpb.services import KvStub
from orbit_net.raft import KeyValueStore, ReplicatedKeyValue
from support import stored_group_actors as released
from support.certificates import Site
from support.command_line import CommandLine
from support.etcd_server import free_ports
from support.replicated_nodes import ANN, Account, bank, transfer
from support.state_stores import etcd_member, new_namespace, no_libpq_defaults, postgres_server
from support.stored_data import read_raft, unpack, wall_clock_at
from support.timeouts import HANG

__all__ = ["etcd_member", "no_libpq_defaults", "postgres_server"]

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

HOUR = 3_600
ODD_KEY = 'a "key" é\ndigests 1 x'


@dataclass
class Sum:
    total: Decimal = Decimal(0)
    rings: int = 0
    padding: str = ""


class Till(Actor[Sum]):
    async def add(self, amount: Decimal, size: int = 0) -> str:
        self.state.total += amount
        return f"{self.state.total:f}".ljust(size, '"')

    @transactional
    async def pay(self, to: str) -> None:
        self.state.total -= 1
        await self.actor(Till, to).add(Decimal(1))

    async def pad(self, size: int) -> None:
        self.state.padding = "x" * size

    async def read(self) -> Sum:
        return self.state

    async def close(self) -> None:
        self.delete_state()

    async def ring_hourly(self) -> None:
        self.set_reminder("ring", self._ring, every=HOUR)

    async def _ring(self) -> None:
        self.state.rings += 1


class Moves:
    """Runs one node or group at a time. Each starts from ``backup``, if that exists, and replaces it at its end."""

    def __init__(self, root, capsys, request):
        self.root = root
        self.backup = root / "backup"
        self.classes = [Till]
        self._online = CommandLine(capsys)
        self._offline = CommandLine(capsys)
        self._offline.options = []
        self._request = request
        self._numbers = count()

    async def restore(self, *options):
        return await self._offline.attempt("snapshot restore", str(self.backup), *map(str, options))

    async def restore_voter(self, root, name, voters):
        return await self.restore("--name", name, "--data", root / name, "--voters", voters)

    async def save(self, address):
        await self._online("backup", str(address), str(self.backup))

    def _configure(self, store):
        name = f"orbit{next(self._numbers)}"
        text = f'[node]\nname = "x"\nnamespace = "{new_namespace()}"\ndata = "{name}"\n'
        text += f'listen = "127.0.0.1:{free_ports(1)[0]}"\n'
        if store.startswith("postgres"):
            server = self._request.getfixturevalue("postgres_server")
            text += f'[state]\npostgres = "{server.url(server.new_database())}"\n'
        if store.endswith("keyspace"):
            text += '[directory]\nkind = "raft"\nprefix = "/shop/live"\n'
        if store == "etcd":
            endpoint = self._request.getfixturevalue("etcd_member").endpoint
            text += f'[directory]\nkind = "etcd"\nendpoints = ["{endpoint}"]\n'
        file = self.root / f"{name}.toml"
        file.write_text(text, "utf-8")
        return file

    async def configure(self, store="sqlite"):
        return await anyio.to_thread.run_sync(self._configure, store)

    @asynccontextmanager
    async def orbit_node(self, store="sqlite"):
        file = await self.configure(store)
        if self.backup.exists():
            status, output = await self.restore("--config", file)
            assert status == 0, output
        self.node = OrbitNode(NodeConfig.load(file, environment={}))
        for each in self.classes:
            self.node.register(each)
        async with self.node as node:
            await node.wait_ready()
            yield node.actors
            await self.save(node.address)

    @asynccontextmanager
    async def group(self, names="a", **options):
        root = self.root / f"group{next(self._numbers)}"
        for name in names if self.backup.exists() else ():
            status, output = await self.restore_voter(root, name, ",".join(names))
            assert status == 0, output
        async with bank(root, names, **{"participants": None, "actors": self.classes, **options}) as nodes:
            self.peers = nodes.peers
            yield nodes.nodes["a"]
            await self.save(nodes.peers["a"])


@pytest.fixture
def moves(tmp_path, capsys, request):
    return Moves(tmp_path, capsys, request)


async def add_once(actors, till, key, amount=1, size=0):
    return await actors.actor(Till, till, idempotency_key=key).add(Decimal(amount), size)


async def total_of(actors, till):
    return (await actors.actor(Till, till).read()).total


async def keyed_calls(actors, name):
    """Make calls of each kind that has another receipt, and return their results."""
    results = [await add_once(actors, name, ODD_KEY), await add_once(actors, name, "decimal", "1.50")]
    results += [await add_once(actors, name, f"wide {number}", size=4_000) for number in range(4)]
    results.append(await add_once(actors, 7, name))
    results.append(await actors.actor(Till, f"{name} only read", idempotency_key="read").read())
    await actors.actor(Till, f"{name} payer", idempotency_key="pay").pay(name)
    results.append(await add_once(actors, f"{name} closed", "before"))
    await actors.actor(Till, f"{name} closed", idempotency_key="close").close()
    return results


async def states_of(actors):
    return {key: await actors.actor(Till, key).read() async for key in actors.keys(Till)}


async def wait_for_rings(actors, rings):
    with anyio.fail_after(HANG):
        while (await actors.actor(Till, "bell").read()).rings < rings:
            await anyio.sleep(0.05)


OTHER_STORES = ["keyspace", "postgres", "postgres and keyspace", "etcd"]


@pytest.mark.parametrize("store", ["sqlite", *(pytest.param(one, marks=pytest.mark.release) for one in OTHER_STORES)])
async def test_states_reminders_and_keys_move_to_an_orbit_node_and_back(moves, store):
    start = time.time()
    async with moves.group() as group:
        first = await keyed_calls(group, "first")
        await group.actor(Till, "bell").ring_hourly()
        states = await states_of(group)
    with wall_clock_at(start + 1.5 * HOUR):
        async with moves.orbit_node(store) as actors:
            await wait_for_rings(actors, 1)
            assert await keyed_calls(actors, "first") == first
            assert await states_of(actors) == states | {"bell": Sum(rings=1)}
            with pytest.raises(InvocationFailed, match="already used"):
                await add_once(actors, "first", ODD_KEY, 2)
            second = await keyed_calls(actors, "second")
            states = await states_of(actors)
    with wall_clock_at(start + 2.5 * HOUR):
        async with moves.group() as group:
            await wait_for_rings(group, 2)
            assert [await keyed_calls(group, "first"), await keyed_calls(group, "second")] == [first, second]
            assert await add_once(group, "second", "decimal", "1.5") == second[1]
            assert await states_of(group) == states | {"bell": Sum(rings=2)}
            with pytest.raises(InvocationFailed, match="already used"):
                await add_once(group, "second", ODD_KEY, 2)


async def add_many(actors, keys):
    results = {}

    async def add(some):
        for key in some:
            results[key] = await add_once(actors, "busy", str(key))

    async with anyio.create_task_group() as tasks:
        for start in range(20):
            tasks.start_soon(add, keys[start::20])
    return results


@pytest.mark.parametrize("keys", [1_100, pytest.param(4_000, marks=pytest.mark.release)])
async def test_keys_beyond_an_actors_record_pay_nothing_after_each_move(moves, keys):
    async with moves.group() as group:
        results = await add_many(group, range(keys))
    async with moves.orbit_node() as actors:
        results |= await add_many(actors, range(keys, keys + keys // 10))
        assert await add_many(actors, list(results)) == results
    async with moves.group() as group:
        assert await add_many(group, list(results)) == results
        assert await total_of(group, "busy") == len(results)


async def test_large_results_are_dropped_but_their_keys_stay_also_beside_the_largest_state(moves):
    async def repeat(actors):
        with pytest.raises(SaveInDoubt):
            await add_once(actors, "large", "huge", size=20_000)
        assert {key: await add_once(actors, "large", key, size=4_000) for key in results} == results
        assert await total_of(actors, "large") == 1 + len(results)

    async with moves.group() as group:
        await group.actor(Till, "large").pad(524_000)
        await add_once(group, "large", "huge", size=20_000)
        results = {key: await add_once(group, "large", key, size=4_000) for key in "abcdef"}
    async with moves.orbit_node() as actors:
        results |= {key: await add_once(actors, "large", key, size=4_000) for key in "ghij"}
        await repeat(actors)
    assert b'{"format":2,' in moves.backup.read_bytes()  # some receipts are in an archive
    async with moves.group() as group:
        await repeat(group)
    async with moves.orbit_node() as actors:  # from a group that has no result for the key
        await repeat(actors)


async def test_keys_keep_their_age_although_the_groups_key_time_lags(moves):
    stepped = time.time() + 20 * HOUR
    async with moves.group() as group:
        await add_once(group, "ann", "before")
        with wall_clock_at(stepped):
            await add_once(group, "ann", "after")
    with wall_clock_at(stepped + 23 * HOUR):
        async with moves.orbit_node() as actors:
            await add_once(actors, "ann", "later")  # this save drops the keys that have expired
            assert [await add_once(actors, "ann", key) for key in ("before", "after")] == ["1", "2"]
        orbit_backup = moves.backup.read_bytes()
        async with moves.group() as group:
            assert [await add_once(group, "ann", key) for key in ("before", "after")] == ["1", "2"]
    moves.backup.write_bytes(orbit_backup)
    with wall_clock_at(stepped + 25 * HOUR):
        async with moves.group() as group:
            assert [await add_once(group, "ann", key) for key in ("later", "after")] == ["3", "4"]


async def test_voters_get_the_same_snapshot_at_any_time_and_form_one_group(moves):
    async with moves.orbit_node() as actors:
        results = await keyed_calls(actors, "ann")
        await actors.actor(Till, "bell").ring_hourly()
    for days, (name, voters) in enumerate({"a": "a,b,c", "b": "c, b,a", "c": "b,c,a"}.items()):
        with wall_clock_at(time.time() + days * 24 * HOUR):
            assert (await moves.restore_voter(moves.root, name, voters))[0] == 0
    assert (await moves.restore_voter(moves.root, "d", "a,b,d"))[0] == 0
    a, b, c, d = (read_raft(moves.root / name / "raft") for name in "abcd")
    assert a == b == c
    assert a[1][2].cluster != d[1][2].cluster
    async with bank(moves.root, participants=None, actors=[Till]) as nodes:
        await nodes.stop(await nodes.leader())
        assert await keyed_calls(nodes.nodes[await nodes.leader()], "ann") == results


async def test_backup_of_a_group_of_the_last_release_moves_with_its_keys_and_back(moves):
    async def repeat(actors):
        def keyed(key, actor="keys"):
            return actors.actor(released.Wallet, f"early/{actor}", idempotency_key=key)

        assert await keyed("first").add(10) == 10
        assert await keyed("é" * 256).add(euros=20) == 30
        assert await keyed("classes").buy(released.TEA, 2) == [released.TEA] * 2
        assert await keyed("state").add_cents(100) == released.Purse(Decimal(29))
        assert await keyed("transaction").pay("early/other", 5) == 5
        assert await keyed("first", "deleted").add(9) == 9
        with pytest.raises(SaveInDoubt):
            await keyed("large").large()
        purses = [
            await actors.actor(released.Wallet, key).get() for key in ("early/keys", "early/deleted", "first/idle")
        ]
        assert [purse.euros for purse in purses] == [25, 0, Decimal("12.5")]
        assert await actors.actor(released.Shelf, "early").describe() == released.described(released.VALUE)

    folder = unpack("ed77c4e0-group-actors", moves.root / "released")
    (folder / "actors.backup").rename(moves.backup)
    moves.classes = released.ACTORS
    with wall_clock_at(json.loads((folder / "manifest.json").read_text("utf-8"))["written"]):
        for running in (moves.orbit_node, moves.group):
            async with running() as actors:
                await repeat(actors)


async def refusal_of_orbit_node(moves):
    file = await moves.configure()
    status, output = await moves.restore("--config", file)
    assert (status, file.with_suffix("").exists()) == (1, False)
    return output


async def refusal_of_group(moves, *options):
    status, output = await moves.restore("--name=a", "--data", moves.root / "new", *options)
    assert (status, (moves.root / "new").exists()) == (1, False)
    return output


@pytest.mark.parametrize("hosts", [{}, {"Account": "a"}], ids=["replicated", "hosted"])
async def test_participants_of_a_group_are_named_and_refused(moves, hosts):
    async with moves.group(participants={"Account": Account()}, hosts=hosts) as group:
        await group.transactions.coordinator.transact(transfer(1), idempotency_key="pay")
    assert "participants (Account), and idempotency keys of transactions" in await refusal_of_orbit_node(moves)


async def test_key_value_store_of_a_group_is_refused_unless_it_is_empty(moves):
    async with moves.group(machine=KeyValueStore) as group:
        await add_once(group, "ann", "key")
        values = ReplicatedKeyValue(group.raft)
        await values.put("greeting", 1)
        await moves.save(moves.peers["a"])
        assert "key-value store" in await refusal_of_orbit_node(moves)
        await values.delete("greeting")
    async with moves.orbit_node() as actors:
        assert await total_of(actors, "ann") == 1


async def test_participants_and_keys_of_an_orbit_node_are_named_and_refused(moves):
    node = OrbitNode(NodeConfig.load(await moves.configure("keyspace"), environment={}))
    node.register_participant("Account", Account())
    async with node, Channel(node.address) as channel:
        await node.wait_ready()
        await node.transactions.coordinator.transact([(ANN, "change", 1)])
        await KvStub(channel).put(PutRequest(key=b"/shop/live/greeting", value=b"s3cret"))
        await moves.save(node.address)
    output = await refusal_of_group(moves, "--voters=a")
    assert "participants (Account), and other keys in the key-value store (/shop/live/greeting)." in output


@pytest.mark.parametrize(
    ("name", "data"),
    [
        ("Till/bad", b"s3cret"),
        ("Till/bad", b'{"format":2,"schema":1,"state":{}}'),
        ("Till/bad", b'{"format":1,"schema":1,"state":{},"keys":{"receipts":{"s3cret":1}}}'),
        ("#later", b"{}"),
    ],
    ids=["no JSON", "no archive", "bad receipt", "unknown kind"],
)
async def test_unreadable_record_is_named_and_nothing_is_written(moves, name, data):
    async with moves.orbit_node():
        await moves.node._parts.store.database.commit([Write(name, 0, 0, data)])
    output = await refusal_of_group(moves, "--voters=a")
    assert (f"the record {name} cannot be read" in output, "s3cret" in output) == (True, False)


async def test_wrong_options_are_refused_with_the_right_ones(moves):
    async with moves.group() as group:
        await add_once(group, "ann", "key")
    assert "keeps its voters (a)" in await refusal_of_group(moves, "--voters=a,b")
    assert "--name and its --data" in (await moves.restore())[1]
    async with moves.orbit_node():
        pass
    assert "--voters a,b,c" in await refusal_of_group(moves)
    assert "must include a" in await refusal_of_group(moves, "--voters=b,c")
    for voters in ("a,,b", "a,a", ""):
        assert "each name once" in await refusal_of_group(moves, f"--voters={voters}")
    assert "both --name and --data" in (await moves.restore("--voters=a"))[1]


async def test_no_node_starts_on_an_interrupted_restore(moves, monkeypatch):
    def fail(*arguments):
        raise StorageError("the disk is full")

    async def check_refused(folder):
        with pytest.raises((StorageError, ConfigurationError), match=r"restore|EmbeddedNode"):
            await OrbitNode(
                NodeConfig.load(environment={}, node={"name": "x", "listen": "127.0.0.1:0", "data": str(folder)})
            ).open()
        with pytest.raises((StorageError, ConfigurationError), match=r"interrupted|OrbitNode"):
            async with bank(moves.root, [folder.name], participants=None, actors=[Till]):
                pass

    async with moves.group() as group:
        await add_once(group, "ann", "key")
    file = await moves.configure()
    with monkeypatch.context() as patch:
        patch.setattr(copying, "_finish_filling", fail)
        assert (await moves.restore("--config", file))[0] == 1
    await check_refused(file.with_suffix(""))
    async with moves.orbit_node():
        pass
    for step in ("write_hosts", "write_restored_log", "record_classes"):
        with monkeypatch.context() as patch:
            patch.setattr(group_restore, step, fail)
            assert (await moves.restore_voter(moves.root, step, step))[0] == 1
        await check_refused(moves.root / step)


SECRET = '[security]\nsecrets = ["only for this test, and long enough"]\n'


@pytest.mark.parametrize(
    ("settings", "is_refused"),
    [
        (SECRET, True),
        ('listen = "192.0.2.1:7300"\n', True),
        ('listen = "192.0.2.1:7300"\ninsecure = true\n', False),
        ("anonymous = true\n" + SECRET, False),
        ("anonymous = false\n" + SECRET, False),
    ],
)
async def test_move_to_a_secured_node_needs_a_choice_about_anonymous_clients(moves, tmp_path, settings, is_refused):
    async with moves.group() as group:
        await add_once(group, "kept", "k1")
        await add_once(group, "closed", "k2")
        await group.actor(Till, "closed").close()
    file = tmp_path / "x.toml"
    file.write_text(f'[node]\nname = "x"\ndata = "x"\n{settings}', "utf-8")
    status, output = await moves.restore("--config", file)
    assert (status != 0, "anonymous = false" in output, not (tmp_path / "x").exists()) == (is_refused,) * 3
    assert is_refused or ": actors 1, idempotency_keys 2\n" in output


@pytest.mark.parametrize(("verification", "is_refused"), [("optional", True), ("required", False)])
async def test_move_to_a_node_that_requires_certificates_needs_no_choice(moves, tmp_path, verification, is_refused):
    async with moves.group() as group:
        await add_once(group, "kept", "k1")
    Site(tmp_path)
    tls = 'certificate = "server.crt"\nprivate_key = "server.key"\nca = "ca.crt"\n'
    file = tmp_path / "x.toml"
    text = f'[node]\nname = "x"\ndata = "x"\n[security]\n{tls}client_verification = "{verification}"\n'
    file.write_text(text, "utf-8")
    status, output = await moves.restore("--config", file)
    assert (status != 0, "anonymous = false" in output) == (is_refused, is_refused), output
