"""Services that have given REST routes."""

import re
from collections import defaultdict

from grpclib.const import Cardinality, Handler

from orbit_net.server import Service, current_call


class Routed(Service):
    """Each method returns an empty message, and its own name in the trailing metadata ``method``."""

    def __init__(self, name, routes):
        self.name, self.routes = name, routes

    async def respond(self, request):
        current_call().trailing_metadata = {"method": current_call().method[1:].replace("/", ".")}
        return request

    def __mapping__(self):
        from google.protobuf.empty_pb2 import Empty

        handler = Handler(self._unary_unary(self.respond), Cardinality.UNARY_UNARY, Empty, Empty)
        return {f"/{self.name}/{method}": handler for method in self.routes}

    def __descriptors__(self):
        from google.api.annotations_pb2 import http
        from google.protobuf.descriptor_pb2 import FileDescriptorProto

        file = FileDescriptorProto(name=f"{self.name}.proto", dependency=["google/api/annotations.proto"])
        service, request = file.service.add(name=self.name), file.message_type.add(name=f"{self.name}Request")
        names = set()
        for name, routes in self.routes.items():
            method = service.method.add(name=name, input_type=f".{request.name}", output_type=".google.protobuf.Empty")
            main = method.options.Extensions[http]
            for index, (http_method, template) in enumerate(routes):
                flat = re.sub(r"(?<=\w)\.(?=\w+[=}])", "_", template)
                setattr(main.additional_bindings.add() if index else main, http_method.lower(), flat)
                names.update(re.findall(r"\{(\w+)", flat))
        for number, name in enumerate(sorted(names), 1):
            request.field.add(name=name, number=number, type="TYPE_STRING")
        return (file.SerializeToString(),)


def routed(routes):
    """Return the services for triples of ``Service.Method``, an HTTP method and a path template."""
    services = defaultdict(lambda: defaultdict(list))
    for name, http_method, template in routes:
        service, method = name.split(".")
        services[service][method].append((http_method, template))
    return [Routed(*each) for each in services.items()]
