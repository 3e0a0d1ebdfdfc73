"""Runs programs under monitoring SDKs, and prints JSON: ``python -m support.monitored NAME ARGUMENT...``.

The SDKs have default hosts, so this runs only through scripts/loopback_only.sh, and points them at its own collector.
"""

import gzip
import json
import os
import socket
import subprocess
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

from support.timeouts import HANG

CONSOLE = {"OTEL_TRACES_EXPORTER": "console", "OTEL_METRICS_EXPORTER": "none", "OTEL_LOGS_EXPORTER": "none"}


def run(command, env):
    return subprocess.run(
        command, env=os.environ | env, stdout=subprocess.PIPE, text=True, timeout=HANG, check=True
    ).stdout


def example(folder):
    """Return the output of the example's client, and the output and exit status of its server after SIGTERM."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        target = f"127.0.0.1:{probe.getsockname()[1]}"
    python = [Path(sys.executable).with_name("opentelemetry-instrument"), sys.executable]
    command = [*python, f"{folder}/service.py", target]
    with subprocess.Popen(command, env=os.environ | CONSOLE, stdout=subprocess.PIPE, text=True) as server:
        try:
            ready = server.stdout.readline()
            client = run([*python, f"{folder}/client.py", target], CONSOLE)
            server.terminate()
            return client, ready + server.communicate(timeout=HANG)[0], server.returncode
        finally:
            server.kill()


def console(*arguments):
    """Return the output of Python with OpenTelemetry's console exporter selected."""
    return run([sys.executable, *arguments], CONSOLE)


def collect(*arguments):
    """Return the bodies that Python sends to Sentry or to Datadog's agent."""
    bodies = []

    class Collector(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers.get("content-length", 0)))
            bodies.append(gzip.decompress(body) if self.headers["content-encoding"] == "gzip" else body)
            self.send_response_only(200)
            self.send_header("content-length", "2")
            self.end_headers()
            self.wfile.write(b"{}")

        do_GET = do_PUT = do_POST  # noqa: N815

    with ThreadingHTTPServer(("127.0.0.1", 0), Collector) as server, socket.socket(type=socket.SOCK_DGRAM) as statsd:
        statsd.bind(("127.0.0.1", 0))
        Thread(target=server.serve_forever, daemon=True).start()
        env = {
            "SENTRY_DSN": f"http://key@127.0.0.1:{server.server_port}/1",
            "DD_TRACE_AGENT_URL": f"http://127.0.0.1:{server.server_port}",
            "DD_DOGSTATSD_URL": f"udp://127.0.0.1:{statsd.getsockname()[1]}",
            "DD_TRACE_AGENT_TIMEOUT_SECONDS": str(HANG),
        }
        for probe in ("INSTRUMENTATION_TELEMETRY", "REMOTE_CONFIGURATION", "CRASHTRACKING"):
            env[f"DD_{probe}_ENABLED"] = "false"
        run([sys.executable, *arguments], env)
        server.shutdown()
    return b"\n".join(bodies).decode("latin-1")


if __name__ == "__main__":
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "run this through scripts/loopback_only.sh"
    print(json.dumps(globals()[sys.argv[1]](*sys.argv[2:])))
