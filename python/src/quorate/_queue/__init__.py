"""Topics: their messages, their requests, the worker, and the blocking class."""
