"""Random protos, compared with google.protobuf."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from orbit_net.compiler.naming.casing import pascal_case
from orbit_net.server import Service
from support.google_classes import Generated, compare, fill
from support.hard_protos import Corpus, corpus

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", range(10))
def test_random_protos_generate_code_that_matches_google_protobuf(seed: int, tmp_path: Path) -> None:
    protos = corpus(seed)
    generated = Generated(protos.files, tmp_path, f"corpus_{seed}")
    try:
        _check_messages(protos, generated, random.Random(seed))
        _check_services(protos, generated)
    finally:
        generated.forget()


def _check_messages(protos: Corpus, generated: Generated, chance: random.Random) -> None:
    assert protos.messages
    for package, path in protos.messages:
        cls = getattr(generated.module(package), pascal_case(path))
        google = generated.theirs(f"{package}.{path}".removeprefix("."))
        compare(google(), cls)
        for _ in range(8):
            compare(fill(google(), chance), cls)


def _check_services(protos: Corpus, generated: Generated) -> None:
    for package, count in protos.packages_with_services.items():
        module = generated.module(f"{package}.services".removeprefix("."))
        bases = [getattr(module, name) for name in module.__all__ if name.endswith("Base")]
        assert sum(len(base().__mapping__()) for base in bases) == count
        assert all(issubclass(base, Service) for base in bases)
