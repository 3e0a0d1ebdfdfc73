"""The page on the architecture shows the package as it is."""

from itertools import pairwise

import pytest

from support.architecture import PAGE, PICTURE, find, journeys, picture, rank

pytestmark = pytest.mark.once


def test_the_picture_is_that_of_the_ranks(request):
    """The layers are drawn as the imports are held to them; ``make architecture`` draws them anew."""
    text = PAGE.read_text("utf-8")
    assert PICTURE.search(text), "the page has no picture"
    if request.config.getoption("record"):
        PAGE.write_text(PICTURE.sub(lambda _: picture(), text), "utf-8")
    shown = PICTURE.search(PAGE.read_text("utf-8"))[0]
    assert shown == picture(), "docs/architecture.md shows other layers: run 'make architecture'"


def test_every_room_exists():
    """Each room that a journey names is a class, a function or a method; what is renamed is renamed on the page."""
    missing = []
    assert journeys()
    for title, rooms in journeys().items():
        for _, name, _ in rooms:
            try:
                find(name)
            except LookupError as error:
                missing.append(f"docs/architecture.md, {title}: {error}")
    assert missing == [], "\n".join(missing)


def test_a_journey_says_where_it_goes_up():
    """A step into a higher layer is marked by an arrow, and no other is."""
    wrong = []
    for title, rooms in journeys().items():
        for (_, before, _), (marked, name, _) in pairwise(rooms):
            if marked != (rank(name) > rank(before)):
                wrong.append(f"docs/architecture.md, {title}: from {before} to {name}")
    assert wrong == [], "\n".join(wrong)
