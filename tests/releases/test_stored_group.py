"""The folders and the backup of a group with replicated participants, which a release wrote, open whole.

Three ``EmbeddedNode`` objects made the rounds "early", "middle" and "late", and were killed while one held the lock.
A snapshot follows the first round, and ``group.backup`` the second. ``manifest.json`` has the time of writing, the
results of each round's :func:`keyed_calls`, and the lock's tokens. Besides those calls, each round has set a document,
put a value and incremented "rounds". The second has also removed a state and a value that are in the snapshot.
"""

import json
from contextlib import AsyncExitStack

import anyio
import pytest

from orbit_net.cli import main
from orbit_net.errors import TransactionRefused
from orbit_net.model import AddressableReference
from orbit_net.node import EmbeddedNode
from orbit_net.raft import KeyValueStore, ReplicatedKeyValue, UserCommand
from orbit_net.transactions import REMOVE
from support.stored_data import unpack, wall_clock_at
from support.timeouts import HANG

pytestmark = [pytest.mark.once, pytest.mark.slow]

PEERS = {name: f"127.0.0.1:{port}" for name, port in zip("abc", range(27441, 27444), strict=True)}
"""Raft's log has these addresses. They are below the range of ephemeral ports."""
ROUNDS = ("early", "middle", "late")
DAY = 86_400
CENTURY = 100 * 365 * DAY
DOCUMENT = {"text": "grün ✓ 😀", "number": -(2**63), "list": [1, 2.5, None, True], "": {}}


class Account:
    def initial(self, actor):
        return 100

    def apply(self, balance, operation):
        return REMOVE if operation.operation_type == "close" else balance + operation.operation_data


class Document:
    def initial(self, actor):
        return None

    def apply(self, state, operation):
        return operation.operation_data


class Store(KeyValueStore):
    """Counts the commands ``{"visit": name}`` under the key "visits"."""

    def apply(self, index, command):
        match command:
            case UserCommand(value={"visit": str()}):
                self.values["visits"] = self.values.get("visits", 0) + 1
                return self.values["visits"]
        return super().apply(index, command)


def account(name):
    return AddressableReference.of("Account", name)


def keyed(key):
    return {"idempotency_key": key, "idempotency_ttl": CENTURY}


async def purchase(transaction):
    balance = await transaction.read(account("shared"))
    await transaction.add_operation(account("shared"), "change", -2)
    return {"had": balance, **DOCUMENT}


async def keyed_calls(node, name):
    """Make each kind of call that takes an idempotency key, and return the results."""
    coordinator, key = node.transactions.coordinator, keyed(f"{name}-é")
    await coordinator.transact([(account(name), "change", 30), (account("shared"), "change", -30)], **key)
    bought = await coordinator.transact(purchase, request=["purchase", name], **keyed(f"{name}-function"))
    applied = await node.raft.propose(UserCommand({"visit": name}), **key)
    return [bought, applied.index, applied.result, await ReplicatedKeyValue(node.raft).increment("sold", 5, **key)]


async def check_values(node, rounds):
    stored = [name for name in ROUNDS if name in rounds]
    states = {account("shared"): 100 - 32 * len(rounds), account("removed"): 100}
    for name in (*ROUNDS, "new"):
        states[account(name)] = 130 if name in rounds else 100
        states[AddressableReference.of("Document", f"{name}/é")] = DOCUMENT if name in stored else None
    assert await node.transactions.coordinator.snapshot(list(states)) == states
    values = ReplicatedKeyValue(node.raft)
    assert await values.get("data/", prefix=True) == {f"data/{name}": DOCUMENT for name in stored}
    counters = {"rounds": len(stored), "sold": 5 * len(rounds), "visits": len(rounds), "filler": 0}
    assert {key: await values.get(key) for key in counters} == counters


async def check_group(folder, results, tokens):
    """Start the nodes, and repeat the rounds in ``results``. Add a round to those, and a token to ``tokens``."""
    with anyio.fail_after(HANG):
        async with AsyncExitStack() as stack:
            participants = {"Account": Account(), "Document": Document()}
            nodes = [
                EmbeddedNode(name, PEERS, data=folder / name, participants=participants, state_machine=Store())
                for name in PEERS
            ]
            for node in nodes:
                await stack.enter_async_context(node)
            for node in nodes:
                await node.wait_ready()
            for node in nodes:
                assert {name: await keyed_calls(node, name) for name in results} == results
                with pytest.raises(TransactionRefused, match="idempotency key"):
                    await node.transactions.coordinator.transact([(account("early"), "change", 1)], **keyed("early-é"))
                await check_values(node, results)
            async with ReplicatedKeyValue(node.raft).lock("job") as token:
                assert token > max(tokens)
                tokens.append(token)
            results["new"] = await keyed_calls(node, "new")
            await check_values(nodes[0], results)


def check_data_set(root, commit):
    manifest = json.loads((unpack(f"{commit}-group", root) / "manifest.json").read_text("utf-8"))

    def check(folder, results, *, days_later, backend):
        with wall_clock_at(manifest["written"] + days_later * DAY):
            anyio.run(check_group, folder, results, manifest["tokens"], backend=backend)

    # A token is at least the time. With the clock set back, only the stored count can raise it.
    results = dict(manifest["results"])
    check(root, results, days_later=-1, backend="asyncio")
    check(root, results, days_later=2, backend="trio")

    restored = root / "restored"
    for name in PEERS:
        backup = str(root / "group.backup")
        assert main(["snapshot", "restore", backup, "--name", name, "--data", str(restored / name)]) == 0
    check(restored, {name: manifest["results"][name] for name in ROUNDS[:2]}, days_later=3, backend="asyncio")


def test_folders_and_backup_keep_their_states_keys_and_tokens_and_accept_writes(tmp_path):
    """One test runs all data sets and both event loops in turn, because the ports are fixed."""
    for commit in ("e08bf051", "ed77c4e0"):
        check_data_set(tmp_path / commit, commit)
