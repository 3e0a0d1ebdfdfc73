"""Workarounds for what Wine lacks. ``scripts/wine.sh`` installs this file as ``sitecustomize``, for every process."""

import _winapi
import sys
from importlib.machinery import PathFinder

sys.modules["_wmi"] = None  # the queries of the module platform crash Wine's WMI
del _winapi.CopyFile2  # not implemented; shutil has a fallback


class _TrioFinder:
    """Patches trio when it is imported: it asks for SIO_BSP_HANDLE_SELECT, and Wine has only SIO_BASE_HANDLE."""

    @staticmethod
    def find_spec(name, path=None, target=None):
        if name != "trio._core._io_windows":
            return None
        spec = PathFinder.find_spec(name, path)
        execute = spec.loader.exec_module

        def execute_and_patch(module):
            execute(module)
            underlying = module._get_underlying_socket
            module._get_underlying_socket = lambda sock, which=None: underlying(sock)

        spec.loader.exec_module = execute_and_patch
        return spec


sys.meta_path.insert(0, _TrioFinder)
