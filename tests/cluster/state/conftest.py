from support.state_stores import etcd_member, postgres_server

__all__ = ["etcd_member", "postgres_server"]
