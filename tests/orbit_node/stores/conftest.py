from support.state_stores import etcd_member, no_libpq_defaults, pgbouncer_port, postgres_server

__all__ = ["etcd_member", "no_libpq_defaults", "pgbouncer_port", "postgres_server"]
