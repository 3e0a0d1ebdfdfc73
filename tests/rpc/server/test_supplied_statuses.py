"""Statuses, messages and trailing metadata as users supply them: checked where they are used."""

import http
from enum import Enum, IntEnum

import pytest
from grpclib.exceptions import GRPCError
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._base.status_codes import status_of
from orbit_net.errors import RpcError
from orbit_net.server import current_call
from orbit_net.status import Status
from support.echo import Echo
from support.memory import in_memory
from support.settle import assert_no_leaks

pytestmark = [pytest.mark.anyio, pytest.mark.once]

RETRYING = {
    "methodConfig": [
        {
            "name": [{}],
            "retryPolicy": {
                "maxAttempts": 4,
                "initialBackoff": "0.001s",
                "maxBackoff": "0.001s",
                "backoffMultiplier": 1,
                "retryableStatusCodes": ["UNAVAILABLE"],
            },
        }
    ]
}
HIDDEN = "Internal Server Error"


class Code(IntEnum):
    """Numbers of somebody else."""

    MISSING = 5


class Word(Enum):
    """Names of somebody else."""

    NOT_FOUND = "not found"
    NOWHERE = "nowhere"


class Pair(Enum):
    """A number with a text, as in ``grpc.StatusCode``."""

    OK = (0, "ok")
    NOT_FOUND = (5, "not found")


class Unprintable:
    """Raises wherever it is looked at."""

    def __repr__(self):
        raise ValueError("no")

    __eq__ = __hash__ = __str__ = __int__ = __repr__


NAMES_NOT_FOUND = [5, Code.MISSING, Word.NOT_FOUND, Pair.NOT_FOUND, http.HTTPStatus.NOT_FOUND]
NAMES_NONE = [
    None,
    "5",
    "NOT_FOUND",
    b"5",
    5.0,
    True,
    17,
    -1,
    99,
    (5,),
    [],
    Word.NOWHERE,
    object(),
    Status,
    Unprintable(),
]
NO_MESSAGES = [ValueError("x"), 7, b"bytes", ["x"], Unprintable()]


@pytest.mark.slow
@given(st.one_of(st.integers(), st.sampled_from(list(Pair)), st.sampled_from(list(Status))))
def test_status_of_accepts_exactly_the_codes_0_to_16(value):
    number = value.value if isinstance(value, Status) else value.value[0] if isinstance(value, Enum) else value
    expected = Status(number) if 0 <= number <= 16 else None
    assert status_of(value) is expected


@pytest.mark.slow
def test_each_status_code_of_grpcio_is_the_status_of_its_name():
    grpc = pytest.importorskip("grpc")
    assert {code.name: status_of(code) for code in grpc.StatusCode} == dict(Status.__members__)


@pytest.mark.slow
@given(
    st.one_of(st.text(), st.binary(), st.floats(), st.booleans(), st.none(), st.tuples(st.integers()), st.decimals())
)
def test_status_of_returns_none_for_non_integer_values(value):
    assert status_of(value) is None


class Ending(Echo):
    """Ends by ``end`` when asked to."""

    def __init__(self, end):
        self.end = end
        self.begun = 0

    async def unary(self, request):
        if request == b"end":
            self.begun += 1
            await self.end(current_call())
        return request

    async def count(self, request):
        if request == b"0 end":
            self.begun += 1
            await self.end(current_call())
        yield request


async def outcome(end, caplog, *, errors):
    """Return status and text of a call that ends by ``end``; it is run once, and leaves ``errors`` records behind."""
    service = Ending(end)
    found = []
    async with in_memory(service, service_config=RETRYING) as (server, channel, stub):
        for call in (stub.unary(b"end"), anext(stub.count(b"0 end"))):
            with pytest.raises(RpcError) as raised:
                await call
            found.append((raised.value.status, raised.value.message))
        assert service.begun == 2
        assert await stub.unary(b"x") == b"x"
        await assert_no_leaks(server, channel)
    assert len(caplog.records) == 2 * errors, caplog.text
    assert found[0] == found[1]
    return found[0]


def ways(status, message):
    """Return the ways in which a handler can end with a status."""

    async def error(_):
        raise GRPCError(status, message)

    async def abort(call):
        call.abort(status, message)

    async def trailers(call):
        await call.send_trailing_metadata(status=status, status_message=message)

    return {"error": error, "abort": abort, "trailers": trailers}


WAYS = ["error", "abort", "trailers"]


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("status", NAMES_NOT_FOUND, ids=repr)
async def test_handler_may_give_a_status_as_number_or_foreign_enum(status, way, caplog):
    assert await outcome(ways(status, "x")[way], caplog, errors=0) == (Status.NOT_FOUND, "x")


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("status", NAMES_NONE, ids=lambda value: type(value).__name__)
async def test_invalid_status_from_a_handler_is_logged_and_becomes_unknown(status, way, caplog):
    """UNKNOWN and one record in the log; never the status of a server that shuts down, so no retry either."""
    assert await outcome(ways(status, "x")[way], caplog, errors=1) == (Status.UNKNOWN, HIDDEN)


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("status", [5, Status.NOT_FOUND])
@pytest.mark.parametrize("message", NO_MESSAGES, ids=lambda value: type(value).__name__)
async def test_non_str_status_message_is_logged_and_becomes_unknown(message, status, way, caplog):
    assert await outcome(ways(status, message)[way], caplog, errors=1) == (Status.UNKNOWN, HIDDEN)


@pytest.mark.parametrize("way", ["error", "abort"])
@pytest.mark.parametrize("status", [0, Status.OK, Pair.OK, http.HTTPStatus.OK], ids=repr)
async def test_error_with_any_spelling_of_ok_becomes_unknown(status, way, caplog):
    assert await outcome(ways(status, None)[way], caplog, errors=1) == (Status.UNKNOWN, HIDDEN)


@pytest.mark.parametrize("metadata", [{"x": 5}, {"": "x"}, {"grpc-status": "0"}, {"x-bin": "x"}, [("x",)], 7, "ab"])
@pytest.mark.parametrize("way", ["set", "abort", "trailers"])
async def test_invalid_trailing_metadata_is_logged_and_becomes_unknown(way, metadata, caplog):
    async def end(call):
        if way == "set":
            call.trailing_metadata = metadata
        elif way == "abort":
            call.abort(Status.NOT_FOUND, "x", metadata=metadata)
        await call.send_trailing_metadata(status=Status.NOT_FOUND, metadata=metadata)

    assert await outcome(end, caplog, errors=1) == (Status.UNKNOWN, HIDDEN)
