"""``orbit-net serve``: run a cluster node, or a plain server for the services in a module."""

import os
import signal
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from enum import StrEnum
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated, Any

import anyio
import typer

from orbit_net._base.extras import install_command
from orbit_net._base.switches import FILE_VARIABLE
from orbit_net._orbit_node.node.configuration.keys import KEYS, REQUIRED
from orbit_net._orbit_node.node.configuration.sources import read_settings
from orbit_net._tools.cli.failure import CommandError
from orbit_net._tools.cli.node.application import call_factory, find_application, is_lifespan, new_node
from orbit_net._tools.cli.node.demands import check_node
from orbit_net._tools.cli.node.program import log_to_stderr, serve_lifespan, serve_module, serve_node
from orbit_net._tools.cli.node.reloader import exit_with_reloader, run_reloading
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.server import WebSettings

_LISTEN = "127.0.0.1:50051"


class Loop(StrEnum):
    """The supported event loops."""

    ASYNCIO = "asyncio"
    TRIO = "trio"


def run(
    application: Annotated[str | None, typer.Argument(metavar="MODULE:OBJECT", show_default=False)] = None,
    *,
    config: Annotated[
        Path | None, typer.Option(metavar="FILE", envvar=FILE_VARIABLE, help="The configuration of a node, in TOML.")
    ] = None,
    listen: Annotated[str | None, typer.Option(metavar="HOST:PORT", help="Where to listen.")] = None,
    web: Annotated[bool, typer.Option("--web", help="Also serve browsers and curl: Connect, gRPC-Web, JSON.")] = False,
    cors_origin: Annotated[
        list[str] | None,
        typer.Option(metavar="ORIGIN", help="Let pages of this origin call; implies --web. Repeatable."),
    ] = None,
    openapi: Annotated[
        bool, typer.Option("--openapi", help="Serve /openapi.json, and an API page at /docs; implies --web.")
    ] = False,
    workers: Annotated[int, typer.Option(min=1, help="Processes that serve the module.")] = 1,
    threads: Annotated[
        bool, typer.Option("--threads", help="Run the --workers as threads, for free-threaded Python.")
    ] = False,
    loop: Annotated[Loop, typer.Option(help="The event loop; trio needs the extra 'trio'.")] = Loop.ASYNCIO,
    reload: Annotated[bool, typer.Option("--reload", help="Restart when a file changes (for development).")] = False,
    json: Annotated[bool, typer.Option("--json", help="Log in JSON, a line for each event.")] = False,
) -> int | None:
    """Run a node, or the services of a module, until SIGTERM or Ctrl-C. A second signal stops it immediately.

    MODULE:OBJECT is a service, a service class, an actor class, a list of these, or a function that returns one. An
    async generator may open shared resources, yield one, and close them after the shutdown. The working directory is
    searched too. With a configuration, or $ORBIT_NET_NODE_NAME, they run on a cluster node with actors, transactions,
    Raft and the operator service. Otherwise only the services are served, with health and reflection.

    Example::

      orbit-net serve greeter:Greeter --listen 127.0.0.1:50051
      orbit-net serve bank:Account --config a.toml --loop trio
    """
    if threads and workers == 1:
        raise CommandError("--threads needs the number of threads, such as --workers 4", 2)
    if find_spec(loop) is None:
        raise CommandError(f"trio is not installed: {install_command('trio')}", 2)
    exit_with_reloader()
    if reload:
        return _reload(config)
    web_options: dict[str, Any] = {"cors_origins": cors_origin} if cors_origin else {}
    if openapi:
        web_options |= {"openapi_path": "/openapi.json", "docs_path": "/docs"}
    web = web or bool(web_options)
    found = None if application is None else find_application(application)
    if isinstance(found, OrbitNode):
        if config is not None or listen is not None:
            raise CommandError(
                f"{application} is an OrbitNode with its own configuration: omit --config and --listen", 2
            )
        if web:
            raise CommandError(
                f"{application} is an OrbitNode with its own configuration: set web there, not with --web", 2
            )
        check = partial(check_node, read_settings(None, os.environ, {}), None)
        _serve_node(partial(serve_node, found, check), found.config, workers, loop, json=json)
    elif config is not None or KEYS[REQUIRED].variable in os.environ:
        given: dict[str, Any] = {} if listen is None else {"node": {"listen": listen}}
        if web:
            given["web"] = {"enabled": True, **web_options}
        sources = read_settings(config, os.environ, given)
        settings = NodeConfig.of(sources)
        check = partial(check_node, sources, settings)
        found = call_factory(found, settings)
        if is_lifespan(found):
            _serve_node(partial(serve_lifespan, settings, found, check), settings, workers, loop, json=json)
        else:
            node = new_node(settings, found)
            _serve_node(partial(serve_node, node, check), node.config, workers, loop, json=json)
    elif application is None:
        raise CommandError(
            "there is nothing to serve: give MODULE:OBJECT, or the configuration of a node with --config", 2
        )
    else:
        form = "json" if json else "text"
        log_to_stderr(form=form)
        chosen = WebSettings(**web_options) if web else None
        serve = partial(
            serve_module, application, listen or _LISTEN, workers=workers, threads=threads, form=form, web=chosen
        )
        anyio.run(serve, backend=loop)
    return None


def _serve_node(
    serve: Callable[[], Awaitable[None]], config: NodeConfig, workers: int, loop: Loop, *, json: bool
) -> None:
    if workers > 1:
        raise CommandError("a cluster node is one process: --workers applies only to plain gRPC services", 2)
    telemetry = config.telemetry
    log_to_stderr(telemetry.log_level, "json" if json else telemetry.log_format)
    anyio.run(serve, backend=loop)


def _reload(config: Path | None) -> int:
    """Run the same command without ``--reload`` in a child process, and restart it on changes."""
    log_to_stderr()
    arguments = [argument for argument in sys.argv[1:] if argument != "--reload"]
    files = () if config is None else (str(config),)
    with suppress(ValueError):  # not in the main thread
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # the default action would leave the child running
    return run_reloading([sys.executable, "-m", "orbit_net.cli", *arguments], str(Path.cwd()), files)
