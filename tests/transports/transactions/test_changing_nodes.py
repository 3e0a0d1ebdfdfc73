"""A change of the list of nodes is reported or refused, and move_states() keeps every state."""

import logging
import os
import shutil
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from itertools import count

import anyio
import pytest

from orbit_net import orbit_rs as orbit
from orbit_net._transports.common.wal import files
from orbit_net._transports.transactions.core.records import Decided
from orbit_net._transports.transactions.storage.hosts import Host, read_hosts, write_hosts
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import (
    ConfigurationError,
    StorageError,
    TransactionAborted,
    TransactionRefused,
)
from orbit_net.server import Server
from orbit_net.transactions import DiskLog, DiskVoteLog, MemoryVoteLog, TransactionNode, move_states
from support.settle import until
from support.tx_logs import memory_logs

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


class Cached(TwoMethods):
    def __init__(self, resolver):
        super().__init__(resolver)
        self.cached_owner = resolver.cached_owner


def entry(name, port=1):
    return orbit.NodeInfo(orbit.NodeId(name), "127.0.0.1", port, orbit.NodeCapabilities(("Account",)))


def listing(names):
    return StaticNodeResolver(map(entry, names))


def folders(root, names):
    return {orbit.NodeId(name): root / name for name in names}


def node_in(root, name, resolver, *, pinned=False, **options):
    node = TransactionNode(orbit.NodeId(name), resolver, **memory_logs(directory=root and root / name, **options))
    node.register("Account", Balance(), pinned=pinned)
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


@asynccontextmanager
async def beside_b(root, wrap=lambda resolver: resolver, **options):
    """Run the node a, which lists a second host that responds, but records no claims."""
    async with Server([]) as server:
        [address] = await server.listen("127.0.0.1:0")
        resolver = StaticNodeResolver([entry("a"), entry("b", int(address.rpartition(":")[2]))])
        async with node_in(root, "a", wrap(resolver), **options) as node:
            yield node


async def pay(root, names, accounts=ACCOUNTS, amount=100, **options):
    async with cluster(root, names, **options) as node, node.coordinator.transaction() as transaction:
        for account in accounts:
            await transaction.add_operation(account, "pay", amount)


async def balances(root, names, accounts=ACCOUNTS):
    async with cluster(root, names) as node:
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


@pytest.mark.slow
@pytest.mark.parametrize("accounts", [ACCOUNTS, NUMBERED], ids=["text", "numbers"])
@pytest.mark.parametrize("options", [{}, {"wrap": Cached}], ids=["static", "own"])
async def test_added_node_is_refused_with_the_remedy(tmp_path, caplog, accounts, options):
    await pay(tmp_path, "ab", accounts, **options)
    with pytest.raises(ConfigurationError, match="move_states"):
        await pay(tmp_path, "abc", accounts, **options)
    with pytest.raises(TransactionAborted, match="not enough"):
        await pay(tmp_path, "ab", accounts, **options)
    assert not errors(caplog)


@pytest.mark.parametrize("wrap", [TwoMethods, lambda resolver: resolver], ids=["own", "subclass"])
async def test_resolver_that_assigns_on_lookup_is_not_called(tmp_path, wrap):
    assigned = {}

    class RoundRobin(StaticNodeResolver):
        async def resolve_addressable(self, reference):
            return assigned.setdefault(reference, (A, B)[len(assigned) % 2])

    for _ in range(2):
        async with beside_b(tmp_path, lambda resolver: wrap(RoundRobin(resolver.nodes))) as node:
            await write(node, NUMBERED[:2], manual=True)
            await anyio.wait_all_tasks_blocked()
    assert not assigned


@pytest.mark.slow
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
@pytest.mark.parametrize(("added", "expected"), [("a", 0), ("ac", 1), ("", 0)])
async def test_resolver_that_is_filled_later_is_judged_when_it_is_complete(caplog, added, expected):
    resolver = listing("b")
    async with node_in(None, "a", resolver, votes=await log_with(placed_on(A, "ab"))):
        await anyio.sleep(5)
        for name in added:
            resolver.add(entry(name))
        await anyio.sleep(60)
    assert len(errors(caplog)) == expected


async def test_resolver_in_which_the_node_is_stopped_does_not_keep_it_from_opening():
    resolver = listing("ab")
    resolver.node_status(A, orbit.NodeStatus.STOPPED)
    async with node_in(None, "a", resolver, votes=await log_with(placed_on(A, "ab"))) as node:
        assert node.state(placed_on(A, "ab")[0]) == 90


@pytest.mark.usefixtures("virtual_time")
async def test_hung_resolver_does_not_delay_the_start(caplog):
    async def hang(reference):
        await anyio.sleep_forever()

    resolver = Cached(listing("a"))
    resolver.resolve_addressable = hang
    votes = await log_with(ACCOUNTS)
    with anyio.fail_after(1):
        async with node_in(None, "a", resolver, votes=votes):
            await anyio.sleep(0.5)
    assert not errors(caplog)


@pytest.mark.slow
@pytest.mark.parametrize("wrap", [lambda resolver: resolver, Cached], ids=["static", "own"])
async def test_type_that_is_placed_with_node_is_exempt_until_a_coordinator_writes_it(tmp_path, caplog, wrap):
    elsewhere = placed_on(B, "ab")
    async with beside_b(tmp_path, wrap, pinned=True) as node:
        await write(node, elsewhere, manual=True)
        await until((tmp_path / "a" / "votes" / ".pinned.json").exists)
    async with node_in(tmp_path, "a", wrap(listing("ab"))) as node:
        await anyio.wait_all_tasks_blocked()
        assert node.state(elsewhere[0]) == 90
        await write(node, elsewhere[:1])
    assert not errors(caplog)
    with pytest.raises(ConfigurationError, match="stores 1 states"):
        await node_in(tmp_path, "a", wrap(listing("ab"))).open()


@pytest.mark.slow
async def test_manual_states_that_the_resolver_had_placed_are_checked_until_their_type_is_pinned(tmp_path):
    async with node_in(tmp_path, "a", listing("a")) as node:
        await write(node, ACCOUNTS, manual=True)
        await until((tmp_path / "a" / "votes" / ".pinned.json").exists)
    with pytest.raises(ConfigurationError, match=r"move_states.*pinned=True"):
        await node_in(tmp_path, "a", listing("ab")).open()
    async with node_in(tmp_path, "a", listing("ab"), pinned=True) as node:
        assert node.state(placed_on(B, "ab")[0]) == 90


@pytest.mark.slow
async def test_pinned_states_without_their_file_are_neither_reported_nor_moved(tmp_path, caplog):
    async with beside_b(tmp_path, pinned=True) as node:
        await write(node, ACCOUNTS, manual=True)
    pins = tmp_path / "a" / "votes" / ".pinned.json"
    pins.unlink()
    async with node_in(tmp_path, "a", listing("ab")):
        await anyio.wait_all_tasks_blocked()
    assert not errors(caplog)
    assert pins.read_text() == '{"format": 1, "value": ["Account"]}'
    with pytest.raises(ConfigurationError, match="node="):
        await move_states(folders(tmp_path, "ab"), listing("ab"), new=[B])


@pytest.mark.slow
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

    monkeypatch.setattr(files, "_DATA_SYNC", sync)
    monkeypatch.setattr(files, "full_sync", sync)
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


@pytest.mark.slow
async def test_state_on_two_nodes_needs_a_choice(tmp_path):
    await pay(tmp_path, "a")
    await pay(tmp_path, "b", amount=30)
    arguments = folders(tmp_path, "ab"), listing("ab")
    for choose in (None, lambda actor, states: C):
        with pytest.raises(ConfigurationError, match="choose="):
            await move_states(*arguments, choose=choose)
    await move_states(*arguments, choose=lambda actor, states: min(states, key=states.get))
    assert await balances(tmp_path, "ab") == [0] * 20


@pytest.mark.slow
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


# --- folders that are left out or mistyped ---


async def record(root, name, resolver):
    """Leave a folder as 0.12.0 does, which records every node of its resolver."""
    async with node_in(root, name, resolver):
        pass
    hosts = {str(info.id): Host(frozenset(info.capabilities.addressable_types)) for info in resolver.nodes}
    write_hosts(root / name / "votes", hosts)


async def add_c_with_a_typo(root):
    await pay(root, "ab")
    await move_states(folders(root, "ab") | {C: root / "typo"}, listing("abc"), new=[C])


@pytest.mark.slow
@pytest.mark.parametrize("wrap", [lambda resolver: resolver, TwoMethods], ids=["static", "own"])
@pytest.mark.parametrize("accounts", [ACCOUNTS, placed_on(C, "abc")], ids=["all nodes", "only c"])
async def test_move_refuses_to_leave_out_the_folder_of_a_removed_node(tmp_path, wrap, accounts):
    await pay(tmp_path, "abc", accounts)
    with pytest.raises(ConfigurationError, match="no entry for 'default:c'"):
        await move_states(folders(tmp_path, "ab"), wrap(listing("ab")))
    await move_states(folders(tmp_path, "abc"), wrap(listing("ab")))
    assert await move_states(folders(tmp_path, "ab"), wrap(listing("ab"))) == 0
    assert set(await balances(tmp_path, "ab", accounts)) == {0}


@pytest.mark.slow
async def test_nodes_that_the_last_release_has_only_listed_do_not_bind_the_hosts(tmp_path):
    await record(tmp_path, "a", listing("abc"))
    await pay(tmp_path, "ab")
    assert set(read_hosts(tmp_path / "a" / "votes")) == {"default:a", "default:b"}


async def test_node_without_a_folder_can_be_removed_after_the_record_is_deleted(tmp_path):
    await record(tmp_path, "a", listing("ab"))
    with pytest.raises(ConfigurationError, match=r"delete votes/\.hosts\.json"):
        await move_states(folders(tmp_path, "a"), listing("a"))
    (tmp_path / "a" / "votes" / ".hosts.json").unlink()
    assert await move_states(folders(tmp_path, "a"), listing("a")) == 0


@pytest.mark.parametrize("successors", ["", "c"])
async def test_host_of_other_types_may_be_left_out_and_is_logged_if_they_are_still_hosted(tmp_path, caplog, successors):
    def database(name):
        return orbit.NodeInfo(orbit.NodeId(name), "127.0.0.1", 1, orbit.NodeCapabilities(("Orders",)))

    await record(tmp_path, "a", StaticNodeResolver([entry("a"), database("b")]))
    resolver = StaticNodeResolver([entry("a"), *map(database, successors)])
    await move_states(folders(tmp_path, "a" + successors), resolver, new=list(map(orbit.NodeId, successors)))
    assert ("former node 'default:b'" in caplog.text) == bool(successors)


@pytest.mark.slow
async def test_service_with_other_types_may_be_left_out_after_a_move_with_it(tmp_path):
    stock = orbit.NodeInfo(orbit.NodeId("s"), "127.0.0.1", 1, orbit.NodeCapabilities(("Stock",)))
    item = orbit.AddressableReference("Stock", orbit.StringKey("item"))
    node = TransactionNode(stock.id, StaticNodeResolver([stock]), **memory_logs(directory=tmp_path / "s"))
    node.register("Stock", Balance())
    async with Server([node.service]) as server, node:
        port = int((await server.listen("127.0.0.1:0"))[0].rpartition(":")[2])
        node.sender.resolver.add(orbit.NodeInfo(stock.id, "127.0.0.1", port, stock.capabilities))
        async with node.coordinator.transaction() as transaction:
            await transaction.add_operation(item, "pay", 1)
    await pay(tmp_path, "a")
    await move_states(folders(tmp_path, "abs"), StaticNodeResolver([entry("a"), entry("b"), stock]), new=[B])
    assert read_hosts(tmp_path / "a" / "votes")["default:s"].log_id
    assert await move_states(folders(tmp_path, "abc"), listing("abc"), new=[C]) > 0
    assert await balances(tmp_path, "abc") == [0] * 20


@pytest.mark.slow
async def test_removed_node_can_return_after_other_moves(tmp_path):
    await pay(tmp_path, "abc")
    for old, new in [("abc", "ab"), ("ab", "a"), ("ac", "ac")]:
        await move_states(folders(tmp_path, old), listing(new))
    assert await balances(tmp_path, "ac") == [0] * 20


@pytest.mark.slow
async def test_node_whose_states_were_moved_to_a_mistyped_path_resets_no_balance(tmp_path, caplog):
    await add_c_with_a_typo(tmp_path)
    account = placed_on(C, "abc")[0]
    async with cluster(tmp_path, "cab") as node:
        for _ in range(3):  # the later attempts use the batching stream
            with pytest.raises(TransactionAborted, match="in another folder") as aborted:
                await node.coordinator.snapshot([account])
            assert not aborted.value.retryable
    [error] = errors(caplog)
    assert "typo" in error
    shutil.rmtree(tmp_path / "c")
    (tmp_path / "typo").rename(tmp_path / "c")
    assert await balances(tmp_path, "abc") == [0] * 20


@pytest.mark.slow
async def test_node_with_the_wrong_folder_does_not_open(tmp_path):
    await add_c_with_a_typo(tmp_path)
    with pytest.raises(ConfigurationError, match="in another folder"):
        await balances(tmp_path, "abc")


@pytest.mark.slow
@pytest.mark.parametrize("listed", ["", "c", "ab"])
async def test_node_with_the_wrong_folder_refuses_reads_once_its_resolver_is_filled(tmp_path, listed):
    await add_c_with_a_typo(tmp_path)
    account, resolver = placed_on(C, "abc")[0], listing(listed)
    host = node_in(tmp_path, "a", listing("abc"))
    async with host, Server([host.service]) as server, node_in(tmp_path, "c", resolver) as node:
        [address] = await server.listen("127.0.0.1:0")
        resolver.add(entry("a", int(address.rpartition(":")[2])))
        with pytest.raises(TransactionRefused, match="in another folder"):
            await node.participants.read(account)
        with pytest.raises(TransactionRefused, match="in another folder"):
            node.state(account)


@pytest.mark.slow
async def test_repeated_move_refuses_the_corrected_path_while_the_states_are_in_the_mistyped_one(tmp_path):
    await add_c_with_a_typo(tmp_path)
    for new in ([C], []):
        with pytest.raises(ConfigurationError, match=r"states of default:c in .*typo"):
            await move_states(folders(tmp_path, "abc"), listing("abc"), new=new)
    with pytest.raises(ConfigurationError, match="no entry for 'default:c'"):
        await move_states(folders(tmp_path, "ab"), listing("ab"))


@pytest.mark.slow
@pytest.mark.parametrize("remedy", ["move", "delete"])
async def test_node_whose_folder_is_lost_can_start_again_from_the_initial_states(tmp_path, caplog, remedy):
    await add_c_with_a_typo(tmp_path)
    shutil.rmtree(tmp_path / "typo")
    if remedy == "move":
        await move_states(folders(tmp_path, "abc"), listing("abc"), new=[C])
        assert "without those that the last move has left for default:c" in caplog.text
    else:
        for name in "ab":
            (tmp_path / name / "votes" / ".hosts.json").unlink()
    assert set(await balances(tmp_path, "abc", placed_on(C, "abc"))) == {100}


@pytest.mark.slow
@pytest.mark.parametrize("content", ["", '{"format": 2, "value": {}}', '{"format": 1, "value": {"default:c": 7}}'])
async def test_unreadable_record_of_hosts_stops_a_move_and_its_node_and_is_kept(tmp_path, content):
    await pay(tmp_path, "ab")
    path = tmp_path / "a" / "votes" / ".hosts.json"
    path.write_text(content)
    with pytest.raises(StorageError, match=r"\.hosts\.json"):
        await node_in(tmp_path, "a", listing("ab")).open()
    with pytest.raises(StorageError, match=r"\.hosts\.json"):
        await move_states(folders(tmp_path, "ab"), listing("ab"))
    assert path.read_text() == content
