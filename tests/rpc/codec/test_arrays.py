"""Buffers in repeated fields, and fields that are decoded to ``array.array``, behave as lists do."""

import copy
import ctypes
import pickle
from array import array
from random import Random

import pytest
from betterproto2 import OutputFormat

from orbit_net.codec import Codec
from orbit_net.compiler import load_protos
from orbit_net.errors import DecodeError, EncodeError

LETTERS = {"float": "f", "double": "d", "fixed32": "I", "sfixed32": "i", "fixed64": "Q", "sfixed64": "q"}
C_TYPES = dict(zip("fdIiQq", ["float", "double", "uint32", "int32", "uint64", "int64"], strict=True))


@pytest.fixture(scope="module")
def kinds(tmp_path_factory):
    """The same message with lists and with arrays."""
    fields = "".join(f"repeated {name} a_{name} = {number}; " for number, name in enumerate(LETTERS, 1))
    fields += "repeated float loose = 7 [packed = false]; repeated int32 small = 8; M child = 9;"
    folder = tmp_path_factory.mktemp("arrays")
    (folder / "v.proto").write_text(f'syntax = "proto3"; package v; message M {{ {fields} }}', "utf-8")
    return load_protos(folder).v.M, load_protos(folder, arrays="v.*").v.M


def random_array(random, letter):
    values = array(letter, random.randbytes(array(letter).itemsize * random.choice([0, 1, 2, 40])))
    return array(letter, [one for one in values if one == one])


def buffers(values):
    c_type = getattr(ctypes, f"c_{C_TYPES[values.typecode]}")
    swapped = (c_type.__ctype_be__ * len(values))(*values)
    doubled = array(values.typecode, [one for one in values for _ in "ab"])
    return [values, memoryview(values), memoryview(doubled)[::2], memoryview(swapped)]


@pytest.mark.parametrize(("name", "letter"), LETTERS.items())
def test_buffer_is_encoded_and_compared_as_the_list_of_its_values(kinds, name, letter):
    random = Random(name)
    for values in (random_array(random, letter) for _ in range(10)):
        for kind in kinds:
            plain = kind(**{f"a_{name}": values.tolist()})
            for message in (kind(**{f"a_{name}": one}) for one in buffers(values)):
                assert (bytes(message), message.to_json(), bool(message)) == (
                    bytes(plain),
                    plain.to_json(),
                    bool(values),
                )
                assert message == plain


def test_buffer_of_another_type_is_converted_or_rejected(kinds):
    kind = kinds[0]
    for wrap in (lambda one: one, memoryview):
        assert bytes(kind(a_float=wrap(array("d", [0.1])))) == bytes(kind(a_float=[0.1]))
        assert bytes(kind(a_float=wrap(array("i", [3])))) == bytes(kind(a_float=[3.0]))
        assert bytes(kind(small=wrap(array("i", [-3])))) == bytes(kind(small=[-3]))
        for field, values in [
            ("a_float", array("d", [1e300])),
            ("a_fixed32", array("i", [-1])),
            ("a_sfixed32", array("f", [1])),
        ]:
            with pytest.raises(EncodeError, match=rf"M\.{field}\[0\]"):
                bytes(kind(**{field: wrap(values)}))
    for values in (bytes(8), memoryview(bytes(8)), memoryview(bytes(16)).cast("f", [2, 2])):
        with pytest.raises(EncodeError, match=r"M\.a_float.*a list"):
            bytes(kind(a_float=values))


@pytest.mark.slow
def test_array_fields_decode_as_list_fields_do(kinds):
    lists, arrays = kinds
    random = Random(1)

    def outcome(kind, data):
        try:
            message = kind.parse(data)
        except DecodeError as error:
            return str(error)
        return message.to_json(), bool(message), kind.from_json(message.to_json()).to_json()

    def encoded():
        values = {f"a_{name}": random_array(random, letter).tolist() for name, letter in LETTERS.items()}
        return bytes(lists(**values, loose=[0.5] * random.randrange(3), child=lists(a_float=[1.5])))

    for _ in range(30):
        data = encoded() + encoded() + b"\x0d\0\0\x80\x3f"  # merged, and one value not packed
        assert bytes(arrays.parse(data)) == bytes(lists.parse(data))
        for one in (data, data[: random.randrange(len(data))], b"\x0a\x03abc"):
            assert outcome(arrays, one) == outcome(lists, one)


def test_array_fields_count_against_the_element_limit_as_list_fields_do(kinds):
    lists, arrays = kinds
    data = bytes(lists(a_float=[0.5] * 100, loose=[0.5] * 5, child=lists(a_double=[1.5] * 100)))

    def outcome(kind, limit):
        try:
            return bytes(Codec(max_elements=limit).decode(data, kind))
        except DecodeError as error:
            return type(error), str(error)

    found = [outcome(arrays, limit) for limit in range(1, 10)]
    assert found == [outcome(lists, limit) for limit in range(1, 10)]
    assert [one == data for one in found] == [False] * 7 + [True] * 2


def test_array_field_is_an_array_however_the_message_was_made(kinds):
    kind = kinds[1]
    source = kind(a_float=[0.5], loose=[1.5])
    parsed = kind.parse(bytes(source))
    for message in (
        parsed,
        kind.from_json(source.to_json()),
        pickle.loads(pickle.dumps(source)),
        copy.deepcopy(parsed),
    ):
        assert (message.a_float, message.loose, message.small) == (array("f", [0.5]), array("f", [1.5]), [])
        assert (message.a_fixed64.typecode, message) == ("Q", source)
    assert (kind().a_double, repr(kind()), kind().is_set("a_double")) == (array("d"), "M()", False)
    assert parsed.to_dict(output_format=OutputFormat.PYTHON) == {"aFloat": [0.5], "loose": [1.5]}


@pytest.mark.once
@pytest.mark.slow
def test_numpy_arrays_are_copied_as_they_are_and_wrap_decoded_fields(kinds):
    np, kind = pytest.importorskip("numpy"), kinds[1]
    matrix = np.arange(12, dtype="f4").reshape(3, 4)
    for values in (
        matrix[1],
        matrix[:, 1],
        matrix[1, ::-1],
        matrix[1].astype(">f4"),
        matrix[1].astype("f2"),
        matrix[0, :0],
    ):
        assert bytes(kind(a_float=values)) == bytes(kind(a_float=values.tolist()))
    for values in (matrix, matrix[0, 0], np.ma.array(matrix[0], mask=[0, 1, 0, 0]), np.array([1j])):
        with pytest.raises(EncodeError, match=r"M\.a_float"):
            bytes(kind(a_float=values))
    message = kind.parse(bytes(kind(a_float=matrix[1])))
    np.asarray(message.a_float)[0] = 9
    assert message.a_float.tolist() == [9, 5, 6, 7]
