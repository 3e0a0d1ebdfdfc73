"""The command ``orbit-net bench``, which load-tests a gRPC method."""

import json as json_format
import sys
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import AsyncExitStack, contextmanager
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any, Final

import anyio
import typer
from rich.console import Console
from rich.live import Live
from rich.text import Text

from orbit_net._tools.cli.bench.page import page
from orbit_net._tools.cli.bench.report import BenchmarkReport
from orbit_net._tools.cli.bench.summary import bar, summary_lines
from orbit_net._tools.cli.connection import ConnectionOptions, WireCodec, connect, open_channel
from orbit_net._tools.cli.failure import CommandError
from orbit_net._tools.cli.figures import count, latency, rate
from orbit_net._tools.cli.option import option
from orbit_net._tools.cli.parameters import Json, Target
from orbit_net._tools.cli.schema import DescribedMethod, SchemaOptions, find_method, open_schema
from orbit_net._tools.cli.schema.message_formats import JsonFormat
from orbit_net._tools.cli.schema.requests import requests_in
from orbit_net._tools.cli.signals import stopping
from orbit_net.benchmark import LoadSettings, RepeatedCall, Run, StreamLimits
from orbit_net.client import Channel

_INTERVAL: Final = 0.25
"""Seconds between updates; each takes CPU time from the benchmark."""


class ReportFormat(StrEnum):
    """The output format of a benchmark report."""

    SUMMARY = "summary"
    JSON = "json"
    HTML = "html"


_ENDINGS = {".json": ReportFormat.JSON, ".html": ReportFormat.HTML, ".htm": ReportFormat.HTML}


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadOptions:
    """The load options, named as in ghz."""

    concurrency: int = option(50, "concurrent callers (default: 50)", "-c", "--concurrency", metavar="NUMBER")
    total: int | None = option(
        None, "number of calls (default: 200, or unlimited with -z)", "-n", "--total", metavar="NUMBER"
    )
    duration: float | None = option(None, "stop starting calls after this time", "-z", "--duration", metavar="SECONDS")
    rps: float | None = option(None, "fixed rate in calls per second (open loop)", "-r", "--rps", metavar="RATE")
    connections: int = option(1, "connections that the callers share (default: 1)", metavar="NUMBER")
    timeout: float = option(20.0, "timeout of each call (default: 20)", "-t", "--timeout", metavar="SECONDS")
    count_errors: bool = option(False, "include failed calls in the latencies")
    stream_call_count: int | None = option(None, "messages per streaming call", metavar="NUMBER")
    stream_call_duration: float | None = option(None, "maximum duration of a streaming call", metavar="SECONDS")
    stream_interval: float = option(0.0, "pause between the messages of a call (default: none)", metavar="SECONDS")

    def load(self) -> LoadSettings:
        """Return the load settings. Raises :class:`ConfigurationError` if they are invalid."""
        return LoadSettings(concurrency=self.concurrency, total=self.total, duration=self.duration, rate=self.rps)

    def limits(self) -> StreamLimits:
        """Return the limits on streaming calls. Raises :class:`ConfigurationError` if they are invalid."""
        return StreamLimits(
            messages=self.stream_call_count, duration=self.stream_call_duration, interval=self.stream_interval
        )


def run(
    target: Target,
    method: Annotated[str, typer.Argument(metavar="METHOD", help="package.Service/Method")],
    *,
    data: Annotated[
        str | None, typer.Option("-d", "--data", metavar="DATA", help="The requests: JSON, @FILE, or - to read them.")
    ] = None,
    load: LoadOptions,
    output: Annotated[
        Path | None,
        typer.Option("-o", "--output", metavar="FILE", help="Also write the report to FILE: .html, .json or text."),
    ] = None,
    format: Annotated[  # noqa: A002 - the name of the option
        ReportFormat, typer.Option("-O", "--format", help="The format of the printed report.")
    ] = ReportFormat.SUMMARY,
    schema: SchemaOptions,
    connection: ConnectionOptions,
    json: Json = False,
) -> None:
    """Load-test a server, and report throughput and latency.

    Several JSON requests are sent round-robin; a client-streaming method gets all of them in each call. Ctrl-C stops
    the run and prints the results so far.

    Without --rps, each caller waits for a response before its next call. With --rps, calls are scheduled at that rate,
    and latency is measured from the scheduled start, which avoids coordinated omission.

    Example::

        orbit-net bench --plaintext localhost:50051 greeter.Greeter/Say -d '{"name": "Ada"}' -c 20 -n 10000
        orbit-net bench --plaintext localhost:50051 greeter.Greeter/Say -z 30 --rps 500 -o report.html
    """
    report = anyio.run(_measure, target, method, data, load, schema, connection)
    if output is not None:  # first, because the reader of standard output may close the pipe early
        _write(report, output)
    _print(report, ReportFormat.JSON if json else format)


async def _measure(
    target: str, name: str, data: str | None, options: LoadOptions, files: SchemaOptions, connection: ConnectionOptions
) -> BenchmarkReport:
    load, limits = options.load(), options.limits()
    if not 1 <= options.connections <= load.concurrency:
        raise CommandError(f"--connections is {options.connections}; it must be from 1 to {load.concurrency} (-c)", 2)
    async with AsyncExitStack() as stack:
        channels = [open_channel(target, connection, codec=WireCodec()) for _ in range(options.connections)]
        for channel in channels:
            await connect(await stack.enter_async_context(channel))
        method, messages = await _requests(channels[0], name, data, files, connection)
        metadata = connection.for_calls().get("metadata")
        caller = RepeatedCall(
            channels,
            method.path,
            method.cardinality,
            messages or [b""] * (not method.cardinality.client_streaming),
            timeout=options.timeout,
            metadata=metadata,
            limits=limits,
        )
        run = Run(load, caller)
        began, used = datetime.now().astimezone(), time.process_time()
        async with stopping() as scope:
            with anyio.move_on_after(connection.max_time) as limit, show_progress(run) as progress:
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(progress)
                    await run.run()
                    tasks.cancel_scope.cancel()
        busy = (time.process_time() - used) / run.elapsed if run.elapsed else 0.0
    return BenchmarkReport(
        run=run,
        target=target,
        method=method.path,
        connections=len(channels),
        began=began,
        is_interrupted=scope.cancel_called or limit.cancelled_caught,
        count_errors=options.count_errors,
        busy=busy,
    )


async def _requests(
    channel: Channel, name: str, data: str | None, files: SchemaOptions, connection: ConnectionOptions
) -> tuple[DescribedMethod, list[bytes]]:
    """Return the method and its requests, encoded once for all calls."""
    schema = open_schema(files, channel, connection.for_calls())
    method = await find_method(schema, name)
    requests = requests_in(data, method.request_type, JsonFormat(schema))
    return method, [request.SerializeToString() async for request in requests]


def _print(report: BenchmarkReport, form: ReportFormat) -> None:
    if form is ReportFormat.SUMMARY:
        console = Console(highlight=False)
        for line in summary_lines(report):
            console.print(line, soft_wrap=True)
    else:
        print(_text(report, form))


def _text(report: BenchmarkReport, form: ReportFormat) -> str:
    match form:
        case ReportFormat.JSON:
            return json_format.dumps(report.document())
        case ReportFormat.HTML:
            return page(report)
        case ReportFormat.SUMMARY:
            return "\n".join(line.plain for line in summary_lines(report))


def _write(report: BenchmarkReport, output: Path) -> None:
    form = _ENDINGS.get(output.suffix.lower(), ReportFormat.SUMMARY)
    try:
        output.write_text(f"{_text(report, form)}\n", encoding="utf-8")
    except OSError as error:
        raise CommandError(f"{output} cannot be written: {error.strerror}") from error


def progress_line(run: Run) -> Text:
    """Return the progress line of a run."""
    load, results, elapsed = run.load, run.results, run.elapsed
    done = results.count
    share = max(done / load.most, 0.0 if load.duration is None else min(elapsed / load.duration, 1.0))
    line = Text(f"{count(done)} calls, {rate(done / elapsed if elapsed else 0.0)} a second, {latency(elapsed)}  ")
    line.append(f"{share:4.0%} ").append(bar(share), "cyan")
    errors = results.errors.total()
    return line.append(f"  {count(errors)} errors", "red") if errors else line


@contextmanager
def show_progress(run: Run) -> Iterator[Callable[[], Coroutine[Any, Any, None]]]:
    """Yield a task that updates a transient progress line on standard error, if that is a terminal."""
    if not sys.stderr.isatty():
        yield anyio.Event().wait
        return
    with Live(console=Console(stderr=True), auto_refresh=False, transient=True) as live:

        async def show() -> None:
            while True:
                live.update(progress_line(run), refresh=True)
                await anyio.sleep(_INTERVAL)

        yield show
