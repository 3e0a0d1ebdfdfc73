"""A record of an older version is read only if it is converted, or needs no conversion."""

import json
import re
import sys
from dataclasses import make_dataclass
from decimal import Decimal

import pytest

from orbit_net._actors.classes.definition import ActorDefinition
from orbit_net._actors.classes.schema.guard import approve, history_in
from orbit_net._actors.classes.schema.schemas import schema_of
from orbit_net._orbit_node.stores.memory import MemoryStore
from orbit_net.errors import ConfigurationError, InvocationFailed
from support.purses import CENTS, EUROS, balance, check, migrate, overwrite, purse, put
from support.scripted_actors import run, scripted

pytestmark = pytest.mark.anyio


def double(data):
    data["balance"] *= 2


def rename(data):
    data["total"] = data.pop("balance")


def rename_again(data):
    data["net"] = data.pop("total")


def note(data):
    data["note"] = "old"


def log(data):
    json.dumps(data)


def noted(version, steps=None):
    return purse(version, steps, balance=int, note=str)


@pytest.fixture
def store():
    return MemoryStore()


@pytest.fixture
def deploy(actor_cluster, store):
    async def deploy(*releases):
        cluster = await actor_cluster(CENTS, store=store)
        await put(cluster, CENTS, balance=1250)
        for kind in releases:
            await cluster.restart(kind)
        return cluster

    return deploy


GAPS = {
    "retired step": ([EUROS], purse(2, {1: None}, balance=Decimal), EUROS, 12.5),
    "retired after a rollback": ([EUROS, CENTS], purse(2, {1: None}, balance=Decimal), EUROS, 12.5),
    "retired later step": ([], noted(3, {1: double, 2: None}), noted(3, {1: double, 2: double}), 5000),
    "second rename": (
        [],
        purse(3, {1: rename}, net=int),
        purse(3, {1: rename, 2: rename_again}, net=int),
        1250,
    ),
    "late rename": ([], purse(3, {1: double}, total=int), purse(3, {1: double, 2: rename}, total=int), 2500),
    "only a log line": ([], purse(2, {1: log}, total=int), purse(2, {1: rename}, total=int), 1250),
    "skipped rename": ([], purse(2, total=int), purse(2, {1: rename}, total=int), 1250),
    "forgotten rename": ([], purse(2, {1: note}, total=int), purse(2, {1: rename}, total=int), 1250),
}


@pytest.mark.parametrize(("earlier", "faulty", "right", "expected"), GAPS.values(), ids=GAPS)
async def test_unconverted_record_fails_until_its_step_is_back(deploy, store, earlier, faulty, right, expected):
    cluster = await deploy(*earlier)
    record = store.records["Box"]
    for reads_actors in (False, True):
        assert (await check(store, CENTS, faulty, reads_actors=reads_actors))[0]
    await cluster.restart(faulty)
    assert await migrate(cluster, store)
    with pytest.raises(InvocationFailed, match=r"upgrade.step.* version [12]"):
        await put(cluster, faulty)
    assert store.records["Box"] == record
    assert not (await check(store, faulty, right, reads_actors=False))[0]
    await cluster.restart(right)
    assert expected in await run(cluster.actor(right), lambda self: vars(self.state).values())


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize(
    "releases",
    [
        [noted(2, {1: note}), purse(3, {1: note, 2: note}, balance=float, note=str)],
        [noted(2, {1: double}), noted(2, {1: lambda data: data["balance"] < 100 and double(data)})],
        [noted(2, {1: lambda data: data.setdefault("note")}), noted(2)],
        [noted(2, {1: double}), CENTS, noted(2, {1: note})],
    ],
)
async def test_record_that_needs_no_conversion_is_read(deploy, releases):
    assert await balance(await deploy(*releases), releases[-1]) == 1250


async def coroutine(data): ...


@pytest.mark.parametrize(
    ("members", "error"),
    [
        ({"schema_version": 2}, "no step from version 1 to 2"),
        ({"schema_version": 3, "upgrade_steps": {2: dict}}, "no step from version 1 to 2"),
        ({"schema_version": 3, "upgrade_steps": {1: None}}, "no step from version 2 to 3"),
        ({"upgrade_steps": {1: dict}}, "would never run"),
        ({"schema_version": 2, "upgrade_steps": {2: dict}}, "the version to convert from"),
        ({"schema_version": 2, "upgrade_steps": [dict]}, "must map versions to functions"),
        ({"schema_version": 2, "upgrade_steps": {1: coroutine}}, "must be a plain function"),
        ({"schema_version": 2, "upgrade_steps": {1: classmethod(max)}}, "must be a plain function"),
    ],
)
async def test_class_without_one_function_for_each_version_is_refused(actor_cluster, members, error):
    kind = scripted(make_dataclass("Purse", []), **members)
    for one in (kind, type("Derived", (kind,), {})):
        with pytest.raises(ConfigurationError, match=error):
            await actor_cluster(one)


async def test_retired_version_needs_no_earlier_steps(actor_cluster):
    kind = scripted(make_dataclass("Purse", []), schema_version=9, upgrade_steps={7: None, 8: dict})
    assert await run((await actor_cluster(kind)).actor(kind), lambda self: vars(self.state)) == {}


async def test_node_gives_a_step_no_made_up_value(deploy):
    def audit(data):
        seen.append(f"{data['balance']}")
        if data["balance"] != 1250:
            sys.exit("an unknown amount")

    seen, release = [], noted(2, {1: audit})
    assert await balance(await deploy(release), release) == 1250
    assert seen == ["1250"]


async def accept(cluster, store, kind):
    """Assert that the actor fails and stays intact, and accept what its error names."""
    record = store.records["Box"]
    with pytest.raises(InvocationFailed, match="lacks a conversion") as raised:
        await put(cluster, kind)
    assert store.records["Box"] == record
    await approve(store, "Box", re.search(r"accept Box/(\w+)", str(raised.value))[1])
    await cluster.restart()


@pytest.mark.parametrize("step", [note, lambda data: data["balance"] in {1, 2} and rename(data)])
async def test_step_that_leaves_a_replaced_field_behind_fails_until_it_is_accepted(deploy, store, step):
    cluster = await deploy(release := purse(2, {1: step}, total=int))
    await accept(cluster, store, release)
    assert await total(cluster, release) is None


async def test_record_that_returns_after_its_version_is_retired_fails(deploy, store):
    cluster, bare = await deploy(EUROS), purse(2, {1: None}, balance=Decimal)
    old = store.records["Box"].data
    await migrate(cluster, store)
    assert await check(store, EUROS, bare, reads_actors=False) == ("", "")
    overwrite(store, "Box", old)
    await cluster.restart(bare)
    with pytest.raises(InvocationFailed, match="retired version 1"):
        await balance(cluster, bare)


async def test_steps_that_0_12_0_has_recorded_keep_their_suspects(deploy, store):
    cluster = await deploy(purse(2, {1: note}, total=int))
    step = {"sample": {"balance": 1234}, "converts": ["state"], "suspects": ["state.balance"], "certain": True}
    history = json.loads(store.records["#schema/Box"].data) | {"steps": {"1": step}}
    overwrite(store, "#schema/Box", json.dumps(history).encode())
    await cluster.restart(release := purse(2, {1: note}, total=int, more=bool))
    assert json.loads(store.records["#schema/Box"].data)["steps"]["1"]["suspects"] == ["state.balance"]
    await accept(cluster, store, release)
    assert await total(cluster, release) is None


async def total(cluster, kind):
    return await run(cluster.actor(kind), lambda self: self.state.total)


async def test_class_that_returns_after_a_rollback_to_a_skipped_release_reads_its_actors(deploy):
    third = noted(3, {1: double, 2: note})
    assert await balance(await deploy(third, noted(2, {1: double}), third), third) == 2500


async def test_second_renamed_field_is_not_covered_by_the_conversion_of_the_first(deploy, store):
    cluster = await deploy(old := purse(balance=int, tax=int))
    await put(cluster, old, tax=19)
    new = purse(2, {1: rename}, total=int, vat=int)
    assert "state.tax: an upgrade step lacks a conversion" in (await check(store, old, new))[0]
    await cluster.restart(new)
    with pytest.raises(InvocationFailed, match=r"state\.tax"):
        await put(cluster, new)


@pytest.mark.parametrize(
    ("step", "cause"),
    [
        (lambda data: data.update(totl=data.pop("balance")), "state.total would be the default"),
        (lambda data: data.update(total=data.pop("balance"), nte="old"), "no field has that name"),
        (lambda data: data.update(total=Decimal(data.pop("balance"))), "no JSON value"),
    ],
)
async def test_check_finds_a_mistake_in_a_step_without_reading_actors(deploy, store, step, cause):
    await deploy()
    assert cause in (await check(store, CENTS, purse(2, {1: step}, total=Decimal), reads_actors=False))[0]


async def test_check_warns_of_a_version_that_is_used_again_after_a_rollback(deploy, store):
    cluster = await deploy(first := purse(2, {1: double}, balance=int))
    await put(cluster, first, balance=1)
    await cluster.restart(CENTS)
    assert "rolled back" in (await check(store, CENTS, noted(2, {1: note})))[1]
    assert "rolled back" not in (await check(store, CENTS, first))[1]


BOTH = purse(balance=int, total=str)


@pytest.mark.parametrize("earlier", [[], [BOTH]], ids=["at once", "in two deployments"])
async def test_field_with_another_name_and_type_stops_the_node_until_it_is_accepted(deploy, store, earlier):
    cluster, new = await deploy(*earlier), purse(total=str)
    with pytest.raises(ConfigurationError, match=r"state\.balance: .* state\.total would be the default") as raised:
        await cluster.restart(new)
    await approve(store, "Box", re.search(r"accept Box/(\w+)", str(raised.value))[1])
    for _ in range(2):
        await cluster.restart(new)
        assert await total(cluster, new) is None


@pytest.mark.parametrize("earlier", [[], [BOTH], [purse(2, balance=int, total=str)]])
async def test_new_version_must_convert_or_remove_a_field_that_a_later_one_replaces(deploy, earlier):
    cluster = await deploy(*earlier, forgetful := purse(3, total=str))
    with pytest.raises(InvocationFailed, match=r"state\.balance: an upgrade step lacks a conversion"):
        await total(cluster, forgetful)
    await cluster.restart(removing := purse(3, {2: lambda data: data.pop("balance")}, total=str))
    assert await total(cluster, removing) is None


async def test_field_that_is_removed_in_the_version_of_its_successor_stops_the_node(deploy):
    with pytest.raises(ConfigurationError, match="idle actors lack a later one"):
        await deploy(purse(2, balance=int, total=str), purse(2, total=str))


@pytest.mark.parametrize("new", [purse(total=str), purse(2, total=str)], ids=["same version", "new version"])
async def test_replacement_that_an_earlier_release_has_deployed_is_not_judged_again(deploy, store, new):
    cluster = await deploy(BOTH)
    history = history_in(store.records["#schema/Box"], "Box").starting(schema_of(ActorDefinition.of(new)))
    overwrite(store, "#schema/Box", history.encode())
    await cluster.restart(new)
    assert await total(cluster, new) is None


async def test_object_that_a_new_union_would_read_as_another_class_fails_until_a_step_names_it(actor_cluster):
    charge, refund = (make_dataclass(name, [("amount", int)]) for name in ("Charge", "Refund"))
    wider = make_dataclass("Charge", [("amount", int), ("note", str, "")])
    cluster = await actor_cluster(old := purse(last=charge))
    await put(cluster, old, last=charge(5))
    await cluster.restart(forgetful := purse(2, last=wider | refund))
    with pytest.raises(InvocationFailed, match="a stored Charge would be read as Refund"):
        await put(cluster, forgetful)
    naming = purse(2, {1: lambda data: data["last"].update({"$type": "Charge"})}, last=wider | refund)
    await cluster.restart(naming)
    assert await run(cluster.actor(naming), lambda self: self.state.last) == wider(5)
