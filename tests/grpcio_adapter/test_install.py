"""``install()``, the stand-in wheel, and the command that shows the active implementation."""

import subprocess
import sys
import zipfile
from importlib import import_module
from types import ModuleType

import pytest

import orbit_net
from orbit_net import grpcio
from orbit_net.cli import main
from support.programs import output_of


@pytest.fixture
def without_grpc(monkeypatch):
    """The import state of a process that has not imported grpc. It is restored afterwards."""

    def take():
        return {name: sys.modules.pop(name) for name in list(sys.modules) if name.partition(".")[0] == "grpc"}

    monkeypatch.setattr(sys, "meta_path", list(sys.meta_path))
    before = take()
    yield
    take()
    sys.modules.update(before)


@pytest.fixture
def wheel(tmp_path, capsys):
    assert main(["grpcio-wheel", "--out", str(tmp_path / "wheels")]) == 0
    return capsys.readouterr().out.strip()


@pytest.mark.parametrize("name", ["", ".aio", ".aio._typing", "._cython.cygrpc", ".framework.foundation.logging_pool"])
def test_installing_the_grpcio_shim_redirects_every_grpc_submodule(without_grpc, name):
    grpcio.install()
    grpcio.install()
    module = import_module(f"grpc{name}")
    assert module is import_module(f"orbit_net.grpcio{name}")
    assert module.__spec__.name == f"orbit_net.grpcio{name}"


@pytest.mark.slow
@pytest.mark.parametrize("early", [False, True])
@pytest.mark.parametrize("name", ["aio", "experimental", "server", "aio.Server"])
def test_patch_survives_first_imports_and_leaves_no_trace(name, early):
    program = f"""
from unittest import mock
from orbit_net import grpcio
if {early}:
    grpcio.{name}
grpcio.install()
import grpc
with mock.patch("grpc.{name}") as patched:
    import grpc.aio, grpc.experimental.aio, grpc._server
    print(grpc.{name} is patched)
print(grpc.{name} is patched, issubclass(grpc.aio._server.Server, grpc.aio.Server))
"""
    assert " ".join(output_of(program)) == "True False True"


def test_missing_submodule_is_reported_under_its_grpc_name(without_grpc):
    grpcio.install()
    with pytest.raises(ModuleNotFoundError, match=r"'grpc\.nothing'"):
        import_module("grpc.nothing")


@pytest.mark.parametrize("statement", ["import grpc.beta.implementations", "from grpc.beta import interfaces"])
def test_importing_grpc_beta_raises_an_unsupported_error(without_grpc, statement):
    grpcio.install()
    with pytest.raises(ImportError, match=r"grpc\.beta.* not supported"):
        exec(statement, {})


def test_installing_the_grpcio_shim_fails_and_changes_nothing_after_another_grpc_was_imported(without_grpc):
    sys.modules["grpc"] = other = ModuleType("grpc")
    finders = list(sys.meta_path)
    with pytest.raises(RuntimeError, match="already imported"):
        grpcio.install()
    assert (sys.modules["grpc"], sys.meta_path) == (other, finders)


def test_import_grpc_from_the_shim_wheel_gives_our_grpcio_implementation(without_grpc, wheel, monkeypatch, capsys):
    monkeypatch.syspath_prepend(wheel)
    assert import_module("grpc.aio") is grpcio.aio
    assert sys.modules["grpc"] is grpcio
    assert main(["grpcio-which"]) == 0
    assert capsys.readouterr().out == f"orbit_net {orbit_net.__version__}, installed as grpcio 1.999.0+orbit\n"


def test_grpcio_which_command_reports_real_grpcio_or_that_none_is_installed(without_grpc, capsys):
    sys.modules["grpc"] = other = ModuleType("grpc")
    other.__version__, other.__path__ = "1.2.3", ["somewhere"]
    assert main(["grpcio-which"]) == 1
    sys.modules["grpc"] = None
    assert main(["grpcio-which"]) == 1
    real, none = capsys.readouterr().out.splitlines()
    assert real == "grpcio 1.2.3 in somewhere"
    assert none.startswith("none: ")


def test_grpc_version_attribute_matches_the_grpcio_shim_wheel_version(without_grpc, tmp_path, monkeypatch, capsys):
    for module in grpcio, grpcio._grpcio_metadata:
        monkeypatch.setattr(module, "__version__", module.__version__)
    assert main(["grpcio-wheel", "--out", str(tmp_path), "--version", "1.76.0"]) == 0
    monkeypatch.syspath_prepend(capsys.readouterr().out.strip())
    assert import_module("grpc").__version__ == import_module("grpc._grpcio_metadata").__version__ == "1.76.0"


def test_grpcio_shim_wheel_is_built_with_the_requested_version(tmp_path):
    assert main(["grpcio-wheel", "--out", str(tmp_path), "--version", "1.76.0"]) == 0
    with zipfile.ZipFile(tmp_path / "grpcio-1.76.0+orbit-py3-none-any.whl") as archive:
        assert b"\nVersion: 1.76.0+orbit\n" in archive.read("grpcio-1.76.0+orbit.dist-info/METADATA")


@pytest.mark.parametrize("version", ["1.76", "1.76.0+x", "../1.2.3", "1.2.3\n", "01.2.3", ""])
def test_grpcio_shim_wheel_command_rejects_an_invalid_version(tmp_path, capsys, version):
    with pytest.raises(SystemExit, match="2"):
        main(["grpcio-wheel", "--out", str(tmp_path), "--version", version])
    assert "expected three numbers" in capsys.readouterr().err
    assert not list(tmp_path.iterdir())


def test_grpcio_shim_wheel_command_reports_a_folder_that_cannot_be_written(tmp_path, capsys):
    (tmp_path / "file").touch()
    assert main(["grpcio-wheel", "--out", str(tmp_path / "file")]) == 1
    assert "cannot write" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.once
def test_installing_the_grpcio_shim_fails_after_real_grpcio_was_imported():
    program = "import grpc; from orbit_net.grpcio import install; install()"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60)
    assert "RuntimeError: cannot install orbit_net.grpcio as grpc" in done.stderr
