"""Splitting of chunked text into JSON documents."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._tools.cli.schema.message_formats import Document, JsonDocuments, TextFormat

VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text('a"\\{}[]\n é😀'),
    lambda inner: st.lists(inner) | st.dictionaries(st.text('k"\\{'), inner),
    max_leaves=8,
)


def split(*pieces):
    """Return the documents of a text."""
    documents = JsonDocuments()
    found = [document for piece in pieces for document in documents.feed(piece)]
    return [*found, *documents.feed("", is_last=True)]


@pytest.mark.release
@given(
    st.lists(st.tuples(VALUES, st.sampled_from([" ", "\n", "\r\n\t"]), st.sampled_from([None, 1])), max_size=5),
    st.data(),
)
def test_json_documents_are_split_correctly_at_any_chunk_boundary(values, data):
    text = "".join(json.dumps(value, indent=indent, ensure_ascii=False) + blank for value, blank, indent in values)
    cuts = sorted(data.draw(st.lists(st.integers(0, len(text)), max_size=6)))
    pieces = [text[begin:end] for begin, end in zip([0, *cuts], [*cuts, len(text)], strict=True)]
    found = split(*pieces)
    assert [json.loads(document.text) for document in found] == [value for value, _, _ in values]
    lines = text.split("\n")
    for document in found:
        first = document.text.split("\n")[0]
        assert lines[document.line - 1][document.column - 1 :].startswith(first)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('{"a": 1}{"b": 2}', [("{", 1), ("{", 9)]),
        ("[]]{", [("[]", 1), ("]", 3), ("{", 4)]),
        ('"a', [('"a', 1)]),
        ("tru", [("tru", 1)]),
        ("1 2", [("1", 1), ("2", 3)]),
        ('{"a": "\\', [('{"a": "\\', 1)]),
        ("", []),
        (" \n ", []),
    ],
)
def test_json_splitter_passes_invalid_text_on_with_its_position(text, expected):
    found = split(*text)
    assert [document.column for document in found] == [column for _, column in expected]
    assert all(document.text.startswith(begin) for document, (begin, _) in zip(found, expected, strict=True))


def test_json_document_is_emitted_as_soon_as_it_is_complete():
    documents = JsonDocuments()
    assert list(documents.feed('{"a": [1')) == []
    assert list(documents.feed("]}")) == [Document('{"a": [1]}')]
    assert list(documents.feed("12")) == []
    assert list(documents.feed("3\n")) == [Document("123", 1, 11)]


def test_json_document_offset_maps_to_line_and_column_of_the_whole_input():
    assert Document("ab\ncd", 3, 5).place(1) == (3, 6)
    assert Document("ab\ncd", 3, 5).place(3) == (4, 1)


class Uncopied(str):
    """A piece that fails the test if it is appended to the text before it, which would copy that text again."""

    def __radd__(self, earlier):
        raise AssertionError("the earlier text is copied for each piece")


@pytest.mark.parametrize("pieces", [['{"a": "', "b" * 50, "\\", '"', '"}'], ["12", "34", "56"]])
def test_long_document_is_not_copied_for_each_piece(pieces):
    assert split(*map(Uncopied, pieces)) == [Document("".join(pieces))]


def test_piece_with_many_documents_is_not_copied_for_each_of_them():
    class Counted(str):
        copied = 0

        def __getitem__(self, index):
            part = super().__getitem__(index)
            Counted.copied += len(part)
            return Counted(part)

    text = Counted('{"a": 1}\n' * 200)
    assert [document.line for document in split(text)] == list(range(1, 201))
    assert len(text) <= Counted.copied <= 3 * len(text)


def test_text_format_is_split_at_record_separators_without_copying():
    records = TextFormat(None).split()
    found = [
        document.text for piece in ("a:", " 1\x1eb", ": 2\x1e\x1e", "c") for document in records.feed(Uncopied(piece))
    ]
    assert [*found, *(document.text for document in records.feed(": 3", is_last=True))] == ["a: 1", "b: 2", "", "c: 3"]
