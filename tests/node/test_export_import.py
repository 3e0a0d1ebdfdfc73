"""``orbit-net state export`` and ``state import``, against both kinds of node."""

import io
import json
import sys
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from pathlib import Path

import anyio
import pytest
from grpclib.exceptions import GRPCError

from orbit_net._actors.state_service import StateService
from orbit_net.actors import Actor, connect
from orbit_net.errors import RpcError
from orbit_net.node import EmbeddedNode, NodeConfig, OrbitNode
from orbit_net.status import Status
from support.command_line import CommandLine
from support.embedded_nodes import peers_named
from support.imports import loaded_by
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.once]

EXPORT = Path(__file__).parents[1] / "releases/data/export-1.jsonl"
HEADER, *LINES, COUNT = EXPORT.read_text("utf-8").splitlines()
KEEP = ("--reminders", "keep")
FIRED = []


@dataclass
class Charge:
    amount: Decimal


@dataclass
class Refund:
    amount: Decimal


@dataclass
class Books:
    owner: str = ""
    opened: datetime | None = None
    entries: list[Charge | Refund] = field(default_factory=list)


class Account(Actor[Books]):
    async def rename(self, owner: str) -> None:
        self.state.owner = owner

    async def close(self) -> None:
        self.delete_state()

    async def _charge(self, entry: Charge | Refund) -> None:
        self.state.entries.append(entry)
        FIRED.append(entry)


@dataclass
class Price:
    amount: Decimal = Decimal(0)


class Item(Actor[Price]):
    schema_version = 2
    upgrade_steps = {1: lambda data: {"amount": str(data["cents"] / 100)}}  # noqa: RUF012

    async def read(self) -> Price:
        return self.state


@pytest.fixture
def cli(capsys):
    return CommandLine(capsys)


@pytest.fixture
def write(tmp_path):
    def write(*lines, encoding="utf-8", end="\n"):
        texts = [line if isinstance(line, str) else json.dumps(line) for line in lines]
        (tmp_path / "in.jsonl").write_bytes(end.join(texts).encode(encoding))
        return str(tmp_path / "in.jsonl")

    return write


@asynccontextmanager
async def serving(kind, folder, names="a"):
    """Run a cluster, and give the address of its first node."""
    peers = peers_named(*names)
    async with AsyncExitStack() as stack:
        nodes = []
        for name in names:
            if kind == "group":
                node = EmbeddedNode(name, peers, data=folder / name, actors=[Account, Item])
            else:
                settings = {"node": {"name": name, "data": folder / name}, "peers": peers}
                if kind == "keyspace":
                    settings["directory"] = {"kind": "raft"}
                node = OrbitNode(NodeConfig.load(environment={}, **settings))
                node.register(Account)
                node.register(Item)
            nodes.append(await stack.enter_async_context(node))
        for node in nodes:
            await node.wait_ready()
        yield peers["a"]


async def exported(cli, *words):
    header, *lines, count = (await cli("state export", *words)).splitlines()
    assert (header, json.loads(count)) == (HEADER, {"count": len(lines)})
    return sorted(lines)


async def states(cli, address):
    return {line["id"]: line["state"] for line in map(json.loads, await exported(cli, address))}


def item(key, **state):
    return {"type": "Item", "key": key, "state": state}


@pytest.mark.parametrize(
    ("kind", "names"), [("group", "a"), ("sqlite", "a"), pytest.param("keyspace", "abc", marks=pytest.mark.release)]
)
async def test_file_of_format_1_is_imported_and_exported_unchanged(cli, tmp_path, kind, names):
    async with serving(kind, tmp_path, names) as address, connect(address) as client:
        assert await exported(cli, address, "--type", "Account") == []
        assert "Imported 3 actors" in await cli("state import", address, str(EXPORT), *KEEP)
        await client.actor(Account, "gone").rename("Gone")
        await client.actor(Account, "gone").close()
        assert await exported(cli, address) == sorted(LINES)
        again = await cli("state import", address, str(EXPORT), *KEEP, "--json")
        assert json.loads(again) == {"written": 0, "unchanged": 3, "differing": 0}

        await client.actor(Account, 7).rename("Robert")
        status, output = await cli.attempt("state import", address, str(EXPORT), *KEEP)
        assert (status, output.count("earlier line, and differs")) == (1, 1)
        assert "Account/#7 exists" in output
        assert (await states(cli, address))["Account/#7"]["owner"] == "Robert"
        await cli("state import", address, str(EXPORT), *KEEP, "--replace")
        await client.load(Item, [("tea", Price())])
        await cli("backup", address, str(tmp_path / "backup"))
    assert await exported(cli, "--file", str(tmp_path / "backup"), "--type", "Account") == sorted(LINES)
    status, output = await cli.attempt("state export", "--file", str(tmp_path / "backup"), "--type", "Acount")
    assert status == 1
    assert "no actor class 'Acount'" in output
    assert '"count"' not in output


@pytest.mark.parametrize("kind", ["group", "sqlite"])
async def test_reminders_are_dropped_replaced_and_fired(cli, write, tmp_path, kind):
    async def reminders():
        return {line["key"]: list(line["reminders"]) for line in map(json.loads, await exported(cli, address))}

    async with serving(kind, tmp_path) as address:
        await cli("state import", address, str(EXPORT), "--reminders", "drop")
        assert await reminders() == {"zoë": [], 7: []}
        await cli("state import", address, str(EXPORT), *KEEP, "--replace")
        bare = {"type": "Account", "key": "zoë", "state": {}}
        await cli("state import", address, write(bare), "--replace")
        assert await reminders() == {"zoë": ["fee"], 7: [], None: ["last"]}

        FIRED.clear()
        due = {"method": "_charge", "arguments": [{"$type": "Refund", "amount": 1}], "due": "2020-01-01T00:00Z"}
        await cli("state import", address, write(bare | {"reminders": {"now": due}}), *KEEP, "--replace")
        await until(lambda: FIRED)
        assert [Refund(Decimal(1))] == FIRED
        assert "fee" not in (await reminders())["zoë"]


async def test_state_is_stored_as_its_class_writes_it_now(cli, write, tmp_path):
    lines = [
        item("old", cents=150) | {"schema": 1},
        '{"type": "Item", "key": "digits", "state": {"amount": 0.10000000000000000001}}',
        '{"type": "Item", "key": "escaped", "state": {"amount": {"\\u0024value": "2"}}}',
        item(5, note="x") | {"id": "Item/##5", "version": 9},
        {"type": "Account", "key": "a", "state": {"entries": [{"$type": "Refund", "amount": "1", "why": "x"}]}},
    ]
    async with serving("group", tmp_path) as address:
        await cli("state import", address, write(*lines), "--drop", "Item.note", "--drop", "Refund.why")
        assert await states(cli, address) == {
            "Item/old": {"amount": "1.5"},
            "Item/digits": {"amount": "0.10000000000000000001"},
            "Item/escaped": {"amount": "2"},
            "Item/##5": {"amount": "0"},
            "Account/a": {"owner": "", "opened": None, "entries": [{"$type": "Refund", "amount": "1"}]},
        }


def reminded(**fields):
    line = json.loads(LINES[0])
    line["reminders"]["fee"] |= fields
    return line


BAD_LINES = [
    ('{"type": "Item", "key": "x", "sta', "it is not valid JSON"),
    ('{"type": "Item", "key": "x", "key": "y", "state": {}}', "the field 'key' twice"),
    ('{"type": "Item", "key": "x", "state": {"amount": NaN}}', "NaN is not a valid JSON number"),
    ("[" * 100_000, "line 2"),
    ([item("x")], "not a JSON object"),
    ({"type": "Item", "state": {}}, 'needs the field "key"'),
    (item(True), 'needs the field "key"'),
    (item(1 << 70), "line 2"),
    ({"key": "x", "state": {}}, 'field "type"'),
    ({"type": "Item", "key": "x"}, 'lacks the field "state"'),
    ({"type": "Item", "key": "x", "amount": 1}, "unknown field 'amount'"),
    (item("x") | {"state": None}, "Item/x: state: it is null"),
    (item("x") | {"id": "Item/a b"}, "not the ID of an actor"),
    (item("x") | {"id": "#schema/Item"}, "not the ID of an actor"),
    (item("x") | {"id": "Account/x"}, 'of another "type"'),
    (item("x") | {"id": "Item/y"}, 'has another "key"'),
    (item("x") | {"type": "Itme"}, "no actor class 'Itme'"),
    (item("x") | {"schema": 3}, "schema version 3"),
    (item("x") | {"schema": "2"}, "schema: it must be a positive integer"),
    (item("x") | {"schema": 1}, "failed with KeyError"),
    (item("x") | {"problems": ["the state cannot be read"]}, "was damaged"),
    (item("x", amount="secret"), "Item/x: state.amount"),
    (item("x", note="secret"), "--drop Item.note"),
    (item("x", amount="1" * 4_000_000), "must hold only one actor"),
    (reminded(method="gone"), "the reminder 'fee': Account has no async method 'gone'"),
    (reminded(arguments=[]), "the reminder 'fee': its arguments do not fit _charge"),
    (reminded(arguments=["secret"]), "the reminder 'fee': entry"),
    (reminded(due="2130-01-02T09:00"), "the reminder 'fee': due"),
    (reminded(due=None), "the reminder 'fee': due"),
    (reminded(every=0), "the reminder 'fee': every"),
    (reminded(evry=1), "unknown field 'evry'"),
    (HEADER, "must be the first line"),
    ({"count": 1}, "lacks its header"),
]


async def test_bad_line_or_file_is_named_and_nothing_is_written(cli, write, tmp_path):
    async def refusal(file, *options):
        status, output = await cli.attempt("state import", address, file, *options)
        assert status == 2, output
        assert "secret" not in output
        return output

    async with serving("group", tmp_path) as address:
        for line, message in BAD_LINES:
            output = await refusal(write(item("good"), line, item("later")), *KEEP)
            assert "line 2" in output
            assert message in output
        assert "line 1202, Item/x" in await refusal(write(*map(item, range(1_200)), "", item("x", amount=[])))
        assert "is empty" in await refusal(write())
        assert "is cut off" in await refusal(write(HEADER, *LINES), *KEEP)
        assert "the count is 3, but the file has 2" in await refusal(write(HEADER, *LINES[1:], COUNT), *KEEP)
        assert "follows the count" in await refusal(write(HEADER, *LINES, COUNT, item("x")), *KEEP)
        assert "newer format" in await refusal(write({"orbit_net_export": 2}, *LINES, COUNT), *KEEP)
        assert "Pass --reminders keep" in await refusal(str(EXPORT))
        assert "line 2: it is neither UTF-8" in await refusal(write(HEADER, *LINES, COUNT, encoding="cp1252"), *KEEP)
        assert await exported(cli, address) == []


async def test_file_loads_as_editors_and_shells_save_it(cli, write, tmp_path, monkeypatch):
    async with serving("group", tmp_path) as address:
        piped = io.BufferedReader(io.BytesIO(EXPORT.read_bytes()))
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(piped))
        await cli("state import", address, "-", *KEEP)
        assert await exported(cli, address) == sorted(LINES)
        for encoding, end in ("utf-8-sig", "\r\n"), ("utf-16", "\r\n"), ("utf-16-be", "\r"), ("utf-8", " \n\t\n\n"):
            file = write("", HEADER, *LINES, COUNT, encoding=encoding, end=end)
            assert "3 were already stored" in await cli("state import", address, file, *KEEP)


async def test_store_in_memory_is_not_exported_as_an_empty_one(cli):
    node = OrbitNode(NodeConfig.load(environment={}, node={"name": "a", "listen": "127.0.0.1:0", "data": ":memory:"}))
    node.register(Item)
    async with node:
        await node.wait_ready()
        assert await node.actors.load(Item, [("tea", Price())]) == 1
        status, output = await cli.attempt("state export", node.address)
    assert status == 1
    assert "only in memory" in output
    assert '"count"' not in output


async def test_node_of_0_14_is_named_as_the_cause(cli, write, tmp_path, monkeypatch):
    async def as_in_0_14(service, request):
        raise GRPCError(Status.UNIMPLEMENTED, "unknown method")

    monkeypatch.setattr(StateService, "load_states", as_in_0_14)
    async with serving("group", tmp_path) as address, connect(address) as client:
        status, output = await cli.attempt("state import", address, write(item("x")))
        assert status == 64 + Status.UNIMPLEMENTED.value
        assert f"{address} cannot load actors: that needs a node of orbit_net 0.15" in output
        with pytest.raises(RpcError, match=r"needs a node of orbit_net 0\.15"):
            await client.load(Item, [("x", Price())])


async def test_import_loads_no_module_of_backups_raft_or_schemas(write, tmp_path):
    async with serving("group", tmp_path) as address:
        words = ["state", "import", "--plaintext", address, write(item("a"))]
        loaded = await anyio.to_thread.run_sync(loaded_by, f"from orbit_net.cli import main; assert not main({words})")
    unused = ("orbit_net._operations.backup", "orbit_net._transports.raft", "orbit_net._orbit_node.keyspace")
    unused += ("orbit_net._orbit_node.node", "orbit_net._tools.cli.schema", "orbit_net._actors.classes.schema")
    assert [name for name in loaded if name.startswith(unused)] == []
