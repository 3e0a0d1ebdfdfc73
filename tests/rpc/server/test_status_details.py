"""What becomes of the details of a status before they are sent."""

import pytest

from orbit_net._rpc.server.status_details import StatusDetailsEncoder
from orbit_net.details import BadRequest, StatusDetailsCodec
from orbit_net.errors import EncodeError
from orbit_net.status import Status


class Fixed:
    """A codec that makes one thing of everything, and notes what it was given."""

    def __init__(self, made):
        self.made = made
        self.given = []

    def encode(self, *given):
        """Note what is to be encoded."""
        self.given.append(given)
        return self.made


def test_no_details():
    """Nothing is sent, and no codec is asked."""
    codec = Fixed(b"")
    assert StatusDetailsEncoder(codec).encode(Status.ABORTED, "text", None) is None
    assert StatusDetailsEncoder().encode(Status.ABORTED, "text", None) is None
    assert codec.given == []


def test_bytes_without_a_codec():
    """They are sent as they are, before and after messages were."""
    encoder = StatusDetailsEncoder()
    assert encoder.encode(Status.ABORTED, None, b"\x08\x0a") == b"\x08\x0a"
    messages = [BadRequest()]
    expected = StatusDetailsCodec().encode(Status.ABORTED, "text", messages)
    assert encoder.encode(Status.ABORTED, "text", messages) == expected
    assert encoder.encode(Status.ABORTED, None, b"\x08\x0a") == b"\x08\x0a"


def test_a_codec_of_the_server():
    """It is given whatever the handler gave, bytes too."""
    codec = Fixed(b"made")
    encoder = StatusDetailsEncoder(codec)
    assert encoder.encode(Status.ABORTED, "text", b"given") == b"made"
    assert codec.given == [(Status.ABORTED, "text", b"given")]


def test_a_codec_that_makes_no_bytes():
    """The error names what it made."""
    with pytest.raises(EncodeError, match="str, not bytes"):
        StatusDetailsEncoder(Fixed("text")).encode(Status.ABORTED, None, ["x"])
