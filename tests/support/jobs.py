"""The messages of a client that drives ``ConnectionService.OpenStream`` by hand."""

import json

from orbit_net.proto.orbit.shared import (
    AddressableReferenceProto,
    InvocationRequestProto,
    KeyProto,
    MessageContentProto,
    MessageProto,
    NodeIdProto,
)

__all__ = ["job", "outcome_of"]


def job(number, method="run", *arguments, source=None, **fields):
    """Return an invocation with this message ID. ``source`` is the key of a node ID."""
    reference = AddressableReferenceProto(addressable_type="Job", key=KeyProto(string_key=str(number)))
    request = InvocationRequestProto(reference=reference, method=method, arguments=json.dumps(arguments))
    sender = None if source is None else NodeIdProto(key=source, namespace="default")
    content = MessageContentProto(invocation_request=request)
    return MessageProto(message_id=number, source=sender, content=content, **fields)


def outcome_of(reply):
    """Return the parsed result of a reply, or the description of its error."""
    content = reply.content
    if content.invocation_response is not None:
        return json.loads(content.invocation_response.value)
    return (content.invocation_response_error or content.error).description
