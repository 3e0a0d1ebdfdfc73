"""The files that name a log's owner and its starts keep their formats."""

import json
import shutil
from functools import partial
from pathlib import Path

import pytest

from orbit_net._transports.common.wal import LocalFiles, RecordLog
from orbit_net._transports.common.wal.directory import LogDirectory
from orbit_net._transports.common.wal.owner import read_owner, write_owner
from orbit_net._transports.raft.core.outcomes import Conflict
from orbit_net._transports.raft.storage.conflict import read_conflict, write_conflict
from orbit_net._transports.transactions.storage.hosts import Host, read_hosts, write_hosts
from orbit_net._transports.transactions.storage.starts import add_start, missing_mark, read_starts, read_steps
from orbit_net.errors import ConfigurationError, StorageError

DATA = Path(__file__).parent / "data"
LOG_ID = 2**64 - 1


@pytest.fixture
def log(tmp_path):
    log = RecordLog(tmp_path / "votes", advice="")
    log.load()
    yield log
    log.close()


def test_format_1_of_the_owner_file_is_read_and_written(tmp_path):
    path = shutil.copy(DATA / "owner-1.json", tmp_path / ".owner.json")
    directory = LogDirectory(tmp_path, LocalFiles())
    assert read_owner(directory, LOG_ID) == "default:a"
    assert read_owner(directory, 7) is None
    path.unlink()
    write_owner(directory, LOG_ID, "default:a")
    assert path.read_bytes() == (DATA / "owner-1.json").read_bytes().strip()


@pytest.mark.parametrize(("content", "message"), [("{", "failed to read"), ('{"format": 2}', "unknown format")])
def test_unreadable_owner_file_is_refused_and_kept(log, content, message):
    (log.path / ".owner.json").write_text(content)
    with pytest.raises(StorageError, match=message):
        log.check_owner("default:a", is_empty=False)
    assert (log.path / ".owner.json").read_text() == content


def test_node_file_of_the_last_release_names_the_owner_until_the_log_has_its_own(log):
    former = log.path.parent / ".node.json"
    former.write_text('{"format": 1, "node": "default:a"}')
    with pytest.raises(ConfigurationError, match=r"belongs to the node 'default:a'.*\.node\.json"):
        log.check_owner("default:b", is_empty=False)
    log.check_owner("default:a", is_empty=False, may_adopt=False)
    former.unlink()
    with pytest.raises(ConfigurationError, match=r"\.owner\.json"):
        log.check_owner("default:b", is_empty=False)


def test_format_1_of_the_starts_file_is_read_and_extended(tmp_path):
    path = shutil.copy(DATA / "starts-1.json", tmp_path / ".starts.json")
    assert read_starts(tmp_path, LOG_ID) == (5, 2**63)
    assert read_starts(tmp_path, 7) == ()
    expected = json.loads(path.read_text())
    expected["value"]["starts"].append(add_start(tmp_path, LOG_ID)[-1])
    expected["value"]["steps"] = [0]
    assert json.loads(path.read_text()) == expected


def test_steps_of_the_latest_starts_are_read_and_compared_with_a_record(tmp_path):
    shutil.copy(DATA / "starts-1-steps.json", tmp_path / ".starts.json")
    shutil.copy(DATA / "hosts-1-step.json", tmp_path / ".hosts.json")
    host = read_hosts(tmp_path)["default:b"]
    missing = partial(missing_mark, read_starts(tmp_path, LOG_ID), read_steps(tmp_path, LOG_ID))
    assert missing(host.start, host.step) == 13
    assert [missing(9, 3), missing(7, 0), missing(5, 100), missing(8, 0)] == [None, None, None, 8]


def test_hosts_file_with_a_start_is_read_and_written(tmp_path):
    path = shutil.copy(DATA / "hosts-1-start.json", tmp_path / ".hosts.json")
    hosts = read_hosts(tmp_path)
    assert hosts == {"default:b": Host(frozenset({"Account"}), LOG_ID, "/var/lib/orbit/b", 2**63)}
    path.unlink()
    write_hosts(tmp_path, hosts)
    assert path.read_bytes() == (DATA / "hosts-1-start.json").read_bytes().strip()


def test_format_1_of_the_conflict_file_is_read_and_written(tmp_path):
    path = shutil.copy(DATA / "conflict-1.json", tmp_path / ".conflict.json")
    directory = LogDirectory(tmp_path, LocalFiles())
    assert read_conflict(directory, LOG_ID) == Conflict(7, "default:a")
    assert read_conflict(directory, 7) is None
    path.write_text("{")
    with pytest.raises(StorageError, match="is damaged"):
        read_conflict(directory, LOG_ID)
    write_conflict(directory, LOG_ID, Conflict(7, "default:a"))
    assert path.read_bytes() == (DATA / "conflict-1.json").read_bytes()
