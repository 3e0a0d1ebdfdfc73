"""Seeding of the library's default random generators: jitter, election timeouts and load-balancer picks.

IDs, nonces and other processes still use system randomness.
"""

import os
import sys
from random import Random

__all__ = ["FIXED_SEED", "SEED", "seed_randomness"]

SEED = os.environ.get("TEST_ORBIT_NET_SEED", "0")
"""Of the whole run; ``make flaky`` has another one for each."""
FIXED_SEED = "0"
"""Of tests that bound a statistic, such as goodput. Any useful bound is missed by some random inputs."""


def seed_randomness(monkeypatch, name, run_seed=SEED):
    """Seed the library's default random generators from ``run_seed`` and ``name``."""
    source, seed = Random(f"{run_seed} {name}"), Random.seed

    def seeded(random, a=None, version=2):
        # The caller is Random.__init__. Others keep what they ask for: hypothesis when it searches, names of files.
        if a is None and sys._getframe(2).f_globals.get("__name__", "").startswith("orbit_net."):
            a = source.getrandbits(64)
        seed(random, a, version)

    monkeypatch.setattr("orbit_net._rpc.client.channel._RANDOM", source)
    monkeypatch.setattr(Random, "seed", seeded)
