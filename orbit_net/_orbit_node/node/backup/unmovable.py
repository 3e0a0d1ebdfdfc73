"""Refuses a backup for the other kind of node if it has more than actors, which a restore would lose."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Collection

_SHOWN: Final = 5


def check_only_actors(
    target: str,
    *,
    participants: Collection[str],
    has_machine: bool,
    other_keys: int,
    pairs: Collection[str] = (),
) -> None:
    """Raise :class:`ConfigurationError`, with each thing that cannot move.

    Args:
        target: The kind of node that is restored, for the message.
        participants: The types of participants that have states.
        has_machine: Whether a state machine has data. An empty ``KeyValueStore`` has none.
        other_keys: The number of idempotency keys that are not those of actors.
        pairs: The program's keys in the key space.
    """
    found = []
    if participants:
        found.append(f"the states of participants ({_some(participants)})")
    if has_machine:
        found.append("the data of a key-value store or another state machine")
    if pairs:
        found.append(f"other keys in the key-value store ({_some(pairs)})")
    if other_keys:
        found.append(f"idempotency keys of transactions or Raft commands ({other_keys:,})")
    if found:
        raise ConfigurationError(
            f"cannot restore the backup into {target}: only actors move between the kinds of node, and it also has "
            f"{', and '.join(found)}. Nothing was changed. To move the actors alone, without their idempotency keys, "
            "use 'orbit-net state export' and 'state import'"
        )


def _some(names: Collection[str]) -> str:
    text = ", ".join(sorted(names)[:_SHOWN])
    return text if len(names) <= _SHOWN else f"{text} and {len(names) - _SHOWN:,} more"
