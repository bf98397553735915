"""The rules of the exact sum that does not wait for slow ranks."""
