"""Actor classes on several ``EmbeddedNode``s: clients, access, deployments and the operator's commands."""

import json
import re
from dataclasses import dataclass, replace
from decimal import Decimal
from functools import partial

import anyio
import pytest

import orbit_net.sync
from orbit_net.actors import Actor, connect, stored_as
from orbit_net.errors import ConfigurationError, DecodeError, InvocationFailed, Overloaded, RpcError
from orbit_net.interceptors import BearerAuthentication, BearerToken, current_identity
from orbit_net.model import Invocation
from orbit_net.node import EmbeddedNode, NodeConfig, OrbitNode
from orbit_net.observe import InvocationEnded, observe
from orbit_net.raft import KeyValueStore
from orbit_net.server import ServerSettings
from orbit_net.status import Status
from orbit_net.testing import ActorCluster, ActorGroup
from support.command_line import CommandLine
from support.embedded_nodes import secret
from support.group_actors import Purse, TooPoor, Wallet, client_of, states_of, wallets
from support.replicated_nodes import ANN, Account, bank, transfer
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

ONE = Decimal(1)


@pytest.fixture(autouse=True)
def quick_elections(monkeypatch):
    monkeypatch.setattr(EmbeddedNode, "DEFAULT_RAFT", replace(EmbeddedNode.DEFAULT_RAFT, election_timeout=(0.4, 0.8)))


@pytest.fixture
def cli(capsys):
    return CommandLine(capsys)


async def test_nodes_and_clients_share_the_actors_and_a_stream_keeps_its_order(tmp_path):
    def blocking():
        with orbit_net.sync.connect(nodes.peers["c"]) as cluster:
            cluster.actor(Wallet, "bob", idempotency_key="order").pay("ann", ONE)
            rows = dict(cluster.scan(Wallet, prefix="b"))
        return next(orbit_net.sync.connect(nodes.peers["c"]).watch(Wallet, prefix="b")), rows

    async with wallets(tmp_path, invoke=lambda request: '"plain"') as nodes, client_of(nodes, "b") as client:
        await nodes.nodes["a"].actor(Wallet, "bob").deposit(Decimal(3))
        await client.actor(Wallet, "bob", idempotency_key="order").pay("ann", ONE)
        assert await anyio.to_thread.run_sync(blocking) == (("bob", Purse(Decimal(2))), {"bob": Purse(Decimal(2))})
        with pytest.raises(TooPoor):
            await client.actor(Wallet, "bob").deposit(Decimal(-3))
        assert await client.ref("Other", "x").invoke("any") == "plain"
        started = []

        async def note(text):
            started.append(text)
            await client.actor(Wallet, "ann").note(text)

        async with anyio.create_task_group() as tasks:
            for number in range(200):
                tasks.start_soon(note, str(number))
        assert await client.actor(Wallet, "ann").read() == Purse(ONE, started)


async def test_watch_of_a_client_continues_through_the_stop_of_each_node_and_reports_deletions(tmp_path):
    async with wallets(tmp_path) as nodes, client_of(nodes) as client:
        for name in "abc":
            await client.actor(Wallet, name).deposit(ONE)
        changes = client.watch(Wallet)
        assert [(await anext(changes))[0] for _ in range(3)] == ["a", "b", "c"]
        for name in "abc":
            with anyio.fail_after(10):  # the watch does not hold up a drain
                await nodes.stop(name)
            await client.actor(Wallet, name).close()
            with anyio.fail_after(HANG):
                assert await anext(changes) == (name, None)
            await nodes.start(name)


async def test_scan_of_a_client_raises_if_its_node_is_lost_and_an_orbit_node_has_no_watch(tmp_path):
    async with wallets(tmp_path, "a") as nodes, client_of(nodes) as client:
        for number in range(60):
            await client.actor(Wallet, number).note("x" * 400_000)
        rows = client.scan(Wallet)
        await anext(rows)
        nodes.nodes["a"].server.close()
        with pytest.raises(RpcError):
            _ = [row async for row in rows]
    config = NodeConfig.load(environment={}, node={"name": "a", "listen": "127.0.0.1:0", "data": str(tmp_path / "o")})
    async with OrbitNode(config) as node, connect(node.address) as client:
        with pytest.raises(RpcError, match="an OrbitNode has no watch"):
            await anext(client.watch(Wallet))
        with pytest.raises(RpcError, match="the type 'Wallet' is unknown"):
            await anext(client.scan(Wallet))


async def verify(token):
    return {"token-of-ann": "ann"}.get(token)


def only_calls(request):
    return None if isinstance(request, Invocation) else "no reading"


TOKEN = {"interceptors": [BearerToken("token-of-ann", allow_plaintext=True)]}
TOKENS = {"authenticate": BearerAuthentication(verify)}
ACCESS = {
    "anonymous": ({}, {}, {}, Status.UNAUTHENTICATED),
    "the secret": ({}, {}, {"security": secret()}, None),
    "a token": ({}, TOKENS, TOKEN, Status.PERMISSION_DENIED),
    "a hook that allows what it does not know": (
        {"authorize": lambda request: None},
        {"anonymous": True},
        {},
        Status.PERMISSION_DENIED,
    ),
    "consent": ({}, {**TOKENS, "may_read": lambda call: current_identity() == "ann"}, TOKEN, None),
    "no consent": (
        {},
        {**TOKENS, "may_read": lambda call: current_identity() == "bob"},
        TOKEN,
        Status.PERMISSION_DENIED,
    ),
    "the secret, and a hook that knows no load": (
        {"authorize": lambda request: None},
        {"anonymous": False},
        {"security": secret()},
        None,
    ),
    "the secret, denied": (
        {"authorize": only_calls},
        {"anonymous": False},
        {"security": secret()},
        Status.PERMISSION_DENIED,
    ),
}


@pytest.mark.parametrize(("rules", "options", "credentials", "denial"), ACCESS.values(), ids=ACCESS)
async def test_reading_all_states_needs_more_than_a_token(cli, tmp_path, rules, options, credentials, denial):
    async with wallets(tmp_path, "a", security=secret(**rules), **options) as nodes:
        await nodes.nodes["a"].actor(Wallet, "ann").deposit(ONE)
        async with client_of(nodes, **credentials) as client:
            if denial is not Status.UNAUTHENTICATED:
                assert await client.actor(Wallet, "ann").read() == Purse(ONE)
            for read in (client.keys, client.scan, client.watch):
                try:
                    status = await anext(read(Wallet)) and None
                except RpcError as error:
                    status = error.status
                assert status is denial
            try:
                status = await client.load(Wallet, [("bob", Purse(ONE))]) and None
            except RpcError as error:
                status = error.status
            assert status is (Status.PERMISSION_DENIED if "may_read" in options or rules else denial)
        for command in ("state show", "state delete"):
            assert (await cli.attempt(command, nodes.peers["a"], "Wallet/ann"))[0] == 64 + Status.UNAUTHENTICATED.value


class Forwarder(Wallet):
    def __init__(self, client):
        self._client = client

    async def check(self) -> Decimal:
        if not (balance := (await self._client.actor(Wallet, "ann").read()).balance):
            raise TooPoor("nothing yet")
        return balance

    async def spread(self) -> list[Decimal]:
        return [await self._client.actor(Wallet, key).deposit(Decimal(key)) for key in (1, 2, 3)]


async def test_actor_of_another_kind_of_node_calls_through_a_client_and_one_of_the_group_cannot(tmp_path):
    async with wallets(tmp_path, "a") as nodes, client_of(nodes) as client:
        options = {"factories": {Forwarder: lambda reference: Forwarder(client)}}
        async with ActorCluster([Forwarder], **options) as sharded, ActorGroup([Forwarder], **options) as group:
            assert await sharded.actor(Forwarder, "x").spread() == [1, 2, 3]
            with pytest.raises(InvocationFailed, match=r"through a client or another node.*self\.actor"):
                await group.actor(Forwarder, "x").spread()
        assert [purse.balance for purse in (await states_of(client)).values()] == [1, 2, 3]


async def test_nested_read_of_a_failed_turn_with_a_key_is_made_again(tmp_path):
    async with wallets(tmp_path, "a") as nodes, client_of(nodes) as client:
        async with ActorCluster([Forwarder], factories={Forwarder: lambda reference: Forwarder(client)}) as sharded:
            checker = sharded.actor(Forwarder, "x", idempotency_key="key")
            with pytest.raises(TooPoor):
                await checker.check()
            await client.actor(Wallet, "ann").deposit(ONE)
            assert await checker.check() == 1


async def test_voter_without_the_class_leaves_a_call_with_a_key_to_another(tmp_path):
    async with wallets(tmp_path, "ab", started=False) as nodes:
        await nodes.start("a", wait=False)
        await nodes.start("b", actors=[])
        await nodes.nodes["a"].wait_ready()
        await nodes.nodes["b"].raft.read_index()
        assert await nodes.nodes["a"].actor(Wallet, "ann", idempotency_key="key").deposit(ONE) == 1
        with pytest.raises(Overloaded, match="with a key, it needs a node with its code"):
            await nodes.nodes["b"].actor(Wallet, "ann", idempotency_key="key").deposit(ONE)
        async with client_of(nodes) as client:
            for key in range(10):
                assert [await client.actor(Wallet, key, idempotency_key="key").deposit(ONE) for _ in "12"] == [1, 1]


async def test_rows_of_a_client_are_removed_a_day_after_its_last_call(actor_cluster):
    group = await actor_cluster(Wallet, group=True)
    states = group._open_states()
    rows = {f"actor-lane/1/gone/{lane}": json.dumps([1, states.group.key_time(), "null"]) for lane in range(150)}
    await states.store.swap({}, rows)
    await anyio.sleep(2e6)
    assert not rows.keys() & states.group.table.keys()


@pytest.mark.parametrize("actors", [None, []], ids=["without the argument", "without the class"])
async def test_callback_of_a_voter_gets_no_call_of_a_class_that_another_has(tmp_path, actors):
    async with wallets(tmp_path, "ab", started=False, invoke=lambda request: '"0"', machine=KeyValueStore) as nodes:
        await nodes.start("a", wait=False)
        await nodes.start("b", actors=actors)
        await nodes.nodes["a"].wait_ready()
        await nodes.nodes["b"].raft.read_index()
        async with client_of(nodes) as client:
            assert [await client.actor(Wallet, key).deposit(ONE) for key in range(20)] == [1] * 20


async def test_client_has_more_watches_than_one_connection_takes(tmp_path):
    async with (
        wallets(tmp_path, "a", server=ServerSettings(max_concurrent_streams=10)) as nodes,
        client_of(nodes) as client,
    ):
        await client.actor(Wallet, "ann").deposit(ONE)
        watches = [client.watch(Wallet) for _ in range(35)]
        with anyio.fail_after(HANG):
            assert [(await anext(each))[0] for each in watches] == ["ann"] * 35


async def test_client_gets_a_result_of_more_than_half_an_entry(tmp_path):
    async with wallets(tmp_path, "a", actors=[Boaster]) as nodes, client_of(nodes) as client:
        assert len(await client.actor(Boaster, "ann").boast()) == 600_000


class Boaster(Wallet):
    async def boast(self) -> str:
        await self.deposit(ONE)
        return "x" * 600_000


@stored_as("Wallet")
class Richer(Wallet):
    async def double(self) -> Decimal:
        return await self.deposit(self.state.balance)

    async def double_later(self) -> None:
        self.set_reminder("double", self._double, after=0.5)

    async def _double(self) -> None:
        await self.double()


async def test_leader_that_lacks_a_method_of_a_call_or_a_reminder_hands_over(tmp_path):
    async with wallets(tmp_path) as nodes, client_of(nodes) as client:
        await client.actor(Wallet, "ann").deposit(ONE)
        with pytest.raises(InvocationFailed, match="there is no method 'double'"):
            await client.actor(Richer, "ann").double()
        old, new = await nodes.leader(), await nodes.follower()
        await nodes.stop(new)
        await nodes.start(new, actors=[Richer])
        assert await client.actor(Richer, "ann").double() == 2
        await client.actor(Richer, "ann").double_later()
        await nodes.nodes[new].raft.transfer_leadership(old)
        with anyio.fail_after(HANG):
            async for _, purse in client.watch(Wallet):
                if purse.balance == 4:
                    break


@dataclass
class Coins:
    coins: int = 0


@stored_as("Wallet")
class Renamed(Actor[Coins]):
    async def read(self) -> Coins:
        return self.state


async def test_refused_class_stops_its_node_until_an_operator_accepts_the_change(cli, tmp_path):
    async with wallets(tmp_path, "a") as nodes:
        await nodes.nodes["a"].actor(Wallet, "ann").deposit(ONE)
        await nodes.stop()
        with pytest.raises(ConfigurationError, match=r"state accept .* --target HOST:PORT.*actors=\[\]") as refused:
            async with nodes.build("a", actors=[Renamed]) as node:
                await node.wait_stopped()
        await nodes.start("a", actors=[])
        await cli("state accept", re.search(r"accept (\S+)", str(refused.value))[1], "--target", nodes.peers["a"])
        await nodes.stop()
        await nodes.start("a", actors=[Renamed])
        assert await nodes.nodes["a"].actor(Renamed, "ann").read() == Coins()


@stored_as("Wallet")
class Upgraded(Renamed):
    schema_version = 2
    upgrade_steps = {1: lambda old: {"coins": int(old["balance"])}}  # noqa: RUF012


async def test_migration_needs_one_class_on_all_voters_and_retires_the_old_schema(cli, tmp_path):
    async with wallets(tmp_path, "ab") as nodes:
        await nodes.nodes["a"].actor(Wallet, "ann").deposit(ONE)
        migrate = partial(cli.attempt, "state migrate", nodes.peers["a"], "Wallet")
        for name, text in (
            ("a", "b runs another version"),
            ("b", "1 migrated, 0 failed. No earlier schema is left: the nodes run schema_version 2"),
        ):
            await nodes.stop(name)
            await nodes.start(name, actors=[Upgraded])
            assert text in (await migrate())[1]
        assert await states_of(nodes.nodes["b"], "Wallet") == {"ann": {"coins": 1}}
        with pytest.raises(DecodeError, match="schema version 2: give this program the class"):
            await states_of(nodes.nodes["b"], Wallet)


async def test_commands_call_show_and_repair_an_actor_and_status_counts_its_calls(cli, tmp_path):
    events = []
    async with wallets(tmp_path, "a") as nodes:
        node, target = nodes.nodes["a"], nodes.peers["a"]
        await cli.nodes(target)
        with observe(events.append, InvocationEnded):
            await cli("invoke", target, "Wallet/ann", "note_later", '["mail", 1000]')
            await node.actor(Wallet, "bob").deposit(ONE)
        assert [(each.method, each.outcome) for each in events if each.side == "server"] == [
            ("note_later", "value"),
            ("deposit", "value"),
        ]
        assert "Wallet" in await cli("status --interval 0 --json", target)
        rows = [json.loads(line) for line in (await cli("state list --json", target)).splitlines()]
        assert [(row["id"], bool(row["next_reminder"])) for row in rows] == [
            ("Wallet/ann", True),
            ("Wallet/bob", False),
        ]
        put = partial(cli.attempt, "state put", target, "Wallet/ann", '{"state": {"balance": "9"}}', "--if-version")
        assert [(await put(str(rows[index]["version"])))[0] for index in (1, 0)] == [74, 0]
        assert list(json.loads(await cli("state show --json", target, "Wallet/ann"))["reminders"]) == ["mail"]
        await cli("state cancel-reminder", target, "Wallet/ann", "mail")
        await cli("state delete", target, "Wallet/bob")
        assert await states_of(node) == {"ann": Purse(Decimal(9))}
        assert not [row for row in nodes.table("a") if row.startswith(("actor-due/", "actor/1/Wallet/bob"))]


async def test_replicated_participants_are_scanned_watched_and_repaired(cli, tmp_path):
    async with bank(tmp_path, "a", hosts={}) as nodes, client_of(nodes) as client:
        target = nodes.peers["a"]
        await nodes["a"].transact(transfer(30))
        assert (
            await states_of(client, "Account")
            == await states_of(nodes.nodes["a"], "Account")
            == {"ann": 70, "bob": 130}
        )
        changes = client.watch("Account", prefix="a")
        assert await anext(changes) == ("ann", 70)
        assert "Account/bob" in await cli("state list", target, "Account", "--after", "Account/ann")
        shown = json.loads(await cli("state show --json", target, "Account/ann"))
        put = partial(
            cli.attempt, "state put", target, "Account/ann", '{"state": 5}', f"--if-version={shown['version']}"
        )
        assert [(await put())[0], (await put())[0]] == [0, 74]
        assert [await anext(changes), await nodes.read("a", ANN)] == [("ann", 5), [5]]
        await cli("state delete", target, "Account/ann")
        assert [await anext(changes), await nodes.read("a", ANN)] == [("ann", None), [100]]


async def test_states_keys_and_reminders_survive_a_backup_and_a_restore(cli, tmp_path):
    async with wallets(tmp_path, "a") as nodes:
        await nodes.nodes["a"].actor(Wallet, "ann", idempotency_key="order").deposit(ONE)
        await nodes.nodes["a"].actor(Wallet, "ann").note_later("mail", 0, 1)
        assert json.loads(await cli("backup --json", nodes.peers["a"], f"{tmp_path}/backup"))["replicated_states"] == 1
        await nodes.destroy("a")
        cli.options = []
        await cli("snapshot restore", f"{tmp_path}/backup", "--name=a", f"--data={tmp_path / 'a'}")
        await nodes.start("a")
        assert await nodes.nodes["a"].actor(Wallet, "ann", idempotency_key="order").deposit(ONE) == 1
        with anyio.fail_after(HANG):
            async for _, purse in nodes.nodes["a"].watch(Wallet):
                if purse == Purse(ONE, ["mail"]):
                    break


@stored_as("Account")
class AccountClass(Wallet):
    pass


@pytest.mark.parametrize("hosts", [{}, {"Account": "a"}], ids=["replicated", "hosted"])
async def test_stored_states_never_start_empty_as_the_other_kind(tmp_path, hosts):
    as_class = {"participants": None, "hosts": None, "actors": [AccountClass]}
    as_participant = {"participants": {"Account": Account()}, "hosts": hosts, "actors": None}
    for folder, first, second in (("one", as_class, as_participant), ("two", as_participant, as_class)):
        async with bank(tmp_path / folder, "a", started=False) as nodes:
            async with EmbeddedNode("a", nodes.peers, data=tmp_path / folder, **first) as node:
                if first is as_class:
                    await node.actor(AccountClass, "ann").deposit(ONE)
                else:
                    await node.transactions.coordinator.transact(transfer(1))
            with pytest.raises(ConfigurationError, match="Account would start empty"):
                async with EmbeddedNode("a", nodes.peers, data=tmp_path / folder, **second) as node:
                    await node.wait_ready()


async def test_voter_does_not_start_without_the_argument_for_its_classes(tmp_path):
    async with wallets(tmp_path, "a") as nodes:
        await nodes.stop()
        with pytest.raises(ConfigurationError, match=r"a voter with the actor classes Wallet.*actors=\[\]"):
            await nodes.start("a", actors=None)


async def test_status_fails_if_a_voter_runs_without_its_group(cli, tmp_path):
    async with bank(tmp_path) as nodes:
        await nodes.stop("c")
        await nodes.start("c", participants=None)
        await nodes.leader()
        status, output = await cli.attempt("status --interval 0", nodes.peers["a"])
    assert (status, "has no contact with the Raft leader" in output) == (1, True)
