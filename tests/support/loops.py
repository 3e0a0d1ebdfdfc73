"""The event loops for socket and lifecycle tests: asyncio, trio and uvloop."""

from importlib.util import find_spec

import pytest

__all__ = ["LOOPS", "NEEDS_UVLOOP", "THREE_LOOPS"]

NEEDS_UVLOOP = [pytest.mark.slow, pytest.mark.skipif(find_spec("uvloop") is None, reason="no uvloop here")]
"""The marks of a case on uvloop, which is compiled."""

LOOPS = ["asyncio", "trio", pytest.param(("asyncio", {"use_uvloop": True}), id="uvloop", marks=NEEDS_UVLOOP)]
"""The ``anyio_backend`` parameter of each loop."""

THREE_LOOPS = pytest.mark.parametrize("anyio_backend", LOOPS)
"""A mark for modules whose tests are all async."""
