"""``orbit-net state list``, ``show``, ``put``, ``delete`` and ``cancel-reminder``, against running nodes."""

import json
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field

import anyio
import pytest

from orbit_net._actors.state.store import Write
from orbit_net._tools.cli.actors.state_actors import read_document
from orbit_net._tools.cli.failure import RPC_STATUS, CommandError
from orbit_net.actors import Actor
from orbit_net.cli import main
from orbit_net.model import Int32Key
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto.mvccpb import KeyValue
from orbit_net.status import Status
from support.etcd_server import free_ports
from support.settle import until
from support.wallets import Wallet

pytestmark = [pytest.mark.anyio, pytest.mark.once]

REMINDER = {"method": "m", "arguments": [1], "due": 0, "every": 1_500, "failures": 3, "retry": 9_000, "error": "no"}
RETIRED = json.dumps({"format": 1, "schema": 4, "state": {"a": 1}, "reminders": {"r": REMINDER}}).encode()


@pytest.fixture
def anyio_backend():
    return "trio"  # the commands run on asyncio


@pytest.fixture
def run(capsys):
    async def run(node, command, *arguments, status=0):
        """Run a command, and return its output, or its errors if it is expected to fail."""
        words = [*command.split(), "--plaintext", node.address, *map(str, arguments)]
        found, printed = await anyio.to_thread.run_sync(main, words), capsys.readouterr()
        assert found == (RPC_STATUS + status.value if isinstance(status, Status) else status), printed.err
        run.errors = printed.err
        return printed.err if status else printed.out

    return run


@asynccontextmanager
async def single(data=":memory:", classes=(Wallet,)):
    node = OrbitNode(NodeConfig.load(environment={}, node={"name": "a", "listen": "127.0.0.1:0", "data": data}))
    for one in classes:
        node.register(one)
    async with node:
        await node.wait_ready()
        yield node


@pytest.mark.release
async def test_manual_state_edit_is_forwarded_by_a_node_that_lacks_the_actor_class(run, tmp_path, caplog):
    peers = {name: f"127.0.0.1:{port}" for name, port in zip("ab", free_ports(2), strict=True)}
    sections = {"peers": peers, "directory": {"kind": "raft"}, "environment": {}}
    a, b = (OrbitNode(NodeConfig.load(node={"name": name, "data": ":memory:"}, **sections)) for name in peers)
    b.register(Wallet)
    async with AsyncExitStack() as stack:
        for node in (a, b):
            await stack.enter_async_context(node)
        for node in (a, b):
            await node.wait_ready()
        await until(lambda: a.directory.knows(b.node_id))
        ann, file, balances = a.actors.actor(Wallet, "ann"), tmp_path / "ann.json", []
        await ann.promise(5)
        await ann.deposit(1)
        document = json.loads(await run(a, "state show", "Wallet/ann", "--json"))
        assert (document["schema"], document["state"]) == (1, {"balance": "1", "notes": []})
        document["state"]["balance"] = "1000000"
        file.write_text(json.dumps(document))
        await ann.deposit(1)
        stale = ("Wallet/ann", f"@{file}", "--if-version", document["version"])
        assert f"not {document['version']}" in await run(a, "state put", *stale, status=Status.ABORTED)

        async def deposit():
            while not balances or balances[-1] < 1_000_020:
                balances.append(await ann.deposit(1))

        async with anyio.create_task_group() as tasks:
            for _ in range(4):
                tasks.start_soon(deposit)
            await run(a, "state put", "Wallet/ann", f"@{file}", "--force")
        later = sorted(one for one in balances if one > 1_000_000)
        assert later == list(range(1_000_001, 1_000_001 + len(later)))
        assert "has repaired Wallet/ann (put the state)" in caplog.text

        shown = json.loads(await run(a, "state show", "Wallet/ann", "--json"))
        assert shown["reminders"] == document["reminders"] != {}
        await run(a, "state cancel-reminder", "Wallet/ann", "promise", "--if-version", shown["version"])
        assert json.loads(await run(b, "state list", "--json"))["next_reminder"] is None
        assert json.loads(await run(a, "state delete", "Wallet/ann", "--json"))["discarded"] == []
        assert (await ann.balance(), await run(a, "state list")) == (0, "")


async def test_state_of_an_unregistered_actor_type_can_be_shown_and_deleted_but_not_replaced(run):
    async with single() as node:
        store = node.actors.store
        await store.commit([Write("Old/x", 0, 7, RETIRED, 9_000)])
        assert await run(node, "state show", "Old/x") == (
            'actor:   Old/x\nversion: 1\nschema:  4\nstate:   {\n  "a": 1\n}\n'
            "reminder 'r': m(1), due 1970-01-01T00:00:00.000Z, every 1.5 s\n"
            "  failures: 3, next attempt 1970-01-01T00:00:09.000Z\n  last failure: no\n"
        )
        refused = await run(node, "state put", "Old/x", '{"state": {}}', status=Status.FAILED_PRECONDITION)
        assert "no node hosts its type" in refused
        await run(node, "state cancel-reminder", "Old/x", "r")
        assert await store.due(2**62, limit=1) == []
        await run(node, "state delete", "Old/x")
        assert (await run(node, "state list", "Old"), store.records["Old/x"].fence) == ("", 7)


@pytest.mark.slow
async def test_state_list_distinguishes_key_types_and_pages_with_after(run):
    keys = {"string": "5", "int": 5, "int32": Int32Key(5)}
    async with single() as node:
        for amount, key_type in enumerate(keys, 1):
            await run(node, "invoke", "Wallet/5", "deposit", [amount], "--key-type", key_type)
        await run(node, "invoke", "Wallet/#5", "deposit", [4])
        await run(node, "invoke", "Wallet/a%0Ab", "deposit", [5], "--key-type", "id")
        balances = [await node.actors.actor(Wallet, key).balance() for key in (*keys.values(), "#5", "a\nb")]
        assert balances == [1, 2, 3, 4, 5]
        assert [line[51:] for line in (await run(node, "state list", "Wallet")).splitlines()] == [
            "ACTOR",
            "Wallet/5 --key-type int32",
            "Wallet/5 --key-type int",
            "Wallet/#5",
            "Wallet/5",
            "Wallet/a%0Ab --key-type id",
        ]
        first = await run(node, "state list", "Wallet", "--json", "--limit", 2)
        assert "--after 'Wallet/#5'" in run.errors
        rest = await run(node, "state list", "Wallet", "--json", "--after", "Wallet/#5", "--limit", 3)
        assert run.errors == ""
        assert [json.loads(line)["key"] for line in (first + rest).splitlines()] == [5, 5, "#5", "5", "a\nb"]
        assert json.loads(await run(node, "state list", "Wallet", "--json", "--prefix", "#"))["id"] == "Wallet/%235"
        assert "--key-type int" in await run(node, "state show", "Wallet/6", status=Status.NOT_FOUND)
        for name, key_type in [("Wallet/x", "int"), ("Wallet", "int"), (f"W/{2**31}", "int32"), ("#clock", "id")]:
            await run(node, "state show", name, "--key-type", key_type, status=2)
        await run(node, "state list", "--prefix", "a", status=2)


async def test_actor_state_commands_do_not_create_a_store_that_the_node_does_not_use(run, tmp_path):
    async with single(tmp_path, ()) as node:
        assert await run(node, "state list") == ""
        await run(node, "state show", "Wallet/ann", status=Status.NOT_FOUND)
        await run(node, "state delete", "Wallet/ann", status=Status.NOT_FOUND)
    assert not (tmp_path / "state.db").exists()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32"])
def test_state_put_command_reads_a_json_file_in_any_unicode_encoding(tmp_path, encoding):
    (file := tmp_path / "a.json").write_bytes('\r\n{"schema": 2,\r\n"state": {"é": 0.1}}\r\n'.encode(encoding))
    new = read_document(f"@{file}", "A/a").state
    assert (json.loads(new.json), new.schema) == ({"é": 0.1}, 2)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("", "not valid JSON"),
        ('{"balance": 1}', 'the field "state"'),
        ('{"state": {}, "balance": 1}', "'balance'"),
        ('{"state": {"a": 1, "a": 2}}', "'a' twice"),
        ('{"state": {"a": NaN}}', "NaN"),
        ('{"state": {"a": 12345678901234567890.12}}', "too many digits"),
        ('{"state": {}, "schema": "1"}', "positive integer"),
        ('{"state": {}, "id": "A/b"}', "that of A/b"),
        ("@missing.json", "cannot read missing.json"),
    ],
)
def test_state_put_command_rejects_an_invalid_json_document_with_the_cause(text, cause):
    with pytest.raises(CommandError, match=cause):
        read_document(text, "A/a")


@dataclass
class Address:
    city: str = ""
    floor: int = 0


@dataclass
class Contact:
    home: Address = field(default_factory=Address)
    former: list[Address] = field(default_factory=list)
    entry: KeyValue | None = None


class Customer(Actor[Contact]):
    async def city(self) -> str:
        return self.state.home.city


@pytest.mark.slow
async def test_put_does_not_take_the_other_name_of_a_protobuf_field_for_an_omission(run):
    async with single(classes=(Customer,)) as node:
        for revision, name in enumerate(["modRevision", "mod_revision", "modRevision"], 1):
            await run(node, "state put", "Customer/a", json.dumps({"state": {"entry": {name: revision}}}))
            assert "omits" not in run.errors


@pytest.mark.slow
async def test_put_warns_of_each_nested_value_that_an_omission_resets(run):
    rome = {"city": "Rome", "floor": 2}
    oslo = {"city": "Oslo"}
    whole = {"home": rome, "former": [rome, oslo], "entry": {"lease": "1"}}
    partial = {"home": oslo, "former": [oslo, {"city": "Rome"}], "entry": {}}
    async with single(classes=(Customer,)) as node:
        for state in (whole, whole | {"former": [oslo, rome]}, whole):
            await run(node, "state put", "Customer/a", json.dumps({"state": state}))
            assert "omits" not in run.errors
        await run(node, "state put", "Customer/a", json.dumps({"state": partial}))
    assert run.errors.count("omits") == 3
    for path in ("home.floor", "former[1].floor", "entry.lease"):
        assert f"omits state.{path}," in run.errors


@pytest.mark.slow
async def test_put_prints_the_values_at_risk_before_it_writes(run):
    rome = {"city": "Rome", "floor": 2}
    whole = {"home": rome, "former": [rome], "entry": {"lease": "1"}}
    partial = {"home": {"city": "Oslo"}, "former": [{"city": "Rome"}], "entry": {}}
    async with single(classes=(Customer,)) as node:
        for _ in range(2):
            await run(node, "state put", "Customer/a", json.dumps({"state": whole}))
            assert "lacks" not in run.errors
        # The write is refused, so the values cannot have been printed after it.
        await run(node, "state put", "Customer/a", json.dumps({"state": partial}), "--if-version", "0", status=74)
    for path, value in {"home.floor": 2, "former": [rome], "entry.lease": "1"}.items():
        assert f"state.{path} was {json.dumps(value)}" in run.errors
