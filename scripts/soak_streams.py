"""Soak test of long-lived streams: ``python scripts/soak_streams.py --seed 7 --seconds 300 trio/grpcio``.

A server process publishes numbered messages to the subscribers of a client process. They come and go, and a tenth of
them never read. Needs Linux, for the resident memory of the processes.

A process that gets too little CPU falls behind, which shows as late messages. The backlog then raises the server's
memory, and beyond eight messages the server drops readers too. On such a machine, lower ``--rate``.
"""

import argparse
import random
import sys

from soak.run import faults_of, measure, summary

PEERS = ("asyncio", "trio", "grpcio")
PAIRINGS = ("asyncio/asyncio", "trio/trio", "asyncio/grpcio", "grpcio/trio")


def pairing(text):
    server, client = text.split("/")
    if not {server, client} <= {*PEERS}:
        raise ValueError(text)
    return server, client


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    explained = f"SERVER/CLIENT, each one of {', '.join(PEERS)}; default: {' '.join(PAIRINGS)}"
    parser.add_argument("pairings", nargs="*", type=pairing, default=list(map(pairing, PAIRINGS)), help=explained)
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000), help="chooses lifetimes and exits")
    parser.add_argument("--seconds", type=float, default=180, help="duration of each pairing, with its warm-up")
    parser.add_argument("--subscribers", type=int, default=1_000)
    parser.add_argument("--rate", type=float, default=1, help="messages per second to each subscriber")
    options = vars(parser.parse_args())
    failed = False
    for server, client in options.pop("pairings"):
        print(f"seed {options['seed']}, {server} server, {client} client", flush=True)
        result = measure(server, client, **options)
        faults = faults_of(result)
        print(*summary(result), *([f"FAILED: {fault}" for fault in faults] or ["passed"]), sep="\n", flush=True)
        failed = failed or bool(faults)
    sys.exit(failed)
