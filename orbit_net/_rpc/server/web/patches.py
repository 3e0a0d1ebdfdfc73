"""Parses a JSON merge patch for the OpenAPI document, given to ``orbit-net gen`` or in a node's configuration."""

from __future__ import annotations

import json
from typing import Any


def parse_patch(text: str | bytes) -> dict[str, Any]:
    """Return the patch. Raises :class:`ValueError`, whose message continues a sentence that starts with the file."""
    try:
        patch = json.loads(text)
        json.dumps(patch, allow_nan=False, ensure_ascii=False).encode()  # loads() accepts NaN and unpaired surrogates
    except json.JSONDecodeError as error:
        found = repr(rest[:20]) if (rest := error.doc[error.pos :]) else "the end of the file"
        raise ValueError(
            f"cannot be read as JSON, which has no comments or trailing commas: {error}, at {found}"
        ) from error
    except (ValueError, RecursionError) as error:
        raise ValueError(f"cannot be read as JSON: {error}") from error
    if not isinstance(patch, dict):
        raise ValueError("must contain a JSON object")
    return patch
