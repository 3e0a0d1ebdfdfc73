"""Makes the packages under ``scripts`` importable, and provides the PostgreSQL server."""

import sys
from pathlib import Path

from support.state_stores import postgres_server

__all__ = ["postgres_server"]

sys.path.append(str(Path(__file__).resolve().parents[2] / "scripts"))
