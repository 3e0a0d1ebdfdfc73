-- Format 1 of the record that a node with a shared log keeps of its peers' folders.
CREATE TABLE orbit_hosts (node text COLLATE "C" PRIMARY KEY, record text NOT NULL);
INSERT INTO orbit_hosts VALUES (
    'default:shop',
    '{"format": 1, "value": {"default:bank": {"types": ["Account"], "log_id": 48879, "folder": "/var/lib/bank"}}}'
);
