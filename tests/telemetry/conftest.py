"""Makes the packages under ``scripts`` importable, and leaves out tests of extras that an interpreter has not got."""

import sys
from importlib.util import find_spec
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "scripts"))

collect_ignore_glob = []
if find_spec("prometheus_client") is None:
    collect_ignore_glob += [
        "test_alerts_of_nodes.py",
        "test_multiprocess_traces.py",
        "test_scraped_cluster.py",
        "test_prometheus*.py",
        "test_worker_pages.py",
    ]
if find_spec("opentelemetry") is None or find_spec("opentelemetry.sdk") is None:
    collect_ignore_glob += [
        "test_random_failures.py",
        "test_cluster_traces.py",
        "test_instrumentor.py",
        "test_json_log.py",
        "test_measurements.py",
        "test_multiprocess_traces.py",
        "test_scraped_cluster.py",
        "test_traces.py",
    ]
