"""The commands that use etcd's API, on the built-in key space or on etcd: keys, members, leadership and backups."""
