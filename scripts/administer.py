"""Mix an OrbitNode's procedures with kills, under load: ``python scripts/administer.py --seed 7 --seconds 300``."""

import argparse
import random
import shutil
import tempfile
from pathlib import Path

import anyio
from administration.random_run import run

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000), help="chooses procedures and victims")
    parser.add_argument("--seconds", type=float, default=60, help="minimum duration for each directory")
    parser.add_argument("--directory", choices=("static", "raft"), action="append", help="default: both")
    options = parser.parse_args()
    for directory in options.directory or ("static", "raft"):
        folder = Path(tempfile.mkdtemp(prefix="orbit-administer-"))
        print(f"seed {options.seed}, {directory} directory; a failure leaves the logs in {folder}", flush=True)
        done = anyio.run(run, folder, directory, options.seed, options.seconds)
        print("passed:", ", ".join(f"{name} {count}" for name, count in sorted(done.items())), flush=True)
        shutil.rmtree(folder)
