"""Protobuf converters for the messages that carry actor invocations between nodes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._base.public import set_module
from orbit_net._transports.common.model.convert import (
    AddressableReferenceConverter,
    NodeIdConverter,
    built,
    number_of,
    required,
)
from orbit_net._transports.common.model.message import (
    MAX_CALLERS,
    MAX_DECLINED,
    MAX_HOPS,
    ClassifiedFailure,
    CodedFailure,
    DurableInvocation,
    Failure,
    InfoRequest,
    InfoResponse,
    Invocation,
    InvocationFailure,
    InvocationReason,
    InvocationValue,
    Message,
    RoutedUnicast,
    Unicast,
    context_of,
)
from orbit_net.errors import DecodeError
from orbit_net.proto.orbit.shared import (
    ConnectionInfoRequestProto,
    ConnectionInfoResponseProto,
    ErrorProto,
    InvocationReasonProto,
    InvocationRequestProto,
    InvocationResponseErrorProto,
    InvocationResponseProto,
    MessageContentProto,
    MessageProto,
    MessageTargetProto,
    MessageTargetProtoRoutedUnicast,
    MessageTargetProtoUnicast,
)
from orbit_net.status import Status

if TYPE_CHECKING:
    from orbit_net._transports.common.model.message import Content, Target


@set_module("orbit_net.model")
class InvocationReasonConverter:
    """Converts :class:`InvocationReason` to and from ``InvocationReasonProto``."""

    @staticmethod
    def to_proto(reason: InvocationReason) -> InvocationReasonProto:
        """Encode the reason (new or rerouted) of an actor invocation."""
        return InvocationReasonProto(int(reason))

    @staticmethod
    def from_proto(message: InvocationReasonProto) -> InvocationReason:
        """Decode the reason (new or rerouted) of an actor invocation. An unknown value is an error."""
        return number_of(InvocationReason, "InvocationReasonProto", message)


_FIRST_DELIVERY = InvocationReason.INVOCATION
_FIRST_DELIVERY_PROTO = InvocationReasonConverter.to_proto(_FIRST_DELIVERY)


@set_module("orbit_net.model")
class InvocationConverter:
    """Converts :class:`Invocation` to and from ``InvocationRequestProto``."""

    @staticmethod
    def to_proto(invocation: Invocation) -> InvocationRequestProto:
        """Encode an actor invocation."""
        reference = AddressableReferenceConverter.to_proto(invocation.reference)
        is_plain = type(invocation) is Invocation and invocation.reason is _FIRST_DELIVERY
        if is_plain and not (invocation.callers or invocation.declined or invocation.context):
            # Hot path: no keywords, no lookup of the enum and no empty loops.
            return InvocationRequestProto(reference, invocation.method, invocation.arguments, _FIRST_DELIVERY_PROTO)
        return InvocationRequestProto(
            reference=reference,
            method=invocation.method,
            arguments=invocation.arguments,
            reason=InvocationReasonConverter.to_proto(invocation.reason),
            callers=[AddressableReferenceConverter.to_proto(caller) for caller in invocation.callers],
            declined=[NodeIdConverter.to_proto(node) for node in invocation.declined],
            context=dict(invocation.context),
            durable=invocation.header if isinstance(invocation, DurableInvocation) else "",
        )

    @staticmethod
    def from_proto(message: InvocationRequestProto) -> Invocation:
        """Decode an actor invocation. Its arguments stay unparsed JSON text."""
        field = "InvocationRequestProto.reference"
        reference = required(field, AddressableReferenceConverter.from_proto, message.reference)
        reason = required("InvocationRequestProto.reason", InvocationReasonConverter.from_proto, message.reason)
        if not message.method:
            raise DecodeError("InvocationRequestProto.method: it is empty")
        context = context_of(message.context.items()) if message.context else ()
        if not (message.callers or message.declined or message.durable):
            return Invocation(reference, message.method, message.arguments, reason, context=context)
        callers = tuple(
            required(f"InvocationRequestProto.callers[{index}]", AddressableReferenceConverter.from_proto, caller)
            for index, caller in enumerate(message.callers[: MAX_CALLERS + 1])
        )
        declined = tuple(
            required(f"InvocationRequestProto.declined[{index}]", NodeIdConverter.from_proto, node)
            for index, node in enumerate(message.declined[: MAX_DECLINED + 1])
        )
        field = "InvocationRequestProto.callers" if len(callers) > MAX_CALLERS else "InvocationRequestProto.declined"
        given = reference, message.method, message.arguments, reason, callers, declined
        invocation = built(field, lambda: Invocation(*given, context=context))
        return DurableInvocation.of(invocation, message.durable) if message.durable else invocation


@set_module("orbit_net.model")
class MessageTargetConverter:
    """Converts a message :data:`Target` to and from ``MessageTargetProto``."""

    @staticmethod
    def to_proto(target: Target) -> MessageTargetProto:
        """Encode the destination of a node-to-node message."""
        if isinstance(target, Unicast):
            unicast = MessageTargetProtoUnicast(target=NodeIdConverter.to_proto(target.target))
            return MessageTargetProto(unicast_target=unicast)
        hops = [NodeIdConverter.to_proto(hop) for hop in target.targets]
        return MessageTargetProto(routed_unicast_target=MessageTargetProtoRoutedUnicast(target=hops))

    @staticmethod
    def from_proto(message: MessageTargetProto) -> Target:
        """Decode the destination of a node-to-node message."""
        unicast, routed = message.unicast_target, message.routed_unicast_target
        if unicast is not None:
            field = "MessageTargetProto.unicast_target.target"
            return Unicast(required(field, NodeIdConverter.from_proto, unicast.target))
        if routed is not None:
            field = "MessageTargetProto.routed_unicast_target.target"
            if len(routed.target) > MAX_HOPS:
                raise DecodeError(f"{field}: it has {len(routed.target)} nodes; at most {MAX_HOPS} are allowed")
            hops = tuple(
                required(f"{field}[{index}]", NodeIdConverter.from_proto, hop)
                for index, hop in enumerate(routed.target)
            )
            return built(field, lambda: RoutedUnicast(hops))
        raise DecodeError("MessageTargetProto.target: no field of the oneof is set")


@set_module("orbit_net.model")
class MessageContentConverter:
    """Converts message :data:`Content` to and from ``MessageContentProto``."""

    @staticmethod
    def to_proto(content: Content) -> MessageContentProto:
        """Encode the payload of a node-to-node message."""
        match content:
            case Invocation():
                return MessageContentProto(invocation_request=InvocationConverter.to_proto(content))
            case InvocationValue(value):
                return MessageContentProto(invocation_response=InvocationResponseProto(value=value))
            case InvocationFailure(description, platform):
                error = InvocationResponseErrorProto(description=description, platform=platform)
                if isinstance(content, ClassifiedFailure):
                    error.classes = content.classes
                    error.reason = content.reason
                return MessageContentProto(invocation_response_error=error)
            case Failure(description, full):
                status = Status.RESOURCE_EXHAUSTED.value if full else 0
                rejection = ErrorProto(description=description, status=status)
                if isinstance(content, CodedFailure):
                    rejection.reason = content.reason
                    rejection.node = content.node
                return MessageContentProto(error=rejection)
            case InfoRequest():
                return MessageContentProto(info_request=ConnectionInfoRequestProto())
            case InfoResponse(node_id):
                response = ConnectionInfoResponseProto(node_id=NodeIdConverter.to_proto(node_id))
                return MessageContentProto(info_response=response)

    @staticmethod
    def from_proto(message: MessageContentProto) -> Content:
        """Decode the payload of a node-to-node message."""
        name = "MessageContentProto"
        if message.invocation_request is not None:
            field = f"{name}.invocation_request"
            return required(field, InvocationConverter.from_proto, message.invocation_request)
        if message.invocation_response is not None:
            return InvocationValue(message.invocation_response.value)
        failed = message.invocation_response_error
        if failed is not None:
            if failed.classes or failed.reason:
                return ClassifiedFailure(failed.description, failed.platform, failed.classes, failed.reason)
            return InvocationFailure(failed.description, failed.platform)
        rejection = message.error
        if rejection is not None:
            is_full = rejection.status == Status.RESOURCE_EXHAUSTED.value
            if rejection.reason:
                return CodedFailure(rejection.description, is_full, rejection.reason, rejection.node)
            return Failure(rejection.description, is_full)
        if message.info_request is not None:
            return InfoRequest()
        if message.info_response is not None:
            field = f"{name}.info_response.node_id"
            return InfoResponse(required(field, NodeIdConverter.from_proto, message.info_response.node_id))
        raise DecodeError(f"{name}.content: no field of the oneof is set")


@set_module("orbit_net.model")
class MessageConverter:
    """Converts an actor stream :class:`Message` to and from ``MessageProto``."""

    @staticmethod
    def to_proto(message: Message) -> MessageProto:
        """Encode a node-to-node message."""
        source, target = message.source, message.target
        return MessageProto(
            message_id=message.message_id,
            source=None if source is None else NodeIdConverter.to_proto(source),
            target=None if target is None else MessageTargetConverter.to_proto(target),
            content=MessageContentConverter.to_proto(message.content),
            attempts=message.attempts,
        )

    @staticmethod
    def from_proto(message: MessageProto) -> Message:
        """Decode a node-to-node message. The source and target are optional, and the content is required."""
        source, target = message.source, message.target
        content = required("MessageProto.content", MessageContentConverter.from_proto, message.content)
        origin = None if source is None else required("MessageProto.source", NodeIdConverter.from_proto, source)
        aim = None if target is None else required("MessageProto.target", MessageTargetConverter.from_proto, target)
        return built(
            "MessageProto.attempts", lambda: Message(message.message_id, content, origin, aim, message.attempts)
        )
