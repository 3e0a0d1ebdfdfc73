"""A group of ``EmbeddedNode`` processes is upgraded: node by node from the last release, and at once from 0.12.0."""

import signal
from contextlib import suppress
from itertools import count
from random import Random

import anyio
import pytest

from orbit_net.errors import InvocationFailed, OrbitError, SaveFailed, TransactionRefused
from orbit_net.transactions import replicate_states
from support.embedded_nodes import peers_named
from support.embedded_processes import INITIAL, Ended, group
from support.releases import COMMITS, LAST, check_out
from support.seeding import SEED
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.slow, pytest.mark.posix("the nodes stop at SIGTERM")]

PROGRAM = {"hosts": {"Account": ["a", "b"]}, "has_store": True}
ACCOUNTS = [f"Account/{number}" for number in range(12)]
KINDS = 5
DEPOSIT = dict.fromkeys(ACCOUNTS, 1)


@pytest.fixture
def anyio_backend():
    """The test only sends commands to the processes."""
    return "asyncio"


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return check_out(COMMITS[LAST], tmp_path_factory.mktemp("release"))


@pytest.fixture(scope="module")
def old_release(tmp_path_factory):
    """The last release without system entries."""
    return check_out(COMMITS["0.12.0"], tmp_path_factory.mktemp("release"))


class KeyedLoad:
    """Sends numbered requests with idempotency keys to random nodes, and records the first result of each.

    The number selects the kind: a list of operations, an increment, a transaction's function, or an actor's call
    without a dataclass, or with one and with reminders.
    """

    def __init__(self, nodes):
        self.is_stopping = False
        self._nodes = nodes
        self._random = Random(SEED)
        self._numbers = count()
        self._results = {}
        self._progress = anyio.Event()

    async def _send(self, number, process):
        commands = [("change", {f"Account/{number}": 1}), ("increment", "sold"), ("deposit", "Account/shared", 1)]
        commands += [("count", number), ("sell", number)]
        return await process.call(*commands[number % KINDS], idempotency_key=f"request {number}")

    async def _complete(self, number):
        """Repeat a request until a node returns its result. A restart or an election may fail any attempt."""
        with anyio.fail_after(HANG):
            while True:
                try:
                    with suppress(Ended):
                        return await self._send(number, self._random.choice([*self._nodes.running.values()]))
                except (InvocationFailed, SaveFailed, TransactionRefused):
                    raise
                except OrbitError:
                    continue

    async def run(self):
        while not self.is_stopping:
            number = next(self._numbers)
            self._results[number] = await self._complete(number)
            self._progress.set()
            self._progress = anyio.Event()

    async def progress_and_repeat(self):
        """Wait for new results. Then repeat those requests, the first ones and a sample on each node."""
        goal = len(self._results) + 9
        while len(self._results) < goal:
            await self._progress.wait()
        numbers = [*self._results]
        for number in numbers[-9:] + numbers[:KINDS] + self._random.sample(numbers, 9):
            for name, process in self._nodes.running.items():
                assert await self._send(number, process) == self._results[number], f"request {number} on {name}"

    async def _verify_till(self, counts, sales):
        with anyio.fail_after(HANG):
            while len((till := await self._nodes["a"].call("sales"))["mailed"]) < len(sales):
                await anyio.sleep(0.1)
        assert sorted(till["sold"]) == sorted(counts + sales)
        assert [self._results[one] for one in till["sold"]] == [f"№ {one + 1}" for one in range(len(till["sold"]))]
        assert sorted(till["booked"]) == sorted(till["mailed"]) == sales

    async def verify(self):
        """Check that each request was applied once, and that no two have seen the same state."""
        kinds = [sorted(one for one in self._results if one % KINDS == kind) for kind in range(KINDS)]
        lists, increments, functions, counts, sales = kinds
        await self._verify_till(counts, sales)
        assert sorted(self._results[one] for one in increments) == [*range(1, len(increments) + 1)]
        assert sorted(self._results[one] - INITIAL for one in functions) == [*range(len(functions))]
        for process in self._nodes.running.values():
            assert await process.call("increment", "sold", 0) == len(increments)
            assert await process.call("read", ["Account/shared"]) == [INITIAL + len(functions)]
            for start in range(0, len(lists), 100):
                names = [f"Account/{number}" for number in lists[start : start + 100]]
                assert await process.call("read", names) == [INITIAL + 1] * len(names)


@pytest.mark.release
@pytest.mark.timeout(300)
async def test_rolling_upgrade_and_rollback_under_keyed_load_apply_each_request_once(tmp_path, release):
    program = {"has_store": True, "has_till": True, "snapshot_threshold": 200}
    steps = [  # the node, how it ends while it is the leader, its next release, and the leaders after that
        ("a", signal.SIGTERM, None, "ab"),
        ("b", signal.SIGKILL, None, "cb"),
        ("a", signal.SIGKILL, release, "ab"),
        ("c", signal.SIGTERM, None, "ac"),
        ("a", signal.SIGTERM, None, "ac"),
        ("c", signal.SIGTERM, release, "c"),  # with the keys that a wholly upgraded group has stored
    ]
    async with group(tmp_path, peers_named(*"abc")) as nodes:
        await nodes.start(*"abc", release=release, **program)
        load = KeyedLoad(nodes)
        async with anyio.create_task_group() as tasks:
            for _ in range(3):
                tasks.start_soon(load.run)
            await load.progress_and_repeat()
            for name, how, next_release, leaders in steps:
                await nodes.lead(name)
                await nodes.stop(name, how=how)
                await nodes.start(name, release=next_release, backend="trio" if name == "b" else "asyncio", **program)
                for leader in leaders:
                    await nodes.lead(leader)
                    await load.progress_and_repeat()
            load.is_stopping = True
        await load.verify()
    assert [name for name in "abc" if "Traceback" in nodes.log(name)] == []


@pytest.mark.release
async def test_group_that_has_no_system_entries_keeps_its_data_and_accepts_keys(tmp_path, old_release):
    async with group(tmp_path, peers_named(*"abc")) as nodes:
        await nodes.start(*"abc", release=old_release, **PROGRAM)
        assert await nodes["a"].call("claim", "before") is True
        await nodes["a"].call("change", DEPOSIT)
        assert await nodes.stop() == [0, 0, 0]
        await nodes.start(*"abc", **PROGRAM)
        for process in nodes.running.values():
            assert await process.call("claim", "order", idempotency_key="order") is True
            await process.call("change", DEPOSIT, idempotency_key="order")
        assert await nodes["c"].call("keys") == ["before", "order"]
        assert await nodes["c"].call("read", ACCOUNTS) == [INITIAL + 2] * len(ACCOUNTS)


@pytest.mark.release
@pytest.mark.parametrize("has_store", [False, True], ids=["without Raft", "with Raft"])
async def test_hosted_states_move_into_the_group_and_outlive_their_former_hosts(tmp_path, old_release, has_store):
    async with group(tmp_path, peers_named(*"abc")) as nodes:
        await nodes.start(*"abc", release=old_release, hosts=PROGRAM["hosts"], has_store=has_store)
        await nodes["c"].call("change", {name: number + 1 for number, name in enumerate(ACCOUNTS)})
        balances = await nodes["c"].call("read", ACCOUNTS)
        assert await nodes.stop() == [0, 0, 0]
        counts = [await replicate_states(name, tmp_path / name, "Account") for name in "ab"]
        assert all(counts)
        assert sum(counts) == len(ACCOUNTS)
        await nodes.start(*"abc", has_store=has_store)
        await nodes["c"].call("change", DEPOSIT)
        for name in "ab":
            await nodes.destroy(name)
            await nodes.start(name, has_store=has_store)
        assert await nodes["a"].call("read", ACCOUNTS) == [balance + 1 for balance in balances]


async def test_snapshots_and_commits_of_one_host_work_beside_the_last_release_and_after_a_rollback(tmp_path, release):
    program, accounts = {"hosts": {"Account": ["a"]}}, ACCOUNTS[:2]
    async with group(tmp_path, peers_named(*"ab")) as nodes:
        deposits = count(1)
        for releases in [(release, None), (None, release), (release, release)]:
            for name, its_release in zip("ab", releases, strict=True):
                await nodes.start(name, release=its_release, wait=False, **program)
            for process in nodes.running.values():
                await process.call("wait_ready")
            for name in "baa" * 5:  # the later ones have their streams, and the last is the host's own
                await nodes[name].call("change", dict.fromkeys(accounts, 1))
                assert await nodes["b"].call("read", accounts) == [INITIAL + next(deposits)] * 2
            await nodes.stop(how=signal.SIGKILL)
