"""Run each chaos scenario on each event loop. Exit with status 1 if an invariant is violated."""

from __future__ import annotations

import argparse
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import anyio
from clusters.etcd import find_etcd

from chaos import actors, network, raft, silence, transactions, wallet_group, wallet_outages, wallet_overload, wallets
from chaos.scenario import Outcome, Trial
from support.postgres_server import missing_postgres

SHOWN = 10
"""Wrong things that are named."""

Scenario = Callable[[Trial], Awaitable[Outcome]]
Need = Callable[[], str | None]


def no_etcd() -> str | None:
    """Return what to install if etcd is missing."""
    return None if find_etcd() else "etcd: install etcd-server, or name the binary in $ETCD"


ACTORS = (network.missing, no_etcd)
SILENCE = (network.missing, no_etcd, missing_postgres)
ISOLATED: dict[str, tuple[Scenario, Sequence[Need]]] = {
    "wallets-group": (wallet_group.on_embedded_nodes, (network.missing,)),
    "silence-keyspace": (silence.on_keyspace, (network.missing,)),
    "silence-keyspace-short": (silence.briefly_on_keyspace, (network.missing,)),
    "silence-etcd": (silence.on_etcd, SILENCE),
    "silence-etcd-short": (silence.briefly_on_etcd, SILENCE),
}
"""The scenarios that move their process into namespaces. Each run gets a process, and several can run at once."""
SCENARIOS: dict[str, tuple[Scenario, Sequence[Need]]] = {
    "etcd-away": (actors.etcd_away, ACTORS),
    "node-cut-off": (actors.node_cut_off, ACTORS),
    "node-paused": (actors.node_paused, ACTORS),
    "storm": (actors.storm, ACTORS),
    "circle": (actors.circle, ACTORS),
    "flipped-raft-log": (raft.flipped_raft_log, ()),
    "stale-reads": (raft.stale_reads, ()),
    "slow-disks": (raft.slow_disks, ()),
    "slow-links": (raft.slow_links, (network.missing,)),
    "snapshots": (raft.snapshots, ()),
    "flipped-transaction-log": (transactions.flipped_transaction_log, ()),
    "clock-set": (transactions.clock_set, ()),
    "contention": (transactions.contention, ()),
    "wallets-sqlite": (wallets.on_sqlite, ()),
    "wallets-keyspace": (wallets.on_keyspace, ()),
    "wallets-etcd": (wallets.on_etcd, (no_etcd,)),
    "wallets-postgres": (wallets.on_postgres, (missing_postgres,)),
    "wallets-failover": (wallets.on_postgres_failover, (missing_postgres,)),
    "wallets-overload": (wallet_overload.on_keyspace, ()),
    "wallets-overload-postgres": (wallet_overload.on_postgres, (missing_postgres,)),
    "wallets-outages": (wallet_outages.overlapping, (missing_postgres,)),
    "wallets-outages-short": (wallet_outages.each_once, (missing_postgres,)),
    **ISOLATED,
}


def main() -> int:
    """Return 0 if all scenarios pass. Those with missing prerequisites are skipped."""
    parser = argparse.ArgumentParser(prog="chaos", description=__doc__)
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=f"{', '.join(SCENARIOS)} (all)")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--loop", choices=("asyncio", "trio"), action="append", help="only this event loop")
    parser.add_argument("--fault", choices=silence.FAULTS, action="append", help="only this fault, in silence-*")
    parser.add_argument("--jobs", type=int, default=1, help="concurrent runs of silence-*")
    options = parser.parse_args()
    if unknown := set(options.scenarios) - SCENARIOS.keys():
        parser.error(f"unknown scenario {', '.join(sorted(unknown))}; choose from {', '.join(SCENARIOS)}")
    good, isolated = True, []
    for name in options.scenarios or SCENARIOS:
        scenario, needs = SCENARIOS[name]
        if missing := [lack for need in needs if (lack := need())]:
            print(f"{name}: skipped, missing {' and '.join(missing)}", flush=True)
            continue
        for backend in options.loop or ("asyncio", "trio"):
            if name in ISOLATED:
                isolated.append((name, scenario, backend, options.seed, tuple(options.fault or ())))
            else:
                good = run(name, scenario, backend, options.seed) and good
    if isolated:
        with ProcessPoolExecutor(options.jobs, max_tasks_per_child=1) as pool:
            runs = [pool.submit(run, *arguments) for arguments in isolated]
        good = all(one.result() for one in runs) and good
    return 0 if good else 1


def run(name: str, scenario: Scenario, backend: str, seed: int, faults: tuple[str, ...] = ()) -> bool:
    """Run one scenario, print its result, and return whether it passed."""
    began = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="orbit-chaos-", ignore_cleanup_errors=True) as directory:
        try:
            outcome = anyio.run(scenario, Trial(backend, Path(directory), seed, faults), backend=backend)
        except Exception as error:  # noqa: BLE001 - what breaks down or hangs is wrong, and the others go on
            outcome = Outcome("broke off", [_told(error)])
    took, wrong = time.monotonic() - began, outcome.wrong
    print(f"{name}, {backend}: {outcome.done}; {len(wrong)} wrong; {took:.0f} s", flush=True)
    for line in wrong[:SHOWN]:
        print(f"    {line}", flush=True)
    return not wrong


def _told(error: BaseException) -> str:
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return f"{type(error).__name__}: {error}"
