"""The check of ``make pure`` that an environment holds no compiled code."""

import pytest
from pure.command import check_environment

pytestmark = pytest.mark.once


def install(venv, name, tag):
    (folder := venv / "site-packages" / f"{name}-1.dist-info").mkdir(parents=True)
    (folder / "WHEEL").write_text(f"Wheel-Version: 1.0\nTag: {tag}\n")


def test_pure_python_dependency_check_reports_shared_libraries_and_platform_wheels(tmp_path):
    install(tmp_path, "plain", "py3-none-any")
    check_environment(tmp_path)
    install(tmp_path, "linter", "py3-none-manylinux_2_17_x86_64")
    (tmp_path / "site-packages" / "_speedups.abi3.so").touch()
    with pytest.raises(SystemExit, match=r": _speedups\.abi3\.so, linter-1\.dist-info$"):
        check_environment(tmp_path)


def test_pure_python_dependency_check_rejects_an_empty_environment(tmp_path):
    with pytest.raises(SystemExit, match="no packages"):
        check_environment(tmp_path)
