"""Run the gate or parts of the release check, as ``checks.toml`` lists them, and report each step's time and result.

A failed step stops nothing, so one run shows every failure. The report has the command that repeats each step.
This script uses only the standard library, because its first steps create the environments.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import tempfile
import time
import tomllib
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
POLL_INTERVAL = 0.1
"""Seconds between two checks for finished steps."""
STOP_TIMEOUT = 10
"""Seconds that an interrupted step has to end the programs that it has started."""
STOP_SIGNALS = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM)
received_signals: list[int] = []
"""Recorded instead of raised, because an exception while a step starts would leave it running."""


@dataclass(frozen=True)
class Stage:
    """Shell commands that start in this order, ``jobs`` at a time. The next stage starts when all have ended."""

    steps: list[str]
    jobs: int = 1


@dataclass(frozen=True)
class Result:
    command: str
    seconds: float
    failure: str | None


class Step:
    """A running command. Its output is kept until it ends, so that concurrent steps do not interleave."""

    def __init__(self, command: str, timeout: float) -> None:
        print(f"== started: {command}", flush=True)
        self._command = command
        self._timeout = timeout
        self._started = time.monotonic()
        self._output = tempfile.TemporaryFile()  # noqa: SIM115 - closed by _finish
        # A calling make would pass on its variables, and the step would differ from the command in the report.
        environment = {name: value for name, value in os.environ.items() if name not in ("MAKEFLAGS", "MAKELEVEL")}
        self._process = subprocess.Popen(
            command,
            shell=True,
            cwd=ROOT,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=self._output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )

    def poll(self) -> Result | None:
        """Return the result if the command has ended or timed out."""
        status = self._process.poll()
        if status is not None:
            return self._finish(f"exit status {status}" if status else None)
        if time.monotonic() - self._started > self._timeout:
            return self.stop("timed out")
        return None

    def stop(self, reason: str) -> Result:
        """End the command and its process group. pytest reports its failures on SIGINT, so that comes first."""
        for number in (signal.SIGINT, signal.SIGKILL):
            with suppress(ProcessLookupError, subprocess.TimeoutExpired):
                os.killpg(self._process.pid, number)
                self._process.wait(STOP_TIMEOUT)
        return self._finish(reason)

    def _finish(self, failure: str | None) -> Result:
        result = Result(self._command, time.monotonic() - self._started, failure)
        with self._output as output:
            output.seek(0)
            sys.stdout.buffer.write(output.read())
        print(f"== {describe(result).strip()}", flush=True)
        return result


def describe(result: Result) -> str:
    failure = f"   FAILED ({result.failure})" if result.failure else ""
    return f"{result.seconds:5.0f} s  {result.command}{failure}"


def run_stage(stage: Stage, timeout: float) -> list[Result]:
    """Run the steps of a stage. A stop signal ends those that are running, and starts no other."""
    waiting = list(stage.steps)
    running: list[Step] = []
    results = []
    while (waiting or running) and not received_signals:
        while waiting and len(running) < stage.jobs:
            running.append(Step(waiting.pop(0), timeout))
        time.sleep(POLL_INTERVAL)
        for step in list(running):
            if result := step.poll():
                running.remove(step)
                results.append(result)
    return results + [step.stop("interrupted") for step in running]


def run(stages: list[Stage], timeout: float) -> int:
    """Run the stages, print the report, and return the exit status."""
    for number in STOP_SIGNALS:
        signal.signal(number, lambda number, _: received_signals.append(number))
    started = time.monotonic()
    results = [result for stage in stages for result in run_stage(stage, timeout)]
    minutes = (time.monotonic() - started) / 60
    print(f"\n== {len(results)} steps in {minutes:.1f} min", *map(describe, results), sep="\n")
    failed = [result for result in results if result.failure]
    if failed:
        print(f"\n== {len(failed)} of them failed", *map(describe, failed), sep="\n")
    if received_signals:
        return 128 + received_signals[0]
    return 1 if failed else 0


def stages_of(tables: list[dict[str, Any]]) -> list[Stage]:
    return [Stage(**table) for table in tables]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("level", choices=["gate", "release"])
    parser.add_argument("parts", nargs="*", help="parts of the release check (default: all)")
    parser.add_argument("--first", metavar="COMMAND", help="a step that runs before all others")
    parser.add_argument("--full", action="store_true", help="run the steps without SHORT=1")
    parser.add_argument("--plan", type=Path, default=Path(__file__).with_suffix(".toml"), help="the list of steps")
    given = parser.parse_intermixed_args()

    plan = tomllib.loads(given.plan.read_text("utf-8"))
    parts = plan["release"] if given.level == "release" else {"gate": plan["gate"]}
    if unknown := [name for name in given.parts if name not in parts]:
        parser.error(f"unknown part {unknown[0]!r}: choose from {', '.join(parts)}")
    stages = [stage for name in given.parts or parts for stage in stages_of(parts[name])]
    if given.level == "release":
        stages = [*stages_of(plan["before-release"]), *stages]
    if given.first:
        stages.insert(0, Stage([given.first]))
    timeout = plan["timeout"]
    if given.full:
        stages = [Stage([step.removesuffix(" SHORT=1") for step in stage.steps], stage.jobs) for stage in stages]
        timeout = plan["full-timeout"]
    return run(stages, timeout)


if __name__ == "__main__":
    sys.exit(main())
