"""JSON for the classes that are not compiled: those of betterproto 1, and betterproto2's with pydantic."""

import dataclasses
import json
import os
import subprocess
import sys
from pathlib import Path

import betterproto2
import pytest
from grpclib.const import Cardinality, Handler

from orbit_net.codec import JsonCodec
from support.web import JSON, web_client

BETTERPROTO_1 = Path(__file__).parents[4] / ".tools/betterproto1"
"""Where ``make release-tier`` installs it: it has the same import name as the later version in the environment."""


def classes(decorator):
    """Return a message class that contains itself, with field names that betterproto2 cannot derive from JSON."""

    @decorator(eq=False, repr=False)
    class Point(betterproto2.Message):
        x_y_z: int = betterproto2.field(1, "int32")

    @decorator(eq=False, repr=False)
    class Route(betterproto2.Message):
        line_1: str = betterproto2.field(1, "string")
        start: Point | None = betterproto2.field(2, "message", optional=True)
        points: list[Point] = betterproto2.field(3, "message", repeated=True)
        named: dict[str, Point] = betterproto2.field(4, "map", map_meta=betterproto2.map_meta("string", "message"))

    return Route


ROUTE = {"line1": "a", "start": {"xYZ": 1}, "points": [{"xYZ": 2}], "named": {"xYZ": {"xYZ": 3}}}


def test_class_that_is_not_compiled_loses_no_field_of_its_json():
    class Derived(classes(dataclasses.dataclass)):
        pass

    codec = JsonCodec()
    route = codec.decode(json.dumps(ROUTE).encode(), Derived)
    assert (route.line_1, route.start.x_y_z, route.points[0].x_y_z, route.named["xYZ"].x_y_z) == ("a", 1, 2, 3)


@pytest.mark.slow
@pytest.mark.anyio
async def test_web_server_has_json_for_classes_with_pydantic():
    route = classes(pytest.importorskip("pydantic.dataclasses").dataclass)

    class Routes:
        async def echo(self, stream):
            await stream.send_message(await stream.recv_message())

        def __mapping__(self):
            return {"/test.Routes/Echo": Handler(self.echo, Cardinality.UNARY_UNARY, route, route)}

    async with web_client("http1", Routes()) as client:
        echoed = await client.request("POST", "/test.Routes/Echo", JSON, json.dumps({**ROUTE, "new": 1}).encode())
        invalid = await client.request("POST", "/test.Routes/Echo", JSON, b'{"line1": []}')
    assert (echoed.status, echoed.json, invalid.status) == (200, ROUTE, 400)


PROGRAM = """
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Dict, List, Optional

import betterproto

from orbit_net.codec import JsonCodec

class Size(betterproto.Enum):
    NONE = 0
    LARGE = 10
    SMALL = 1

@dataclass
class Order(betterproto.Message):
    order_id: int = betterproto.int64_field(1)
    sizes: List[Size] = betterproto.enum_field(2)
    from_: bytes = betterproto.bytes_field(3)
    at: datetime = betterproto.message_field(4)
    ttl: timedelta = betterproto.message_field(5)
    limit: Optional[int] = betterproto.message_field(6, wraps=betterproto.TYPE_INT32)
    parts: List["Part"] = betterproto.message_field(7)
    named: Dict[str, "Part"] = betterproto.map_field(8, betterproto.TYPE_STRING, betterproto.TYPE_MESSAGE)
    first: "Part" = betterproto.message_field(9)
    unset: "Part" = betterproto.message_field(10)
    number: int = betterproto.int32_field(11, group="key")
    name: str = betterproto.string_field(12, group="key")

@dataclass
class Part(betterproto.Message):
    size: Size = betterproto.enum_field(1)

part, codec = Part(Size.SMALL), JsonCodec()
at, ttl = datetime(2024, 1, 31, tzinfo=UTC), timedelta(seconds=1.5)
order = Order(7, [Size.LARGE, Size.SMALL], b"a", at, ttl, 0, [part], {"a": part}, part, number=0)
data = codec.encode(order, Order)
assert bytes(codec.decode(data, Order)) == bytes(order)
assert codec.encode(Order(), Order) == b"{}"
print(data.decode())
"""


@pytest.mark.slow
@pytest.mark.release
@pytest.mark.skipif(not BETTERPROTO_1.is_dir(), reason="betterproto 1 is not installed in .tools")
def test_message_of_betterproto_1_is_written_as_protojson():
    path = os.pathsep.join(filter(None, [str(BETTERPROTO_1), os.environ.get("PYTHONPATH")]))
    done = subprocess.run([sys.executable, "-c", PROGRAM], env=os.environ | {"PYTHONPATH": path}, capture_output=True)
    assert done.returncode == 0, done.stderr.decode()
    part = {"size": "SMALL"}
    assert json.loads(done.stdout) == {
        "orderId": "7",
        "sizes": ["LARGE", "SMALL"],
        "from": "YQ==",
        "at": "2024-01-31T00:00:00Z",
        "ttl": "1.500s",
        "limit": 0,
        "parts": [part],
        "named": {"a": part},
        "first": part,
        "number": 0,
    }


def test_own_from_dict_gets_the_keys_as_they_were_sent():
    @dataclasses.dataclass(eq=False, repr=False)
    class User(betterproto2.Message):
        user_id: str = betterproto2.field(1, "string")

    class LowerCaseUser(User):
        @classmethod
        def from_dict(cls, value, **options):
            return super().from_dict({"userId": value["userId"].lower()}, **options)

    assert JsonCodec().decode(b'{"userId": "Ann"}', LowerCaseUser).user_id == "ann"
