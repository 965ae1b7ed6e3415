"""Small utilities that know nothing about tasks: background jobs, files, and units of time and size."""
