"""Fetches protobuf descriptors by server reflection: ``grpc.reflection.v1``, falling back to ``v1alpha``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit_net._tools.cli.connection import with_target_hint
from orbit_net._tools.cli.failure import CommandError
from orbit_net.errors import RpcError
from orbit_net.proto.grpc.reflection import v1, v1alpha
from orbit_net.proto.grpc.reflection.v1.services import ServerReflectionStub
from orbit_net.proto.grpc.reflection.v1alpha.services import ServerReflectionStub as AlphaStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net.client import CallOptions, Channel


class ReflectionSource:
    """A descriptor source that queries a server. ``options`` apply to each call."""

    def __init__(self, channel: Channel, options: CallOptions) -> None:
        self._stubs: list[Any] = [ServerReflectionStub(channel, **options), AlphaStub(channel, **options)]

    async def services(self) -> Sequence[str]:
        """Return the names of the server's services."""
        answer = await self._ask(list_services="*")
        return sorted(service.name for service in answer.list_services_response.service)

    async def files_of(self, symbol: str) -> Sequence[bytes]:
        """Return the file that declares a name."""
        return await self._files(file_containing_symbol=symbol)

    async def files_called(self, name: str) -> Sequence[bytes]:
        """Return the file of that name."""
        return await self._files(file_by_filename=name)

    async def _files(self, **question: str) -> Sequence[bytes]:
        answer = await self._ask(**question)
        files: Sequence[bytes] = () if answer is None else answer.file_descriptor_response.file_descriptor_proto
        return files

    async def _ask(self, **question: str) -> Any:
        """Return the response, or None for NOT_FOUND."""
        answer = await self._answer(question)
        failure = answer.error_response
        if failure is not None and failure.error_code != Status.NOT_FOUND.value:
            raise CommandError(f"server reflection failed: {failure.error_message}")
        return None if failure is not None else answer

    async def _answer(self, question: dict[str, str]) -> Any:
        stub = self._stubs[0]
        request = (v1 if isinstance(stub, ServerReflectionStub) else v1alpha).ServerReflectionRequest(**question)
        try:
            async with stub.server_reflection_info([request]) as answers:
                return await anext(aiter(answers))
        except RpcError as error:
            if error.status is not Status.UNIMPLEMENTED:
                raise
            if len(self._stubs) == 1:
                text = "the server does not support reflection: pass --proto or --protoset"
                raise CommandError(with_target_hint(text, error)) from error
        del self._stubs[0]
        return await self._answer(question)
