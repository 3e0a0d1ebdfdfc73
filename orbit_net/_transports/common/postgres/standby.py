"""The rule that a write counts only once the synchronous standby has it.

A commit can succeed without the standby in two ways. With ``synchronous_commit`` below ``on``, it does not wait for the
standby's disk. And if its wait is cancelled, the server reports success with a warning, which ``client_min_messages``
can hide. So each session overrides both settings, and checks the notices after each commit.

A row that is only read may be from such a commit, or from one whose backend was terminated. The WAL is replicated in
order, so a later write that is confirmed proves that the standby has that row too.
"""

from __future__ import annotations

from collections import deque
from typing import Final, TypeAlias

Notices: TypeAlias = deque[dict[bytes, bytes]]
"""The latest notices of a connection, each by the codes of its fields."""

IS_STANDBY: Final = "the server is a standby, whose data may be outdated: connect to the primary"
NOT_CONFIRMED: Final = "the wait for the synchronous standby timed out or was cancelled"

LEVEL: Final = "CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END"
"""SQL for the value of ``synchronous_commit`` to use."""
HAS_STANDBY: Final = "current_setting('synchronous_standby_names') <> ''"
IS_UNSAFE: Final = f"""({HAS_STANDBY} AND (
    current_setting('synchronous_commit') NOT IN ('on', 'remote_apply')
    OR current_setting('client_min_messages') = 'error'
))"""
"""SQL for whether a commit that overrides neither setting may succeed without the standby, and not show that."""


def overrides(level: str, scope: str) -> str:
    """Return the statements that override both settings. ``level`` is :data:`LEVEL`, ``scope`` LOCAL or SESSION."""
    return f"SET {scope} synchronous_commit = {level}; SET {scope} client_min_messages = warning"


def was_cancelled(notices: Notices) -> bool:
    """Return whether a notice reports a cancelled wait. The name of its routine is not translated."""
    return bool(notices) and any(notice.get(b"R") == b"SyncRepWaitForLSN" for notice in notices)
