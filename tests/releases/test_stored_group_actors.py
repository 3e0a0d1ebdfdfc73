"""The folders and the backup of a group with actor classes, which 0.14.0 wrote, open whole.

A first version of the classes stored the actors ``first/*``. A second one raised a ``schema_version`` and removed a
field, and made the rounds "early", "middle" and "late". Each round has stored a state of every supported type, set
reminders, made the :func:`repeat_keyed_calls`, and deleted an actor. A snapshot follows the first round, and
``actors.backup`` the second. The three ``EmbeddedNode`` objects were then killed.
"""

import json
from contextlib import AsyncExitStack
from dataclasses import replace
from decimal import Decimal

import anyio
import pytest

from orbit_net.cli import main
from orbit_net.errors import InvocationFailed
from orbit_net.node import EmbeddedNode
from support.embedded_nodes import peers_named
from support.stored_data import unpack, wall_clock_at
from support.stored_group_actors import ACTORS, ID, KEYS, MESSAGE, TEA, VALUE, Proto, Purse, Shelf, Wallet, described
from support.timeouts import HANG

pytestmark = [pytest.mark.once, pytest.mark.slow]

PEERS = {name: f"127.0.0.1:{port}" for name, port in zip("abc", range(27451, 27454), strict=True)}
"""Raft's log has these addresses. They are below the range of ephemeral ports."""
ROUNDS = ("early", "middle", "late")
HOUR = 3_600


def purses_after_an_hour(rounds):
    """Return all wallets but those of ``KEYS``, once the reminders that are due have fired."""
    purses = {
        "first/idle": Purse(Decimal("12.5")),
        "first/saved": Purse(Decimal("2.5")),
        "first/reminded": Purse(fired=["once 1.50"]),
    }
    for name in rounds:
        euros = {"keys": 25, "other": 5, "retried": 8, "payee": 4} | {f"concurrent/{one}": one for one in range(1, 7)}
        purses |= {f"{name}/{key}": Purse(Decimal(amount)) for key, amount in euros.items()}
        purses[f"{name}/reminded"] = Purse(Decimal(-4), ["once 1.50", "periodic 1.50"])
        purses[f"failing-{name}"] = Purse(fired=["recovered"])
    return purses


async def purses_of(node):
    return {key: purse async for key, purse in node.scan(Wallet) if key not in (*KEYS, str(ID))}


async def repeat_keyed_calls(node, name):
    def keyed(key, actor="keys"):
        return node.actor(Wallet, f"{name}/{actor}", idempotency_key=key)

    assert await keyed("first").add(10) == 10
    assert await keyed("é" * 256).add(euros=20) == 30
    assert await keyed("classes").buy(TEA, 2) == [TEA, TEA]
    assert await keyed("state").add_cents(100) == Purse(Decimal(29))
    assert await keyed("large").large() == "x" * 20_000
    assert await keyed("transaction").pay(f"{name}/other", 5) == 5
    assert await keyed("first", "deleted").add(9) == 9
    for number in range(1, 7):  # these share entries
        assert await keyed("same", f"concurrent/{number}").add(number) == number
    with pytest.raises(InvocationFailed, match="already used"):
        await keyed("first").add(11)


async def check_states(node, rounds):
    assert await purses_of(node) == purses_after_an_hour(rounds)
    assert {key: described(one) async for key, one in node.scan(Shelf)} == dict.fromkeys(rounds, described(VALUE))
    cards = {key: card async for key, card in node.scan("Customer")}
    assert cards == {"idle": {"name": "Ann", "fax": "06 1234"}, "saved": {"name": "Anna", "fax": "06 1234"}}


async def check_group(folder, rounds):
    with anyio.fail_after(HANG):
        async with AsyncExitStack() as stack:
            nodes = [EmbeddedNode(name, PEERS, data=folder / name, actors=ACTORS) for name in PEERS]
            for node in nodes:
                await stack.enter_async_context(node)
            for node in nodes:
                await node.wait_ready()
            # No actor is called, so only the stored index can fire the reminders.
            while await purses_of(node) != purses_after_an_hour(rounds):
                await anyio.sleep(0.1)
            first = node.actor(Wallet, "first/idle", idempotency_key="first")
            assert await first.add_cents(1_250) == Purse(Decimal("12.5"))
            for name in rounds:
                await repeat_keyed_calls(node, name)
            for each in nodes:
                await check_states(each, rounds)
            for number, key in enumerate(KEYS, 1):
                assert await node.actor(Wallet, key).add(1) == number + 1
                assert await node.actor(Proto, key).get() == replace(MESSAGE, version=number)
            for name in rounds:
                reminders = ["once", "periodic", "pay", "later", "far é", "cancelled"]
                assert await node.actor(Wallet, f"{name}/reminded").cancel(reminders) == ["periodic", "later", "far é"]


def test_folders_and_backup_keep_their_actors_keys_and_reminders_and_accept_writes(tmp_path):
    """One test runs the folders and the backup in turn, because the ports are fixed."""
    manifest = json.loads((unpack("ed77c4e0-group-actors", tmp_path) / "manifest.json").read_text("utf-8"))
    restored = tmp_path / "restored"
    for name in PEERS:
        backup = str(tmp_path / "actors.backup")
        assert main(["snapshot", "restore", backup, "--name", name, "--data", str(restored / name)]) == 0
    with wall_clock_at(manifest["written"] + HOUR):
        anyio.run(check_group, tmp_path, ROUNDS, backend="asyncio")
        anyio.run(check_group, restored, ROUNDS[:2], backend="trio")


def test_export_of_the_backup_imports_with_every_type_and_an_older_schema(tmp_path, capsys):
    unpack("ed77c4e0-group-actors", tmp_path)
    assert main(["state", "export", "--file", str(tmp_path / "actors.backup")]) == 0
    (tmp_path / "all.jsonl").write_text(capsys.readouterr().out, "utf-8")
    peers = peers_named("a")
    words = ["state", "import", "--plaintext", peers["a"], str(tmp_path / "all.jsonl"), "--reminders", "keep"]

    async def check():
        async with EmbeddedNode("a", peers, data=tmp_path / "new", actors=ACTORS) as node:
            await node.wait_ready()
            assert await anyio.to_thread.run_sync(main, words) == 2
            assert "--drop Customer.fax" in capsys.readouterr().err
            assert await anyio.to_thread.run_sync(main, [*words, "--drop", "Customer.fax"]) == 0
            shelves = {key: described(one) async for key, one in node.scan(Shelf)}
            assert shelves == dict.fromkeys(ROUNDS[:2], described(VALUE))
            assert (await purses_of(node))["first/idle"] == Purse(Decimal("12.5"))
            for number, key in enumerate(KEYS, 1):
                assert await node.actor(Proto, key).get() == replace(MESSAGE, version=number)

            assert await node.load(Shelf, [("loaded", VALUE)]) + await node.load(Proto, [("loaded", MESSAGE)]) == 2
            assert await node.actor(Shelf, "loaded").describe() == described(VALUE)
            assert await node.actor(Proto, "loaded").get() == MESSAGE

    anyio.run(check)
