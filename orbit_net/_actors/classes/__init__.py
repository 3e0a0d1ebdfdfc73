"""``Actor`` classes on any kind of node: definitions, encoding, records, schema rules and repairs."""
