"""Viam's robot client against Viam's server, and its authenticated channel over TLS. WebRTC is never used."""

# ruff: noqa: N802 - methods are called as in the proto, and the test reads the output

import asyncio
import json

import viam.module.module  # noqa: F401 - it imports a private name of grpclib
from grpclib import GRPCError
from grpclib.server import Server
from local_servers import failures_of, server_context
from viam.components.input import Control, Controller, Event, EventType
from viam.components.sensor import Sensor, SensorClient
from viam.proto.rpc.auth import AuthenticateRequest, AuthenticateResponse, AuthServiceBase, AuthServiceStub
from viam.robot.client import RobotClient
from viam.rpc.dial import AuthenticatedChannel, Credentials, DialOptions, dial
from viam.rpc.server import Server as RobotServer


class Thermometer(Sensor):
    async def get_readings(self, **_):
        return {"celsius": 21.5}


class Pad(Controller):
    """Viam serves its events from callbacks, after the handler has returned."""

    get_controls = get_events = None

    def __init__(self, name):
        super().__init__(name)
        self.callbacks = asyncio.Queue()

    def register_control_callback(self, control, triggers, function, **_):
        self.callbacks.put_nowait(function)


class Auth(AuthServiceBase):
    async def Authenticate(self, stream):
        request = await stream.recv_message()
        token = stream.metadata.get("authorization", f"token-for-{request.credentials.payload}")
        await stream.send_message(AuthenticateResponse(access_token=token))


def port_of(server):
    return server._server.sockets[0].getsockname()[1]


async def robot():
    pad = Pad("pad")
    server = RobotServer([Thermometer("thermometer"), pad])
    serving = asyncio.create_task(server.serve("127.0.0.1", 0, log_level=None))
    while server._server._server is None and not serving.done():
        await asyncio.sleep(0)
    options = RobotClient.Options(dial_options=DialOptions(disable_webrtc=True, insecure=True), disable_sessions=True)
    client = await RobotClient.at_address(f"127.0.0.1:{port_of(server._server)}", options)
    seen = {
        "resources": sorted({name.name for name in client.resource_names}),
        "readings": await Sensor.from_robot(client, "thermometer").get_readings(timeout=60),
        "events": [],
    }
    try:
        await SensorClient("absent", client._channel).get_readings()
    except GRPCError as error:
        seen["error"] = error.status.name
    events = asyncio.Queue()
    remote = Controller.from_robot(client, "pad")
    remote.register_control_callback(Control.BUTTON_START, [EventType.BUTTON_PRESS], events.put_nowait)
    notify = await pad.callbacks.get()
    for value in (1.0, 2.0):
        notify(Event(0.0, EventType.BUTTON_PRESS, Control.BUTTON_START, value))
        seen["events"].append((await events.get()).value)
    await client.close()
    server._server.close()
    await serving
    return seen


async def authenticated():
    """Dial in a thread of its own, because Viam first probes the server with a blocking socket."""

    async def connect(port):
        options = DialOptions(disable_webrtc=True, credentials=Credentials("api-key", "key"), auth_entity="id")
        async with await dial(f"127.0.0.1:{port}", options) as dialed:
            reply = await AuthServiceStub(dialed.channel).Authenticate(AuthenticateRequest())
            return [type(dialed.channel).__name__, reply.access_token]

    async with Server([Auth()]) as server:
        await server.start("127.0.0.1", 0, ssl=server_context())
        return await asyncio.to_thread(asyncio.run, connect(port_of(server)))


async def read_sensor(port):
    async with await dial(f"127.0.0.1:{port}", DialOptions(disable_webrtc=True, insecure=True)) as dialed:
        await SensorClient("thermometer", dialed.channel).get_readings()


async def main():
    library = AuthenticatedChannel.__base__.__module__
    seen = {"library": library, **await robot(), "authenticated": await authenticated()}
    seen["failures"] = await failures_of(read_sensor)
    print(json.dumps(seen))


asyncio.run(main())
