"""The environment has the stand-in wheel and nothing of real grpcio."""

from importlib.metadata import files, version

import grpc


def test_sdk_test_environment_imports_our_shim_instead_of_real_grpcio():
    assert grpc.__name__ == "orbit_net.grpcio"
    assert version("grpcio") == "1.999.0+orbit"
    assert [str(path) for path in files("grpcio") if path.suffix in (".py", ".so")] == ["grpc/__init__.py"]


def test_our_own_wheel_has_no_top_level_grpc():
    assert {path.parts[0] for path in files("orbit-net") if path.suffix == ".py"} == {"orbit_net"}
