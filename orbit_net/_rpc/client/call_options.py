"""What a call may be given beside its request."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypedDict

from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from grpclib.metadata import Deadline

    from orbit_net._base.validation import Timeout
    from orbit_net._rpc.client.config.retry_policy import RetryPolicy
    from orbit_net._rpc.http2.metadata import MetadataLike


@set_module("orbit_net.client")
class CallOptions(TypedDict, total=False):
    """The keyword arguments of :class:`~orbit_net.client.Stub`, of its ``having()``, and of each method of a stub.

    What a method is not given, or is given as None, is as the stub says.
    """

    timeout: Timeout
    """The call ends after that time, in seconds or as a timedelta; with 0 or less nothing is sent."""
    deadline: Deadline | None
    """The call ends then; with ``timeout`` too, by the earlier of the two."""
    metadata: MetadataLike | None
    """Sent with the request: text, or bytes under keys that end in ``-bin``."""
    compression: str | None
    """"gzip", "deflate", or "identity" for none."""
    wait_for_ready: bool | None
    """Whether to wait instead of fail while no connection can be made; None leaves it to the service config."""
    retry: bool | RetryPolicy
    """False makes one attempt; a policy replaces that of the service config."""
    hash_key: str | bytes | None
    """Calls of one key go to one server, if the channel balances by :class:`~orbit_net.client.RingHash`."""
