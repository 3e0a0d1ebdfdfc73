"""The advice for an actor type that has stored states and no participant, for hosts and for the Raft group."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Collection


def remedy_for_unlisted(actor_types: Collection[str]) -> str:
    """Return the advice for types that have stored states, and that a program does not list."""
    retired = dict.fromkeys(sorted(actor_types))
    return (
        "A type's name is part of its stored states, so if you have renamed a type, restore its name. If you have "
        f"removed it, list it as retired, which keeps its states: add {retired} to participants"
    )
