"""Seeded histories of an actor class, whose first deployments the code of earlier releases makes.

A history that one release has written alone cannot show that the next one misreads what the store has recorded.

Every actor must be read, except after the guess of 0.5.0 that ``upgrading.md`` describes for ``int`` to ``Decimal``.
"""

import json
import os
import re
from functools import cache

import pytest

from orbit_net._actors.durable.harness import ActorCluster
from orbit_net._actors.durable.schema.guard import approve
from support.release_deployments import AMOUNT, CONVERTED, WIDENED
from support.release_history import Application, actor_class, new_history, records_of, store_of, values_of
from support.releases import COMMITS, check_out, run_on
from support.seeding import SEED

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.slow]

RELEASES = [*COMMITS][[*COMMITS].index("0.4.0") :]
"""The releases that record schemas."""
WRITERS = [*((release,) for release in RELEASES), tuple(RELEASES)]
"""The releases that have used a store: each alone, and all in turn."""
HISTORIES = int(os.environ.get("TEST_ORBIT_NET_HISTORIES", "16"))
"""For each of them. About one in eight has a step that does not show in the recorded types."""


@pytest.fixture(scope="module")
def tree_of(tmp_path_factory):
    """A function that returns the folder with the package of a release."""
    return cache(lambda release: check_out(COMMITS[release], tmp_path_factory.mktemp("release")))


@pytest.fixture(scope="module")
def written_by(tree_of):
    """A function that returns the histories, as JSON, after some releases have continued them in turn."""

    @cache
    def written_by(releases):
        if not releases:
            return json.dumps([new_history(f"{SEED} {number}") for number in range(HISTORIES)])
        return run_on(tree_of(releases[-1]), "release_history", written_by(releases[:-1]))

    return written_by


def is_conflict(history):
    """Return whether 0.5.0 has recorded a step for a version 2 that only widened int to Decimal, under 0.4.0."""
    if history["releases"][:2] != ["0.4.0", "0.5.0"] or history["design"]["steps"][:1] != [["none"]]:
        return False
    stored = json.loads(store_of(history["records"]).records["#schema/Box"].data)
    shapes = [one["shape"] for one in stored["schemas"]]
    first, second = (
        [one["classes"]["Purse"]["fields"]["amount"]["type"] for one in shapes if one["version"] == version]
        for version in (1, 2)
    )
    return (first[-1], second[0], stored["steps"]["1"]["converts"]) == ("int", "Decimal", ["state"])


async def accept_conflict(history):
    """Assert that exactly the actors of version 1 are refused and stay intact, and accept what their error names."""
    store, kind, codes = store_of(history["records"]), actor_class(history["design"]), set()
    old = {key: store.records[f"Box/{key}"] for key in history["actors"]}
    old = {key: record for key, record in old.items() if json.loads(record.data)["schema"] == 1}
    async with ActorCluster([kind], store=store) as cluster:
        for key, expected in history["actors"].items():
            found = await values_of(cluster.actor(kind, key))
            if key in old:
                command = re.search(r"version 1\b.*orbit-net state accept Box/(\w+)", str(found))
                assert command, found
                codes.add(command[1])
            else:
                assert found == expected
    assert {key: store.records[f"Box/{key}"] for key in old} == old
    [code] = codes
    assert await approve(store, "Box", code)
    history["records"] = records_of(store)


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("releases", WRITERS, ids="+".join)
async def test_correct_classes_read_every_actor_that_earlier_releases_wrote(written_by, releases):
    faults = []
    for history in json.loads(written_by(releases)):
        assert history["releases"] == list(releases)
        assert history["actors"]
        if is_conflict(history):
            await accept_conflict(history)
        application = Application(history)
        await application.run()
        faults += [f"seed {history['seed']}: {fault}" for fault in application.faults[:1]]
    assert not faults, "\n".join(faults)


@pytest.mark.usefixtures("virtual_time")
async def test_guess_of_0_5_0_is_stored_like_a_real_step_and_refuses_actors_until_it_is_accepted(tree_of):
    def deploy(release, records, designs):
        return json.loads(run_on(tree_of(release), "release_deployments", json.dumps([records, designs])))

    def upgraded(designs):
        records, found = deploy("0.4.0", [], designs)
        assert found == [AMOUNT, ""]
        return deploy("0.5.0", records, designs[-1:])[0]

    guessed, real = upgraded(WIDENED), upgraded(CONVERTED)
    one, other = store_of(guessed).records, store_of(real).records
    assert one.keys() == other.keys() == {"#schema/Box", "Box/idle"}
    assert one["#schema/Box"] == other["#schema/Box"]
    # Only the receipts of the calls differ.
    assert json.loads(one["Box/idle"].data) | {"slots": None} == json.loads(other["Box/idle"].data) | {"slots": None}

    history = new_history("conflict") | {"design": WIDENED[-1], "records": guessed, "releases": ["0.4.0", "0.5.0"]}
    history["actors"]["idle"] = [AMOUNT, ""]
    assert is_conflict(history)
    await accept_conflict(history)
    application = Application(history)
    await application.run()
    assert not application.faults
