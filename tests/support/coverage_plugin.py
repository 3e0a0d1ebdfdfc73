"""A pytest plugin that measures coverage in each process of pytest, workers included (``make coverage``)."""

from coverage import Coverage

_coverage = Coverage()
_coverage.start()


def pytest_sessionfinish():
    _coverage.stop()
    _coverage.save()
