"""A server interceptor that checks requests against their ``buf.validate`` rules, with protovalidate.

The check covers ``_pb2`` messages, and grpcio-style ``Servicers`` in a native server.

The details hold the first 2 KiB of violations, so that they fit in the trailers. The status message names the first
field and rule, counts the others, and contains no values. A request over 4 KiB reports only its first violation,
because each costs time and memory.
"""

from __future__ import annotations

import json
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.public import set_module
from orbit_net._base.validation import invalid_argument
from orbit_net._rpc.codec.codec import MessageCodec, decode_failure
from orbit_net._rpc.codec.foreign import foreign_name
from orbit_net.errors import ConfigurationError, DecodeError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Sequence

    from orbit_net._rpc.server.call import ServerStream

_MAX_DETAILS: Final = 2048
"""Bytes of violations. They are sent in two forms and in base64, and most clients accept 8 KiB of trailers."""
_FAIL_FAST: Final = 4096
"""Larger requests stop at their first violation: 100 kB can hold 100,000, which took 2.4 s and 400 MB to collect."""


@set_module("orbit_net.interceptors")
class Validation:
    """A server interceptor that checks each request message against the ``buf.validate`` rules in its proto.

    An invalid message ends the call with INVALID_ARGUMENT. The details are a ``buf.validate.Violations`` and a
    :class:`~orbit_net.details.BadRequest`, with as many violations as fit in 2 KiB, or the first one if the message is
    larger than 4 KiB.

    If a message has no descriptor or a rule is broken, the call fails with UNKNOWN and the cause is logged.
    ``exempt`` lists paths (``/package.Service/Method``) that are not checked.

    Raises :class:`~orbit_net.errors.ConfigurationError` unless ``protobuf`` and ``protovalidate`` 2 are installed. The
    latter has compiled code, so no extra installs it.
    """

    _side = "server"

    def __init__(self, *, exempt: Collection[str] = ()) -> None:
        from orbit_net import details  # noqa: PLC0415 - only servers that validate load these
        from orbit_net._rpc.codec.google import bridge  # noqa: PLC0415

        self._exempt = frozenset(exempt)
        if isinstance(exempt, str) or not all(str(path).startswith("/") for path in self._exempt):
            raise invalid_argument("exempt", exempt, "a list of paths like '/package.Service/Method'")
        try:
            import_module("google.protobuf.message_factory")
            self._library = import_module("protovalidate")
            self._violations = self._library.ViolationsPb
        except (ImportError, AttributeError) as error:
            raise ConfigurationError(f"Validation needs pip install 'protovalidate>=2' protobuf: {error}") from error
        self._bridge, self._details = bridge, details
        # One for each class: a validator caches rules by name, which two versions of a proto share.
        self._validators: dict[type, Any] = {}

    async def __call__(
        self, call: ServerStream[Any, Any], proceed: Callable[[ServerStream[Any, Any]], Awaitable[None]], /
    ) -> None:
        """Continue the call, and check each request when the handler receives it."""
        if not hasattr(call, "abort"):
            raise ConfigurationError("Validation is an interceptor for servers, not for channels")

        async def check(request: Any) -> Any:
            if violations := self._check(self._readable(call, request), call.message_size):
                text, details = self._describe(violations)
                if isinstance(request, bytes):  # the grpcio adapter would send the status without its details
                    await call._call_state.finish_with_status(Status.INVALID_ARGUMENT, text, details)
                call.abort(Status.INVALID_ARGUMENT, text, details)
            return request

        if call.method not in self._exempt and not _is_bundled(call._call_state.request_type):
            call.on_receive(check)
        await proceed(call)

    def _readable(self, call: ServerStream[Any, Any], request: Any) -> Any:
        """Return a request as a message that protovalidate accepts."""
        bridge = self._bridge
        try:
            if isinstance(request, bytes):  # a grpcio servicer deserializes it later
                return MessageCodec().decode(request, bridge.class_of(bridge.descriptor_of(call).input_type))
            return request if foreign_name(type(request)) else bridge.to_google(request)
        except DecodeError as error:
            raise call._call_state.unreadable(*decode_failure("the request message", error)) from error

    def _check(self, message: Any, size: int) -> Sequence[Any]:
        cls = type(message)
        validator = self._validators.get(cls) or self._validators.setdefault(cls, self._library.Validator())
        try:
            violations: Sequence[Any] = validator.collect_violations(message, fail_fast=size > _FAIL_FAST)
        except self._library.EvaluationError:  # its text may quote the request, and would be logged
            text = f"failed to evaluate a rule of {foreign_name(cls)}; protovalidate.validate() gives the reason"
            raise RuntimeError(text) from None
        return violations

    def _describe(self, violations: Sequence[Any]) -> tuple[str, list[Any]]:
        """Return the status message and the details."""
        sent, size = [], 0
        for violation in violations:
            size += len(violation.proto.to_binary())
            if size > _MAX_DETAILS:
                break
            sent.append(violation.proto)
        new_field = self._details.BadRequestFieldViolation
        fields = [new_field(field=_path(one), description=one.message, reason=one.rule_id) for one in sent]
        # Logs and spans record this text. So it omits map keys and the rule's message, which may quote the request.
        first = violations[0].proto
        text = f"invalid request: {_path(first, keys=False) or 'it':.200} violates {first.rule_id or 'a rule':.200}"
        if len(violations) > 1:
            text += f" (and {len(violations) - 1} more)"
        return text, [self._violations(violations=sent), self._details.BadRequest(field_violations=fields)]


def _is_bundled(cls: Any) -> bool:
    """Whether a class is one of the library's own messages, such as those between nodes. They have no rules."""
    # The module of a class that google.protobuf has built at run time is arbitrary.
    return not hasattr(cls, "DESCRIPTOR") and str(getattr(cls, "__module__", "")).startswith("orbit_net.")


def _path(violation: Any, *, keys: bool = True) -> str:
    """Return the path of a violation's field, such as ``items[0].name``. It is empty for a rule of the request."""
    return ".".join(
        one.field_name + (f"[{json.dumps(one.subscript.value, ensure_ascii=False)}]" if keys and one.subscript else "")
        for one in (() if violation.field is None else violation.field.elements)
    )
