"""The operating system, for code that differs on Windows."""

import sys
from typing import Final

WINDOWS: Final[bool] = sys.platform == "win32"
"""Unlike with a test of ``sys.platform``, type checkers check both branches on every system."""
