"""Reading response headers and trailers (PROTOCOL-HTTP2 "Responses", *http-grpc-status-mapping*)."""

import pytest

from orbit_net._rpc.client.response import Outcome, outcome_of
from orbit_net._rpc.http2 import HeaderBlock
from orbit_net.status import Status, status_from_http, status_from_reset

HTTP_STATUSES = {
    400: Status.INTERNAL,
    401: Status.UNAUTHENTICATED,
    403: Status.PERMISSION_DENIED,
    404: Status.UNIMPLEMENTED,
    429: Status.UNAVAILABLE,
    502: Status.UNAVAILABLE,
    503: Status.UNAVAILABLE,
    504: Status.UNAVAILABLE,
    200: Status.UNKNOWN,
    204: Status.UNKNOWN,
    301: Status.UNKNOWN,
    418: Status.UNKNOWN,
    500: Status.UNKNOWN,
}


def block(*fields):
    """Return a received header list."""
    return HeaderBlock([(name.encode(), value.encode()) for name, value in fields], 0)


@pytest.mark.parametrize(("code", "status"), HTTP_STATUSES.items())
def test_http_statuses(code, status):
    """Each row of the public mapping."""
    assert status_from_http(b"%d" % code) is status


@pytest.mark.parametrize(
    ("code", "status"),
    [
        *[(code, Status.INTERNAL) for code in (0, 1, 2, 3, 4, 6, 9, 10)],
        (7, Status.UNAVAILABLE),
        (8, Status.CANCELLED),
        (11, Status.RESOURCE_EXHAUSTED),
        (12, Status.PERMISSION_DENIED),
        *[(code, Status.UNKNOWN) for code in (5, 13, 99)],
    ],
)
def test_reset_codes(code, status):
    """Each row of PROTOCOL-HTTP2's table of RST_STREAM codes."""
    assert status_from_reset(code) is status


def test_status_with_everything():
    """Status, percent-decoded text and details are read."""
    outcome = outcome_of(
        block(("grpc-status", "5"), ("grpc-message", "caf%C3%A9 %zz"), ("grpc-status-details-bin", "CAUSBG5vbmU"))
    )
    assert outcome == Outcome(Status.NOT_FOUND, "café %zz", b"\x08\x05\x12\x04none")


@pytest.mark.parametrize("number", ["17", "00", "-1", "x", "", "05"])
def test_unknown_status_numbers(number):
    """A status that is none becomes UNKNOWN and keeps both its number and its text."""
    outcome = outcome_of(block(("grpc-status", number), ("grpc-message", "why")))
    assert outcome.status is Status.UNKNOWN
    assert outcome.message == f"unknown grpc-status {number}: why"


def test_broken_details_do_not_hide_the_status():
    """Details that are not base64 are left out."""
    assert outcome_of(block(("grpc-status", "3"), ("grpc-status-details-bin", "!"))) == Outcome(Status.INVALID_ARGUMENT)


def test_grpc_status_wins_over_http():
    """A 503 with grpc-status 7 is PERMISSION_DENIED."""
    assert outcome_of(block((":status", "503"), ("grpc-status", "7"))).status is Status.PERMISSION_DENIED


def test_without_status():
    """Trailers without grpc-status are UNKNOWN; a trailers-only answer is judged by its HTTP status."""
    assert outcome_of(None).status is Status.UNKNOWN
    assert outcome_of(block(("x", "y"))).message == "the response ended without grpc-status"
    outcome = outcome_of(block((":status", "404")))
    assert outcome == Outcome(Status.UNIMPLEMENTED, "HTTP status 404 without grpc-status")


@pytest.mark.parametrize("trailers", [None, block(("x", "y"))])
def test_headers_count_where_trailers_say_nothing(trailers):
    """The HTTP status of the response headers stands in for what the trailers lack; their grpc-status does not."""
    grpc = ("content-type", "application/grpc")
    fine = block((":status", "200"), grpc)
    assert outcome_of(trailers, fine).message == "the response ended without grpc-status"
    assert outcome_of(trailers, block((":status", "503"), grpc)) == Outcome(
        Status.UNAVAILABLE, "HTTP status 503 without grpc-status"
    )
    for status in ("0", "5"):
        early = block((":status", "200"), grpc, ("grpc-status", status))
        assert outcome_of(trailers, early) == Outcome(Status.UNKNOWN, "the response ended without grpc-status")


def test_trailers_win_over_headers():
    """grpc-status in the trailers is the last word, whatever the headers said."""
    headers = block((":status", "500"), ("content-type", "application/grpc"), ("grpc-status", "5"))
    assert outcome_of(block(("grpc-status", "7")), headers).status is Status.PERMISSION_DENIED
    assert outcome_of(block(("grpc-status", "0")), headers).status is Status.OK


def test_what_was_read_is_remembered():
    """Equal blocks are one object, and its reading is done once."""
    trailers = block(("grpc-status", "5"))
    assert outcome_of(trailers) is outcome_of(trailers)
