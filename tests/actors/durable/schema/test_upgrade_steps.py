"""A record of an older version is read only if it is converted, or needs no conversion."""

import json
import re
import sys
from copy import deepcopy
from decimal import Decimal

import pytest

from orbit_net._actors.durable.schema.guard import approve
from orbit_net._actors.durable.schema.rules import RULES
from orbit_net._actors.state.memory import MemoryStore
from orbit_net.errors import InvocationFailed
from support.purses import CENTS, EUROS, as_written_by, balance, check, migrate, overwrite, purse, put, to_euros
from support.scripted_actors import run

pytestmark = pytest.mark.anyio


def double(data):
    data["balance"] *= 2


def double_some(data):
    data["balance"] *= 1 + (data["balance"] == 1250)


def rename(data):
    data["total"] = data.pop("balance")


def rename_again(data):
    data["net"] = data.pop("total")


def note(data):
    data["note"] = "old"


def both(data):
    double(data)
    note(data)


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


UNSEEN = RULES["unseen"].change
GAPS = {
    "deleted hook": ([EUROS], purse(2, balance=Decimal), EUROS, 12.5),
    "deleted after a rollback": ([EUROS, CENTS], purse(2, balance=Decimal), EUROS, 12.5),
    "same type": ([noted(2, {1: double})], noted(2), noted(2, {1: double}), 2500),
    "conditional step": ([noted(2, {1: double_some})], noted(2), noted(2, {1: double_some}), 2500),
    "part of a step": ([noted(2, {1: both})], noted(2, {1: note}), noted(2, {1: both}), 2500),
    "first step": ([noted(2, {1: double})], noted(3, {2: double}), noted(3, {1: double, 2: double}), 5000),
    "second step": ([noted(3, {1: note, 2: double})], noted(3, {1: note}), noted(3, {1: note, 2: double}), 2500),
    "skipped release": (
        [],
        purse(3, {2: note}, balance=Decimal),
        purse(3, {1: to_euros, 2: note}, balance=Decimal),
        12.5,
    ),
    "second rename": (
        [],
        purse(3, {1: rename}, net=int),
        purse(3, {1: rename, 2: rename_again}, net=int),
        1250,
    ),
    "late rename": ([], purse(3, {1: double}, total=int), purse(3, {1: double, 2: rename}, total=int), 2500),
    "only a log line": ([], purse(2, {1: log}, total=int), purse(2, {1: rename}, total=int), 1250),
    "off by one": ([], purse(2, {2: to_euros}, balance=Decimal), EUROS, 12.5),
    "skipped rename": ([], purse(2, total=int), purse(2, {1: rename}, total=int), 1250),
    "skipped unit": ([], purse(2, balance=int), purse(2, {1: double}, balance=int), 2500),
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
    with pytest.raises(InvocationFailed, match=r"upgrade_state .* version [12]"):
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


async def test_step_that_loses_one_of_two_computations_is_taken_for_intact(actor_cluster, store):
    """A documented limit: the probe ends at the remaining computation, as if the two had been swapped."""

    def double_limit(data):
        data["limit"] *= 2

    def double_both(data):
        double(data)
        double_limit(data)

    first = purse(balance=int, limit=int)
    whole = purse(2, {1: double_both}, balance=int, limit=int)
    part = purse(2, {1: double_limit}, balance=int, limit=int)
    cluster = await actor_cluster(first, store=store)
    await put(cluster, first, balance=1250, limit=100)
    await cluster.restart(whole)
    await cluster.restart(part)
    assert await run(cluster.actor(part), lambda self: vars(self.state)) == {"balance": 1250, "limit": 200}


async def test_node_gives_the_hook_no_made_up_value(deploy):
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


@pytest.mark.parametrize("steps", [None, {1: deepcopy}, {2: note}], ids=["no hook", "no effect", "misnumbered"])
async def test_new_version_without_a_step_fails_until_it_is_accepted_and_then_stays_optional(deploy, store, steps):
    cluster = await deploy(second := noted(2, steps))
    await accept(cluster, store, second)
    assert await balance(cluster, second) == 1250
    for kind in (CENTS, second):
        await cluster.restart(kind)
    assert await balance(cluster, second) == 1250
    await cluster.restart(third := noted(3, {2: note}))
    assert await balance(cluster, third) == 1250


@pytest.mark.parametrize("step", [note, lambda data: data["balance"] in {1, 2} and rename(data)])
async def test_step_that_leaves_a_replaced_field_behind_fails_until_it_is_accepted(deploy, store, step):
    cluster = await deploy(release := purse(2, {1: step}, total=int))
    await accept(cluster, store, release)
    assert await total(cluster, release) is None


@pytest.mark.slow(all_loops=True)
async def test_record_that_returns_after_a_migration_fails_until_it_is_accepted(deploy, store):
    cluster, bare = await deploy(EUROS), purse(2, balance=Decimal)
    old = store.records["Box"].data
    await migrate(cluster, store)
    assert await check(store, EUROS, bare, reads_actors=False) == ("", "")
    overwrite(store, "Box", old)
    await cluster.restart(bare)
    with pytest.raises(InvocationFailed) as raised:
        await balance(cluster, bare)
    await approve(store, "Box", re.search(r"accept Box/(\w+)", str(raised.value))[1])
    for _ in range(2):
        await cluster.restart()
        assert await balance(cluster, bare) == 1250


async def test_accepted_deletion_of_a_hook_needs_no_second_acceptance(deploy, store):
    cluster, bare = await deploy(old := purse(2, {1: rename}, total=int)), purse(2, total=int)
    await approve(store, "Box", re.search(r"accept Box/(\w+)", (await check(store, old, bare))[0])[1])
    assert not (await check(store, old, bare))[0]
    await cluster.restart(bare)
    assert await run(cluster.actor(bare), lambda self: self.state.total) is None


def drop_nulls(data):
    """A step that has no effect on placeholders."""
    for name in [name for name, value in data.items() if value is None]:
        del data[name]


def drop_legacy_key(data):
    """A step for a key that no recorded schema has."""
    data.pop("legacy", None)


def nothing(data):
    """Leave the state untouched."""


def retyping(step, kind):
    """Return the versions 2 and 3 of a class whose first hook came with a new type for ``balance``."""
    return purse(2, {1: step}, balance=kind), purse(3, {1: step, 2: rename}, total=kind)


async def total(cluster, kind):
    return await run(cluster.actor(kind), lambda self: self.state.total)


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize(
    ("release", "step", "kind"),
    [
        *((release, step, Decimal) for release in ("0.4.0", "0.5.0") for step in (drop_nulls, drop_legacy_key)),
        ("0.4.0", nothing, float),
        ("0.4.0", nothing, Decimal),
        ("0.5.0", nothing, float),
    ],
)
async def test_unchanged_class_reads_its_actors_and_warns_once_of_an_unseen_step(
    deploy, store, caplog, release, step, kind
):
    second, third = retyping(step, kind)
    cluster = await deploy(second, third)
    as_written_by(release, store, guessed=[1])
    for reads_actors in (False, True):
        errors, warnings = await check(store, third, third, reads_actors=reads_actors)
        assert (errors, UNSEEN in warnings) == ("", True)
    for _ in range(2):
        await cluster.restart()
        assert await total(cluster, third) == 1250
    assert caplog.text.count(UNSEEN) == 1
    assert not await migrate(cluster, store)


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("release", ["0.4.0", "0.5.0"])
async def test_new_version_reads_the_actors_of_a_step_that_the_probe_cannot_see(deploy, store, release):
    cluster = await deploy(*retyping(drop_nulls, Decimal))
    as_written_by(release, store, guessed=[1])
    await cluster.restart(fourth := purse(4, {1: drop_nulls, 2: rename, 3: note}, total=Decimal, note=str))
    assert await total(cluster, fourth) == 1250


async def test_class_that_0_4_0_has_rolled_back_reads_its_actors_again(deploy, store):
    second, third = retyping(nothing, Decimal)
    cluster = await deploy(second, third, second)
    as_written_by("0.4.0", store)
    await cluster.restart(third)
    assert await total(cluster, third) == 1250


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize(
    ("release", "deployed", "step"),
    [
        (None, 2, drop_nulls),
        ("0.5.0", 1, drop_nulls),
        ("0.5.0", 2, nothing),
    ],
)
async def test_deleted_step_that_is_recorded_or_required_fails_at_every_start(deploy, store, release, deployed, step):
    cluster = await deploy(*retyping(to_euros, Decimal)[:deployed])
    if release:
        as_written_by(release, store)
    faulty = purse(3, {1: step, 2: rename}, total=Decimal)
    for _ in range(2):
        await cluster.restart(faulty)
        with pytest.raises(InvocationFailed, match="version 1"):
            await total(cluster, faulty)


@pytest.mark.slow(all_loops=True)
async def test_step_that_0_5_0_has_recorded_is_evidence_once_a_node_has_seen_it(deploy, store):
    cluster = await deploy(*retyping(to_euros, Decimal))
    as_written_by("0.5.0", store)
    await cluster.restart()
    await cluster.restart(faulty := retyping(drop_nulls, Decimal)[1])
    with pytest.raises(InvocationFailed, match="version 1"):
        await total(cluster, faulty)


async def test_class_that_returns_after_a_rollback_to_a_skipped_release_reads_its_actors(deploy):
    third = noted(3, {1: double, 2: note})
    assert await balance(await deploy(third, noted(2, {1: double}), third), third) == 2500


@pytest.mark.parametrize(
    ("earlier", "last", "fails"),
    [
        ([purse(3, balance=Decimal)], [], False),
        ([purse(2, {1: note}, total=int)], [], False),
        ([noted(2, {9: note})], [], False),
        ([noted(2, {1: lambda data: data.setdefault("note")}), noted(2)], [], False),
        ([EUROS], [purse(2, balance=Decimal)], True),
        ([EUROS, purse(2, balance=Decimal)], [], True),
        ([EUROS], [purse(3, {2: note}, balance=Decimal)], True),
    ],
)
async def test_history_of_0_4_0_is_trusted_unless_a_conversion_is_deleted(deploy, store, earlier, last, fails):
    cluster = await deploy(*earlier)
    as_written_by("0.4.0", store)
    await cluster.restart(*last)
    assert bool(await migrate(cluster, store)) == fails


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("condition", [lambda value: value is None, lambda value: type(value) is str])
async def test_step_that_only_tests_the_identity_of_a_value_exists(deploy, store, condition):
    release = purse(2, {1: lambda data: condition(data["balance"]) and data.update(balance=1)}, balance=int)
    cluster = await deploy()
    assert not (await check(store, CENTS, release, reads_actors=False))[0]
    await cluster.restart(release)
    assert await balance(cluster, release) == 1250


async def test_second_renamed_field_is_not_covered_by_the_conversion_of_the_first(deploy, store):
    cluster = await deploy(old := purse(balance=int, tax=int))
    await put(cluster, old, tax=19)
    new = purse(2, {1: rename}, total=int, vat=int)
    assert "state.tax: upgrade_state lacks a conversion" in (await check(store, old, new))[0]
    await cluster.restart(new)
    with pytest.raises(InvocationFailed, match=r"state\.tax"):
        await put(cluster, new)


@pytest.mark.parametrize(
    ("step", "cause"),
    [
        (lambda data: data.update(totl=data.pop("balance")), "no field has that name"),
        (lambda data: data.update(total=data.pop("balanse")), "KeyError('balanse')"),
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
