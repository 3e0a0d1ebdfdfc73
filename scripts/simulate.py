"""Run a simulation (docs/internals/testing.md): ``python scripts/simulate.py NAME [--help]``."""

import sys
from importlib import import_module
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
PACKAGES = {
    "raft": "raft",
    "tx": "transactions",
    "replicas": "replicas",
    "group": "group",
    "calls": "calls",
    "actors": "actors",
}

if __name__ == "__main__":
    if len(sys.argv) < 2 or sys.argv[1] not in PACKAGES:
        sys.exit(f"name a simulation: {', '.join(PACKAGES)}")
    sys.path[:0] = [str(ROOT), str(ROOT / "tests")]
    sys.exit(import_module(f"support.simulation.{PACKAGES[sys.argv[1]]}.run").main(sys.argv[2:]))
