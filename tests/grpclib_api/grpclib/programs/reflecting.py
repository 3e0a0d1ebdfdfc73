"""Server reflection, as tools ask for it."""

# Generated code stays where it is.
import grpclib.reflection.v1.reflection_grpc as reflection_grpc
import grpclib.reflection.v1.reflection_pb2 as reflection_pb2
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from grpclib.reflection.service import ServerReflection
from grpclib.testing import ChannelFor
from relay.v1.relay_grpc import RelayBase


class Relay(RelayBase):
    Say = Count = Sum = Chat = None


async def main():
    questions = [
        reflection_pb2.ServerReflectionRequest(list_services=""),
        reflection_pb2.ServerReflectionRequest(file_containing_symbol="relay.v1.Relay"),
        reflection_pb2.ServerReflectionRequest(file_by_filename="relay/v1/relay.proto"),
        reflection_pb2.ServerReflectionRequest(file_containing_symbol="relay.v1.Nothing"),
    ]
    async with ChannelFor(ServerReflection.extend([Relay()])) as channel:
        stub = reflection_grpc.ServerReflectionStub(channel)
        services, by_symbol, by_name, unknown = await stub.ServerReflectionInfo(questions)
    files = [
        FileDescriptorProto.FromString(answer.file_descriptor_response.file_descriptor_proto[0]).name
        for answer in (by_symbol, by_name)
    ]
    listed = "relay.v1.Relay" in [service.name for service in services.list_services_response.service]
    return [listed, files, unknown.error_response.error_code]
