"""ProtoJSON: readers and writers that are compiled for each message class, and the codecs that use them."""
