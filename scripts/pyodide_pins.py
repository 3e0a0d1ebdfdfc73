"""Print the pins of the wheels that a page needs: Pyodide's version of each that it bundles, and otherwise ours."""

import json
from importlib.metadata import version
from pathlib import Path

LOCK = Path(__file__).resolve().parents[1] / ".tools/node/node_modules/pyodide/pyodide-lock.json"
NAMES = (
    "anyio betterproto2 grpclib h11 h2 hpack hyperframe idna micropip multidict protobuf python-dateutil six sniffio"
)

if __name__ == "__main__":
    bundled = json.loads(LOCK.read_bytes())["packages"]
    for name in (*NAMES.split(), "typing-extensions"):
        print(f"{name}=={bundled[name]['version'] if name in bundled else version(name)}")
