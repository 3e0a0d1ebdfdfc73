"""The system that the tests run on."""

import ctypes
import signal
import sys

WINDOWS = sys.platform == "win32"
WINE = WINDOWS and hasattr(ctypes.windll.ntdll, "wine_get_version")

SPARE_SIGNAL = signal.SIGBREAK if WINDOWS else signal.SIGUSR1
"""A signal that neither pytest nor an event loop handles."""
