"""Run one file of grpcio's tests with pytest, and append ``[test, failure]`` lines to a report as they end."""

import faulthandler
import json
import signal
import socket
import sys
from fnmatch import fnmatchcase
from importlib.util import find_spec

import pytest

_TEST_SECONDS = 20
_EXIT_SECONDS = 20


class Recorder:
    """A pytest plugin. A skip and a failed subtest are failures; of several lines for one test, the last counts."""

    def __init__(self, job, report):
        self._job, self._report, self._failed = job, report, set()

    def _record(self, test, failure):
        print(json.dumps([test, failure]), file=self._report, flush=True)

    def pytest_collection_modifyitems(self, items):
        excluded = self._job["excluded"]
        items[:] = [item for item in items if not any(fnmatchcase(item.nodeid, pattern) for pattern in excluded)]

    def pytest_collection_finish(self, session):
        for item in session.items:
            self._record(item.nodeid, "did not finish")

    def pytest_collectreport(self, report):
        if report.failed:
            self.pytest_runtest_logreport(report)

    def pytest_runtest_logreport(self, report):
        if report.nodeid in self._failed:
            return
        if not report.passed:
            self._failed.add(report.nodeid)
            crash = getattr(report.longrepr, "reprcrash", None)
            text = crash.message if crash else str(report.longrepr).strip().rpartition("\n")[2]
            self._record(report.nodeid, f"{report.outcome}: {' '.join(text.split())[:200]}")
        elif report.when == "teardown":
            self._record(report.nodeid, "")


def main():
    job = json.loads(sys.argv[1])
    if [name for _, name in socket.if_nameindex()] != ["lo"]:
        sys.exit("refusing to run: this network namespace has other interfaces than loopback")
    if ("+orbit" in find_spec("grpc").origin) == job["real"]:
        sys.exit("refusing to run: 'import grpc' would import the wrong implementation")
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores it, and children inherit that
    options = ["-q", "--tb=short", "-c", "/dev/null", "--rootdir=.", "--noconftest", "-p", "no:cacheprovider"]
    options += ["--assert=plain", "-p", "pytest_timeout", f"--timeout={_TEST_SECONDS}", "-k", job["k"]]
    with open(job["report"], "a") as report:
        status = pytest.main([*options, job["file"]], plugins=[Recorder(job, report)])
    faulthandler.dump_traceback_later(_EXIT_SECONDS, exit=True)  # a thread may keep the interpreter from exiting
    sys.exit(status if status in (pytest.ExitCode.INTERNAL_ERROR, pytest.ExitCode.USAGE_ERROR) else 0)


if __name__ == "__main__":
    main()
