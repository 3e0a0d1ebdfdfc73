"""Stored states never start empty: a type moves from its hosts into the group by one step, and not back."""

import shutil

import pytest

from orbit_net._transports.group.client import SystemClient
from orbit_net.errors import ConfigurationError, OutcomeUnknown, StorageError, TransactionAborted
from orbit_net.model import AddressableReference
from orbit_net.raft import KeyValueStore
from orbit_net.transactions import move_states, replicate_states
from support.command_line import CommandLine
from support.embedded_nodes import ACCOUNTS, peers_named
from support.replicated_nodes import ANN, TILL, Account, bank, transfer
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

SHARED = {"Account": ["a", "b"]}


async def fill(nodes, **options):
    """Run the nodes with ``options``, give each account another balance, and return those."""
    await nodes.start(*nodes.peers, **options)
    await nodes["a"].transact([(actor, "change", number + 1) for number, actor in enumerate(ACCOUNTS)])
    balances = await nodes.read("a", *ACCOUNTS)
    await nodes.stop()
    return balances


async def refused(nodes, name, text):
    with pytest.raises(TransactionAborted, match=text):
        await nodes[name].snapshot(ACCOUNTS, within=0.01)


async def test_host_that_drops_its_hosts_does_not_open_and_its_peers_serve_nothing(tmp_path):
    async with bank(tmp_path, started=False) as nodes:
        balances = await fill(nodes, hosts={"Account": "a"})
        with pytest.raises(ConfigurationError, match=r"has hosted 'Account'.*replicate_states"):
            await nodes.start("a")
        await nodes.start("b", "c", wait=False)
        await refused(nodes, "b", "unavailable")
        await nodes.stop()
        await nodes.start(*"abc", hosts={"Account": "a"})
        assert await nodes.read("c", *ACCOUNTS) == balances


@pytest.mark.parametrize("fate", ["retired", "replicated"])
async def test_states_of_a_type_without_a_host_do_not_delay_the_votes_of_another(tmp_path, monkeypatch, fate):
    monkeypatch.setattr("orbit_net._transports.transactions.placement.check._WAIT", 10 * HANG)
    async with bank(tmp_path, "a", started=False) as nodes:
        await fill(nodes, hosts={"Account": "a", "Till": "a"})
        if fate == "replicated":
            await replicate_states("a", tmp_path / "a", ["Account"])
        participants = {"Till": Account()} | ({"Account": Account()} if fate == "replicated" else {})
        await nodes.start("a", hosts={"Till": "a"}, participants=participants)
        await nodes["a"].transact([(TILL, "change", 1)], vote_timeout=HANG / 2)
        assert await nodes.read("a", TILL) == [101]


async def test_states_of_two_hosts_move_into_the_group_and_outlive_both_disks(tmp_path, monkeypatch):
    monkeypatch.setattr("orbit_net._transports.transactions.claims.group_placement._BATCH", 50)
    async with bank(tmp_path, started=False) as nodes:
        balances = await fill(nodes, hosts=SHARED | {"Till": "a"})
        counts = [await replicate_states(name, tmp_path / name, ["Account"]) for name in "ab"]
        assert sum(counts) == len(ACCOUNTS)
        nodes.options = {"hosts": {"Till": "c"}}
        with pytest.raises(ConfigurationError, match="no node for it"):
            await move_states({name: tmp_path / name for name in "abc"}, {"Till": "c"})
        await nodes.start(*"abc", hosts={"Till": "a"})
        for name in "abc":
            await nodes[name].transact(transfer(0, ANN, TILL))
        await nodes.stop()
        assert await move_states({name: tmp_path / name for name in "abc"}, {"Till": "c"}) == 1  # the copies are gone
        await nodes.start(*"abc")
        for name in "ab":
            await nodes.destroy(name)
            await nodes.start(name)
        assert await nodes.read("a", *ACCOUNTS) == balances


@pytest.mark.parametrize("is_appended", [False, True])
async def test_move_is_whole_although_each_request_fails_once(tmp_path, monkeypatch, is_appended):
    submit, failed = SystemClient.submit, []

    async def flaky(client, request, *arguments):
        if request in failed:
            return await submit(client, request, *arguments)
        failed.append(request)
        if is_appended:
            await submit(client, request, *arguments)
        raise OutcomeUnknown("lost")

    monkeypatch.setattr("orbit_net._transports.transactions.claims.group_placement._BATCH", 100)
    async with bank(tmp_path, "a", started=False) as nodes:
        balances = await fill(nodes)
        await replicate_states("a", tmp_path / "a", "Account")
        monkeypatch.setattr(SystemClient, "submit", flaky)
        await nodes.start("a", hosts={})
        assert await nodes.read("a", *ACCOUNTS) == balances
        assert len(failed) > 3


async def test_type_stays_closed_if_a_host_loses_its_disk_before_its_move(tmp_path):
    async with bank(tmp_path, started=False) as nodes:
        await fill(nodes, hosts=SHARED)
        await replicate_states("a", tmp_path / "a", "Account")
        shutil.rmtree(tmp_path / "b")
        await nodes.start(*"abc")
        await refused(nodes, "b", "knows that default:b has its states")


async def test_lone_node_keeps_its_states_and_grows_into_a_group(tmp_path):
    async with bank(tmp_path, "a", started=False) as nodes:
        balances = await fill(nodes)
        await nodes.start("a")
        assert await nodes.read("a", *ACCOUNTS) == balances
        await nodes.stop()
        nodes.peers = peers_named(*"abc")
        with pytest.raises(ConfigurationError, match="replicate_states"):
            await nodes.start("a")
        await replicate_states("a", tmp_path / "a", "Account")
        await nodes.start(*"abc")
        assert await nodes.read("c", *ACCOUNTS) == balances


async def test_replicated_type_gets_no_host_not_even_on_an_empty_folder(tmp_path):
    async with bank(tmp_path, started=False) as nodes:
        balances = await fill(nodes)
        with pytest.raises(ConfigurationError, match="stay in the group"):
            await nodes.start("a", hosts={"Account": "a"})
        with pytest.raises(ConfigurationError, match="'Account' is replicated"):
            await move_states({name: tmp_path / name for name in "abc"}, {"Account": "a"})
        await nodes.start(*"abc")
        await nodes.destroy("a")
        with pytest.raises(ConfigurationError, match="stay in the group"):
            await nodes.start("a", hosts={"Account": "a"})
        assert await nodes.read("b", *ACCOUNTS) == balances


async def test_marked_folder_hosts_the_type_no_longer(tmp_path):
    async with bank(tmp_path, "a", started=False) as nodes:
        await fill(nodes)
        await replicate_states("a", tmp_path / "a", "Account")
        with pytest.raises(ConfigurationError, match=r"needs hosts=\{\}"):
            await nodes.start("a")


async def test_group_that_has_lost_all_raft_logs_does_not_restart_its_actors(tmp_path):
    async with bank(tmp_path, started=False) as nodes:
        await fill(nodes)
        for name in "abc":
            shutil.rmtree(tmp_path / name / "raft")
        await nodes.start(*"abc")
        await refused(nodes, "a", "an earlier Raft group had its states")


async def test_step_names_each_mistake_and_marks_nothing(tmp_path):
    large = AddressableReference.of("Account", "large")
    async with bank(tmp_path, "a") as nodes:
        await nodes["a"].transact([(large, "fill", 2_000_000)])
        with pytest.raises(StorageError, match=r"lock|in use"):
            await replicate_states("a", tmp_path / "a", "Account")
        await nodes.stop()
        for name, folder, types, error, text in [
            ("a", "a", "Acount", ConfigurationError, "hosts 'Account'"),
            ("a", "a", [], ConfigurationError, "actor_types"),
            ("a", "a", "Account", ConfigurationError, "Split it"),
            ("b", "a", "Account", StorageError, "default:a"),
            ("a", "typo", "Account", StorageError, "lacks the transaction logs"),
        ]:
            with pytest.raises(error, match=text):
                await replicate_states(name, tmp_path / folder, types)
        await nodes.start("a")
        assert len(nodes.nodes["a"].transactions.state(large)) == 2_000_000


async def test_step_refuses_the_folder_of_a_peer_that_stores_nothing(tmp_path):
    async with bank(tmp_path, hosts={"Account": "b"}) as nodes:
        await nodes["b"].transact([(ACCOUNTS[0], "set", 1)])
        await nodes.stop()
        with pytest.raises(StorageError, match="is not the folder of default:b"):
            await replicate_states("b", tmp_path / "a", "Account")
        await nodes.start(*"abc")
        assert await nodes.read("a", ACCOUNTS[0]) == [1]


async def test_status_says_why_a_type_refuses_transactions(tmp_path, capsys):
    async with bank(tmp_path, hosts={"Account": "b"}, machine=KeyValueStore) as nodes:
        await nodes.stop("c")
        await nodes.start("c", hosts={})
        output = await CommandLine(capsys)("status --interval 0 --json", nodes.peers["a"])
        assert "refuses transactions on 'Account': default:c knows that default:b has its states" in output
