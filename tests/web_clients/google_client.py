"""Google's REST clients, in .venv-web. Usage: google_client.py describe FILE, or google_client.py call|fail URL."""

import json
import re
import sys
import typing
from pathlib import Path

from google.api import annotations_pb2, http_pb2
from google.api_core.exceptions import GoogleAPICallError
from google.auth.credentials import AnonymousCredentials
from google.cloud.firestore_v1.services.firestore import FirestoreClient
from google.cloud.secretmanager_v1 import SecretManagerServiceClient
from google.protobuf import descriptor_pb2, json_format

# These stream their requests, so the clients have no REST form of them.
SKIPPED = ("Listen", "Write")
VALUES = {
    "pageSize": 7,
    "filter": "a+b & ä",
    "etag": '"1"',
    "secret": {"labels": {"a": "b"}},
    "document": {"fields": {"a": {"integerValue": "1"}}},
    "payload": {"data": "+/8="},
    "mask": {"fieldPaths": ["a", "b_c"]},
    "readTime": "2024-01-31T12:00:00Z",
    "currentDocument": {"exists": False},
    "options": {"requestedPolicyVersion": 3},
}


def methods():
    for cls in (SecretManagerServiceClient, FirestoreClient):
        transport = cls.get_transport_class("rest")
        for name in (each[5:] for each in dir(transport) if each.startswith("_Base")):
            if name not in SKIPPED:
                function = getattr(cls, re.sub(r"\B(?=[A-Z])", "_", name).lower())
                request = typing.get_args(function.__annotations__["request"])[0]
                yield (
                    cls,
                    f"{cls.__name__}{name}",
                    function,
                    request,
                    getattr(transport, f"_Base{name}")._get_http_options(),
                )


def plain(request):
    return request.pb() if hasattr(request, "pb") else request


def streams(function):
    return typing.get_origin(function.__annotations__["return"]) is not None


def connect(cls, url):
    return cls(transport="rest", credentials=AnonymousCredentials(), client_options={"api_endpoint": url})


def describe(path):
    """Write the descriptors of a service with the clients' routes, which their own descriptors lack."""
    files, own = descriptor_pb2.FileDescriptorSet(), descriptor_pb2.FileDescriptorProto(name="all.proto")

    def add(file):
        if file.name not in own.dependency:
            own.dependency.append(file.name)
            for each in file.dependencies:
                add(each)
            file.CopyToProto(files.file.add())

    service = own.service.add(name="All")
    own.message_type.add(name="Reply").field.add(name="name", number=1, type="TYPE_STRING", label="LABEL_OPTIONAL")
    for _, name, function, request, routes in methods():
        add((described := plain(request).DESCRIPTOR).file)
        method = service.method.add(name=name, input_type=f".{described.full_name}", output_type=".Reply")
        method.server_streaming = streams(function)
        first, *more = (http_pb2.HttpRule(**{each["method"]: each["uri"]}, body=each.get("body")) for each in routes)
        first.additional_bindings.extend(more)
        method.options.Extensions[annotations_pb2.http].CopyFrom(first)
    files.file.append(own)
    Path(path).write_bytes(files.SerializeToString())
    return []


def call(url):
    for cls, name, function, request, routes in methods():
        for route in routes:
            message = json_format.ParseDict(VALUES, plain(request)(), ignore_unknown_fields=True)
            if name.endswith("UpdateSecret"):
                message.update_mask.paths.append("expire_time")
            for path, pattern in re.findall(r"\{([\w.]+)=?(.*?)\}", route["uri"]):
                outer, _, field = path.rpartition(".")
                value = (pattern or "*").replace("**", "b/c/d").replace("*", "a")
                setattr(getattr(message, outer) if outer else message, field, value)
            reply = function(
                connect(cls, url), request.wrap(message) if hasattr(request, "pb") else message, retry=None
            )
            assert len(list(reply)) == 2 if streams(function) else getattr(reply, "name", name) == name
            yield name, json_format.MessageToDict(message)


def fail(url):
    for code in ("NOT_FOUND", "INVALID_ARGUMENT", "PERMISSION_DENIED", "UNAVAILABLE"):
        try:
            client = connect(SecretManagerServiceClient, url)
            client.get_secret(name="projects/a/secrets/b", metadata=[("fail", code)], retry=None)
        except GoogleAPICallError as error:
            yield error.code, error.message.rpartition(": ")[2], error.details[0]["reason"]


print(json.dumps(list({"describe": describe, "call": call, "fail": fail}[sys.argv[1]](sys.argv[2]))))
