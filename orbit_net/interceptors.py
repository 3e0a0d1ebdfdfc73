"""Ready-made interceptors. :mod:`orbit_net.interceptor` explains how to write your own.

On a server, list the interceptors in this order, outermost first: :class:`CallLogging`, :class:`DefaultDeadline`,
:class:`BearerAuthentication`, :class:`ConcurrencyLimit`, :class:`Validation`, and then the application's own.
"""

from orbit_net._rpc.interceptors.authentication import BearerAuthentication, current_identity
from orbit_net._rpc.interceptors.bearer import BearerToken
from orbit_net._rpc.interceptors.concurrency import ConcurrencyLimit
from orbit_net._rpc.interceptors.deadline import DefaultDeadline
from orbit_net._rpc.interceptors.logging import CallLogging
from orbit_net._rpc.interceptors.validation import Validation

__all__ = [
    "BearerAuthentication",
    "BearerToken",
    "CallLogging",
    "ConcurrencyLimit",
    "DefaultDeadline",
    "Validation",
    "current_identity",
]
