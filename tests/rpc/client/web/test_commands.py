"""The hints of the command line behind an HTTP/1.1 proxy."""

import anyio
import pytest

from orbit_net.cli import main
from support.http_server import response, scripted

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


@pytest.mark.parametrize("command", ["list", "health"])
@pytest.mark.parametrize(("protocol", "hint"), [("grpc", "--protocol"), ("connect", "404")])
async def test_error_points_to_a_wrong_protocol_or_path(command, protocol, hint, capsys):
    async with scripted(response(b"", "text/html", 404, connection="close")) as server:
        assert await anyio.to_thread.run_sync(main, [command, server.url, "--protocol", protocol]) != 0
    assert hint in capsys.readouterr().err
