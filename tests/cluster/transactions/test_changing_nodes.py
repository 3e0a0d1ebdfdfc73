"""A change of the list of nodes is reported or refused, and move_states() keeps every state."""

import logging
import os
import shutil
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from itertools import count

import anyio
import pytest

from orbit_net import orbit_rs as orbit
from orbit_net._cluster.transactions.core.records import Decided
from orbit_net._cluster.wal import LocalFiles
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ClusterError, ConfigurationError, StorageError, TransactionAborted, TransactionRefused
from orbit_net.server import Server
from orbit_net.transactions import DiskLog, DiskVoteLog, MemoryVoteLog, TransactionNode, move_states

pytestmark = pytest.mark.anyio

A, B, C = map(orbit.NodeId, "abc")
ACCOUNTS = [orbit.AddressableReference("Account", orbit.StringKey(f"customer-{number}")) for number in range(20)]
NUMBERED = [orbit.AddressableReference("Account", orbit.Int64Key(number)) for number in range(20)]


class Balance:
    def initial(self, actor):
        return 100

    def apply(self, balance, operation):
        if balance < operation.operation_data:
            raise TransactionRefused("not enough")
        return balance - operation.operation_data


class TwoMethods:
    def __init__(self, resolver):
        self.resolve_node = resolver.resolve_node
        self.resolve_addressable = resolver.resolve_addressable


def entry(name, port=1):
    return orbit.NodeInfo(orbit.NodeId(name), "127.0.0.1", port, orbit.NodeCapabilities(("Account",)))


def listing(names):
    return StaticNodeResolver(map(entry, names))


def folders(root, names):
    return {orbit.NodeId(name): root / name for name in names}


def node_in(root, name, resolver, **options):
    node = TransactionNode(orbit.NodeId(name), resolver, directory=root and root / name, **options)
    node.register("Account", Balance())
    return node


@asynccontextmanager
async def cluster(root, names, wrap=lambda resolver: resolver, **options):
    resolver = listing(names)
    async with AsyncExitStack() as stack:
        for name in names:
            node = await stack.enter_async_context(node_in(root, name, wrap(resolver), **options))
            server = await stack.enter_async_context(Server([node.service]))
            [address] = await server.listen("127.0.0.1:0")
            resolver.add(entry(name, int(address.rpartition(":")[2])))
        yield node


async def pay(root, names, accounts=ACCOUNTS, amount=100, **options):
    async with cluster(root, names, **options) as node, node.coordinator.transaction() as transaction:
        for account in accounts:
            await transaction.add_operation(account, "pay", amount)


async def balances(root, names, accounts=ACCOUNTS):
    async with cluster(root, names, strict_placement=True) as node:
        return list((await node.coordinator.snapshot(accounts)).values())


async def write(node, accounts, *, manual=False, commit=True):
    identity = orbit.TransactionId.generate(C) if manual else orbit.TransactionId.generate(C, log_id=1, number=1)
    await repeat(node, accounts, identity, commit=commit)
    return identity


async def repeat(node, accounts, identity, *, commit=True):
    for account in accounts:
        await node.participants.prepare(account, identity, [orbit.TransactionOperation("1", account, "pay", 10)])
        if commit:
            await node.participants.commit(account, identity)


def placed_on(node, names):
    return [account for account in ACCOUNTS if listing(names).cached_owner(account) == node]


def stored(folder):
    log = DiskVoteLog(folder / "votes")
    try:
        return log.load().states
    finally:
        log.close()


def errors(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.ERROR]


async def log_with(accounts):
    votes = MemoryVoteLog()
    async with node_in(None, "a", listing("a"), votes=votes) as node:
        await write(node, accounts)
    return votes


@pytest.mark.parametrize("accounts", [ACCOUNTS, NUMBERED], ids=["text", "numbers"])
@pytest.mark.parametrize("options", [{}, {"wrap": TwoMethods}], ids=["static", "own"])
async def test_added_node_is_refused_or_logged_with_the_remedy(tmp_path, caplog, accounts, options):
    await pay(tmp_path, "ab", accounts, **options)
    with pytest.raises(TransactionAborted, match="not enough"):
        await pay(tmp_path, "ab", accounts, strict_placement=True, **options)
    with pytest.raises(ConfigurationError, match="move_states"):
        await pay(tmp_path, "abc", accounts, strict_placement=True, **options)
    assert not errors(caplog)
    async with cluster(tmp_path, "abc", **options):
        assert any("move_states" in error for error in errors(caplog)) == (not options)


@pytest.mark.parametrize("wrap", [TwoMethods, lambda resolver: resolver], ids=["own", "subclass"])
async def test_resolver_that_assigns_on_lookup_is_not_called_by_default(tmp_path, wrap):
    assigned = {}

    class RoundRobin(StaticNodeResolver):
        async def resolve_addressable(self, reference):
            return assigned.setdefault(reference, (A, B)[len(assigned) % 2])

    for _ in range(2):
        async with node_in(tmp_path, "a", wrap(RoundRobin(map(entry, "ab")))) as node:
            await write(node, NUMBERED[:2], manual=True)
            await anyio.wait_all_tasks_blocked()
    assert not assigned


@pytest.mark.usefixtures("virtual_time")
async def test_one_misplaced_state_among_many_is_logged_once_when_a_node_is_added_at_run_time(caplog):
    accounts = [orbit.AddressableReference("Account", orbit.StringKey(f"k{number}")) for number in range(300)]
    moved = placed_on(B, "ab")[0]
    resolver = StaticNodeResolver([entry("a")], placement=lambda actor, info: info.id == A or actor == moved)
    async with node_in(None, "a", resolver, votes=await log_with([*accounts, moved])):
        await anyio.sleep(60)
        assert not errors(caplog)
        resolver.add(entry("b"))
        await anyio.sleep(60)
    [error] = errors(caplog)
    assert "stores 1 states" in error


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize(("added", "expected"), [("a", 0), ("ac", 1), ("", 1)])
async def test_resolver_that_is_filled_later_is_judged_when_it_is_complete(caplog, added, expected):
    resolver = listing("b")
    async with node_in(None, "a", resolver, votes=await log_with(placed_on(A, "ab"))):
        await anyio.sleep(5)
        for name in added:
            resolver.add(entry(name))
        await anyio.sleep(60)
    assert len(errors(caplog)) == expected


@pytest.mark.usefixtures("virtual_time")
async def test_hung_resolver_affects_only_a_strict_open(caplog):
    async def hang(reference):
        await anyio.sleep_forever()

    resolver = TwoMethods(listing("a"))
    resolver.resolve_addressable = hang
    votes = await log_with(ACCOUNTS)
    with anyio.fail_after(1):
        async with node_in(None, "a", resolver, votes=votes):
            await anyio.sleep(0.5)
    with pytest.raises(ClusterError, match="TimeoutError"):
        await node_in(None, "a", resolver, votes=votes, strict_placement=True).open()
    assert not errors(caplog)


@pytest.mark.parametrize(("before", "expected"), [("ab", 0), ("a", 1)], ids=["node=", "resolver"])
async def test_manual_states_are_reported_only_if_the_resolver_had_placed_them(tmp_path, caplog, before, expected):
    async with node_in(tmp_path, "a", listing(before)) as node:
        await write(node, ACCOUNTS, manual=True)
    async with node_in(tmp_path, "a", listing("ab")):
        await anyio.wait_all_tasks_blocked()
    assert len(errors(caplog)) == expected


async def test_pinned_states_of_an_earlier_release_are_neither_reported_nor_moved(tmp_path, caplog):
    async with node_in(tmp_path, "a", listing("ab")) as node:
        await write(node, ACCOUNTS, manual=True)
    pins = tmp_path / "a" / "votes" / ".pinned.json"
    pins.unlink()
    async with node_in(tmp_path, "a", listing("ab")):
        await anyio.wait_all_tasks_blocked()
    assert not errors(caplog)
    assert pins.read_text() == '{"format": 1, "value": ["Account"]}'
    with pytest.raises(ConfigurationError, match="node="):
        await move_states(folders(tmp_path, "ab"), listing("ab"), new=[B])


@pytest.mark.parametrize("after", ["abc", "a", "ac"], ids=["add", "remove", "rename"])
async def test_move_keeps_every_state(tmp_path, caplog, after):
    await pay(tmp_path, "ab", ACCOUNTS + NUMBERED)
    arguments = folders(tmp_path, "ab" + after), listing(after)
    options = {"new": [C] if "c" in after else [], "key_of": lambda actor: orbit.Int64Key(int(str(actor.key)))}
    assert await move_states(*arguments, **options) > 0
    assert await move_states(*arguments, **options) == 0
    assert await balances(tmp_path, after, ACCOUNTS + NUMBERED) == [0] * 40
    assert sum(len(stored(tmp_path / name)) for name in "abc") == 40
    assert not errors(caplog)


async def test_duplicate_of_a_commit_is_not_applied_on_the_new_node(tmp_path):
    async with node_in(tmp_path, "a", listing("a")) as node:
        identity = await write(node, ACCOUNTS[:1])
    await move_states(folders(tmp_path, "ab"), listing("b"), new=[B])
    async with node_in(tmp_path, "b", listing("b")) as node:
        await repeat(node, ACCOUNTS[:1], identity)
        assert node.state(ACCOUNTS[0]) == 90


@pytest.mark.slow
async def test_move_survives_a_failure_at_every_sync_and_no_incomplete_folder_opens(tmp_path, monkeypatch):
    remaining = -1

    def sync(descriptor):
        nonlocal remaining
        if remaining == 0:
            raise OSError("interrupted")
        remaining -= 1

    monkeypatch.setattr(LocalFiles, "_sync", staticmethod(sync))
    await pay(tmp_path / "before", "ab")
    old, new = ({node: dict.fromkeys(placed_on(node, names), "0") for node in (A, B, C)} for names in ("ab", "ac"))
    for step in count():
        paths = folders(shutil.copytree(tmp_path / "before", tmp_path / str(step)), "abc")
        remaining = step
        with suppress(StorageError):
            await move_states(paths, listing("ac"), new=[C])
            break
        remaining = -1
        opened = {}
        for node, path in paths.items():
            with suppress(StorageError):
                opened[node] = stored(path)
        assert opened.items() <= old.items() or opened.items() <= new.items()
        await move_states(paths, listing("ac"), new=[C])
        assert {node: stored(path) for node, path in paths.items()} == new
    assert step > 20


async def test_interrupted_move_stops_a_node_and_needs_the_same_folders(tmp_path):
    await pay(tmp_path, "a")
    (tmp_path / "a" / "votes" / ".moving.json").write_text('{"format": 1, "value": {"default:b": 7}}')
    with pytest.raises(StorageError, match=r"run move_states\(\) again"):
        await node_in(tmp_path, "a", listing("a")).open()
    with pytest.raises(StorageError, match="has used for default:b"):
        await move_states(folders(tmp_path, "ab"), listing("ab"), new=[B])


async def test_state_on_two_nodes_needs_a_choice(tmp_path):
    await pay(tmp_path, "a")
    await pay(tmp_path, "b", amount=30)
    arguments = folders(tmp_path, "ab"), listing("ab")
    for choose in (None, lambda actor, states: C):
        with pytest.raises(ConfigurationError, match="choose="):
            await move_states(*arguments, choose=choose)
    await move_states(*arguments, choose=lambda actor, states: min(states, key=states.get))
    assert await balances(tmp_path, "ab") == [0] * 20


async def test_move_refuses_wrong_folders_and_arguments_and_changes_nothing(tmp_path):
    await pay(tmp_path, "a", NUMBERED)
    os.mkdir(tmp_path / "b", 0o700)
    for paths, resolver, new, message in [
        (folders(tmp_path, "ab"), listing("ab"), [], "lacks the transaction logs"),
        (folders(tmp_path, "ac"), listing("ac"), [], "lacks the transaction logs"),
        (folders(tmp_path, "a"), listing("ab"), [], "no entry"),
        (folders(tmp_path, "a"), TwoMethods(listing("b")), [], "no entry"),
        (folders(tmp_path, "a"), listing(""), [], "no node for it"),
        ({B: tmp_path / "a"}, listing("b"), [], "belongs to"),
        ({A: tmp_path / "a", B: tmp_path / "a"}, listing("b"), [B], "same folder"),
        (folders(tmp_path, "ab"), listing("ab"), [B], "key_of="),
        (folders(tmp_path, "ab"), listing("a"), [B], "lacks the new node"),
    ]:
        with pytest.raises((ConfigurationError, StorageError), match=message):
            await move_states(paths, resolver, new=new)
    assert await balances(tmp_path, "a", NUMBERED) == [0] * 20


async def test_move_refuses_a_running_node_a_vote_in_doubt_and_an_undelivered_decision(tmp_path):
    async def is_refused(message):
        with pytest.raises(StorageError, match=message):
            await move_states(folders(tmp_path, "ab"), listing("b"), new=[B])

    async with node_in(tmp_path, "a", listing("a")) as node:
        identity = await write(node, ACCOUNTS[:1], commit=False)
        await is_refused("in use")
    await is_refused("unfinished transactions")
    async with node_in(tmp_path, "a", listing("a")) as node:
        await node.participants.resolve(identity, commit=True)
    log = DiskLog(tmp_path / "a" / "decisions")
    decided = orbit.TransactionId.generate(A, log_id=log.load().log_id, number=1)
    log.write([Decided(decided, (ACCOUNTS[0],))])
    log.close()
    await is_refused(decided.id)
