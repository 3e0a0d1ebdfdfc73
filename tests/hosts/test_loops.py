"""The four transports and the pool go through an outage and a stop in each host's event loop, and log no error."""

import pytest

from support import host_program


@pytest.mark.parametrize("host", host_program.HOSTS)
def test_transports_outlast_an_outage_and_stop_silently(host, python, run):
    assert run(python, "-P", host_program.__file__, host).splitlines() == host_program.STAGES
