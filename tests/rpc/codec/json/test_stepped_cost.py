"""The work of parsing a long JSON text in steps, counted in characters and conversions."""

import json
import random
from dataclasses import make_dataclass

import pytest

from orbit_net._rpc.codec.codec import decode_steps
from orbit_net._rpc.codec.json import foreign
from orbit_net._rpc.codec.json.codec import WebJsonCodec
from orbit_net._rpc.codec.json.scanner import Scanner
from orbit_net._rpc.codec.steps import PIECE, drain


class CountingDecoder(json.JSONDecoder):
    """Records how many characters each call of the parser has read, whether it succeeded or not."""

    def __init__(self):
        super().__init__(object_pairs_hook=dict)
        self.sizes = []
        self._scan = self.scan_once
        self.scan_once = self._counted

    def _counted(self, text, start):
        end = len(text)
        try:
            value, end = self._scan(text, start)
        finally:
            self.sizes.append(end - start)
        return value, end


def vectors(width, count):
    numbers = random.Random(1)
    return [{"id": f"v{n}", "values": [numbers.uniform(-1, 1) for _ in range(width)]} for n in range(count)]


SHAPES = {
    "short vectors": lambda: vectors(128, 60),
    "vectors of two pieces": lambda: vectors(384, 20),
    "vectors of eight pieces": lambda: vectors(1_536, 5),
    "matrix": lambda: [vector["values"] for vector in vectors(128, 60)],
    "matrix of long rows": lambda: [vector["values"] for vector in vectors(384, 20)],
    "map of long rows": lambda: {vector["id"]: vector["values"] for vector in vectors(384, 20)},
    "one array": lambda: vectors(8_000, 1),
}


@pytest.mark.parametrize("separators", [(", ", ": "), (",", ":")], ids=["spaced", "compact"])
@pytest.mark.parametrize("shape", SHAPES)
def test_long_json_is_parsed_about_once_in_few_calls_of_at_most_a_piece(shape, separators):
    text = json.dumps({"vectors": SHAPES[shape]()}, separators=separators)
    decoder = CountingDecoder()
    assert drain(Scanner(decoder, text).steps()) == json.loads(text)
    assert sum(decoder.sizes) < 1.25 * len(text)
    assert len(decoder.sizes) < len(text) / 250
    assert max(decoder.sizes) <= PIECE + 1


@pytest.mark.parametrize("end", ["]", ",]", "}", " 2]", ",,2]", "]]", ',"]"]', ""])
def test_window_beyond_the_end_of_an_array_gives_the_plain_outcome(end):
    def outcome(parse, text):
        try:
            return parse(text)
        except json.JSONDecodeError as error:
            return str(error)

    for count in range(3_000, 3_004):
        text = "[[" + ",".join(["1"] * count) + end + ",[1,1,1],1,1]"
        plain = outcome(json.JSONDecoder().decode, text)  # PyPy's json.loads has another parser, with other texts
        assert outcome(lambda text: drain(Scanner(CountingDecoder(), text).steps()), text) == plain


@pytest.fixture
def batch_class():
    library = pytest.importorskip("betterproto", reason="not applicable: betterproto is not installed")
    options = {"bases": (library.Message,), "eq": False, "repr": False}
    values = ("values", list[float], library.double_field(2))
    vector = make_dataclass("Vector", [("id", str, library.string_field(1)), values], **options)
    by_name = ("named", dict[str, vector], library.map_field(2, "string", "message"))
    return make_dataclass("Batch", [("vectors", list[vector], library.message_field(1)), by_name], **options)


def conversions_of(batch, cls, monkeypatch):
    """Return the values that betterproto gets, after a comparison with the plain decoder."""
    codec, data = WebJsonCodec(100_000), json.dumps(batch).encode()
    plain = codec.decode(data, cls)
    converted = []
    convert = foreign.own_from_dict

    def recorded(cls, value, **options):
        converted.append(value)
        return convert(cls, value, **options)

    monkeypatch.setattr(foreign, "own_from_dict", recorded)
    assert drain(decode_steps(codec, data, cls)) == plain
    return converted


def test_betterproto_converts_a_long_element_once_and_then_its_pieces(batch_class, monkeypatch):
    assert 10 <= len(conversions_of({"vectors": vectors(384, 10)}, batch_class, monkeypatch)) <= 4 * 10 + 3


def test_betterproto_gets_one_huge_array_in_few_pieces(batch_class, monkeypatch):
    batch = {"named": {"a": vectors(4_000, 1)[0]}}
    converted = conversions_of(batch, batch_class, monkeypatch)
    assert max(len(json.dumps(value)) for value in converted) < PIECE + 100
    assert len(converted) < len(json.dumps(batch)) / PIECE + 8


def test_betterproto_gets_few_tiny_messages_at_a_time(batch_class, monkeypatch):
    converted = conversions_of({"vectors": [{}] * 1_500}, batch_class, monkeypatch)
    assert max(len(value.get("vectors", ())) for value in converted) < 400
