"""Each method that takes a name treats the headers of a Connect error as entries."""

import pytest
from multidict import MultiDict

from orbit_net._rpc.client.error_metadata import ErrorMetadata


@pytest.mark.parametrize("key", ["trailer", "header", "both"])
@pytest.mark.parametrize("method", ["pop", "popone", "popall", "__delitem__"])
def test_removal_from_a_copy_matches_a_plain_mapping(method, key):
    original = ErrorMetadata(trailer="1", both="2")
    original.headers = MultiDict(both="3", header="4")
    ours, plain = original.copy(), MultiDict([*original.items(), *original.headers.items()])
    assert getattr(ours, method)(key) == getattr(plain, method)(key)
    assert ours.getall(key, None) == plain.getall(key, None) != original.getall(key)
    assert set(ours.values()) <= {"1", "2"}
