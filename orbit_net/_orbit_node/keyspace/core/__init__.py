"""The deterministic state machine of the etcd-compatible store: MVCC, leases, transactions and watches. No I/O."""
