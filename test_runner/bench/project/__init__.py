"""A project with default settings, compared with stock PostgreSQL (`make bench-project`)."""
