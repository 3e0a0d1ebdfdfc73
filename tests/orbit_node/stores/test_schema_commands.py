"""``orbit-net state check``, ``accept`` and ``migrate``, and the start of a node whose classes have changed."""

import json
import re
import sys
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import make_dataclass
from decimal import Decimal
from types import SimpleNamespace

import anyio
import pytest

from orbit_net._actors.classes.schema import migration
from orbit_net._orbit_node.node import schemas
from orbit_net._tools.cli.actors import state_survey
from orbit_net._tools.cli.failure import RPC_STATUS
from orbit_net.cli import main
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError, InvocationFailed, RpcError
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto.orbit.node import MigrateStateRequest
from orbit_net.proto.orbit.node.services import StateServiceStub
from orbit_net.status import Status
from support import purses
from support.etcd_server import free_ports
from support.scripted_actors import run, scripted
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.slow]


def purse(*names, **members):
    return scripted(make_dataclass("Purse", [(name, int, 0) for name in names]), **members)


def from_credit(data):
    return {"balance": 100 // data["credit"]}


OLD, WIDER, RENAMED = purse("credit"), purse("credit", "limit"), purse("balance")
UPGRADED = purse("balance", schema_version=2, upgrade_steps={1: from_credit})


@pytest.fixture
def anyio_backend():
    return "trio"  # the commands run on asyncio


@pytest.fixture
def cli(capsys, monkeypatch):
    application = SimpleNamespace(OLD=OLD, WIDER=[WIDER], RENAMED=lambda: {RENAMED: None}, PLAIN=dict)
    monkeypatch.setitem(sys.modules, "shop", application)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(schemas, "_INTERVAL", 0.05)
    monkeypatch.setattr(migration, "PAGE", 2)

    async def cli(command, *arguments, status=0):
        found, printed = (
            await anyio.to_thread.run_sync(main, [*command.split(), *map(str, arguments)]),
            capsys.readouterr(),
        )
        assert found == status, printed
        cli.errors = printed.err
        return printed.out

    return cli


@asynccontextmanager
async def started(config, kind=None):
    node = OrbitNode(NodeConfig.load(config, environment={}))
    if kind is not None:
        node.register(kind)
    async with node:
        await node.wait_ready()
        yield node


def configure(folder, names="a", directory="static"):
    peers = "".join(f'{name} = "127.0.0.1:{port}"\n' for name, port in zip(names, free_ports(len(names)), strict=True))
    for name in names:
        text = f'[node]\nname = "{name}"\ndata = "{name}"\n[directory]\nkind = "{directory}"\n[peers]\n{peers}'
        (folder / f"{name}.toml").write_text(text)
    return [folder / f"{name}.toml" for name in names]


async def fill(config, *amounts):
    async with started(config, OLD) as node:
        for key, credit in enumerate(amounts):
            await run(node.actors.actor(OLD, key), lambda self, credit=credit: setattr(self.state, "credit", credit))


def code_in(text):
    return re.search(r"orbit-net state accept (Box/\w+)", str(text))[1]


@pytest.mark.parametrize("directory", ["static", "raft"])
async def test_refused_node_starts_once_the_change_is_accepted(cli, tmp_path, directory):
    [config] = configure(tmp_path, directory=directory)
    await fill(config, 5)
    with pytest.raises(ConfigurationError, match=r"state\.credit") as raised:
        async with started(config, RENAMED):
            pass
    async with AsyncExitStack() as stack:
        if directory == "raft":
            await stack.enter_async_context(started(config))
        await cli("state accept Other/0123456789ab --config", config, status=1)
        await cli("state accept", code_in(raised.value), "--config", config)
    async with started(config, RENAMED) as node:
        assert await run(node.actors.actor(RENAMED, 0), lambda self: self.state.balance) == 0


async def test_incompatible_class_that_is_registered_late_stops_the_node(cli, tmp_path):
    [config] = configure(tmp_path)
    await fill(config, 5)
    async with started(config) as node:
        node.register(RENAMED)
        with pytest.raises(ConfigurationError, match=r"state\.credit"):
            await node.run(signals=())


async def test_check_against_a_cluster_gives_the_verdict_of_a_start(cli, tmp_path):
    [config] = configure(tmp_path)
    await fill(config, 5)
    async with started(config, OLD) as node:
        before = await node.actors.store.load("#schema/Box")
        assert "Compatible" in await cli("state check shop:WIDER --plaintext", node.address)
        found = json.loads(await cli("state check shop:RENAMED --json --plaintext", node.address, status=1))
        assert "state.balance would be the default" in found["errors"][0]
        assert await node.actors.store.load("#schema/Box") == before
        await cli("state accept", code_in(found), "--config", config)
        await cli("state check shop:RENAMED --plaintext", node.address)
    await cli("state check shop:OLD --plaintext", node.address, status=2)


async def test_schema_file_gains_lines_for_a_field_and_its_earlier_schema_only_if_the_check_passes(cli, tmp_path):
    file = tmp_path / "schemas.json"
    await cli("state check shop:OLD --file", file, status=2)
    await cli("state check shop:PLAIN --write --file", file, status=2)
    await cli("state check shop:OLD --write --file", file)
    first = file.read_text()
    assert "out of date" in await cli("state check shop:WIDER --file", file)
    refused = await cli("state check shop:RENAMED --write --file", file, status=1)
    assert file.read_text() == first
    await cli("state check shop:WIDER --write --file", file)
    added = [line for line in file.read_text().splitlines() if line.strip(" ,") not in first]
    assert [line.split(":")[0].strip() for line in added] == ['"limit"', '"earlier"', '{"accepted"']
    file.write_text(first)
    await cli("state accept", code_in(refused), "--file", file)
    await cli("state check shop:RENAMED --write --file", file)
    assert "out of date" not in await cli("state check shop:RENAMED --file", file)
    assert "credit" in str(json.loads(file.read_text())["types"]["Box"]["earlier"])


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-be"])
async def test_schema_file_may_have_any_unicode_encoding_and_crlf(cli, tmp_path, encoding):
    file = tmp_path / "schemas.json"
    await cli("state check shop:OLD --write --file", file)
    file.write_bytes(data := file.read_text().replace("\n", "\r\n").encode(encoding))
    assert "warning" not in await cli("state check shop:OLD --write --file", file)
    await cli("state check shop:RENAMED --file", file, status=1)
    assert file.read_bytes() == data


@pytest.mark.parametrize("text", ["", "[]", '{"format": 2}', '{"format": 1, "types": {"Box": {"current": {}}}}'])
async def test_malformed_schema_file_is_reported_and_not_overwritten(cli, tmp_path, text):
    (file := tmp_path / "schemas.json").write_text(text)
    await cli("state check shop:OLD --write --file", file, status=2)
    assert (f"cannot read {file}" in cli.errors, file.read_text()) == (True, text)


async def test_migration_resumes_after_a_failure_and_then_retires_the_old_schema(cli, tmp_path):
    [config] = configure(tmp_path)
    await fill(config, 1, 2, 4, 5, 10)
    async with started(config, OLD) as node:
        await run(node.actors.actor(OLD, 1), lambda self: setattr(self.state, "credit", 0))
    async with started(config, UPGRADED) as node:
        migrate = f"state migrate --json --plaintext {node.address} Box"
        status = f"status --interval 0 --json --plaintext {node.address}"
        assert await run(node.actors.actor(UPGRADED, 0), lambda self: self.state.balance) == 100
        totals = {"type": "Box", "checked": 5, "migrated": 4, "failed": 1, "earlier_schemas": 1}
        assert json.loads(await cli(migrate, status=1)) == totals
        assert "Box/#1 was not changed: an upgrade step raised ZeroDivisionError" in cli.errors
        assert "Box: 2 checked, 1 migrated, 1 failed so far" in cli.errors
        assert "Box may be stored in 1 other schema" in await cli(status)
        await cli(f"state put --plaintext {node.address} Box/1 --key-type int", '{"state": {"balance": 50}}')
        assert json.loads(await cli(migrate)) == totals | {"migrated": 0, "failed": 0, "earlier_schemas": 0}
        assert "other schema" not in await cli(status)
    async with started(config, retired := purse("balance", schema_version=2, upgrade_steps={1: None})) as node:
        balances = [await run(node.actors.actor(retired, key), lambda self: self.state.balance) for key in range(5)]
    assert balances == [100, 50, 25, 20, 10]


async def test_migration_keeps_the_schema_of_a_field_that_a_step_leaves(cli, tmp_path):
    [config] = configure(tmp_path)
    await fill(config, 5)
    copying = {1: lambda data: data | {"balance": data["credit"]}}
    async with started(config, kind := purse("balance", schema_version=2, upgrade_steps=copying)) as node:
        assert "still store removed fields" in await cli("state migrate --plaintext", node.address, "Box")
        assert await run(node.actors.actor(kind, 0), lambda self: self.state.balance) == 5


async def test_migration_keeps_the_schema_of_a_removed_field_that_is_still_stored(cli, tmp_path):
    [config] = configure(tmp_path)
    await fill(config, 5)
    async with started(config, WIDER) as node:
        await cli("state migrate --plaintext", node.address, "Box")
    async with started(config, purse("limit")) as node:
        assert "still store removed fields" in await cli("state migrate --plaintext", node.address, "Box")
    with pytest.raises(ConfigurationError, match="removed field is used again"):
        async with started(config, purse("limit", "credit", "other")):
            pass


async def test_migration_is_void_if_another_class_has_started_since_its_first_page(cli, tmp_path):
    [config] = configure(tmp_path)
    await fill(config, 1, 2, 3)
    async with started(config, WIDER) as node, Channel(node.address) as channel:
        page = await StateServiceStub(channel).migrate_state(MigrateStateRequest(type="Box"))
    await fill(config, 7)
    async with started(config, WIDER) as node, Channel(node.address) as channel:
        with pytest.raises(RpcError) as raised:
            await StateServiceStub(channel).migrate_state(
                MigrateStateRequest(type="Box", page_token=page.next_page_token)
            )
    assert raised.value.status is Status.ABORTED


@pytest.mark.release
async def test_migration_is_rejected_while_a_peer_runs_the_old_class(cli, tmp_path):
    a, b = (OrbitNode(NodeConfig.load(one, environment={})) for one in configure(tmp_path, "ab", "raft"))
    a.register(WIDER)
    b.register(OLD)
    async with a, b:
        await a.wait_ready()
        await b.wait_ready()
        await until(lambda: a.directory.knows(b.node_id))
        await cli("state migrate --plaintext", a.address, "Box", status=RPC_STATUS + Status.FAILED_PRECONDITION.value)
    assert "b runs another version of the class" in cli.errors


async def check(cli, application, *options, status=0):
    sys.modules["shop"].APP = application
    return await cli("state check shop:APP", *options, status=status)


@pytest.mark.parametrize("source", ["file", "cluster", "large cluster"])
async def test_check_fails_for_lost_actors_and_warns_of_callers_and_rollbacks(cli, tmp_path, monkeypatch, source):
    async def execute(self, number: int, *, note: str) -> None: ...

    if source == "large cluster":
        monkeypatch.setattr(state_survey, "MAX_ACTORS", 1)
    [config] = configure(tmp_path)
    await fill(config, 5, 6, 7)
    async with started(config, OLD) as node:
        await check(cli, OLD, "--write", "--file", file := tmp_path / "schemas.json")
        where = ["--file", file] if source == "file" else ["--plaintext", node.address]
        await check(cli, OLD, "--strict", *where)
        other = type("Other", (OLD,), {})
        printed = await check(cli, [purses.purse(credit=str), other], *where, status=1)
        assert ("state.credit" in printed, "Other" in printed) == (True, False)
        await check(cli, purses.purse(2, {1: dict.items}, credit=str), *where, status=1)
        assert '@stored_as("Box")' in await check(cli, other, *where, status=1)
        for kind, path in (purses.purse(credit=Decimal), "state.credit"), (purse("credit", execute=execute), "(note)"):
            printed = await check(cli, kind, *where)
            assert (path in printed, "reminder" in printed) == (True, False)
            await check(cli, kind, "--strict", *where, status=1)


async def test_check_takes_a_node_factory_and_a_lifespan(cli, tmp_path):
    def factory(config):
        node = OrbitNode(config)
        node.register(OLD)
        return node

    async def lifespan(config):
        yield [RENAMED]

    await check(cli, factory, "--write", "--file", file := tmp_path / "schemas.json")
    await check(cli, factory, "--strict", "--file", file, "--config", *configure(tmp_path))
    assert "state.credit" in await check(cli, lifespan, "--file", file, status=1)


async def test_schema_file_requires_a_step_until_its_removal_is_accepted(cli, tmp_path):
    where, last = ["--file", tmp_path / "schemas.json"], purses.purse(2, {1: None}, balance=Decimal)
    for kind in (purses.CENTS, purses.EUROS):
        await check(cli, kind, "--write", *where)
        await check(cli, kind, "--strict", *where)
    await cli("state accept", code_in(await check(cli, last, *where, status=1)), *where)
    await check(cli, last, "--write", *where)
    await check(cli, last, "--strict", *where)


async def test_schema_file_without_interfaces_stays_as_it_is_until_a_class_changes(cli, tmp_path):
    await check(cli, OLD, "--write", "--file", file := tmp_path / "schemas.json")
    file.write_text(text := json.dumps({"format": 1, "types": json.loads(file.read_text())["types"]}))
    assert "warning" not in await check(cli, OLD, "--write", "--file", file)
    assert file.read_text() == text


@pytest.mark.parametrize("directory", ["static", "raft"])
async def test_backup_from_before_a_retired_step_is_not_read_without_it(cli, tmp_path, directory):
    [config] = configure(tmp_path, directory=directory)
    async with started(config, purses.CENTS) as node:
        await purses.put(node.actors, purses.CENTS, balance=1250)
        await cli("backup --plaintext", node.address, tmp_path / "backup")
    (tmp_path / "a").rename(tmp_path / "lost")
    await cli("snapshot restore", tmp_path / "backup", "--config", config)
    async with started(config, bare := purses.purse(2, {1: None}, balance=Decimal)) as node:
        with pytest.raises(InvocationFailed, match="retired version 1"):
            await purses.balance(node.actors, bare)
        await cli("state migrate --plaintext", node.address, "Box", status=1)
    async with started(config, purses.EUROS) as node:
        assert await purses.balance(node.actors, purses.EUROS) == Decimal("12.5")
        await check(cli, bare, "--plaintext", node.address, status=1)
        await cli("state migrate --plaintext", node.address, "Box")
        await check(cli, bare, "--strict", "--plaintext", node.address)


async def test_node_reads_its_schemas_only_after_a_save_and_for_status(cli, tmp_path, monkeypatch):
    [config] = configure(tmp_path)
    async with started(config, OLD) as node:
        loads, load = [], node.actors.store.load
        monkeypatch.setattr(node.actors.store, "load", lambda name: loads.append(name) or load(name))
        await schemas.check_schemas(node._parts)
        assert "#schema/Box" not in loads
        await purses.put(node.actors, OLD, credit=1)
        for _ in range(3):
            await schemas.check_schemas(node._parts)
        assert loads.count("#schema/Box") == 1
        await cli("status --interval 0 --plaintext", node.address)
        assert loads.count("#schema/Box") > 1


async def test_schema_file_refuses_a_rename_in_two_deployments_as_a_node_does(cli, tmp_path):
    where = ["--file", tmp_path / "schemas.json"]
    for kind in (OLD, purse("credit", "balance")):
        await check(cli, kind, "--write", *where)
    assert "idle actors lack a later one" in await check(cli, RENAMED, *where, status=1)
