"""The compiler and protoc write the same descriptors, and reject the same files."""

import sys
import sysconfig
from pathlib import Path
from random import Random

import pytest

from compiler.frontend.invalid_files import INVALID, SAMPLES
from orbit_net.compiler import CompileError
from orbit_net.compiler.frontend.tokens import Tokens
from support.seeding import SEED

pytestmark = [pytest.mark.once, pytest.mark.slow]

ROOT = Path(__file__).parents[3]
SITE = Path(sysconfig.get_path("purelib"))
WORDS = """message enum service extend oneof option optional repeated required group map reserved extensions to max
    import public weak local export stream int32 string bytes float bool true false inf nan default packed json_name
    features 0 1 -1 1.5 0x7fffffff 19000 1e400 "" 'a' "\\xff" { } ( ) [ ] < > ; , . = - : /*c*/ //c\\n"""


@pytest.fixture(scope="module")
def peer():
    from support import protoc_peer

    return protoc_peer


def compare_folder(peer, root, *others):
    """Compare each file below ``root``, by the name that lets protoc compile it; return how many were valid."""
    valid = 0
    for path in sorted(root.rglob("*.proto")):
        tries = [
            (path.relative_to(base).as_posix(), base, *others) for base in path.parents if base.is_relative_to(root)
        ]
        tries.sort(key=lambda one: not one[0].startswith("google/"))
        theirs, arguments = next(((found, one) for one in tries if (found := peer.by_protoc(*one))), (None, tries[0]))
        if theirs is None:
            assert isinstance(peer.by_us(*arguments), CompileError), path
        else:
            peer.assert_same(peer.by_us(*arguments), theirs)
            valid += 1
    return valid


@pytest.mark.parametrize(("folder", "at_least"), [("protos", 20), ("tests", 10), ("docs", 1)])
def test_repository_protos_compile_to_the_same_descriptors_as_with_protoc(peer, folder, at_least, monkeypatch):
    monkeypatch.setitem(sys.modules, "protovalidate", None)  # the same inputs for both: protoc cannot import from it
    assert compare_folder(peer, ROOT / folder, SITE, ROOT / "protos") >= at_least


@pytest.mark.release
def test_installed_protos_compile_to_the_same_descriptors_as_with_protoc(peer):
    """Among them are googleapis-common-protos and protobuf's own files."""
    assert compare_folder(peer, SITE) >= 70


@pytest.mark.release
def test_conformance_protos_compile_to_the_same_descriptors_as_with_protoc(peer, monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "scripts")
    from conformance.runner import Unavailable, find

    try:
        include = find(ROOT / ".conformance").include
    except Unavailable as reason:
        pytest.skip(str(reason))
    assert compare_folder(peer, include) >= 6


def test_protoc_rejects_the_same_invalid_protos_as_our_parser(peer, tmp_path):
    for source, _ in INVALID:
        (tmp_path / "test.proto").write_text(source, "utf-8")
        assert peer.by_protoc("test.proto", tmp_path, SAMPLES) is None, source


def mutated(source, random):
    """Return the source with a few tokens deleted, repeated, replaced or inserted."""
    tokens = Tokens(source)
    pieces = [tokens.gap_before(index) + text for index, text in enumerate(tokens.texts)]
    for _ in range(random.choice([1, 1, 1, 2, 3])):
        at = random.randrange(len(pieces))
        word = " " + random.choice(random.choice([WORDS.split(), tokens.texts])).replace("\\n", "\n")
        similar = random.choice([text for text in tokens.texts if text[:1].isalnum() == tokens.texts[at][:1].isalnum()])
        pieces[at] = random.choice(["", word, word + " " + pieces[at], f" {similar}", f" {similar}", f"\n{pieces[at]}"])
    return "".join(pieces)


@pytest.mark.release
@pytest.mark.parametrize("name", ["two", "three", "e2023", "e2024"])
def test_mutated_protos_get_the_same_verdict_as_from_protoc(peer, tmp_path, name):
    source, random, verdicts = (SAMPLES / f"{name}.proto").read_text("utf-8"), Random(f"{SEED} {name}"), set()
    for _ in range(200):
        (tmp_path / "test.proto").write_text(mutated(source, random), "utf-8")
        ours, theirs = peer.by_us("test.proto", tmp_path, SAMPLES), peer.by_protoc("test.proto", tmp_path, SAMPLES)
        verdicts.add(theirs is None)
        if theirs is None:
            assert isinstance(ours, CompileError)
        else:
            peer.assert_same(ours, theirs)
    assert verdicts == {True, False}
