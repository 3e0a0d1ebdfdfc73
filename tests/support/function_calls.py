"""Records the Python functions that a block calls, for tests that limit the cost of an operation."""

import gc
import sys
from contextlib import contextmanager

__all__ = ["recorded_calls"]


@contextmanager
def recorded_calls():
    """Yield a list that receives the code object of each Python function that the block enters or resumes.

    The garbage collector is off in the block, because it would run the finalizers of earlier tests' objects there.
    An async test also needs the ``exact_counts`` fixture.
    """
    codes = []

    def record(frame, event, _):
        if event == "call":
            codes.append(frame.f_code)

    was_collecting = gc.isenabled()
    gc.disable()
    sys.setprofile(record)
    try:
        yield codes
    finally:
        sys.setprofile(None)
        if was_collecting:
            gc.enable()
