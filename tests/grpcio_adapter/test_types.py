"""The adapter's common types and conversions."""

import pickle

import pytest

from orbit_net import grpcio as grpc
from orbit_net.errors import MetadataError
from orbit_net.grpcio._common import from_native, options_of, to_native
from orbit_net.grpcio._utilities import first_version_is_lower


def test_metadata_takes_bytes_and_drops_the_headers_of_the_transport():
    given = [(b"a", b"x"), ("grpc-trace-bin", b"\0"), ("te", "x"), ("user-agent", "x"), ("grpc-timeout", "1S")]
    converted = from_native(to_native(given))
    assert converted == (("a", "x"), ("grpc-trace-bin", b"\0"))
    assert (converted[0].key, converted[0].value) == ("a", "x")


@pytest.mark.parametrize(
    ("pair", "error"),
    [(("A", "x"), MetadataError), (("a", "\n"), MetadataError), (("a", 1), TypeError), (("a-bin", "x"), TypeError)],
)
def test_invalid_metadata_is_rejected(pair, error):
    with pytest.raises(error):
        to_native([pair])


def test_grpcio_options_decode_bytes_and_the_first_duplicate_wins():
    assert options_of([(b"a", b"x"), ("a", "y"), ("b", 1)]) == {"a": "x", "b": 1}
    with pytest.raises(TypeError, match="option 'a'"):
        options_of([("a", None)])


def test_grpcio_aio_metadata_indexes_the_first_value():
    metadata = grpc.aio.Metadata(("a", "1"), ("b", "2"), ("a", "3"))
    metadata["a"] = "9"
    assert metadata == (("a", "9"), ("a", "3"), ("b", "2"))
    del metadata["a"], metadata["b"]
    assert (metadata["a"], metadata.get("b"), len(metadata)) == ("3", None, 1)


def test_aio_error_survives_pickling():
    error = grpc.aio.AioRpcError(grpc.StatusCode.NOT_FOUND, None, grpc.aio.Metadata(("a", "1")), "gone")
    copy = pickle.loads(pickle.dumps(error))
    assert (copy.code(), copy.details(), copy.trailing_metadata()) == (grpc.StatusCode.NOT_FOUND, "gone", (("a", "1"),))


def test_grpcio_shim_version_passes_the_version_check_of_generated_stubs():
    assert not first_version_is_lower(grpc.__version__, "1.86.1")
    assert first_version_is_lower("1.9.0+local", "1.10.0.dev0")
