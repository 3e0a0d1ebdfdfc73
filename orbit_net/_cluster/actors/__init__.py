"""Virtual actors: activation, invocation routing and the streams between nodes."""
