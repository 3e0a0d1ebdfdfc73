"""The table of ``orbit-net`` commands, which lets the help list them without importing them.

Most commands need typer, an optional dependency that ``orbit-net[cli]`` installs. Commands that are marked ``is_plain``
in the table do not need typer. Each command's module has one of three forms:

- A module with a single typer command defines ``run``, a function with typer's annotated parameters. The function's
  docstring is the command's help. The function returns the exit status, or None for 0. A parameter that is a dataclass,
  such as :class:`ConnectionOptions`, becomes one option per field.
- A module whose typer command has subcommands defines ``app``, a :class:`typer.Typer` with one such function per
  subcommand.
- A module with an ``is_plain`` command defines two functions: ``add_to`` adds the command's :mod:`argparse` parser, and
  ``run`` gets the parsed options. Such a command needs no optional dependency, and argparse loads ten times faster than
  typer.
"""

import re
from collections.abc import Collection, Sequence
from itertools import islice
from typing import Final, NamedTuple


class Command(NamedTuple):
    """A command's module and its one-line help."""

    module: str
    help: str
    is_plain: bool = False
    """Whether it works without the extra."""
    usage_status: int = 2
    """The exit status of a usage error."""


COMMANDS: Final = {
    "backup": Command("orbit_net._tools.cli.etcd.backup", "back up the keys and the state of the actors of a cluster"),
    "bench": Command("orbit_net._tools.cli.bench", "load-test a server, and report throughput and latency"),
    "call": Command("orbit_net._tools.cli.rpc.call", "call a method of any server"),
    "codec": Command("orbit_net._tools.cli.codegen.codec", "inspect the compiled codec", is_plain=True),
    "config": Command("orbit_net._tools.cli.node.config", "check and show the configuration of a node"),
    "describe": Command("orbit_net._tools.cli.rpc.describe", "print the .proto definitions of services and messages"),
    "gen": Command(
        "orbit_net._tools.cli.codegen.gen",
        "generate messages, stubs and service bases from .proto files",
        is_plain=True,
    ),
    "grpcio-wheel": Command(
        "orbit_net._tools.cli.codegen.grpcio_wheel",
        "write a wheel that makes 'import grpc' use orbit_net",
        is_plain=True,
    ),
    "grpcio-which": Command(
        "orbit_net._tools.cli.codegen.grpcio_which", "show which implementation 'import grpc' gives", is_plain=True
    ),
    "health": Command("orbit_net._tools.cli.rpc.health", "check a server's health", is_plain=True, usage_status=1),
    "invoke": Command("orbit_net._tools.cli.actors.invoke", "invoke a method of an actor"),
    "kv": Command("orbit_net._tools.cli.etcd.kv", "read, write and watch the keys of a cluster, or of an etcd"),
    "list": Command("orbit_net._tools.cli.rpc.list", "list the services of a server, or the methods of a service"),
    "members": Command(
        "orbit_net._tools.cli.etcd.members",
        "list, add and remove the members of a cluster, and recover from their loss",
    ),
    "move-leader": Command("orbit_net._tools.cli.etcd.move_leader", "transfer Raft leadership to another member"),
    "serve": Command("orbit_net._tools.cli.node.serve", "run a node, or the services of a module"),
    "snapshot": Command("orbit_net._tools.cli.etcd.snapshot", "save all keys of a cluster; check and restore backups"),
    "state": Command("orbit_net._tools.cli.actors.state", "list, repair, check and copy the state of durable actors"),
    "status": Command("orbit_net._tools.cli.cluster.status", "show the nodes of a cluster and their problems"),
    "top": Command("orbit_net._tools.cli.cluster.top", "monitor a cluster live"),
    "tx": Command("orbit_net._tools.cli.actors.tx", "list a node's transactions, and resolve those in doubt"),
}


_SWITCHES: Final = frozenset(
    {"plaintext", "insecure", "unix", "expand-headers", "emit-defaults", "allow-unknown-fields", "msg-template"}
    | {"v", "verbose", "json", "watch"}
    | {"vv", "format-error", "use-reflection"}  # only grpcurl has these: the command reports them
)
"""The options without a value that may precede the command."""


def command_first(arguments: Sequence[str]) -> Sequence[str]:
    """Reorder arguments in grpcurl's order: ``OPTIONS [TARGET] COMMAND``, or ``OPTIONS TARGET METHOD`` for a call."""
    if not arguments or arguments[0] in (*COMMANDS, "-h", "--help", "--version"):
        return arguments
    end = arguments.index("--") if "--" in arguments else len(arguments)
    options, operands, words = [], list[str](), iter(arguments[:end])
    for word in words:
        if word.startswith("-"):
            has_value = "=" not in word and word.lstrip("-") not in _SWITCHES
            options += [word, *islice(words, has_value)]
        elif word in COMMANDS and (not operands or (len(operands) == 1 and word in ("list", "describe", "health"))):
            return [word, *operands, *words, *options, *arguments[end:]]
        else:
            operands.append(word)
    is_call = len(operands) == 2 and not operands[0].replace("-", "").isalpha()  # not a misspelled command
    return ["call", *arguments] if is_call else arguments


def with_double_dashes(arguments: Sequence[str], options: Collection[str]) -> list[str]:
    """Replace grpcurl's spelling of long options, such as ``-plaintext``."""
    end = arguments.index("--") if "--" in arguments else len(arguments)
    words: list[str] = []
    for word in arguments[:end]:
        name, _, value = word.partition("=")
        is_switch = name.startswith("-") and name.lstrip("-") in _SWITCHES
        if is_switch and value == "false":
            continue
        # An unknown one too, so that the error names it and not its first letter. It may be an option's value, though.
        is_value = bool(words) and words[-1] in options and words[-1].lstrip("-") not in _SWITCHES
        is_unknown = not is_value and re.fullmatch(r"-[a-z][a-z-]+", name) and name[:2] not in (*options, "-h")
        dash = "-" if f"-{name}" in options or is_unknown else ""
        words.append(dash + (name if is_switch and value == "true" else word))
    return [*words, *arguments[end:]]
