"""Sets and reports the switch for load control."""

from contextlib import contextmanager

from orbit_net._base.switches import is_load_control_on
from orbit_net.server import Server, set_load_control
from support.echo import Echo, RawCodec


@contextmanager
def load_control(enabled):
    set_load_control(enabled)
    try:
        yield
    finally:
        set_load_control(None)


class _Reporter(Echo):
    async def unary(self, request):
        return b"on" if is_load_control_on() else b"off"


def reporting_server():
    """Return a server that responds with the state of the switch in its process."""
    return Server([_Reporter()], codec=RawCodec())
