"""A server interceptor that authenticates calls by bearer token (RFC 6750 §2.1)."""

from __future__ import annotations

import logging
import re
from contextvars import ContextVar
from enum import Enum
from functools import partial
from inspect import isawaitable, iscoroutine
from typing import TYPE_CHECKING, Any, Final, NamedTuple, NoReturn

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.contracts import discard, is_pending
from orbit_net._base.public import set_module
from orbit_net._base.validation import invalid_argument, several
from orbit_net._rpc.call_variables import FORWARDED, caller_identity, handled_call
from orbit_net._rpc.interceptors.bearer import is_token
from orbit_net.errors import LocalProtocolError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Sequence

    from orbit_net._rpc.http2.metadata import Metadata
    from orbit_net._rpc.server.call import ServerStream


_log: Final = logging.getLogger("orbit_net.interceptor")
_METHOD_PATH: Final = re.compile(r"/[^*]+/[^/*]+")
_STATUS_TYPES: Final = frozenset({"Status", "StatusCode", "HTTPStatus"})
"""The status classes of grpclib, googleapis, grpcio and :mod:`http`. By name, because some are not installed."""


class Authenticated(NamedTuple):
    """The record that :class:`BearerAuthentication` has admitted ``call``.

    ``verify`` checks the call's token again, and returns its identity or raises :class:`grpclib.GRPCError`. A stream
    that outlives its token needs it.
    """

    call: object
    verify: Callable[[], Awaitable[Any]]

    def __repr__(self) -> str:
        return "<Authenticated>"


_authenticated: Final[ContextVar[Authenticated | None]] = ContextVar("orbit_net_authenticated", default=None)


def current_authentication() -> Authenticated | None:
    """Return how the current call was admitted, or None if not by a bearer token."""
    found = _authenticated.get()
    # A server that is opened in a handler inherits that handler's variables.
    return found if found is not None and found.call is handled_call.get() else None


def current_identity() -> Any:
    """Return the caller's identity, as :class:`BearerAuthentication`'s ``verify`` returned it for the current call.

    On a node with ``authenticate``, the identity of a peer is its ``NodeId``. Raises :class:`LocalProtocolError`
    outside an authenticated call, and in an actor's turn that another node has sent on behalf of its caller.
    """
    identity = caller_identity.get()
    if identity is None:
        raise LocalProtocolError("current_identity() needs a call that BearerAuthentication has verified")
    if identity is FORWARDED:
        raise LocalProtocolError(
            "current_identity() does not know the caller of this turn, because another node has sent the invocation: "
            "pass the user to the actor as an argument"
        )
    return identity


@set_module("orbit_net.interceptors")
class BearerAuthentication:
    """A server interceptor that rejects calls without a valid bearer token.

    ``verify`` is an async function that takes the token and returns the caller's identity, which handlers get from
    :func:`current_identity`, or a false value to reject the token. A call with a missing or rejected token fails with
    UNAUTHENTICATED, always with the same message. So does a call for which ``verify`` raises, and only the exception's
    type is logged; but a :class:`grpclib.GRPCError` from ``verify`` becomes the call's status. ``exempt`` lists paths
    (``/package.Service/Method``) that need no token. An unauthenticated client can still discover which methods exist,
    unless :class:`~orbit_net.server.ServerSettings` hides them.

    These results reject the token too, and log an error: an exception or a failing status, also in a tuple; a plain
    tuple that starts with False; and a pair of False or None and a text. A text alone is an identity.

    A stream of actor invocations is verified again before an invocation once 10 s have passed. Any other call is
    verified once.

    The token is removed from the metadata that handlers see, and never appears in errors or logs.
    """

    _side = "server"

    def __init__(self, verify: Callable[[str], Awaitable[Any]], *, exempt: Collection[str] = ()) -> None:
        if not callable(verify):
            raise invalid_argument("verify", verify, "an async function that is given the token", secret=True)
        self._verify = verify
        self._exempt = frozenset(several(exempt))
        for path in self._exempt:
            if not _METHOD_PATH.fullmatch(str(path)):
                _log.warning("exempt has no effect for %r: it takes paths such as '/package.Service/Method'", path)

    async def __call__(
        self, call: ServerStream[Any, Any], proceed: Callable[[ServerStream[Any, Any]], Awaitable[None]], /
    ) -> None:
        """Verify the call's token, and continue the call."""
        # Taken out for exempt methods too: a handler that logs its metadata must not log a token that was sent anyway.
        token = _take_token(call.metadata)
        if call.method not in self._exempt:
            if token is None:
                _refuse()
            verify = partial(self._identity_of, call.method, token)
            caller_identity.set(await verify())
            _authenticated.set(Authenticated(handled_call.get(), verify))
        await proceed(call)

    async def _identity_of(self, method: str, token: str) -> Any:
        identity = await self._ask(token, method)
        if not identity:
            _refuse()
        return identity

    async def _ask(self, token: str, method: str) -> Any:
        try:
            pending: Any = self._verify(token)
            try:
                identity = await pending
            except TypeError:
                if isawaitable(pending):
                    raise
                return _misused(method, "verify must be 'async def'")
            if is_pending(identity) and not await _awaits_to_itself(identity):
                discard(identity)
                return _misused(method, f"verify returned a {type(identity).__name__}; an 'await' is missing in it")
            if type(identity) is not str and _is_denial(identity):
                return _misused(method, f"verify returned a {type(identity).__name__}; to reject a token, return None")
        except GRPCError:
            raise
        except Exception as error:  # noqa: BLE001 - any failure denies access
            # Not its text or its trace: either may show the token.
            _log.error("the verification of a token for %s failed with %s", method, type(error).__name__)
            return None
        return identity

    def __repr__(self) -> str:
        return f"<BearerAuthentication, {len(self._exempt)} methods exempt>"


def _is_denial(result: Any) -> bool:
    """Return whether a result of ``verify`` is an error, a tuple with one, or has the form ``(False, reason)``."""
    if type(result) in (tuple, list) and _starts_with_no(result):
        return True
    # Not isinstance(), which evaluates a lazy proxy.
    if issubclass(type(result), tuple):
        return any(map(_is_error, result))
    return _is_error(result)


def _starts_with_no(result: Sequence[object]) -> bool:
    if len(result) == 2 and type(result[1]) is str:
        return result[0] is False or result[0] is None
    return type(result) is tuple and len(result) > 0 and result[0] is False


def _is_error(value: Any) -> bool:
    """Return whether a value is an exception, its class, or a failing status."""
    kind = type(value)
    if issubclass(value if issubclass(kind, type) else kind, BaseException):
        return True
    return kind.__name__ in _STATUS_TYPES and _is_failing(value)


def _is_failing(status: Any) -> bool:
    package = type(status).__module__.partition(".")[0]
    if package == "http":
        return bool(status >= 400)
    if isinstance(status, Enum):  # an application's own Status.ACTIVE is no gRPC status
        return package in ("grpc", "grpclib", "orbit_net") and status.name != "OK"
    code = getattr(status, "code", 0)
    if hasattr(status, "SerializeToString"):  # google.rpc.Status
        return hasattr(status, "details") and bool(code)
    return isinstance(code, Enum) and _is_failing(code)


def _misused(method: str, fault: str) -> Any:
    """Log an error in the use of ``verify``, and return the identity that rejects the token."""
    _log.error("the verification of a token for %s failed: %s", method, fault)
    return None


async def _awaits_to_itself(identity: Any) -> bool:
    """Return whether an awaitable is already its own result, as the model objects of some ORMs are."""
    return isawaitable(identity) and not iscoroutine(identity) and await identity is identity


def _take_token(metadata: Metadata) -> str | None:
    """Remove the credentials and return the token; None unless there is exactly one, and well formed."""
    values = metadata.popall("authorization", [])
    # With two, a proxy may have checked the other one.
    if len(values) != 1:
        return None
    scheme, _, token = str(values[0]).partition(" ")
    token = token.lstrip(" ")
    # The name of a scheme has no case (RFC 9110 §11.1); the token has.
    return token if scheme.lower() == "bearer" and is_token(token) else None


def _refuse() -> NoReturn:
    # The same message for a missing, malformed or rejected token, so that it reveals nothing.
    raise GRPCError(Status.UNAUTHENTICATED, "this method needs a valid bearer token")
