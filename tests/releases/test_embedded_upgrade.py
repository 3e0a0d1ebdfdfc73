"""A group of ``EmbeddedNode`` processes of 0.12.0, the last release without system entries, is upgraded."""

import shutil
import signal
from itertools import count

import pytest

from orbit_net.errors import ProposalDropped, TransactionAborted
from orbit_net.transactions import replicate_states
from support.embedded_nodes import peers_named
from support.embedded_processes import INITIAL, Ended, group
from support.releases import COMMITS, check_out
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.slow, pytest.mark.posix("the nodes stop at SIGTERM")]

PROGRAM = {"hosts": {"Account": ["a", "b"]}, "has_store": True}
ACCOUNTS = [f"Account/{number}" for number in range(12)]
DEPOSIT = dict.fromkeys(ACCOUNTS, 1)


@pytest.fixture
def anyio_backend():
    """The test only sends commands to the processes."""
    return "asyncio"


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return check_out(COMMITS["0.12.0"], tmp_path_factory.mktemp("release"))


async def lead(nodes, name):
    if (leader := await nodes.leader()) != name:
        await nodes[leader].call("hand_over", name)
    for process in nodes.running.values():
        await process.call("keys")
        assert await process.call("leader") == name


async def check_no_rollback(nodes, name, release):
    await nodes.stop(name)
    with pytest.raises(Ended):
        await nodes.start(name, release=release, **PROGRAM)
    await nodes[name].process.wait()
    assert await nodes.stop(name) == [1]
    assert "as part of a Raft log (DecodeError)" in nodes.log(name)


async def test_keys_are_refused_until_the_last_member_is_upgraded_and_then_there_is_no_way_back(tmp_path, release):
    numbers, claimed = count(), []

    async def write_on_each_node():
        for process in nodes.running.values():
            claimed.append(f"key {next(numbers):03}")
            assert await process.call("claim", claimed[-1]) is True
            await process.call("change", DEPOSIT)
        for process in nodes.running.values():
            assert await process.call("keys") == claimed
            assert await process.call("read", ACCOUNTS) == [INITIAL + len(claimed)] * len(ACCOUNTS)

    async def check_refused(name):
        cause = r"needs orbit_net 0\.13 or newer on every member.* default:[bc] runs an older release"
        with pytest.raises(ProposalDropped, match=cause):
            await nodes[name].call("claim", "order", idempotency_key="order")
        with pytest.raises(TransactionAborted, match=cause):
            await nodes[name].call("change", DEPOSIT, idempotency_key="order", within=0.1)

    async with group(tmp_path, peers_named(*"abc")) as nodes:
        await nodes.start(*"abc", release=release, **PROGRAM)
        await write_on_each_node()
        for upgraded, leaders in [("a", "ba"), ("b", "ac")]:
            assert await nodes.stop(upgraded) == [0]
            await nodes.start(upgraded, **PROGRAM)
            for leader in leaders:
                await lead(nodes, leader)
                await check_refused(upgraded)
                await write_on_each_node()
        for options in ({"release": release}, {}):  # the refused calls have left nothing that prevents a rollback
            assert await nodes.stop("a") == [0]
            await nodes.start("a", **options, **PROGRAM)
        assert await nodes.stop("c") == [0]
        await nodes.start("c", **PROGRAM)
        await write_on_each_node()
        for process in nodes.running.values():
            assert await process.call("claim", "order", idempotency_key="order") is True
            await process.call("change", DEPOSIT, idempotency_key="order")
        claimed.append("order")

        await check_no_rollback(nodes, "c", release)
        await nodes.start("c", **PROGRAM)
        assert await nodes["c"].call("keys") == claimed
        assert await nodes["c"].call("read", ACCOUNTS) == [INITIAL + len(claimed)] * len(ACCOUNTS)


async def test_snapshot_with_receipts_never_reaches_a_state_machine_of_the_last_release(tmp_path, release):
    """A lenient ``restore()`` would take the group's own section for its state."""
    async with group(tmp_path, peers_named(*"abc")) as nodes:
        await nodes.start(*"abc", snapshot_threshold=4, **PROGRAM)
        for number in range(40):
            await nodes["c"].call("claim", str(number), idempotency_key=str(number))
        await nodes.stop("c")
        shutil.rmtree(tmp_path / "c" / "raft")
        await nodes.start("c", **PROGRAM)  # its log now starts at the leader's snapshot
        await check_no_rollback(nodes, "c", release)
        shutil.rmtree(tmp_path / "c" / "raft")
        await nodes.start("c", release=release, wait=False, **PROGRAM)
        await until(lambda: "invalid membership" in nodes.log("a") + nodes.log("b"))


@pytest.mark.parametrize("has_store", [False, True], ids=["without Raft", "with Raft"])
async def test_hosted_states_move_into_the_group_and_outlive_their_former_hosts(tmp_path, release, has_store):
    async with group(tmp_path, peers_named(*"abc")) as nodes:
        await nodes.start(*"abc", release=release, hosts=PROGRAM["hosts"], has_store=has_store)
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
