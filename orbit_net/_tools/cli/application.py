"""The commands of ``orbit-net``: a table, so that a command is loaded when it is used, and not to be listed.

The module of a command has one of these, and needs the extra ``cli`` unless it is marked:

``run``
    a function with typer's annotated parameters, whose docstring is the help. A parameter that is a dataclass stands
    for an option for each of its fields (:class:`ConnectionOptions`). What it returns is the
    exit status, None for 0.
``app``
    a :class:`typer.Typer` with several such functions, for a command with commands of its own.
``add_to`` and ``run``
    for :mod:`argparse`, which every Python has and which loads in a tenth of the time.
"""

from typing import Final, NamedTuple


class Command(NamedTuple):
    """Where a command is, and what it does in one line."""

    module: str
    help: str
    is_plain: bool = False
    """Whether it works without the extra."""
    usage_status: int = 2
    """The exit status for arguments that make no sense."""


COMMANDS: Final = {
    "backup": Command("orbit_net._tools.cli.backup", "back up the keys and the transactional state of a cluster"),
    "bench": Command("orbit_net._tools.cli.bench", "put load on a server, and measure how well it bears it"),
    "call": Command("orbit_net._tools.cli.call", "call a method of any server"),
    "codec": Command("orbit_net._tools.cli.codec", "look at the compiled codec", is_plain=True),
    "config": Command("orbit_net._tools.cli.config", "check and show the configuration of a node"),
    "describe": Command("orbit_net._tools.cli.describe", "show services and messages as they stand in .proto files"),
    "gen": Command(
        "orbit_net._tools.cli.gen", "generate messages, stubs and service bases from .proto files", is_plain=True
    ),
    "health": Command("orbit_net._tools.cli.health", "ask a server whether it serves", is_plain=True, usage_status=1),
    "invoke": Command("orbit_net._tools.cli.invoke", "have an actor run a method"),
    "kv": Command("orbit_net._tools.cli.kv", "read, write and watch the keys of a cluster, or of an etcd"),
    "list": Command("orbit_net._tools.cli.list", "list the services of a server, or the methods of a service"),
    "members": Command(
        "orbit_net._tools.cli.members", "list, add and remove the members of a cluster, and recover from their loss"
    ),
    "move-leader": Command("orbit_net._tools.cli.move_leader", "have the leader of a cluster hand over"),
    "serve": Command("orbit_net._tools.cli.serve", "run a node, or the services of a module"),
    "snapshot": Command("orbit_net._tools.cli.snapshot", "save all keys of a cluster; check and restore backups"),
    "status": Command("orbit_net._tools.cli.status", "show the nodes of a cluster, and what is wrong with them"),
    "top": Command("orbit_net._tools.cli.top", "show a cluster live"),
    "tx": Command("orbit_net._tools.cli.tx", "list transactions of a node, and end those in doubt"),
}
