"""Benchmark a three-node Raft cluster, and etcd if it is installed: ``python scripts/bench_raft.py``."""

import argparse
import sys
from pathlib import Path

sys.path.insert(1, str(Path(__file__).resolve().parents[1]))

import anyio
from clusters.raft.bench import bench

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Proposals a second, latency and CPU of a replicated store.")
    parser.add_argument("--seconds", type=float, default=2.0, help="length of each measurement (default 2)")
    parser.add_argument("--output", type=Path, help="also write the table to its section of this page")
    options = parser.parse_args()
    anyio.run(bench, options.seconds, options.output)
