"""A URL keeps reaching its method. ``routes.txt`` has the routes of Firestore, Pub/Sub, Storage and Operations."""

import re
from pathlib import Path

import pytest

from support.routes import routed
from support.web import JSON, web_client

pytestmark = [pytest.mark.anyio, pytest.mark.once]


def table():
    """Return the routes, and the method of each request."""
    routes, expected = [], {}
    for line in Path(__file__).with_name("routes.txt").read_text("utf-8").splitlines():
        if line.startswith("#"):
            continue
        if not line.startswith(" "):
            routes.append(line.split())
            plain = re.sub(r"\{[\w.]+(?:=(.*?))?\}", lambda variable: variable[1] or "*", routes[-1][2])
            line = plain.replace("**", "b/c/d").replace("*", "a")
        method, http_method, _ = routes[-1]
        expected[http_method, line.strip()] = method
    return routes, expected


@pytest.mark.slow
@pytest.mark.parametrize("order", [1, -1], ids=["forwards", "backwards"])
async def test_each_url_of_googles_apis_reaches_its_method(order, caplog):
    routes, expected = table()
    async with web_client("http1", *routed(routes[::order])) as client:
        reached = {line: (await client.request(*line, JSON)).headers.get("trailer-method") for line in expected}
    assert reached == expected
    assert set(expected.values()) == {method for method, _, _ in routes}
    assert not caplog.messages
