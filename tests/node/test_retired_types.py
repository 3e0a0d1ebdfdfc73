"""A renamed actor type never starts empty, and a retired one keeps its states."""

import pytest

from orbit_net.errors import ConfigurationError, OrbitError, TransactionAborted
from orbit_net.model import AddressableReference
from orbit_net.transactions import replicate_states
from support.command_line import CommandLine
from support.embedded_nodes import logged
from support.replicated_nodes import ANN, TILL, Account, bank

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

STOCK, INVENTORY = AddressableReference.of("Stock/1", "tea"), AddressableReference.of("Inventory", "tea")
OLD = {"Account": Account(), "Stock/1": Account()}
RENAMED = {"Account": Account(), "Inventory": Account()}
RETIRED = RENAMED | {"Stock/1": None}


async def deploy(nodes, participants, **options):
    """Restart one node at a time, and wait until it is ready."""
    for name in nodes.peers:
        await nodes.stop(name)
        await nodes.start(name, participants=participants, **options)


async def status(nodes, capsys):
    return await CommandLine(capsys)("status --interval 0 --json", nodes.peers["a"])


async def test_rolling_rename_keeps_the_new_type_closed_and_the_others_open(tmp_path):
    async with bank(tmp_path, participants=OLD) as nodes:
        await nodes["a"].transact([(STOCK, "change", -70)])
        await deploy(nodes, RENAMED)
        with pytest.raises(TransactionAborted, match=r"'Inventory'.*states of 'Stock/1'.*\{'Stock/1': None\}"):
            await nodes["c"].snapshot([INVENTORY], within=0.01)
        await nodes["c"].transact([(ANN, "change", 1)])
        assert await nodes.read("a", ANN) == [101]


async def test_retired_type_admits_a_new_one_and_is_served_again_after_a_rollback(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr("orbit_net._transports.transactions.replicated.unlisted._ROWS_PER_TURN", 1)
    async with bank(tmp_path, "a", participants=OLD, hosts={}) as nodes:
        await nodes["a"].transact([(ANN, "change", 1), (STOCK, "change", -70)])
        await deploy(nodes, RENAMED)
        assert "has states of 'Stock/1'" in await status(nodes, capsys)

        await deploy(nodes, RETIRED)
        await nodes["a"].transact([(INVENTORY, "change", 5)])
        assert "Stock/1" not in await status(nodes, capsys)
        with pytest.raises(TransactionAborted, match="'Stock/1' is retired"):
            await nodes["a"].transact([(STOCK, "change", 1)], within=0.01)

        await deploy(nodes, OLD)
        assert await nodes.read("a", STOCK, ANN) == [30, 101]


async def test_removed_type_stops_no_other_and_is_named_by_the_status(tmp_path, capsys, caplog):
    async with bank(tmp_path, "a", participants=OLD, hosts={}) as nodes:
        await nodes["a"].transact([(STOCK, "change", -70)])
        await deploy(nodes, {"Account": Account()})
        assert await nodes.read("a", ANN) == [100]
        assert "'Stock/1'" in await logged(caplog, "does not serve all stored states")
        assert "has states of 'Stock/1'" in await status(nodes, capsys)


async def test_removed_type_without_states_does_not_close_a_new_one(tmp_path):
    async with bank(tmp_path, "a", participants=OLD, hosts={}) as nodes:
        await nodes["a"].transact([(STOCK, "change", -70)])
        await nodes["a"].transact([(STOCK, "close", None)])
        await deploy(nodes, RENAMED)
        assert await nodes.read("a", INVENTORY) == [100]


async def test_type_moves_into_a_group_that_has_states_of_a_removed_one(tmp_path):
    till = {"Till": Account()}
    async with bank(tmp_path, "a", participants=OLD | till, hosts={"Till": "a"}) as nodes:
        await nodes["a"].transact([(STOCK, "change", -70), (TILL, "change", 70)])
        await deploy(nodes, {"Account": Account()} | till)
        await nodes.stop()
        await replicate_states("a", tmp_path / "a", "Till")
        await nodes.start("a", participants=till, hosts={})
        assert await nodes.read("a", TILL) == [170]


@pytest.mark.parametrize(
    ("before", "after"),
    [(None, None), ({"Stock/1": "a"}, {}), ({}, {"Inventory": "a"})],
    ids=["both are hosted", "the old one is hosted", "the new one is hosted"],
)
async def test_rename_with_a_hosted_type_is_refused_at_each_start_until_the_old_one_is_retired(tmp_path, before, after):
    async with bank(tmp_path, "a", started=False) as nodes:

        async def start(participants, hosts):
            await nodes.stop()
            await nodes.start("a", participants=participants, **({} if hosts is None else {"hosts": hosts}))

        await start(OLD, before)
        await nodes["a"].transact([(STOCK, "change", -70)])
        for _ in range(2):
            with pytest.raises(ConfigurationError, match=r"'Inventory'.*was used with 'Stock/1'"):
                await start(RENAMED, after)
        await start(RETIRED, after)
        assert await nodes.read("a", INVENTORY) == [100]
        await start(OLD, before)
        assert await nodes.read("a", STOCK) == [30]


@pytest.mark.parametrize(
    "options", [{"participants": None}, {"participants": None, "hosts": {}}], ids=["bare", "hosts"]
)
async def test_node_that_is_no_voter_is_advised_to_call_a_voter(tmp_path, options):
    async with bank(tmp_path, "aw", started=False, voters=["a"]) as nodes:
        await nodes.start("w", **options)
        with pytest.raises(OrbitError, match=r"no voter.*invoke= with connect\(\)"):
            await nodes["w"].transact([(ANN, "change", 1)], within=0.01)
