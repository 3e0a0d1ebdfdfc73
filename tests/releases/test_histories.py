"""Seeded histories of an actor class, whose first deployments the code of earlier releases makes.

A history that one release has written alone cannot show that the next one misreads what the store has recorded.
"""

import json
import os
from functools import cache

import pytest

from support.release_history import Application, new_history
from support.releases import COMMITS, check_out, run_on
from support.seeding import SEED

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.release]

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


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("releases", WRITERS, ids="+".join)
async def test_correct_classes_read_every_actor_that_earlier_releases_wrote(written_by, releases):
    faults = []
    for history in json.loads(written_by(releases)):
        assert history["releases"] == list(releases)
        assert history["actors"]
        application = Application(history)
        await application.run()
        faults += [f"seed {history['seed']}: {fault}" for fault in application.faults[:1]]
    assert not faults, "\n".join(faults)
