"""The names of the rows that transactions have in the group's table. They are stored, as format 1 of its entries."""

from __future__ import annotations

from typing import Final

COMMIT: Final = "commit/"
"""With a UUID: the record of a commit that its hosted participants have not all acknowledged.

If it returns states of replicated actors, a second line has them, for a coordinator that has missed the entry.
"""
STATE: Final = "state/"
TYPE: Final = "type/"


def state_row(actor_type: str, key: str) -> str:
    """Return the row of an actor's state as JSON. An actor in its initial state has none."""
    return f"{STATE}{len(actor_type)}/{actor_type}/{key}"


def type_of_state(row: str) -> str:
    """Return the actor type in a result of :func:`state_row`."""
    length, _, rest = row.removeprefix(STATE).partition("/")
    return rest[: int(length)]


def type_row(actor_type: str) -> str:
    """Return the row that exists once the group has all states of an actor type."""
    return TYPE + actor_type


def moved_row(actor_type: str, host: str) -> str:
    """Return the row that exists once a former host has moved all its states of a type into the group."""
    return f"moved/{len(actor_type)}/{actor_type}/{host}"


def epoch_row(coordinator: str) -> str:
    """Return the row that counts how often the group has aborted a coordinator's undecided transactions."""
    return f"epoch/{coordinator}"
