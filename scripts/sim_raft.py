"""Simulate Raft clusters (docs/internals/simulation.md): ``python scripts/sim_raft.py --seed 1 --steps 1000000``."""

import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]

if __name__ == "__main__":
    sys.path[:0] = [str(ROOT), str(ROOT / "tests")]
    from support.simulation.raft.run import main

    sys.exit(main())
