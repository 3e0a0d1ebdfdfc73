"""Scalars and arrays of numpy are encoded like the Python values that they stand for."""

import pytest

from orbit_net.codec import Codec
from orbit_net.errors import EncodeError
from support.everything.everything.v1 import Lists, Maps, Scalars

pytestmark = [pytest.mark.once, pytest.mark.slow]


@pytest.fixture
def np():
    return pytest.importorskip("numpy")


def assert_same(message, plain):
    assert Codec().encode(message, type(message)) == Codec().encode(plain, type(plain))
    assert message.to_json() == plain.to_json()
    assert message == plain
    assert bool(message) == bool(plain) == ("=" in repr(message))


@pytest.mark.parametrize(
    ("field", "dtype", "values"),
    [
        ("an_int32", "i4", [5, 300, -1, 0]),
        ("an_int32", "u1", [200]),
        ("an_int64", "i8", [1, 224, 50256, -1, 0]),
        ("a_uint32", "u1", [1, 200]),
        ("a_uint64", "u8", [2**63]),
        ("a_sint32", "i1", [100, -100]),
        ("a_sint32", "i4", [2**30 + 5]),
        ("a_sint64", "u1", [200]),
        ("a_sint64", "i8", [2**62 + 5]),
        ("a_fixed32", "u1", [200]),
        ("a_float", "f4", [0.5, 0.0]),
        ("a_bool", "?", [True, False]),
        ("a_string", "U1", ["a", ""]),
    ],
)
def test_numpy_scalars_and_arrays_encode_like_python_values(np, field, dtype, values):
    array = np.array(values, dtype)
    for scalar, plain in zip(array, values, strict=True):
        assert_same(Scalars(**{field: scalar}), Scalars(**{field: plain}))
    for part in (slice(None), slice(-1, None), slice(0)):
        assert_same(Lists(**{field: array[part]}), Lists(**{field: values[part]}))
        assert_same(Lists(**{field: list(array[part])}), Lists(**{field: values[part]}))


def test_numpy_map_keys_and_values_encode_like_python_values(np):
    assert_same(Maps(a={np.int64(300): np.float32(1)}), Maps(a={300: 1.0}))


def test_invalid_numpy_value_is_rejected_with_its_field_path(np):
    for message, text in [
        (Lists(an_int32=np.array([1, 2**40])), r"Lists\.an_int32\[1\]: 1099511627776 is out of range"),
        (Lists(an_int32=np.array([0.5])), r"Lists\.an_int32\[0\]: expected an int32"),
        (Lists(a_float=np.zeros((2, 2))), r"Lists\.a_float\[0\]: expected a float"),
        (Scalars(an_int32=np.array([1, 2])), r"Scalars\.an_int32: expected an int32"),
    ]:
        with pytest.raises(EncodeError, match=text):
            Codec().encode(message, type(message))
