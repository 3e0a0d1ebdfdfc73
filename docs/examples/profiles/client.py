"""Updates the profile: without the role, with an invalid address, and then successfully."""

import sys
from pathlib import Path

import anyio

from orbit_net.client import Channel
from orbit_net.compiler import load_protos
from orbit_net.errors import RpcError
from orbit_net.interceptors import BearerToken

protos = load_protos(Path(__file__).parent)


async def main() -> None:
    """Print the result of each update."""
    mask = protos.google.protobuf.FieldMask(paths=["email"])
    for user, email in [("bob", "bob@example.org"), ("ada", "nowhere"), ("ada", "ada@example.org")]:
        request = protos.profiles.UpdateRequest(profile=protos.profiles.Profile(email=email), update_mask=mask)
        async with Channel(
            sys.argv[1], interceptors=[BearerToken(f"token-of-{user}", allow_plaintext=True)]
        ) as channel:
            try:
                print(await protos.profiles.services.ProfilesStub(channel).update(request, timeout=30))
            except RpcError as error:
                print(error.status.name, "-", error.message)


if __name__ == "__main__":
    anyio.run(main)
