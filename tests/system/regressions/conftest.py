"""Whole programs that once gave a wrong result, written as a user would. Most use the service of ``shop.proto``."""

from pathlib import Path

import pytest

from orbit_net.compiler import load_protos


@pytest.fixture(scope="session")
def shop():
    """The generated package, with the message ``Item`` and the module ``services``."""
    return load_protos(Path(__file__).parent).shop
