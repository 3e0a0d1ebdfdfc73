"""``orbit-net health``: a gRPC health probe with the exit statuses of grpc_health_probe."""

from __future__ import annotations

from argparse import ArgumentParser, Namespace, RawDescriptionHelpFormatter
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._tools.cli.application import COMMANDS
from orbit_net._tools.cli.connection import ConnectionOptions, WireCodec, connect, open_channel, with_target_hint
from orbit_net._tools.cli.failure import CommandError
from orbit_net._tools.cli.option import add_options, options_in
from orbit_net.client import Stub
from orbit_net.errors import RpcError
from orbit_net.status import Status

if TYPE_CHECKING:
    from argparse import _SubParsersAction

    from orbit_net.client import ResponseStream, UnaryCall


_NOT_CONNECTED: Final = 2
_NOT_ANSWERED: Final = 3
_NOT_SERVING: Final = 4

_SERVICE: Final = "grpc.health.v1.Health"
_STATUSES: Final = ("UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN")


_DESCRIPTION: Final = """\
Check a server's health (grpc.health.v1), for example as a container probe.
"""
_EXAMPLES: Final = """\
The exit status is 0 for SERVING, 1 for a usage error, 2 if the connection
fails, 3 if the call fails, and 4 for any other health status. With --watch
and --max-time it follows the last response.

examples:
  orbit-net health --plaintext localhost:50051
  orbit-net health --plaintext localhost:50051 --service greeter.Greeter --watch
"""


class _HealthStub(Stub):
    """A ``grpc.health.v1.Health`` stub on raw bytes: importing the message classes would take longer than the call."""

    def check(self, service: str) -> UnaryCall[bytes]:
        return self._unary_unary(f"/{_SERVICE}/Check", _request(service), bytes)

    def watch(self, service: str) -> ResponseStream[bytes]:
        return self._unary_stream(f"/{_SERVICE}/Watch", _request(service), bytes)


def add_to(commands: _SubParsersAction[ArgumentParser]) -> None:
    """Add the subcommand to the parser of ``orbit-net``."""
    parser = commands.add_parser(
        "health",
        help=COMMANDS["health"].help,
        description=_DESCRIPTION,
        epilog=_EXAMPLES,
        formatter_class=RawDescriptionHelpFormatter,
    )
    parser.add_argument("target", metavar="TARGET", help="host:port, unix:/path, http://host, https://host, …")
    parser.add_argument("--service", default="", help="the service to check (default: the server as a whole)")
    parser.add_argument("--watch", action="store_true", help="keep running, and print each change")
    parser.add_argument("--json", action="store_true", help="print JSON, one line per response")
    add_options(parser, ConnectionOptions)
    parser.set_defaults(run=run)


def run(options: Namespace) -> int:
    """Run the subcommand and return its exit status."""
    connection = options_in(options, ConnectionOptions)
    ask = _watch if options.watch else _check
    return anyio.run(ask, options.target, connection, options.service, options.json)


async def _check(target: str, connection: ConnectionOptions, service: str, json: bool) -> int:
    async with open_channel(target, connection, codec=WireCodec()) as channel:
        await connect(channel, status=_NOT_CONNECTED)
        stub = _HealthStub(channel, **connection.for_calls()).with_options(timeout=connection.connect_timeout)
        try:
            reply = await stub.check(service)
        except RpcError as error:
            raise _unanswered(error, service) from error
    return _print(reply, service, json)


async def _watch(target: str, connection: ConnectionOptions, service: str, json: bool) -> int:
    exit_status = _NOT_ANSWERED
    async with open_channel(target, connection, codec=WireCodec()) as channel:
        await connect(channel, status=_NOT_CONNECTED)
        stub = _HealthStub(channel, **connection.for_calls())
        try:
            async for reply in stub.watch(service):
                exit_status = _print(reply, service, json)
        except RpcError as error:
            if error.status is not Status.DEADLINE_EXCEEDED or exit_status == _NOT_ANSWERED:
                raise _unanswered(error, service) from error
    return exit_status


def _unanswered(error: RpcError, service: str) -> CommandError:
    if error.status is Status.UNIMPLEMENTED:
        return CommandError(with_target_hint(f"the server has no service {_SERVICE}", error), _NOT_ANSWERED)
    if error.status is Status.NOT_FOUND:
        return CommandError(f"the server has no health status for the service {service!r}", _NOT_ANSWERED)
    return CommandError(f"the health check failed: {error}", _NOT_ANSWERED)


def _print(reply: bytes, service: str, json: bool) -> int:
    status = _status(reply)
    if json:
        from json import dumps  # noqa: PLC0415 - keeps start-up fast

        print(dumps({"service": service, "status": status}), flush=True)
    else:
        print(f"status: {status}", flush=True)
    return 0 if status == "SERVING" else _NOT_SERVING


def _request(service: str) -> bytes:
    """Return a HealthCheckRequest, whose field 1 is the name."""
    name = service.encode()
    if len(name) >= 1 << 14:
        raise CommandError(f"the service name is too long ({len(name)} bytes)", 1)
    length = bytes([len(name)]) if len(name) < 128 else bytes([len(name) & 127 | 128, len(name) >> 7])
    return b"\x0a" + length + name if name else b""


def _status(reply: bytes) -> str:
    """Decode a HealthCheckResponse, whose only field is the one-byte status, and return the status name."""
    number = reply[1] if len(reply) == 2 and reply[0] == 8 else 0 if not reply else -1
    return _STATUSES[number] if 0 <= number < len(_STATUSES) else f"unknown, {reply.hex()}"
