"""Interceptors for everyday needs; :mod:`orbit_net.interceptor` says how they work and how to write your own.

Those of a server stand in this order, the first one outermost: :class:`CallLogging`, :class:`DefaultDeadline`,
:class:`BearerAuthentication`, :class:`ConcurrencyLimit`, and then those that are about what the handlers do.
"""

from orbit_net._rpc.interceptors.authentication import BearerAuthentication, current_identity
from orbit_net._rpc.interceptors.bearer import BearerToken
from orbit_net._rpc.interceptors.concurrency import ConcurrencyLimit
from orbit_net._rpc.interceptors.deadline import DefaultDeadline
from orbit_net._rpc.interceptors.logging import CallLogging

__all__ = [
    "BearerAuthentication",
    "BearerToken",
    "CallLogging",
    "ConcurrencyLimit",
    "DefaultDeadline",
    "current_identity",
]

__path__: list[str] = []  # so that Python looks for moved submodules
