"""Given deployments of the class of ``release_history``, which any release since 0.4.0 can make.

Run as a program, this module reads ``[records, designs]`` from its standard input, and prints the result of
:func:`deploy` with the orbit_net that it finds.
"""

import json
import logging
import sys

import anyio

from support.release_history import FACTOR, ActorCluster, actor_class, new_history, records_of, store_of, values_of

AMOUNT = 7
"""The amount of the actor ``idle``."""


def _three_versions(step, unit):
    first = new_history("")["design"]
    second = first | {"type": "Decimal", "unit": unit, "steps": [step]}
    return first, second, second | {"extras": ["flag"], "steps": [step, ["fill", "flag"]]}


CONVERTED = _three_versions(["convert", "amount", "amount", "Decimal"], FACTOR)
"""Version 2 turns an int into a Decimal of another unit."""


async def deploy(records, designs):
    """Start each design in turn, and return the records, and the values of the actor ``idle`` or its error.

    In an empty store, the first class saves that actor.
    """
    store, found = store_of(records), None
    for design in designs:
        kind, is_empty = actor_class(design), not store.records
        async with ActorCluster([kind], store=store) as cluster:
            if is_empty:
                await cluster.actor(kind, "idle").put(AMOUNT, "")
            found = await values_of(cluster.actor(kind, "idle"))
    return records_of(store), found


if __name__ == "__main__":
    logging.disable()
    json.dump(anyio.run(deploy, *json.load(sys.stdin)), sys.stdout)
