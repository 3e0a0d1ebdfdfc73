"""The first statement of each transaction of the state store and the shared log.

Behind a connection pooler, each transaction may run on a different connection, and even on a different server. So
nothing is kept beyond the end of a transaction.
"""

from __future__ import annotations

from typing import Final

from orbit_net._transports.common.postgres.backends import LOCK_CLASS
from orbit_net._transports.common.postgres.standby import LEVEL

SETTINGS: Final = f"""
    SELECT pg_is_in_recovery(), concat(
        set_config('statement_timeout', $1, true),
        set_config('idle_in_transaction_session_timeout', $2, true),
        set_config('lock_timeout', $3, true),
        set_config('synchronous_commit', {LEVEL}, true),
        set_config('client_min_messages', 'warning', true),
        set_config('enable_seqscan', 'off', true),
        set_config('enable_bitmapscan', 'off', true),
        set_config('jit', 'off', true),
        pg_advisory_xact_lock_shared({LOCK_CLASS}, $4))
"""
"""Takes three timeouts in milliseconds and the connection's tag, and returns whether the server is a standby.

The timeouts release the locks of a paused process. Outdated statistics must not cause a scan.
"""
