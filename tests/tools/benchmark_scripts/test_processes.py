"""Worker processes of the benchmarks."""

from __future__ import annotations

from pathlib import Path

import pytest
from benchmarks.processes import Worker, WorkerFailed

pytestmark = pytest.mark.slow


_ECHO = "import sys\nfor line in sys.stdin: print(line, end='', flush=True)"
_DEAF = "import signal\nsignal.signal(15, signal.SIG_IGN)\nprint('{}', flush=True)\nwhile True: signal.pause()"
_SILENT = "import sys\nfor line in sys.stdin: pass"


def _worker(program: str) -> Worker:
    return Worker("example", command=("-c", program))


def test_benchmark_worker_responds_to_a_command_and_exits_cleanly() -> None:
    """A command goes out with its limit, and the answer comes back; leaving ends the process."""
    with _worker(_ECHO) as worker:
        assert worker.ask(limit=10.0, do="cpu") == {"do": "cpu", "limit": 10.0}
        assert "running" in repr(worker)
    assert "ended with 0" in repr(worker)


def test_benchmark_worker_runs_on_the_given_python_interpreter(tmp_path: Path) -> None:
    """So that one runtime can be measured on two."""
    other = tmp_path / "other"
    other.write_text("#!/bin/sh\necho '{\"arguments\": \"'$*'\"}'\n")
    other.chmod(0o755)
    with Worker("server", "a peer", interpreter=str(other)) as worker:
        assert worker.answer(limit=10.0) == {"arguments": "-m benchmarks.worker server a peer"}


def test_silent_benchmark_worker_fails_at_its_timeout() -> None:
    with _worker(_SILENT) as worker, pytest.raises(WorkerFailed, match=r"example .* gave no answer"):
        worker.answer(limit=0.05)


def test_error_of_a_dead_benchmark_worker_includes_its_stderr() -> None:
    with _worker("raise ValueError('no such peer')") as worker, pytest.raises(WorkerFailed, match="no such peer"):
        worker.answer(limit=10.0)


def test_benchmark_worker_that_prints_invalid_json_fails() -> None:
    with _worker("print('hello', flush=True)") as worker, pytest.raises(WorkerFailed, match="hello"):
        worker.answer(limit=10.0)


def test_benchmark_worker_that_ignores_stdin_eof_is_killed(monkeypatch: pytest.MonkeyPatch) -> None:
    """A worker that hangs is terminated, and one that ignores that is killed."""
    monkeypatch.setattr("benchmarks.processes._GRACE_SECONDS", 0.2)
    with _worker(_DEAF) as worker:
        assert worker.answer(limit=10.0) == {}
    assert "ended with -9" in repr(worker)
