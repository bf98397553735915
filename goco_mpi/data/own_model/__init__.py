"""A model of the user: run its file, check its calls, divide its rows, and estimate its size."""
