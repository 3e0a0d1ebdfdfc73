"""The generated pages of the API reference."""

import re

import pytest
from website.reference import pages

from orbit_net import orbit_rs

pytestmark = [pytest.mark.once, pytest.mark.slow]


def test_page_of_orbit_rs_opens_with_the_four_transports_and_the_pool_and_documents_every_name():
    page = pages()["orbit_rs.md"]
    openings = re.findall(r"^## (.*)\n\n```{eval-rst}\n\.\. \w+:: (\w+)", page, re.MULTILINE)
    assert openings[:5] == [
        ("Streaming", "OrbitConnectionService"),
        ("Health", "OrbitHealthService"),
        ("Transactions", "GrpcTransactionMessageSender"),
        ("Raft", "GrpcRaftTransport"),
        ("Connection pool", "ConnectionPool"),
    ]
    assert sorted(re.findall(r"^\.\. \S+:: (\w+)$", page, re.MULTILINE)) == sorted(orbit_rs.__all__)
