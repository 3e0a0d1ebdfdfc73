"""The record of a type's schemas in format 1 stays readable. The files in ``data`` never change."""

import json
from dataclasses import make_dataclass
from decimal import Decimal
from pathlib import Path

import pytest

from orbit_net._actors.state.store import Write
from orbit_net._orbit_node.stores.memory import MemoryStore
from orbit_net.actors import Actor, stored_as
from orbit_net.errors import ConfigurationError, InvocationFailed
from support.purses import EUROS, balance, check, purse
from support.release_deployments import AMOUNT, CONVERTED, deploy
from support.release_history import FACTOR
from support.releases import COMMITS, LAST, check_out, run_on
from support.stored_actors import ACTORS

RECORDS = Path(__file__).parent / "data" / "schemas-1.jsonl"
CERTAIN = RECORDS.with_name("schemas-1-certain.json")
"""The record after the deployments of ``CONVERTED``."""


@pytest.mark.slow
@pytest.mark.anyio
async def test_schemas_in_format_1_match_the_unchanged_classes_and_refuse_a_changed_one(actor_cluster):
    store, lines = MemoryStore(), RECORDS.read_bytes().splitlines()
    store.apply([Write(f"#schema/{kind.__name__}", 0, 0, line) for kind, line in zip(ACTORS, lines, strict=True)])
    store.apply([Write("Wallet/ann", 0, 0, b'{"format":1,"schema":3,"state":{"balance":5,"fired":[]}}')])
    records = dict(store.records)
    cluster = await actor_cluster(*ACTORS, store=store)
    for name, record in records.items():
        assert json.loads(store.records[name].data) | {"steps": {}} == json.loads(record.data) | {"steps": {}}

    @stored_as("Wallet")
    class Changed(Actor[make_dataclass("Purse", [("credit", int, 0)])]):
        schema_version = 3
        upgrade_steps = {2: None}  # noqa: RUF012 - a ClassVar of Actor

        async def get(self) -> None: ...

    with pytest.raises(ConfigurationError, match=r"state\.balance"):
        await cluster.restart(Changed)


@pytest.mark.anyio
async def test_recorded_steps_accept_the_same_step_and_reject_a_retired_one(actor_cluster):
    store = MemoryStore()
    store.apply([Write("#schema/Box", 0, 0, RECORDS.with_name("schemas-1-steps.json").read_bytes())])
    store.apply([Write("Box", 0, 0, b'{"format":1,"schema":1,"state":{"balance":1250}}')])
    cluster = await actor_cluster(bare := purse(2, {1: None}, balance=Decimal), store=store)
    with pytest.raises(InvocationFailed, match="retired version 1"):
        await balance(cluster, bare)
    await cluster.restart(EUROS)
    assert await balance(cluster, EUROS) == Decimal("12.5")


def drop_nulls(data):
    for name in [name for name, value in data.items() if value is None]:
        del data[name]


WITHOUT_A_STEP = {
    "no hook": purse(2, balance=float, fax=str),
    "two versions": purse(3, balance=int, fax=str, note=str),
    "invisible step": purse(2, {1: drop_nulls}, balance=int, fax=str),
    "another field": purse(2, balance=int, email=str),
    "step for another field": purse(2, {1: lambda data: data.update(note="old")}, balance=int, email=str, note=str),
}
"""0.12.0 deployed each over ``purse(balance=int, fax=str)``, and wrote ``schemas-1-optional-steps.json``."""


@pytest.mark.anyio
@pytest.mark.parametrize("name", WITHOUT_A_STEP)
async def test_version_that_was_deployed_without_a_step_needs_no_conversion(actor_cluster, name):
    store, kind = MemoryStore(), WITHOUT_A_STEP[name]
    records = json.loads(RECORDS.with_name("schemas-1-optional-steps.json").read_bytes())
    store.apply([Write("#schema/Box", 0, 0, json.dumps(records[name]).encode())])
    store.apply([Write("Box", 0, 0, b'{"format":1,"schema":1,"state":{"balance":1250,"fax":"1234"}}')])
    cluster = await actor_cluster(kind, store=store)
    for _ in range(2):
        for reads_actors in (False, True):
            assert await check(store, kind, kind, reads_actors=reads_actors) == ("", "")
        assert await balance(cluster, kind) == 1250
        await cluster.restart()


def with_certain_step():
    idle = {"format": 1, "schema": 1, "state": {"amount": AMOUNT, "owner": "Ann"}}
    return [["#schema/Box", 1, 0, CERTAIN.read_text("utf-8")], ["Box/idle", 1, 0, json.dumps(idle)]]


def history_of(records):
    return next(json.loads(text) for name, _, _, text in records if name == "#schema/Box")


@pytest.mark.anyio
async def test_step_that_an_earlier_release_has_probed_is_read():
    records = with_certain_step()
    assert history_of(records)["steps"]["1"]["certain"] is True
    after, found = await deploy(records, CONVERTED[-1:])
    assert (history_of(after)["schemas"], found) == (history_of(records)["schemas"], [AMOUNT, "Ann"])


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.anyio
async def test_rollback_and_the_next_upgrade_read_the_steps_of_this_release(tmp_path):
    first, *_ = CONVERTED
    renamed = first | {"name": "total", "unit": FACTOR, "steps": [["convert", "amount", "total", "int"]]}
    records, _ = await deploy([], [first, renamed])
    assert history_of(records)["steps"]["1"]["suspects"] == ["state.amount"]
    given = json.dumps([records, [renamed]])
    rolled_back, found = json.loads(run_on(check_out(COMMITS[LAST], tmp_path), "release_deployments", given))
    assert found == (await deploy(rolled_back, [renamed]))[1] == [AMOUNT, ""]
