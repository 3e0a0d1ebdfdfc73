"""A node acknowledges nothing without a log, and refuses a folder that is another node's, new, or an older copy."""

import json
import re
import shutil
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from itertools import count, product

import anyio
import pytest

from orbit_net._transports.common.wal import files
from orbit_net._transports.transactions.storage.hosts import read_hosts
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ConfigurationError, TransactionAborted, TransactionRefused
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.node import NodeConfig, NodeSettings, OrbitNode
from orbit_net.server import Server
from orbit_net.transactions import (
    Commit,
    DurableParticipants,
    GrpcTransactionMessageSender,
    Prepare,
    TransactionCoordinator,
    TransactionId,
    TransactionNode,
    TransactionOperation,
    VoteKind,
    move_states,
)
from support.embedded_nodes import ACCOUNTS, ANN, Amount, host, peers_named
from support.settle import until

pytestmark = pytest.mark.anyio

A = NodeId("a")


def listed(peers, hosts):
    return [
        NodeInfo(NodeId(name), "127.0.0.1", int(address.rpartition(":")[2]), NodeCapabilities(types))
        for name, address in peers.items()
        for types in [("Account",) if name in hosts else ()]
    ]


@asynccontextmanager
async def part(name, peers, root, hosts, *, is_filled_later=False, pinned=False, **options):
    resolver = StaticNodeResolver([] if is_filled_later else listed(peers, hosts))
    node = TransactionNode(NodeId(name), resolver, directory=root / name / "transactions", **options)
    if name in hosts:
        node.register("Account", Amount(), pinned=pinned)
    async with node, Server([node.service]) as server:
        await server.listen(peers[name])
        for info in listed(peers, hosts) if is_filled_later else ():
            resolver.add(info)
            await anyio.lowlevel.checkpoint()
        yield node


@asynccontextmanager
async def embedded(name, peers, root, hosts, **options):
    async with host(name, peers, root, {"Account": list(hosts)}, **options) as node:
        yield node.transactions


@pytest.fixture(params=[part, embedded])
def start(request):
    return request.param


@asynccontextmanager
async def all_of(start, peers, root, hosts, **options):
    async with AsyncExitStack() as stack:
        yield [await stack.enter_async_context(start(name, peers, root, hosts, **options)) for name in peers]


async def pay(node, *accounts):
    await node.coordinator.transact([(account, "change", -10) for account in accounts])


async def run_and_pay(start, peers, root, hosts, accounts=(ANN,), **options):
    async with all_of(start, peers, root, hosts, **options) as nodes:
        await pay(nodes[0], *accounts)
        return set((await nodes[0].coordinator.snapshot(accounts)).values())


async def refusal_of(opening):
    with pytest.raises(ConfigurationError) as raised:
        async with opening:
            pass
    return str(raised.value)


def replace_folder(folder, backup):
    shutil.rmtree(folder)
    shutil.copytree(backup, folder)


# --- no log ---


def orbit_node(data):
    return OrbitNode(NodeConfig(node=NodeSettings(name="a", listen="127.0.0.1:0", data=data)))


def test_built_in_participant_needs_a_log():
    node = TransactionNode(A, StaticNodeResolver([]))
    for register in (node.register, DurableParticipants(A).register, orbit_node(None).register_participant):
        with pytest.raises(ConfigurationError, match="cannot store the states of 'Account'"):
            register("Account", Amount())


async def test_coordinating_needs_a_log():
    resolver = StaticNodeResolver([])
    async with (
        TransactionNode(A, resolver) as node,
        GrpcTransactionMessageSender(A, resolver) as sender,
        TransactionCoordinator(A, sender) as alone,
        orbit_node(None) as stateless,
    ):
        for coordinator in (node.coordinator, alone, stateless.transactions.coordinator):
            with pytest.raises(ConfigurationError, match="cannot coordinate"):
                await coordinator.transact([(ANN, "change", 1)])


async def test_orbit_node_that_asks_for_memory_commits():
    async with orbit_node(":memory:") as node:
        node.register_participant("Account", Amount())
        await pay(node.transactions, ANN)
        assert node.transactions.state(ANN) == 90


@pytest.mark.parametrize("is_orbit_node", [False, True])
async def test_relative_folder_stays_when_the_program_changes_directory(tmp_path, monkeypatch, is_orbit_node):
    (tmp_path / "elsewhere").mkdir()
    monkeypatch.chdir(tmp_path)
    node = orbit_node("data") if is_orbit_node else TransactionNode(A, StaticNodeResolver([]), directory="data")
    monkeypatch.chdir("elsewhere")
    async with node:
        assert list((tmp_path / "data").rglob("manifest"))
    assert not list((tmp_path / "elsewhere").iterdir())


# --- the owner ---


@pytest.mark.slow
@pytest.mark.parametrize("name", ["shop", "bank"], ids=["decisions", "votes"])
async def test_folder_of_another_node_is_refused_until_its_marks_are_deleted(tmp_path, name):
    await run_and_pay(part, peers_named("shop", "bank"), tmp_path, ["bank"])
    folder = tmp_path / name / "transactions"
    text = await refusal_of(TransactionNode(A, StaticNodeResolver([]), directory=folder))
    assert f"belongs to the node 'default:{name}'" in text
    [mark] = folder.glob(f"{'votes' if name == 'bank' else 'decisions'}/.owner.json")
    assert str(mark) in text
    mark.unlink()
    async with TransactionNode(A, StaticNodeResolver([]), directory=folder) as renamed:
        assert renamed.participants.serving


@pytest.mark.slow
@pytest.mark.parametrize("has_states", [False, True], ids=["empty", "unmarked"])
async def test_one_start_under_a_wrong_name_does_no_harm(tmp_path, has_states):
    peers = peers_named("a")
    if has_states:
        await run_and_pay(part, peers, tmp_path, "a")
    for mark in list(tmp_path.rglob(".owner.json")):
        mark.unlink()
    async with TransactionNode(NodeId("typo"), StaticNodeResolver([]), directory=tmp_path / "a" / "transactions"):
        pass
    assert await run_and_pay(part, peers, tmp_path, "a") == {80 if has_states else 90}
    other = TransactionNode(NodeId("typo"), StaticNodeResolver([]), directory=tmp_path / "a" / "transactions")
    assert "belongs to" in await refusal_of(other)


# --- new folders and other hosts ---


@pytest.mark.slow
async def test_host_without_its_volume_is_refused(tmp_path, start):
    peers = peers_named("a", "b")
    await run_and_pay(start, peers, tmp_path, "b")
    async with start("a", peers, tmp_path, "b"):
        assert "in another folder" in await refusal_of(start("b", peers, tmp_path / "empty", "b"))


@pytest.mark.slow
async def test_host_without_its_volume_stops_once_its_resolver_is_filled(tmp_path):
    peers = peers_named("a", "b")
    await run_and_pay(part, peers, tmp_path, "b", is_filled_later=True)
    async with part("a", peers, tmp_path, "b") as a:
        async with part("b", peers, tmp_path / "empty", "b", is_filled_later=True) as b:
            with pytest.raises(TransactionAborted, match="in another folder"):
                await pay(a, ANN)
            with pytest.raises(ConfigurationError, match="in another folder"):
                await b.wait_stopped()


async def test_host_with_a_new_folder_reports_no_state_before_its_peers_respond(tmp_path, start):
    async with start("b", peers_named("a", "b"), tmp_path, "b") as node:
        with pytest.raises(TransactionRefused, match="waits until default:a"):
            node.state(ANN)


@pytest.mark.slow
@pytest.mark.parametrize("is_filled_later", [False, True])
async def test_host_with_states_waits_for_no_peer(tmp_path, is_filled_later):
    peers = peers_named("a", "b")
    await run_and_pay(part, peers, tmp_path, "b")
    async with part("b", peers, tmp_path, "b", is_filled_later=is_filled_later) as node:
        await pay(node, ANN, *ACCOUNTS)
        assert node.state(ANN) == 80


async def test_host_does_not_wait_for_a_peer_to_list_it(tmp_path):
    peers = peers_named("a", "b")
    async with part("a", {"a": peers["a"]}, tmp_path, ""), part("b", peers, tmp_path, "b") as node:
        await pay(node, ANN)
        assert node.state(ANN) == 90


@pytest.mark.slow
async def test_further_host_is_refused_by_a_peer_with_the_former_list(tmp_path):
    peers = peers_named("a", "b", "c")
    former = {name: peers[name] for name in "ab"}
    await run_and_pay(part, former, tmp_path, "b", ACCOUNTS)
    async with part("a", former, tmp_path, "b"):
        assert "move_states" in await refusal_of(part("c", peers, tmp_path, "bc"))


@pytest.mark.slow
async def test_further_host_is_refused_by_a_host_that_has_its_states_but_no_record(tmp_path):
    peers = peers_named("a", "b")
    await run_and_pay(part, {"a": peers["a"]}, tmp_path, "a", ACCOUNTS)
    next(tmp_path.rglob(".hosts.json")).unlink()
    async with part("a", peers, tmp_path, "ab", is_filled_later=True):
        assert "default:a stores" in await refusal_of(part("b", peers, tmp_path, "ab"))


@pytest.mark.slow
async def test_host_that_is_dropped_from_the_list_resets_no_state(tmp_path):
    peers = peers_named("a", "b")
    await run_and_pay(part, peers, tmp_path, "ab", ACCOUNTS)
    async with part("a", {"a": peers["a"]}, tmp_path, "a") as node:
        with pytest.raises(TransactionAborted, match="move_states"):
            await node.coordinator.snapshot(ACCOUNTS, within=0.01)


@pytest.mark.slow
async def test_program_that_chooses_the_nodes_itself_can_add_a_host(tmp_path):
    everyone = peers_named("a", "b", "c")
    for hosts, balance in (("ab", 90), ("abc", 80)):
        peers = {name: everyone[name] for name in hosts}
        async with all_of(partial(part, pinned=True), peers, tmp_path, hosts) as [a, *_]:
            for account in ACCOUNTS:
                identity = TransactionId.generate(A)
                prepare = Prepare(identity, [TransactionOperation("1", account, "change", -10)])
                reply = await a.sender.send_message(account, prepare, node=A)
                assert reply.vote.kind is VoteKind.YES, reply
                await a.sender.send_message(account, Commit(identity), node=A)
            await until((tmp_path / "a/transactions/votes/.pinned.json").exists)
            assert {a.state(account) for account in ACCOUNTS} == {balance}


@pytest.mark.slow
async def test_prepare_without_a_log_is_refused_on_the_wrong_host_of_a_type_that_is_not_pinned(tmp_path):
    """Such a Prepare may be from Orbit-RS, whose resolver places actors by other rules."""
    async with all_of(part, peers_named("a", "b"), tmp_path, "ab") as [a, _]:
        for account in ACCOUNTS:
            prepare = Prepare(TransactionId.generate(A), [TransactionOperation("1", account, "change", -10)])
            vote = (await a.sender.send_message(account, prepare, node=A)).vote
            is_own = await a.sender.resolver.resolve_addressable(account) == A
            assert (vote.kind is VoteKind.YES, "pinned=True" in str(vote)) == (is_own, not is_own)


@pytest.mark.slow
async def test_copy_of_a_running_folder_is_refused_after_later_commits_but_a_crash_is_not(tmp_path, monkeypatch, start):
    monkeypatch.setattr("orbit_net._transports.transactions.claims.agreement._REPEAT", 0.02)
    peers, live = peers_named("a", "b"), tmp_path / "live"

    def recorded_step():
        return read_hosts(live / "a/transactions/votes")["default:b"].step

    def copy(name):
        with suppress(shutil.Error):  # a temporary file has just been renamed
            shutil.copytree(live / "b", tmp_path / name / "b", ignore=shutil.ignore_patterns("lock"))

    async with start("a", peers, live, "b") as a:
        async with start("b", peers, live, "b"):
            await pay(a, ANN)
            copy("early")
            [*_, copied] = json.loads((tmp_path / "early/b/transactions/votes/.starts.json").read_text())["value"][
                "steps"
            ]
            while recorded_step() <= copied:
                await pay(a, ANN)
            await pay(a, ACCOUNTS[0])
        text = await refusal_of(start("b", peers, tmp_path / "early", "b"))
        assert "is an older copy" in text
        async with start("b", peers, live, "b") as node:
            assert node.state(ACCOUNTS[0]) == 90


@pytest.mark.slow
async def test_state_of_another_hosts_actor_is_refused(tmp_path, start):
    async with all_of(start, peers_named("a", "b"), tmp_path, "ab") as nodes:
        await pay(nodes[0], *ACCOUNTS)
        for account in ACCOUNTS:
            own, other = nodes if nodes[0].sender.resolver.cached_owner(account) == A else reversed(nodes)
            assert own.state(account) == 90
            with pytest.raises(TransactionRefused, match=r"coordinator\.snapshot"):
                other.state(account)


@pytest.mark.slow
async def test_orbit_node_refuses_the_state_of_another_nodes_actor():
    peers = peers_named("a", "b")
    async with AsyncExitStack() as stack:
        nodes = []
        for name in peers:
            node = OrbitNode(NodeConfig.load(environment={}, node={"name": name, "data": ":memory:"}, peers=peers))
            node.register_participant("Account", Amount())
            nodes.append((await stack.enter_async_context(node)).transactions)
        await pay(nodes[0], *ACCOUNTS)
        states = []
        for node, account in product(nodes, ACCOUNTS):
            with suppress(TransactionRefused):
                states.append(node.state(account))
    assert states == [90] * len(ACCOUNTS)


# --- older copies ---


async def back_up_and_run_on(start, peers, root):
    """Leave Ann with 90 in ``backup``, and with 80 in ``live``."""
    await run_and_pay(start, peers, root / "live", "b")
    shutil.copytree(root / "live", root / "backup")
    await run_and_pay(start, peers, root / "live", "b")


@pytest.mark.slow
async def test_older_copy_is_refused_until_its_loss_is_accepted(tmp_path, start):
    peers = peers_named("a", "b")
    await back_up_and_run_on(start, peers, tmp_path)
    async with start("a", peers, tmp_path / "live", "b"):
        text = await refusal_of(start("b", peers, tmp_path / "backup", "b"))
        assert "is an older copy" in text
        [lost] = re.findall("replaces='(.*)'", text)
        async with start("b", peers, tmp_path / "backup", "b", replaces=lost) as node:
            assert node.state(ANN) == 90
        assert "older copy" in await refusal_of(start("b", peers, tmp_path / "live", "b"))
        assert "remove that argument" in await refusal_of(start("b", peers, tmp_path / "live", "b", replaces=lost))


@pytest.mark.slow
async def test_older_copy_that_starts_first_votes_for_no_peer_that_knows_better(tmp_path):
    peers = peers_named("a", "b")
    await back_up_and_run_on(part, peers, tmp_path)
    async with part("b", peers, tmp_path / "backup", "b"), part("a", peers, tmp_path / "live", "b") as a:
        with pytest.raises(TransactionAborted, match="older copy"):
            await pay(a, ANN)


@pytest.mark.slow
async def test_refused_copy_is_not_recorded_by_a_peer_that_has_missed_the_later_start(tmp_path, start):
    peers, live = peers_named("a", "b", "c"), tmp_path / "live"
    await back_up_and_run_on(start, peers, tmp_path)
    replace_folder(live / "c", tmp_path / "backup" / "c")
    async with start("a", peers, live, "b"), start("c", peers, live, "b"):
        assert "older copy" in await refusal_of(start("b", peers, tmp_path / "backup", "b"))
        async with start("b", peers, live, "b") as node:
            assert node.state(ANN) == 80


@pytest.mark.slow
async def test_folders_that_are_restored_together_are_accepted(tmp_path, start):
    peers = peers_named("a", "b")
    await back_up_and_run_on(start, peers, tmp_path)
    replace_folder(tmp_path / "live", tmp_path / "backup")
    assert await run_and_pay(start, peers, tmp_path / "live", "b") == {80}


@pytest.mark.slow
async def test_move_refuses_an_older_copy_and_makes_earlier_copies_older(tmp_path):
    peers, live = peers_named("a", "b"), tmp_path / "live"
    await back_up_and_run_on(embedded, peers, tmp_path)
    with pytest.raises(ConfigurationError, match="older copy"):
        await move_states({"a": live / "a", "b": tmp_path / "backup" / "b"}, {"Account": "a"})
    shutil.copytree(live / "b", tmp_path / "before" / "b")
    await move_states({name: live / name for name in peers}, {"Account": "b", "Stock": "a"})
    async with embedded("a", peers, live, "b"):
        assert "older copy" in await refusal_of(embedded("b", peers, tmp_path / "before", "b"))
    assert await run_and_pay(embedded, peers, live, "b") == {70}


@pytest.mark.slow
@pytest.mark.parametrize("is_new", [True, False], ids=["first start", "restart"])
async def test_node_that_dies_at_any_step_of_its_start_is_not_refused(tmp_path, monkeypatch, start, is_new):
    """The folders are copied before each sync of either node, which is what a kill at that moment leaves."""
    peers, live, images = peers_named("a", "b"), tmp_path / "live", []
    if not is_new:
        await run_and_pay(start, peers, live, "b")
    numbers, is_watching = count(), False

    def sync(descriptor):
        if is_watching:
            images.append(tmp_path / str(next(numbers)))
            with suppress(shutil.Error):  # the other node has just renamed a file
                shutil.copytree(live, images[-1], ignore=shutil.ignore_patterns("lock"))

    monkeypatch.setattr(files, "_DATA_SYNC", sync)
    monkeypatch.setattr(files, "full_sync", sync)
    async with start("a", peers, live, "b") as a:
        is_watching = True
        async with start("b", peers, live, "b"):
            await a.coordinator.read(await a.coordinator.begin_transaction(), ANN)
            is_watching = False
    assert len(images) > 8
    for image in images:
        assert await run_and_pay(start, peers, image, "b") == {90 if is_new else 80}, image
