"""Reading response headers and trailers (PROTOCOL-HTTP2 "Responses", *http-grpc-status-mapping*)."""

import pytest

from orbit_net._base.status_codes import status_from_http, status_from_reset
from orbit_net._rpc.client.response import Outcome, outcome_of
from orbit_net._rpc.http2 import HeaderBlock
from orbit_net.status import Status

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
def test_http_status_maps_to_grpc_status_as_specified(code, status):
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
def test_rst_stream_code_maps_to_grpc_status_as_specified(code, status):
    """Each row of PROTOCOL-HTTP2's table of RST_STREAM codes."""
    assert status_from_reset(code) is status


def test_status_message_and_details_are_decoded_from_trailers():
    outcome = outcome_of(
        block(("grpc-status", "5"), ("grpc-message", "caf%C3%A9 %zz"), ("grpc-status-details-bin", "CAUSBG5vbmU"))
    )
    assert outcome == Outcome(Status.NOT_FOUND, "café %zz", b"\x08\x05\x12\x04none")


@pytest.mark.parametrize("number", ["17", "00", "-1", "x", "", "05"])
def test_invalid_grpc_status_becomes_unknown_and_keeps_value_and_message(number):
    outcome = outcome_of(block(("grpc-status", number), ("grpc-message", "why")))
    assert outcome.status is Status.UNKNOWN
    assert outcome.message == f"unknown grpc-status {number}: why"


def test_invalid_base64_status_details_do_not_hide_the_grpc_status():
    """Details that are not base64 are left out."""
    assert outcome_of(block(("grpc-status", "3"), ("grpc-status-details-bin", "!"))) == Outcome(Status.INVALID_ARGUMENT)


def test_grpc_status_header_overrides_the_http_status():
    """A 503 with grpc-status 7 is PERMISSION_DENIED."""
    assert outcome_of(block((":status", "503"), ("grpc-status", "7"))).status is Status.PERMISSION_DENIED


def test_missing_grpc_status_is_unknown_or_derived_from_http_status():
    assert outcome_of(None).status is Status.UNKNOWN
    assert "without grpc-status" in outcome_of(block(("x", "y"))).message
    outcome = outcome_of(block((":status", "404")))
    assert outcome.status is Status.UNIMPLEMENTED
    assert "404" in outcome.message


@pytest.mark.parametrize("trailers", [None, block(("x", "y"))])
def test_trailers_without_status_fall_back_to_http_status_of_the_headers(trailers):
    grpc = ("content-type", "application/grpc")
    fine = block((":status", "200"), grpc)
    assert "ended without grpc-status" in outcome_of(trailers, fine).message
    assert outcome_of(trailers, block((":status", "503"), grpc)).status is Status.UNAVAILABLE
    for status in ("0", "5"):
        early = block((":status", "200"), grpc, ("grpc-status", status))
        assert outcome_of(trailers, early) == Outcome(Status.UNKNOWN, outcome_of(trailers, fine).message)


def test_grpc_status_in_trailers_overrides_the_one_in_headers():
    headers = block((":status", "500"), ("content-type", "application/grpc"), ("grpc-status", "5"))
    assert outcome_of(block(("grpc-status", "7")), headers).status is Status.PERMISSION_DENIED
    assert outcome_of(block(("grpc-status", "0")), headers).status is Status.OK


def test_parsed_grpc_status_is_cached_per_trailer_block():
    trailers = block(("grpc-status", "5"))
    assert outcome_of(trailers) is outcome_of(trailers)
