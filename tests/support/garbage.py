"""Detection of reference cycles."""

import gc
from contextlib import contextmanager


@contextmanager
def no_cycles(below):
    """Expect fewer than ``below`` objects to be left to the collector by this block, in which it does not run."""
    gc.collect()
    gc.disable()
    try:
        yield
        found = gc.collect()
    finally:
        gc.enable()
    assert found < below, f"{found} objects were in cycles"
