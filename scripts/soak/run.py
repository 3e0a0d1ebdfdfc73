"""Run one server and one client process, sample them, and check the result."""

import time
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from benchmarks.processes import Worker

TESTS = Path(__file__).resolve().parents[2] / "tests"
LIMIT = 30.0
"""Seconds that a process gets to respond, and that the handlers get to end."""
SAMPLES = 60
WARM_UP = 0.4
"""The fraction of the run in which memory may grow."""
GROWTH = 0.05
"""The fraction by which it may grow afterwards: the buffers of the idle subscribers vary."""


@dataclass(frozen=True)
class Side:
    """A process: its implementation, its reports after the warm-up, and its report after all subscribers have left."""

    name: str
    samples: list[dict]
    final: dict

    def memory(self):
        """Return the median resident MB in the first and in the last third of the samples."""
        sizes, third = [sample["resident"] / 1e6 for sample in self.samples], len(self.samples) // 3
        return median(sizes[:third]), median(sizes[-third:])


@dataclass(frozen=True)
class Result:
    subscribers: int
    server: Side
    client: Side

    @property
    def handlers(self):
        return median(sample["handlers"] for sample in self.server.samples)


def measure(server_name, client_name, *, seed, seconds, subscribers, rate):
    def start(*arguments):
        command = ("-c", f"import sys; sys.path.append({str(TESTS)!r}); from soak.peers import main; main()")
        return Worker(*map(str, arguments), command=command)

    with start("server", server_name, subscribers, rate) as server:
        target = server.answer(limit=LIMIT)["target"]
        with start("client", client_name, subscribers, rate, target, seed) as client:
            client.answer(limit=LIMIT)
            samples = []
            for _ in range(SAMPLES):
                time.sleep(seconds / SAMPLES)
                samples.append((server.ask(limit=LIMIT), client.ask(limit=LIMIT)))
            # The connections stay open: closing them would end even the handlers of leaked calls.
            client_final = client.ask(limit=LIMIT, stop=True)
            deadline = time.monotonic() + LIMIT
            while (server_final := server.ask(limit=LIMIT))["handlers"] and time.monotonic() < deadline:
                time.sleep(0.1)
    of_server, of_client = map(list, zip(*samples[int(SAMPLES * WARM_UP) :], strict=True))
    return Result(subscribers, Side(server_name, of_server, server_final), Side(client_name, of_client, client_final))


def faults_of(result):
    server, client = result.server.final, result.client.final
    faults = [*server["faults"], *client["faults"]]
    if server["dropped_readers"]:
        faults.append(f"the server dropped {server['dropped_readers']} subscribers that were reading")
    if server["handlers"]:
        faults.append(f"{server['handlers']} handlers still run after all subscribers have left")
    for role, side in {"server": result.server, "client": result.client}.items():
        before, after = side.memory()
        if side.name != "grpcio" and after > before * (1 + GROWTH):
            faults.append(f"the {role}'s memory grew from {before:.1f} to {after:.1f} MB after the warm-up")
    # Without these, a run that put no pressure on the streams would pass.
    if result.handlers < 0.8 * result.subscribers:
        faults.append(f"only {result.handlers:g} of {result.subscribers} subscribers had a handler at a time")
    if not server["dropped_idle"]:
        faults.append("no idle subscriber filled its window and queue: raise --seconds or --rate")
    return faults


def summary(result):
    server, client = result.server.final, result.client.final
    exits = ", ".join(f"{name} {count}" for name, count in sorted(client["exits"].items()))
    yield f"  subscriptions: {sum(client['exits'].values())} ({exits})"
    yield f"  readers: {client['messages']} messages, at most {client['lag']:.2f} s late"
    yield f"  idle subscriptions: {client['idle']}, of which the server dropped {server['dropped_idle']}"
    yield f"  handlers: {result.handlers:g} at a time, {server['handlers']} at the end"
    for role, side in {"server": result.server, "client": result.client}.items():
        before, after = side.memory()
        yield f"  {role}: {before:.1f} MB after the warm-up, then {after:.1f} MB; {side.final['cpu']:.0f} s of CPU"
